use std::collections::VecDeque;

use bytes::Bytes;
use tidings_identity::NodeId;

/// The dial of one address, which goes on for as long as something needs the address.
#[derive(Debug)]
pub(super) struct Dial {
    /// Gossip for the address, up to 64 messages. It repeats itself, and the newest message is the
    /// most useful one, so a full queue drops the oldest. A failed attempt drops all. The dropped
    /// ones are counted.
    waiting: VecDeque<Bytes>,
    pub(super) failures: u32,
    /// The next attempt must wait for the backoff.
    backoff: bool,
    /// The next attempt is made because an earlier one failed or a link was lost.
    redial: bool,
    /// Nothing has needed the address for a while.
    pub(super) lingered: bool,
    /// The node must find out which peer answers at the address. So the dial accepts any peer, even
    /// if no message waits.
    pub(super) probe: bool,
}

/// The next step in dialling an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DialStep {
    /// Wait for the backoff after this many failures in a row, and ask again.
    Backoff { failures: u32 },
    /// Make one attempt, and report its outcome.
    Attempt { target: Target, redial: bool },
    /// Nothing needs the address, but it failed lately. Ask again when something needs it, or
    /// report after a while that it has lingered. Remembering the failures keeps frequent requests
    /// from getting around the backoff.
    Linger,
    /// Nothing needs the address.
    End,
}

/// The node that is expected at an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Target {
    /// This peer, and no other node.
    Peer(NodeId),
    /// Any node of the cluster.
    Anyone,
}

/// The outcome of an attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DialOutcome {
    /// The link is up.
    Up,
    /// The address leads to this peer, but another connection is the link to it or is about to be.
    Superseded(NodeId),
    /// Another node has answered at the address, and not this peer.
    Elsewhere(NodeId),
    /// There is no link.
    Failed,
}

impl Dial {
    pub(super) fn new(backoff: bool) -> Self {
        Self {
            waiting: VecDeque::new(),
            failures: 0,
            backoff,
            redial: backoff,
            lingered: false,
            probe: false,
        }
    }

    /// Returns whether the dial accepts any peer that answers.
    pub(super) fn is_for_anyone(&self) -> bool {
        self.probe || !self.waiting.is_empty()
    }

    pub(super) fn waiting(&self) -> u64 {
        self.waiting.len() as u64
    }

    /// Queues a message. Returns the number of messages dropped for it.
    pub(super) fn wait(&mut self, message: Bytes) -> u64 {
        let full = self.waiting.len() == WAITING_MAX;
        if full {
            self.waiting.pop_front();
        }
        self.waiting.push_back(message);
        full.into()
    }

    /// Takes the waiting messages, and stops looking for the peer that answers.
    pub(super) fn take_waiting(&mut self) -> impl Iterator<Item = Bytes> {
        self.probe = false;
        std::mem::take(&mut self.waiting).into_iter()
    }

    /// Returns the next step. `target` is the node that is needed at the address.
    pub(super) fn next(&mut self, target: Option<Target>) -> DialStep {
        let failures = self.failures;
        if std::mem::take(&mut self.backoff) {
            return DialStep::Backoff { failures };
        }
        let lingered = std::mem::take(&mut self.lingered);
        match target {
            Some(target) => DialStep::Attempt {
                target,
                redial: self.redial,
            },
            None if failures > 0 && !lingered => DialStep::Linger,
            None => DialStep::End,
        }
    }

    /// Records the end of an attempt. Returns the number of messages that were lost with it.
    pub(super) fn ended(&mut self, failed: bool) -> u64 {
        self.backoff = failed;
        self.redial = failed;
        self.probe = false;
        if !failed {
            self.failures = 0;
            return 0;
        }
        self.failures = self.failures.saturating_add(1);
        self.take_waiting().count() as u64
    }
}

/// Membership soon calls a peer dead that cannot be reached, so few messages are worth keeping.
const WAITING_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_dial_queue_keeps_the_newest_messages() {
        let mut dial = Dial::new(false);
        for n in 0..WAITING_MAX {
            assert_eq!(dial.wait(vec![n as u8].into()), 0);
        }
        assert_eq!(dial.wait(Bytes::from_static(b"new")), 1);
        assert_eq!(dial.waiting(), WAITING_MAX as u64);
        assert_eq!(dial.take_waiting().next().unwrap(), vec![1]);
    }

    #[test]
    fn each_failure_is_followed_by_a_pause_and_success_starts_anew() {
        let mut dial = Dial::new(false);
        let attempt = |redial| DialStep::Attempt {
            target: Target::Anyone,
            redial,
        };
        assert_eq!(dial.next(Some(Target::Anyone)), attempt(false));
        for failures in 1..4 {
            dial.wait(Bytes::new());
            assert_eq!(dial.ended(true), 1);
            assert_eq!(dial.next(None), DialStep::Backoff { failures });
            assert_eq!(dial.next(Some(Target::Anyone)), attempt(true));
        }
        dial.ended(false);
        assert_eq!(dial.next(None), DialStep::End);
    }

    #[test]
    fn an_address_that_failed_is_remembered_for_a_while() {
        let mut dial = Dial::new(false);
        dial.ended(true);
        assert_eq!(dial.next(None), DialStep::Backoff { failures: 1 });
        assert_eq!(dial.next(None), DialStep::Linger);
        assert_eq!(dial.next(None), DialStep::Linger);
        dial.lingered = true;
        assert_eq!(dial.next(None), DialStep::End);
    }
}
