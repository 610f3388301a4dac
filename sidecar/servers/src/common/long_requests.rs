use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Slots for HTTP requests that last long, because they watch
/// or wait. There are half as many as connections, so that connections
/// stay free for other requests. A further long request is refused.
#[derive(Debug, Clone)]
pub(crate) struct LongRequestSlots(Arc<Semaphore>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "too many requests are watching or waiting: they may use only half of the HTTP connections (http_connections_max)"
)]
pub(crate) struct TooManyLongRequests;

impl LongRequestSlots {
    /// Allows long requests on half of this number of connections.
    pub(crate) fn among(connections: usize) -> Self {
        Self(Arc::new(Semaphore::new(connections / 2)))
    }

    /// Takes a slot. It is free again when the permit is dropped.
    pub(crate) fn acquire(&self) -> Result<OwnedSemaphorePermit, TooManyLongRequests> {
        let slot = Arc::clone(&self.0).try_acquire_owned();
        slot.map_err(|_| TooManyLongRequests)
    }
}
