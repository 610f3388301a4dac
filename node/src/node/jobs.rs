//! Connects a node with the feature `jobs`, and has the node's methods about jobs.

use std::sync::Arc;
use std::time::Duration;

use tidings_identity::Identity;
use tidings_membership::View;
use tidings_transport::{Net, SystemNet};

use super::Node;
use super::config::Config;
use super::error::StartError;
use super::start::{Setup, Storage};
use crate::features::jobs::guard::ScheduledRun;
use crate::features::jobs::peer_watch::follow_peers;
use crate::features::jobs::router::Inputs;

use crate::core::disk::Disk;
use crate::features::jobs::stats::{JobHandOver, JobStats};

impl Node {
    /// Like [`start`](Self::start), but schedules wait until the node has a [guard](Self::guard_schedules).
    ///
    /// # Errors
    /// As [`start_on`](Self::start_on).
    pub async fn start_guarded(
        config: Config,
        identity: Option<Identity>,
    ) -> Result<Self, StartError> {
        let mut setup = Setup::on(Arc::new(SystemNet));
        setup.is_guarded = true;
        Self::start_with(config, identity, setup).await
    }

    /// Like [`start_on`](Self::start_on), but the node stores its jobs and its history on this disk instead of in its
    /// data directory. Without a disk it keeps them in memory.
    ///
    /// # Errors
    /// As [`start_on`](Self::start_on).
    pub async fn start_on_disk(
        config: Config,
        identity: Option<Identity>,
        net: Arc<dyn Net>,
        disk: Option<Arc<dyn Disk>>,
    ) -> Result<Self, StartError> {
        let mut setup = Setup::on(net);
        setup.storage = Storage::Given(disk);
        Self::start_with(config, identity, setup).await
    }

    /// Returns the jobs that the node stores, and what has happened to jobs since it started.
    pub fn job_stats(&self) -> JobStats {
        self.inner.jobs.router.stats()
    }

    /// Moves this node's jobs and copies to nodes that stay, and waits for that for at most `limit`. The
    /// node goes on handing over until it leaves, also the jobs that are submitted later.
    ///
    /// [`leave`](Self::leave) does the same within a quarter of its `drain` time. Call this before it to
    /// allow more time, and to learn whether jobs [remain](JobHandOver::remaining).
    pub async fn hand_over_jobs(&self, limit: Duration) -> JobHandOver {
        if let Some(lock) = self.inner.dir_lock.upgrade() {
            lock.announce_leave().await;
        }
        self.inner.jobs.hand_over(limit).await
    }

    /// Asks `may_run` before each run of a schedule that this node owns. The run waits for the answer,
    /// and the schedule fails if that is false. A node has one guard, so call this once.
    ///
    /// Stored schedules may run before this call, unless the node was [started guarded](Self::start_guarded).
    pub fn guard_schedules<F: Future<Output = bool> + Send + 'static>(
        &self,
        may_run: impl Fn(ScheduledRun) -> F + Send + 'static,
    ) {
        self.inner.jobs.require_guard();
        self.spawn(Arc::clone(&self.inner.jobs).run_guard(may_run));
    }

    /// Gives the workers on this node no more jobs, because it is about to leave. They can still answer
    /// the jobs that they have, and an attempt that ends without an answer no longer counts as failed.
    pub fn drain_workers(&self) {
        self.inner.jobs.router.drain_workers();
    }

    /// Returns the number of jobs that the workers on this node have yet to answer.
    pub fn running_attempts(&self) -> usize {
        self.inner.jobs.router.running_attempts()
    }

    /// Returns how many of the [running attempts](Self::running_attempts) are at serial jobs, and cannot be resumed.
    pub fn running_serial_attempts(&self) -> usize {
        self.inner.jobs.router.running_serial_attempts()
    }

    /// Returns how many of the [running attempts](Self::running_attempts) their agents can [resume](crate::Session::set_resume_key).
    pub fn resumable_attempts(&self) -> usize {
        self.inner.jobs.router.resumable_attempts()
    }

    /// [Drains](Self::drain_workers) the workers, and tells them to give back the serial jobs that they cannot resume. Returns when they
    /// have done so, or their [stop timeouts](crate::jobs::Job::stop_timeout) have passed.
    ///
    /// [`leave`](Self::leave) does the same within a quarter of its `drain` time, and then frees the keys.
    pub async fn stop_serial_attempts(&self) {
        self.inner.jobs.router.stop_serial_attempts().await;
    }

    /// Resolves when a leaving node has closed its job store, so that its
    /// [`job_stats`](Self::job_stats) are final. Its tasks still run then.
    pub async fn jobs_closed(&self) {
        self.inner.jobs_closed.cancelled().await;
    }

    pub(super) fn spawn_jobs(&self, inputs: Inputs) {
        let sessions = self.sessions();
        self.spawn(Arc::clone(&self.inner.jobs).run(inputs));
        let search = Arc::clone(&self.inner.search);
        self.spawn(follow_peers(
            Arc::clone(&self.inner.jobs.router),
            sessions.membership.clone(),
            self.transport().cloned(),
            Arc::clone(sessions).joined(),
            self.has_searched(View::shows_all_nodes),
            move || search.expects_peers(),
        ));
    }
}
