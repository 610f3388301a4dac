//! When and how one target is tried, regardless of all others.

use std::time::Duration;

use tokio::time::Instant;

use super::pace::{
    AGE_MAX, PATIENCE_MIN, PAUSE_MAX, Pace, RECENT, REVOKED_PAUSE, TURN_MIN, age, doubled,
};
use super::want::{Leads, Need, Outcome, Over, Plan, TcpUse, Via, Want};

#[derive(Debug)]
pub(super) struct Schedule {
    pub(super) want: Want,
    /// Schedules with lower numbers were made earlier.
    pub(super) number: u64,
    made_at: Instant,
    /// The schedule outlasts its want for a while, or frequent gossip would get around the backoff.
    pub(super) unwanted_since: Option<Instant>,
    pub(super) address: Backoff,
    pub(super) search: Backoff,
    /// A search needs leads before it can dial.
    pub(super) leads: Option<Leads>,
    pub(super) ping_at: Option<Instant>,
    /// All attempts to leave a detour. A direct path that keeps breaking does not reset them.
    upgrades: u32,
    has_found_self: bool,
    has_given_way: bool,
}

#[derive(Debug)]
pub(super) struct Backoff {
    pub(super) due: Instant,
    tries: u32,
    has_failed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Way {
    Address,
    Search,
    Ping,
}

/// Attempts wait only for others in the same queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Queue {
    Seeds,
    Live,
    /// Peers that have never had a link.
    New {
        is_live: bool,
    },
    Lost {
        age: u32,
    },
    /// Advertised addresses that the last link did not use.
    Bypassed,
    Upgrades,
    /// The addresses of dormant links, in case only a new connection works.
    Dormant,
    Pings,
}

impl Schedule {
    pub(super) fn new(
        want: Want,
        number: u64,
        earlier: Option<&Self>,
        pace: &mut Pace,
        now: Instant,
    ) -> Self {
        let backoff = || Backoff {
            due: now,
            tries: 0,
            has_failed: false,
        };
        let mut new = Self {
            want,
            number,
            made_at: now,
            unwanted_since: None,
            address: backoff(),
            search: backoff(),
            leads: None,
            ping_at: None,
            upgrades: earlier.map_or(0, |earlier| earlier.upgrades),
            has_found_self: false,
            has_given_way: false,
        };
        let pauses = match (want.need, new.last_path(now)) {
            (Need::Detour, _) => [PAUSE_MAX / 4, new.upgrade_pause()],
            (Need::Stalled, _) => [Duration::ZERO; 2],
            (Need::Dormant, _) => [PAUSE_MAX, Duration::ZERO],
            (_, Some(Via::Nat | Via::Relay)) => [pace.patience(now), pace.jitter(pace.redial_min)],
            (_, Some(_)) => [pace.jitter(pace.redial_min), pace.patience(now)],
            (_, None) => [Duration::ZERO, pace.patience(now)],
        };
        [new.address.due, new.search.due] = pauses.map(|pause| now + pause);
        new
    }

    /// Returns whether a want continues the one for which the schedule was made.
    pub(super) fn fits(&self, want: &Want) -> bool {
        let cause = |want: &Want| (want.need, want.addr, want.incarnation, want.lost);
        cause(&self.want) == cause(want)
            && (self.unwanted_since.is_none() || want.need == Need::Missing)
    }

    pub(super) fn has_expired(&self, now: Instant) -> bool {
        self.unwanted_since
            .is_some_and(|since| since + RECENT <= now)
    }

    pub(super) fn is_dormant(&self) -> bool {
        self.unwanted_since.is_none() && self.want.need == Need::Dormant
    }

    /// Returns when a way is to be tried next, if at all.
    pub(super) fn due(&self, way: Way, tcp: TcpUse) -> Option<Instant> {
        let want = &self.want;
        let is_useful = match (way, want.need) {
            _ if self.unwanted_since.is_some() => false,
            (Way::Address, need) if need.has_link_in_use() && tcp == TcpUse::Never => false,
            (Way::Address, _) => want.dials_addr,
            (Way::Search, Need::Detour) => tcp != TcpUse::Only,
            // Most new peers answer at their address, however long they have waited for their turn.
            (Way::Search, _) if self.is_untried() && !want.is_live => false,
            (Way::Search | Way::Ping, _) => want.incarnation.is_some(),
        };
        let due = match way {
            Way::Address => self.address.due,
            Way::Search => self.search.due,
            Way::Ping => self.ping_at?,
        };
        is_useful.then(|| due.max(want.suspended_until.unwrap_or(due)))
    }

    pub(super) fn queue(&self, way: Way, now: Instant) -> Queue {
        let is_bypassed = || matches!(self.last_path(now), Some(Via::Nat | Via::Relay));
        match (way, self.want.need, self.want.lost) {
            _ if self.want.incarnation.is_none() => Queue::Seeds,
            (Way::Ping, ..) => Queue::Pings,
            (_, Need::Detour, _) | (Way::Address, Need::Stalled, _) => Queue::Upgrades,
            (Way::Address, Need::Dormant, _) => Queue::Dormant,
            (Way::Address, ..) if is_bypassed() => Queue::Bypassed,
            (_, Need::Missing, None) => Queue::New {
                is_live: self.want.is_live,
            },
            (.., Some((at, _))) if !self.want.is_live => Queue::Lost { age: age(at, now) },
            _ => Queue::Live,
        }
    }

    /// Returns whether an attempt will probably get no answer.
    pub(super) fn is_doubtful(&self, way: Way) -> bool {
        let is_down = self.want.lost.is_some() && !self.want.is_live;
        match way {
            _ if self.want.need == Need::Detour => true,
            Way::Address => self.address.has_failed || is_down || self.want.need == Need::Stalled,
            Way::Search => self.search.has_failed,
            Way::Ping => true,
        }
    }

    /// Waits for a handshake that comes from the address. Its sender may be forged, so each attempt
    /// waits only once.
    pub(super) fn give_way(&mut self, until: Instant) {
        if !std::mem::replace(&mut self.has_given_way, true) {
            self.address.due = self.address.due.max(until);
        }
    }

    pub(super) fn begin(&mut self, way: Way, tcp: TcpUse, pace: &Pace, now: Instant) -> Plan {
        let last_path = self.last_path(now);
        let unless_last = |detour, head_start| match last_path == Some(detour) {
            true => Duration::ZERO,
            false => head_start,
        };
        match way {
            Way::Address => {
                if self.is_untried() {
                    self.search.due = now + pace.patience(now);
                }
                self.address.tries = self.address.tries.saturating_add(1);
                self.has_given_way = false;
                let is_upgrade = self.want.need.has_link_in_use();
                let doubts_udp =
                    is_upgrade || self.address.has_failed || last_path == Some(Via::Tcp);
                let over = match tcp {
                    TcpUse::Only => Over::Tcp,
                    _ if self.has_found_self => Over::UdpFromAnotherPort,
                    TcpUse::Never => Over::Udp,
                    // Such an address stands for a name that only a proxy can resolve.
                    _ if self.want.addr.ip().is_unspecified() => Over::Tcp,
                    TcpUse::AfterFailure if !doubts_udp => Over::Udp,
                    // The peer will soon count as down, however slow the recent handshakes were.
                    _ if self.want.need == Need::Stalled => Over::UdpThenTcp(PATIENCE_MIN),
                    _ => Over::UdpThenTcp(unless_last(
                        Via::Tcp,
                        pace.patience(now).min(pace.delay_max()),
                    )),
                };
                let is_redial =
                    !is_upgrade && (self.address.has_failed || self.want.lost.is_some());
                Plan::Address { over, is_redial }
            }
            Way::Search => {
                let mut leads = self.leads.take().unwrap_or_default();
                leads.direct.retain(|_| tcp != TcpUse::Only);
                if self.want.need == Need::Detour {
                    leads.relayed.clear();
                    self.upgrades = self.upgrades.saturating_add(1);
                }
                let patience = pace.patience(now);
                let delays = (0..).map(|rank| unless_last(Via::Relay, patience) + rank * patience);
                let direct = leads.direct.into_iter().map(|addr| (addr, Duration::ZERO));
                Plan::Race(
                    direct
                        .chain(leads.relayed.into_iter().zip(delays))
                        .collect(),
                )
            }
            Way::Ping => Plan::Ping(TURN_MIN),
        }
    }

    pub(super) fn end(&mut self, way: Way, outcome: Outcome, pace: &mut Pace, now: Instant) {
        let since = match self.want.lost {
            _ if self.want.is_live || self.want.incarnation.is_none() => now,
            lost => lost.map_or(self.made_at, |(at, _)| at),
        };
        let longest = pace.redial_max * (1 + age(since, now));
        let pause = match (outcome, self.want.need, way) {
            // Another handshake would cost both sides signatures, and end like this one.
            (Outcome::Suspended(left), ..) => left.min(PAUSE_MAX),
            (Outcome::Revoked, ..) => REVOKED_PAUSE,
            (Outcome::FoundSelf | Outcome::FoundOther, ..) | (_, Need::Dormant, _) => {
                pace.jitter(PAUSE_MAX)
            }
            (_, need, Way::Address) if need.has_link_in_use() => PAUSE_MAX,
            (_, Need::Detour, _) => self.upgrade_pause(),
            (.., Way::Address) => {
                pace.jitter(doubled(pace.redial_min, self.address.tries - 1, longest))
            }
            _ => doubled(PATIENCE_MIN, self.search.tries, longest.min(PAUSE_MAX)),
        };
        let backoff = match way {
            Way::Address => {
                self.has_found_self = outcome == Outcome::FoundSelf;
                &mut self.address
            }
            Way::Search => {
                self.search.tries = self.search.tries.saturating_add(1);
                &mut self.search
            }
            Way::Ping => return self.ping_at = None,
        };
        backoff.due = now + pause;
        backoff.has_failed = outcome != Outcome::Done;
    }

    fn is_untried(&self) -> bool {
        let is_new = self.want.need == Need::Missing && self.want.lost.is_none();
        is_new && self.want.dials_addr && self.address.tries == 0
    }

    fn last_path(&self, now: Instant) -> Option<Via> {
        let (at, via) = self.want.lost?;
        (self.want.need == Need::Missing && age(at, now) < AGE_MAX).then_some(via)
    }

    fn upgrade_pause(&self) -> Duration {
        doubled(PAUSE_MAX / 8, self.upgrades, PAUSE_MAX)
    }
}
