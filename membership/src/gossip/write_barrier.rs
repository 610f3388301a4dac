use tokio::sync::watch;

/// Lets callers wait until a checkpoint in the gossip state contains this node's memberships.
///
/// There is no queue that could fill: one checkpoint serves all callers up to its number.
#[derive(Debug, Default)]
pub(crate) struct WriteBarrier {
    /// Changes with each new caller, so that the gossip task wakes.
    pub(super) requested: watch::Sender<()>,
    /// `None` while there is no checkpoint.
    pub(super) written: watch::Sender<Option<Written>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Written {
    pub(super) last_change: u64,
    /// A version of the gossip state that contains the checkpoint.
    pub(super) version: u64,
}

impl WriteBarrier {
    /// Waits until a checkpoint contains this change, and returns the version of the gossip state.
    /// Pends forever once gossip has ended.
    pub(crate) fn wait(&self, change: u64) -> impl Future<Output = u64> + Send + use<> {
        let mut written = self.written.subscribe();
        self.requested.send_replace(());
        async move {
            let has_change = |it: &Option<Written>| it.is_some_and(|it| it.last_change >= change);
            let written = written.wait_for(has_change).await.map(|written| *written);
            match written {
                Ok(Some(written)) => written.version,
                _ => std::future::pending().await,
            }
        }
    }
}
