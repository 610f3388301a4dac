//! Lets the jobs and claims of an agent outlast its session.

use std::sync::atomic::Ordering::SeqCst;

use super::{Session, SessionState};
use crate::features::resume_key::ResumeKey;

impl Session {
    /// Makes the claims and workers that the session begins from now on *resumable*. Only the first call has an effect.
    ///
    /// If the node stops or crashes, or the session is [suspended](Self::suspend), the work then waits for a
    /// session with the same key, on any node. That session continues with
    /// [`ClaimOptions::resumes`](crate::claims::ClaimOptions::resumes) and `resume_job`. The agent may go on
    /// working meanwhile, for up to [`ResumeKey::OUTAGE_MAX`] and within the TTL of each claim.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use tidings::claims::ClaimOptions;
    /// use tidings::{Config, Node, ResumeKey, SessionOptions};
    ///
    /// let node = Node::start(Config::default(), None).await?;
    /// let key = ResumeKey::new("5f0c8e1d9b7a43e2a6d4c1b08f7e9a35").ok_or("too short")?;
    /// let topic = "planner".parse()?;
    /// let (first, _inbox) = node.session(SessionOptions::default())?;
    /// first.set_resume_key(key);
    /// let fence = {
    ///     let claim = first.claim(&topic).await?;
    ///     first.suspend();
    ///     claim.fence()
    /// };
    ///
    /// let (second, _inbox) = node.session(SessionOptions::default())?;
    /// second.set_resume_key(key);
    /// let mut options = ClaimOptions::default();
    /// options.resumes = Some(fence);
    /// assert_eq!(second.claim_with(&topic, options).await?.fence(), fence);
    /// # Ok(())
    /// # }
    /// ```
    pub fn set_resume_key(&self, key: ResumeKey) {
        let _ = self.state.mark.set(key.0);
    }

    /// Whether the session has a [resume key](Self::set_resume_key).
    pub fn is_resumable(&self) -> bool {
        self.state.mark.get().is_some()
    }

    /// Lets the resumable work wait for the agent's next session. Call it right before dropping the session,
    /// its jobs and its claims, which would otherwise free them. It does nothing without a resume key.
    pub fn suspend(&self) {
        self.state.suspend();
    }

    /// Whether the node has ended the session, or has stopped.
    pub fn has_ended(&self) -> bool {
        self.state.has_ended()
    }
}

impl SessionState {
    pub(super) fn suspend(&self) {
        if self.mark.get().is_none() {
            return;
        }
        self.is_suspended.store(true, SeqCst);
        self.end_claims();
        #[cfg(feature = "jobs")]
        if self.has_worked.load(SeqCst) {
            self.router().suspend_session(self.id.number());
        }
    }
}
