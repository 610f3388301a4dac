//! The receipt of a message that may still be on its way to the disk.

use super::file::PendingWrite;
use super::request::KeepError;
use crate::core::broker::receipt::Receipt;

/// The receipt of a published message. That of a kept message counts only once the node's disk has the message.
#[derive(Debug)]
#[must_use = "a kept message may not be stored yet"]
pub struct PendingReceipt {
    receipt: Receipt,
    write: Option<Box<PendingWrite>>,
}

impl PendingReceipt {
    #[inline]
    pub(crate) fn new(receipt: Receipt, write: Option<Box<PendingWrite>>) -> Self {
        Self { receipt, write }
    }

    /// Returns the receipt at once. Do not pass it on as a confirmation if the message [needs the disk](Self::needs_disk).
    #[inline]
    pub fn unconfirmed(&self) -> Receipt {
        self.receipt
    }

    /// Whether the message is a kept one, and the node has a data directory.
    #[inline]
    pub fn needs_disk(&self) -> bool {
        self.write.is_some()
    }

    /// Waits until the disk has the message, if it needs the disk, for up to 5 s.
    ///
    /// # Errors
    /// [`KeepError::NotStored`].
    pub async fn confirmed(self) -> Result<Receipt, KeepError> {
        if let Some(write) = &self.write {
            write.wait().await?;
        }
        Ok(self.receipt)
    }

    /// Like [`confirmed`](Self::confirmed), but blocks the thread.
    #[inline]
    pub(crate) fn block(self) -> Result<Receipt, KeepError> {
        if let Some(write) = &self.write {
            write.block()?;
        }
        Ok(self.receipt)
    }
}
