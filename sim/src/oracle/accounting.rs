use std::collections::{BTreeMap, BTreeSet};

use crate::journal::{GroundTruth, LinkEnd, LinkTraffic, Oracle, TraceEvent};
use tidings::monitoring::Stats;
use tidings::view::Incarnation;

/// Every accepted message is delivered, or counted as dropped.
///
/// At any time, no more is delivered or dropped than was sent before. At the end nothing
/// may be missing either. This holds for the mailboxes of each node that lived to the end,
/// and for the frames between each two of them. If no node died or left, it also holds for
/// the frames between all nodes. (Nobody is left to count what is lost with a dead node.)
#[derive(Debug, Default)]
pub struct Accounting {
    /// The latest counters of each incarnation of a node.
    counted: BTreeMap<(usize, Incarnation), Stats>,
    /// The traffic of each host with each other one, as it last reported it.
    carried: BTreeMap<(usize, usize), LinkTraffic>,
    /// Whether a node has crashed or left.
    any_gone: bool,
    /// Hosts with replicas or readers of kept messages. These miss messages, too, but do not report how many.
    replicas: BTreeSet<usize>,
}

impl Oracle for Accounting {
    fn check_event(&mut self, event: &TraceEvent, _: &GroundTruth) -> Result<(), String> {
        if let TraceEvent::Listening { host, .. } | TraceEvent::ReadingKept { host, .. } = event {
            self.replicas.insert(*host);
        }
        self.any_gone |= matches!(
            event,
            TraceEvent::Crashed { .. } | TraceEvent::Leaving { .. }
        );
        Ok(())
    }

    fn check_counters(
        &mut self,
        host: usize,
        stats: &Stats,
        truth: &GroundTruth,
    ) -> Result<(), String> {
        let Some(incarnation) = truth.hosts[host].running else {
            return Ok(());
        };
        self.counted.insert((host, incarnation), stats.clone());
        let done = stats.delivered + dropped_local(stats);
        if done > stats.sent_local {
            return Err(format!(
                "accounting: host {host} put {} messages into mailboxes, but {done} were received or dropped",
                stats.sent_local
            ));
        }
        let taken = frames_taken(stats);
        if taken > stats.sent_remote {
            return Err(format!(
                "accounting: host {host} handed over {} frames, but {taken} were sent or dropped",
                stats.sent_remote
            ));
        }
        Ok(())
    }

    fn check_traffic(
        &mut self,
        host: usize,
        links: &[LinkTraffic],
        _: &GroundTruth,
    ) -> Result<(), String> {
        let links = links.iter().map(|link| ((host, link.end.to), *link));
        self.carried.extend(links);
        Ok(())
    }

    fn finish(&mut self, truth: &GroundTruth) -> Result<(), String> {
        self.pairs_agree(truth)?;
        for ((host, incarnation), stats) in &self.counted {
            let runs = truth.hosts[*host].running == Some(*incarnation);
            let done = stats.delivered + dropped_local(stats);
            if runs && done != stats.sent_local {
                return Err(format!(
                    "accounting: host {host} put {} messages into mailboxes, of which {} were \
                     received and {} counted as dropped",
                    stats.sent_local,
                    stats.delivered,
                    dropped_local(stats),
                ));
            }
            let mine = |session: &&crate::journal::SessionState| {
                (session.host, session.incarnation) == (*host, *incarnation)
            };
            let sessions = || truth.sessions.iter().filter(mine);
            let reported: u64 = sessions().map(|session| session.missed).sum();
            let is_known = sessions().all(|s| s.open) && !self.replicas.contains(host);
            if runs && is_known && reported != stats.dropped_mailbox_full {
                return Err(format!(
                    "accounting: the sessions of host {host} were told of {reported} missed messages, \
                     and {} were counted",
                    stats.dropped_mailbox_full
                ));
            }
        }
        if self.any_gone {
            return Ok(());
        }
        let sum = |count: fn(&Stats) -> u64| self.counted.values().map(count).sum::<u64>();
        let sent = sum(|stats| stats.sent_remote);
        let received = sum(|stats| stats.received);
        let dropped = sum(dropped_between);
        if sent != received + dropped {
            return Err(format!(
                "accounting: {sent} frames were sent among all nodes, of which {received} arrived \
                 and {dropped} were counted as dropped"
            ));
        }
        Ok(())
    }
}

impl Accounting {
    /// Checks that each live node received, or counts as lost, what another live node sent to it.
    fn pairs_agree(&self, truth: &GroundTruth) -> Result<(), String> {
        for ((host, to), sender) in &self.carried {
            let Some(receiver) = self.carried.get(&(*to, *host)) else {
                continue;
            };
            let runs = |end: &LinkEnd| truth.hosts[end.to].running == Some(end.incarnation);
            let same_link = sender.end.number == receiver.end.number;
            if !same_link || !runs(&sender.end) || !runs(&receiver.end) {
                continue;
            }
            let (sent, there) = (sender.in_run.sent, receiver.in_run);
            if sent != there.received + there.lost {
                return Err(format!(
                    "accounting: host {host} sent {sent} frames to host {to}, which received {} \
                     and counts {} as lost",
                    there.received, there.lost
                ));
            }
        }
        Ok(())
    }
}

fn dropped_local(stats: &Stats) -> u64 {
    stats.dropped_mailbox_full
        + stats.dropped_slow_subscriber
        + stats.dropped_session_ended
        + stats.handed_over
}

/// Returns the frames that no longer wait.
fn frames_taken(stats: &Stats) -> u64 {
    let Some(transport) = &stats.transport else {
        return 0;
    };
    transport.frames_sent
        + transport.dropped_outbound_full
        + transport.dropped_too_large
        + transport.dropped_congested
        + transport.dropped_peer_forgotten
        + transport.dropped_peer_restarted
}

fn dropped_between(stats: &Stats) -> u64 {
    let Some(transport) = &stats.transport else {
        return 0;
    };
    transport.dropped_outbound_full
        + transport.dropped_too_large
        + transport.dropped_congested
        + transport.dropped_peer_forgotten
        + transport.dropped_peer_restarted
        + transport.dropped_link_lost
}
