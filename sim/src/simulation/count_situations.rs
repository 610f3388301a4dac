//! Recognises the rare situations that `SituationCounts` counts.

use tidings::assured::Outcome;
use tidings::monitoring::{GossipFault, LinkPath};

use crate::name;
use crate::plan::byzantine_config::Lie;
use crate::plan::event::{PlanEvent, RequestResult};
use crate::simulation::Simulation;

impl Simulation {
    /// Counts the situations that an event is about to cause.
    pub(crate) fn count_before_event(&mut self, event: &PlanEvent) {
        let is_cut = self.env.network.is_cut();
        let runs = |host: &usize| self.hosts[*host].instance().is_some();
        let mut occurred = Vec::new();
        match event {
            PlanEvent::Crash { host } if is_cut && runs(host) => {
                occurred.push("crash during a split")
            }
            PlanEvent::Leave { host } if is_cut && runs(host) => {
                occurred.push("leave during a split")
            }
            PlanEvent::Split { groups } if groups.iter().filter(|g| !g.is_empty()).count() > 2 => {
                occurred.push("split into three or more");
            }
            PlanEvent::Start { host } if !runs(host) && self.is_shown_live(*host) => {
                occurred.push("restart before detection");
            }
            PlanEvent::Thaw { host }
                if self.hosts[*host].is_frozen() && !self.is_shown_live(*host) =>
            {
                occurred.push("host frozen beyond detection");
            }
            PlanEvent::Starve { host, .. } if runs(host) => occurred.push("host starved"),
            _ => {}
        }
        occurred
            .into_iter()
            .for_each(|situation| self.situations.add(situation, 1));
    }

    /// Counts the situations that show at the end.
    pub(crate) fn count_situations(&mut self) {
        let seen = self.env.network.handshakes();
        self.situations
            .add("cut during a handshake", seen.cuts_in_handshake);
        self.situations.add("simultaneous dial", seen.crossed_dials);
        let false_deaths = self.env.journal.truth(|truth| truth.false_deaths);
        self.situations
            .add("live node taken for dead", false_deaths);
        let nodes = self
            .hosts
            .iter()
            .filter_map(|host| Some(&host.instance()?.node));
        let links = nodes
            .clone()
            .flat_map(|node| node.links())
            .filter_map(|link| link.up);
        let tunnels = links.filter(|link| link.path == LinkPath::Tcp);
        self.situations.add("link over TCP", tunnels.count() as u64);
        let relayed = nodes.filter_map(|node| Some(node.stats().transport?.relay_bytes_forwarded));
        self.situations.add(
            "packets relayed",
            relayed.filter(|bytes| *bytes > 0).count() as u64,
        );
        let overflows = self.env.network.overflows();
        self.situations.add("queue of a slow link full", overflows);
        self.env.journal.truth(|truth| {
            let (in_time, late) = truth.absences.count_returns();
            self.situations.add("node back within the hold", in_time);
            self.situations.add("node back after the hold", late);
            self.situations
                .add("held message delivered", truth.held_deliveries);
            self.situations
                .add("message dropped during a hold", truth.held_refusals);
        });
        let waits = self.env.journal.truth(|truth| truth.publisher_waits);
        self.situations.add("publisher made to wait", waits);
        let batches = self.env.journal.truth(|truth| truth.batches);
        self.situations.add("batch published", batches);
        let notifications = self.env.journal.truth(|truth| truth.change_notifications);
        self.situations
            .add("listener notified of a change", notifications);
        let updates = self.env.journal.truth(|truth| truth.metadata_updates);
        self.situations.add("member metadata updated", updates);
        let (passed, lacked) = self.env.journal.truth(|truth| {
            let passed = truth.sessions.iter().map(|session| session.passed_barriers);
            (passed.sum(), truth.failed_barriers)
        });
        self.situations.add("barrier passed", passed);
        self.situations.add("barrier lacked a node", lacked);
        let (missed, cut_off) = self.env.journal.truth(|truth| {
            let missed = truth
                .sessions
                .iter()
                .filter(|session| session.missed > 0)
                .count();
            (missed as u64, truth.disconnected_sessions)
        });
        self.situations.add("mailbox overflow", missed);
        self.situations.add("session cut off", cut_off);
        let omitted = self.env.journal.truth(|truth| {
            let lies = truth.lies.iter();
            let omitted = lies.filter(|((_, lie), _)| *lie == Lie::Omit);
            omitted.map(|(_, times)| times).sum()
        });
        self.situations.add("state omitted by a liar", omitted);
        for (situation, outcome) in [
            ("assured message refused", Outcome::Refused),
            ("assured message timed out", Outcome::TimedOut),
            ("assured message to a node that was lost", Outcome::NodeLost),
            ("assured message to a member that died", Outcome::Died),
            ("assured message to a member that left", Outcome::Left),
        ] {
            let times = self.env.journal.truth(|truth| {
                let outcomes = truth.outcomes.iter();
                let same = outcomes.filter(|((_, counted), _)| *counted == outcome);
                same.map(|(_, times)| *times as u64).sum()
            });
            self.situations.add(situation, times);
        }
        let gathered = self.env.journal.truth(|truth| truth.gather_requests);
        self.situations.add("question to all members", gathered);
        for (situation, ending) in [
            ("question answered", RequestResult::Answered),
            ("question without responders", RequestResult::NoResponders),
            ("question unanswered", RequestResult::Unanswered),
        ] {
            let times = self.env.journal.truth(|truth| {
                let endings = truth.request_results.iter();
                let same = endings.filter(|((_, counted), _)| *counted == ending);
                same.map(|(_, times)| *times).sum()
            });
            self.situations.add(situation, times);
        }
        let of_jobs = self
            .env
            .journal
            .truth(|truth| truth.jobs.situations.clone());
        for (situation, times) in of_jobs.into_iter().chain(self.env.journal.tallies()) {
            self.situations.add(situation, times);
        }
        let mut counted = [0; 6];
        for host in &self.hosts {
            let Some(instance) = host.instance() else {
                continue;
            };
            let taken_over = instance.node.job_stats().taken_over;
            self.situations.add("job taken over", taken_over);
            let stats = instance.node.stats();
            let (repeated, known) = (stats.assured_repeated, stats.assured_known);
            self.situations.add("assured message sent again", repeated);
            self.situations.add("assured message received again", known);
            let situation = "question forwarded within a queue group";
            self.situations.add(situation, stats.passed_on);
            let faults = stats.membership.faults;
            let certificate = faults.of(GossipFault::Certificate);
            let of_parts = [GossipFault::Itself, GossipFault::Room, GossipFault::Pace];
            let left_out = of_parts.map(|fault| faults.of(fault)).iter().sum::<u64>();
            self.situations.add("lie removed from a message", left_out);
            let refused = faults.total() - left_out - certificate;
            self.situations.add("lie refused", refused);
            let Some(transport) = stats.transport else {
                continue;
            };
            self.situations
                .add("frames sent again", transport.frames_resent);
            self.situations.add("liar paused", transport.violations);
            counted[0] += transport.dropped_link_lost;
            counted[1] += transport.dropped_peer_forgotten;
            counted[2] += transport.dropped_peer_restarted;
            counted[3] += transport.handshakes_refused;
            counted[4] += transport.dropped_outbound_full;
            counted[5] += transport.dropped_congested;
        }
        self.situations.add("frames lost with a link", counted[0]);
        self.situations
            .add("frames dropped for a forgotten peer", counted[1]);
        self.situations
            .add("messages to an earlier run dropped", counted[2]);
        self.situations.add("queue to a peer full", counted[4]);
        self.situations
            .add("message dropped without waiting", counted[5]);
        if !self.env.plan.expiring.is_empty() {
            self.situations.add("certificate expired", counted[3]);
        }
        let forgotten = self.env.plan.dead_node_grace_s < self.env.plan.chaos_s
            && self
                .env
                .plan
                .event
                .iter()
                .any(|timed| matches!(timed.event, PlanEvent::Crash { .. }));
        self.situations
            .add("dead node forgotten", u64::from(forgotten));
    }

    /// Returns whether any other node still considers the one on this host live.
    fn is_shown_live(&self, host: usize) -> bool {
        let name = name::of(host);
        let others = self.hosts.iter().filter(|other| other.number != host);
        others.filter_map(|other| other.instance()).any(|instance| {
            instance
                .node
                .nodes()
                .iter()
                .any(|seen| seen.run.node == name && seen.live)
        })
    }
}
