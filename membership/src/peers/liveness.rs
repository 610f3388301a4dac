//! Decides whether a node is up.
//!
//! The [detector](super::detector) compares a silence with the mean interval between past heartbeats. A
//! burst of changes makes these intervals very short, and a normal pause then looks like death. So
//! a node goes down only if the detector says so and it was silent for `silence_min`. Any packet
//! of the node ends a silence, so a full link does not look like death. Silence counts only while
//! this node itself was running: after a freeze it declares nobody dead.
//!
//! The detector alone is enough for a node to go up. So is one message that came directly from the
//! node, because most heartbeats arrive through others.
//!
//! While nodes [probe](super::prober) each other, a new link brings a node up, and the prober
//! decides when it is down. A node is then silent only while it owes an answer.

use std::time::Duration;

use tokio::time::Instant;

/// The liveness of one incarnation of a node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Liveness {
    heartbeat: u64,
    /// When the heartbeat last advanced, or the node itself last sent a packet.
    advanced: Instant,
    live: bool,
    /// Set while the node is known only through others. It does not go down before this time.
    first_link_due: Option<Instant>,
}

impl Liveness {
    pub(crate) fn new(heartbeat: u64, detected: bool, now: Instant) -> Self {
        Self {
            heartbeat,
            advanced: now,
            live: detected,
            first_link_due: None,
        }
    }

    /// Gives the first link time to come up. Until then, no packets can make up for late heartbeats.
    pub(crate) fn awaiting_link(mut self) -> Self {
        self.first_link_due = Some(self.advanced + FIRST_LINK_WAIT);
        self
    }

    /// Records a message that came directly from the node.
    pub(crate) fn record_message(&mut self, at: Instant) {
        self.first_link_due = None;
        if at > self.advanced {
            self.advanced = at;
            self.live = true;
        }
    }

    /// Records a packet of the node. It ends a silence, but only gossip brings a node up.
    pub(crate) fn record_packet(&mut self, at: Instant) {
        self.first_link_due = None;
        if self.live {
            self.advanced = self.advanced.max(at);
        }
    }

    /// Takes a time in which this node did not run out of the silence.
    pub(crate) fn excuse(&mut self, pause: Duration, now: Instant) {
        self.advanced = self.advanced.max((self.advanced + pause).min(now));
    }

    /// Records the newest heartbeat and the detector's verdict. Returns whether the node is live.
    pub(crate) fn observe(
        &mut self,
        heartbeat: u64,
        detected: bool,
        now: Instant,
        silence_min: Duration,
    ) -> bool {
        if heartbeat > self.heartbeat {
            self.heartbeat = heartbeat;
            self.advanced = now;
        }
        if detected {
            self.live = true;
        } else if now.duration_since(self.advanced) >= silence_min
            && self.first_link_due.is_none_or(|due| due <= now)
        {
            self.live = false;
        }
        self.live
    }

    pub(crate) fn call_down(&mut self) {
        self.live = false;
    }

    /// Returns when the silence of the node began.
    pub(crate) fn silent_since(&self) -> Instant {
        self.advanced
    }

    /// Measures silence from now on.
    pub(crate) fn restart_silence(&mut self, now: Instant) {
        self.advanced = now;
    }
}

/// Outlasts the slowest handshake that the default settings allow, 15 s, and the wait for its dial.
const FIRST_LINK_WAIT: Duration = Duration::from_secs(20);

#[cfg(test)]
mod tests {
    use super::*;

    const SILENCE_MIN: Duration = Duration::from_secs(1);

    #[test]
    fn a_node_is_down_only_after_both_silence_and_verdict() {
        let start = Instant::now();
        let after = |ms| start + Duration::from_millis(ms);
        let mut node = Liveness::new(1, false, start);
        let mut observe =
            |heartbeat, detected, ms| node.observe(heartbeat, detected, after(ms), SILENCE_MIN);
        assert!(!observe(2, false, 100), "heard of is not yet up");
        assert!(observe(3, true, 200));
        assert!(observe(3, false, 1_199), "the verdict came too soon");
        assert!(observe(4, false, 1_300), "a heartbeat ends the silence");
        assert!(observe(4, true, 5_000), "the detector still waits");
        assert!(!observe(4, false, 5_001));
        assert!(
            !observe(5, false, 5_002),
            "one heartbeat is not enough to be up"
        );
        assert!(observe(6, true, 5_003));
    }

    #[test]
    fn node_that_is_heard_directly_is_up_at_once() {
        let start = Instant::now();
        let after = |ms| start + Duration::from_millis(ms);
        let mut node = Liveness::new(1, false, start);
        node.record_message(after(10));
        assert!(node.observe(1, false, after(20), SILENCE_MIN));
        assert!(!node.observe(1, false, after(1_010), SILENCE_MIN));
        node.record_message(after(10));
        assert!(!node.observe(1, false, after(1_020), SILENCE_MIN));
    }
}
