use std::io::ErrorKind;

use crate::features::jobs::error::JobError;

/// Why the store cannot go on.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StoreError {
    #[error(transparent)]
    Database(Box<redb::Error>),
    #[error(
        "it is damaged; move it away, and other nodes take over the jobs that they have copies of"
    )]
    Damaged,
    #[error("a later version has written it in format {0}; upgrade this node")]
    Format(u8),
}

pub(crate) type Result<T> = std::result::Result<T, StoreError>;

impl StoreError {
    pub(crate) fn is_disk_full(&self) -> bool {
        self.is_io(&[ErrorKind::StorageFull, ErrorKind::QuotaExceeded])
    }

    /// Whether an earlier run of the node still has the file open.
    pub(crate) fn is_locked(&self) -> bool {
        self.is_io(&[ErrorKind::WouldBlock])
    }

    fn is_io(&self, kinds: &[ErrorKind]) -> bool {
        let Self::Database(error) = self else {
            return false;
        };
        matches!(&**error, redb::Error::Io(error) if kinds.contains(&error.kind()))
    }

    pub(crate) fn for_users(&self) -> JobError {
        match self.is_disk_full() {
            true => JobError::DiskFull,
            false => JobError::Store(self.to_string()),
        }
    }
}

impl<E: Into<redb::Error>> From<E> for StoreError {
    fn from(error: E) -> Self {
        match error.into() {
            redb::Error::Corrupted(_) => Self::Damaged,
            redb::Error::Io(error) if error.kind() == ErrorKind::InvalidData => Self::Damaged,
            error => Self::Database(Box::new(error)),
        }
    }
}
