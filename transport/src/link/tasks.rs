use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::net::{Net, Task};

/// Runs the tasks of a transport, and ends them.
#[derive(Debug, Clone)]
pub(crate) struct Tasks {
    net: Arc<dyn Net>,
    tracker: TaskTracker,
    /// Cancelled when the transport ends.
    token: CancellationToken,
    /// Cancelled when the node wants no new links and the writers are to finish.
    draining: CancellationToken,
    /// The writers of all links. A graceful shutdown waits for them.
    writers: TaskTracker,
}

impl Tasks {
    pub(crate) fn new(net: Arc<dyn Net>, tracker: TaskTracker, token: CancellationToken) -> Self {
        Self {
            net,
            tracker,
            draining: token.child_token(),
            token,
            writers: TaskTracker::new(),
        }
    }

    pub(crate) fn net(&self) -> &dyn Net {
        &*self.net
    }

    /// Runs `task` until it or the transport ends.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        // Boxed first, because each wrapper would double the memory of a dozen tasks for each link,
        // and would be compiled again for each kind of task.
        self.spawn_boxed(Box::pin(task));
    }

    fn spawn_boxed(&self, task: Task) {
        let task = self.token.clone().run_until_cancelled_owned(task);
        let task = self.tracker.track_future(task);
        self.net.spawn(Box::pin(async move {
            task.await;
        }));
    }

    /// Runs `task` only while the node wants new links.
    pub(crate) fn spawn_dial(&self, task: impl Future<Output = ()> + Send + 'static) {
        let task = self
            .draining
            .clone()
            .run_until_cancelled_owned(Box::pin(task));
        self.spawn(async move {
            task.await;
        });
    }

    /// Runs a task that sends on a link. A graceful shutdown waits for it.
    pub(crate) fn spawn_writer(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn(self.writers.track_future(task));
    }

    /// Returns the token that is cancelled when the node wants no new links and the
    /// writers are to finish.
    pub(crate) fn draining(&self) -> &CancellationToken {
        &self.draining
    }

    /// Stops dialling, lets the writers finish, and waits for them.
    pub(crate) async fn drain(&self) {
        self.draining.cancel();
        self.writers.close();
        self.writers.wait().await;
    }

    pub(crate) fn end(&self) {
        self.token.cancel();
    }

    /// Returns whether the transport has ended. Each task may still run until its next wait.
    pub(crate) fn has_ended(&self) -> bool {
        self.token.is_cancelled()
    }
}
