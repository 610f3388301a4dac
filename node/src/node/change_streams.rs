//! Connects the change streams of the links with the membership's writers and readers.

use bytes::Bytes;
use tidings_membership::{ChangeError, ChangeReader, ChangeWriter};
use tidings_transport::{ChangeSink, ChangeSource, Pending, Violation};

/// This node's changes, as a link sends them.
pub(super) struct OutgoingChanges(pub(super) ChangeWriter);

/// A peer's changes, as a link delivers them.
pub(super) struct IncomingChanges(pub(super) ChangeReader);

impl ChangeSource for OutgoingChanges {
    fn changed(&mut self) -> Pending<'_, ()> {
        Box::pin(self.0.changed())
    }

    fn next_message(&mut self) -> Option<Bytes> {
        self.0.next_message()
    }
}

impl ChangeSink for IncomingChanges {
    fn last_change(&self) -> u64 {
        self.0.last_change()
    }

    fn apply<'a>(&'a mut self, messages: &'a [Bytes]) -> Pending<'a, Result<bool, Violation>> {
        Box::pin(async {
            match self.0.apply(messages).await {
                Ok(()) => Ok(true),
                Err(ChangeError::Room) => Ok(false),
                Err(error) => Err(Violation::new(error)),
            }
        })
    }
}
