use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidings::assured::Outcome;
use tidings::view::Incarnation;
use tidings::{MemberId, Metadata, Pattern, Scope, Topic};

use crate::journal::absences::{Absences, Run};
use crate::journal::event::{Phase, SessionNumber, TraceEvent};
use crate::journal::job_event::JobTruth;
use crate::plan::byzantine_config::Lie;
use crate::plan::event::{Reach, RequestResult};

/// The ground truth: the real state of the cluster. The simulator knows
/// it, because it sees all hosts at once and caused everything itself.
#[derive(Debug)]
pub struct GroundTruth {
    /// The state of each host.
    pub hosts: Vec<HostState>,
    /// All sessions that were ever opened.
    pub sessions: Vec<SessionState>,
    /// The memberships by topic, including those of ended sessions. Wildcard patterns have no key.
    pub(crate) by_topic: BTreeMap<Option<Topic>, BTreeSet<(SessionNumber, MemberId)>>,
    /// All accepted messages, by publisher and number.
    pub messages: BTreeMap<(SessionNumber, u64), AcceptedMessage>,
    /// The last time at which some node reported that it has no majority.
    pub majority_from: Duration,
    /// The hosts that have lost their votes.
    pub lost_votes: BTreeSet<usize>,
    /// The present phase.
    pub phase: Phase,
    /// The number of times that a node declared a live one dead.
    pub false_deaths: u64,
    /// The number of times that this happened before the first cut.
    pub false_deaths_uncut: u64,
    /// Whether there has been a cut.
    pub was_cut: bool,
    /// Whether the network has lost packets for another reason than load, such as a cut.
    pub was_lossy: bool,
    /// Whether a few publishers or subscribers can use up the memory budget of a node.
    pub has_small_budget: bool,
    /// The periods in which nodes took others for down.
    pub absences: Absences,
    /// The number of messages that arrived, although the subscriber's node was down when they
    /// were published.
    pub held_deliveries: u64,
    /// The number of messages that were dropped for a node that was down, within the hold.
    pub held_refusals: u64,
    /// The gaps that were reported, by the reporting host, the sending one and the receiving one.
    pub gaps: BTreeSet<(usize, usize, usize)>,
    /// The number of times that a publisher waited for room.
    pub publisher_waits: u64,
    /// The number of batches of several messages.
    pub batches: u64,
    /// The number of sessions that their nodes disconnected.
    pub disconnected_sessions: u64,
    /// The number of metadata updates.
    pub metadata_updates: u64,
    /// The number of subscription barriers that some node did not confirm.
    pub failed_barriers: u64,
    /// The number of Byzantine members.
    pub liars: usize,
    /// The number of lies, by Byzantine member and kind.
    pub lies: BTreeMap<(usize, Lie), u64>,
    /// The number of outcomes of assured messages, by publisher and kind.
    pub outcomes: BTreeMap<(SessionNumber, Outcome), usize>,
    /// The topic of each request, in the order in which they were sent.
    pub request_topics: Vec<Topic>,
    /// The number of clients that have listened at replicas.
    pub listeners: usize,
    /// The number of notifications that these clients received.
    pub change_notifications: u64,
    /// The number of requests that ended, by topic and result.
    pub request_results: BTreeMap<(Topic, RequestResult), u64>,
    /// The number of requests that servers received, by topic and host.
    pub received_requests: BTreeMap<(Topic, usize), u64>,
    /// The number of requests to all members.
    pub gather_requests: u64,
    /// All streams that were started.
    pub streams: Vec<StartedStream>,
    /// The number of followers of streams.
    pub followers: usize,
    /// The jobs.
    pub jobs: JobTruth,
    /// The number of events so far. It tells their order within the same millisecond.
    pub step: u64,
    /// The time since the simulation began.
    pub at: Duration,
}

/// The state of a host.
#[derive(Debug, Clone, Default)]
pub struct HostState {
    /// The incarnation of its node, or none if the node has begun to leave.
    pub running: Option<Incarnation>,
    /// Whether the host is frozen.
    pub frozen: bool,
    /// Whether its present incarnation was ever frozen.
    pub was_frozen: bool,
    /// The number of incarnations so far.
    pub runs: u64,
}

/// The state of a session.
#[derive(Debug)]
pub struct SessionState {
    /// Its host.
    pub host: usize,
    /// Its scope.
    pub scope: Scope,
    /// The incarnation of its node.
    pub incarnation: Incarnation,
    /// The step at which it was opened.
    pub opened: u64,
    /// Whether it is open.
    pub open: bool,
    /// Whether its agent has stopped reading. It then does not learn that it has been cut off.
    pub is_paused: bool,
    /// Whether it is publishing as fast as flow control allows.
    pub flooding: bool,
    /// The number of missed messages of which it was notified.
    pub missed: u64,
    /// The number of messages that it received, not counting assured ones.
    pub received: u64,
    /// The number of its successful subscription barriers.
    pub passed_barriers: u64,
    /// The bound of its mailbox, in messages.
    pub mailbox_messages_max: usize,
    /// Whether a full mailbox drops its oldest message.
    pub drops_oldest: bool,
    /// All memberships that it ever had.
    pub members: BTreeMap<MemberId, MembershipState>,
}

/// The state of a membership.
#[derive(Debug)]
pub struct MembershipState {
    /// Its pattern.
    pub pattern: Pattern,
    /// Its metadata.
    pub metadata: Metadata,
    /// The step at which it ended, if it has.
    pub until: Option<u64>,
}

/// A stream that was started.
#[derive(Debug)]
pub struct StartedStream {
    /// The number that the plan gives the stream.
    pub stream: usize,
    /// The stream's id.
    pub id: String,
}

/// An accepted message.
#[derive(Debug)]
pub struct AcceptedMessage {
    /// The step at which it was accepted.
    pub step: u64,
    /// The topic.
    pub topic: Topic,
    /// The recipients.
    pub reach: Reach,
    /// Whether it was held for any node.
    pub is_held: bool,
}

impl SessionState {
    /// Returns the incarnation of its node, with the host.
    pub fn run(&self) -> Run {
        (self.host, self.incarnation)
    }
}

impl GroundTruth {
    /// Starts with this number of hosts, none of which runs a node.
    pub fn new(hosts: usize) -> Self {
        Self {
            hosts: vec![HostState::default(); hosts],
            sessions: Vec::new(),
            by_topic: BTreeMap::new(),
            messages: BTreeMap::new(),
            majority_from: Duration::ZERO,
            lost_votes: BTreeSet::new(),
            phase: Phase::Boot,
            false_deaths: 0,
            false_deaths_uncut: 0,
            was_cut: false,
            was_lossy: false,
            has_small_budget: false,
            absences: Absences::default(),
            held_deliveries: 0,
            held_refusals: 0,
            gaps: BTreeSet::new(),
            publisher_waits: 0,
            batches: 0,
            disconnected_sessions: 0,
            metadata_updates: 0,
            failed_barriers: 0,
            liars: 0,
            lies: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            request_topics: Vec::new(),
            listeners: 0,
            change_notifications: 0,
            request_results: BTreeMap::new(),
            received_requests: BTreeMap::new(),
            gather_requests: 0,
            streams: Vec::new(),
            followers: 0,
            jobs: JobTruth::default(),
            step: 0,
            at: Duration::ZERO,
        }
    }

    /// Returns the running incarnations, by host.
    pub fn running(&self) -> impl Iterator<Item = (usize, Incarnation)> {
        let hosts = self.hosts.iter().enumerate();
        hosts.filter_map(|(host, truth)| Some((host, truth.running?)))
    }

    /// Returns the incarnation that runs on a host.
    pub fn run(&self, host: usize) -> Option<Run> {
        Some((host, self.hosts[host].running?))
    }

    /// Returns whether a host has run the same node since the simulation began.
    pub fn is_first_run(&self, host: usize) -> bool {
        self.hosts[host].runs == 1 && self.hosts[host].running.is_some()
    }

    /// Returns all present memberships on running nodes.
    pub fn members(&self) -> impl Iterator<Item = (SessionNumber, MemberId, &Pattern)> {
        let open = self
            .sessions
            .iter()
            .enumerate()
            .filter(|(_, session)| self.is_open(session));
        open.flat_map(|(number, session)| {
            let present = session
                .members
                .iter()
                .filter(|(_, member)| member.until.is_none());
            present.map(move |(id, member)| (number, *id, &member.pattern))
        })
    }

    /// Returns the present memberships on running nodes that match a topic, in any scope.
    pub fn members_of(&self, topic: &Topic) -> impl Iterator<Item = (SessionNumber, MemberId)> {
        let lists = [None, Some(topic.clone())].map(|key| self.by_topic.get(&key));
        let candidates = lists.into_iter().flatten().flatten().copied();
        candidates.filter(|(number, member)| {
            let session = &self.sessions[*number];
            self.is_open(session) && session.members[member].pattern.matches(topic)
        })
    }

    /// Returns the metadata of a member.
    pub fn metadata(&self, session: SessionNumber, member: MemberId) -> &Metadata {
        &self.sessions[session].members[&member].metadata
    }

    /// Returns whether the session is open, on a running node.
    pub fn is_open(&self, session: &SessionState) -> bool {
        session.open && self.hosts[session.host].running == Some(session.incarnation)
    }

    /// Returns whether a message of this publisher with this reach is addressed to that session.
    pub fn is_meant(&self, publisher: SessionNumber, session: SessionNumber, reach: Reach) -> bool {
        let (from, to) = (&self.sessions[publisher], &self.sessions[session]);
        if from.scope != to.scope {
            return false;
        }
        match reach {
            Reach::All => true,
            Reach::Others => session != publisher,
            Reach::Local => to.host == from.host,
            Reach::Direct(host) => to.host == host,
        }
    }

    /// Returns whether a side of a partition may have taken itself for a new cluster. That needs the first seed and
    /// another node, neither of which remembers the voters.
    pub fn may_have_two_majorities(&self) -> bool {
        self.lost_votes.contains(&0) && self.lost_votes.len() > 1
    }

    /// Applies an event.
    pub fn apply(&mut self, event: &TraceEvent) {
        self.step += 1;
        match event {
            TraceEvent::Phase { phase } => self.phase = *phase,
            TraceEvent::Started { host, incarnation } => {
                let truth = &mut self.hosts[*host];
                truth.running = Some(*incarnation);
                truth.runs += 1;
            }
            TraceEvent::Crashed { host } | TraceEvent::Leaving { host } => {
                let runs = self.hosts[*host].runs;
                self.hosts[*host] = HostState {
                    runs,
                    ..HostState::default()
                };
            }
            TraceEvent::NoMajority { .. } => self.majority_from = self.at,
            TraceEvent::VoteLost { host } => _ = self.lost_votes.insert(*host),
            TraceEvent::Frozen { host, frozen } => {
                self.hosts[*host].frozen = *frozen;
                self.hosts[*host].was_frozen = true;
            }
            TraceEvent::Opened {
                host,
                scope,
                mailbox_messages_max,
                drops_oldest,
                ..
            } => self.sessions.push(SessionState {
                host: *host,
                scope: scope.clone(),
                incarnation: self.hosts[*host].running.unwrap_or_default(),
                opened: self.step,
                open: true,
                is_paused: false,
                flooding: false,
                missed: 0,
                received: 0,
                passed_barriers: 0,
                mailbox_messages_max: *mailbox_messages_max,
                drops_oldest: *drops_oldest,
                members: BTreeMap::new(),
            }),
            TraceEvent::Ended {
                session, cut_off, ..
            } => {
                self.disconnected_sessions += u64::from(*cut_off);
                let step = self.step;
                let session = &mut self.sessions[*session];
                session.open = false;
                for member in session.members.values_mut() {
                    member.until.get_or_insert(step);
                }
            }
            TraceEvent::Subscribed {
                session,
                member,
                pattern,
                ..
            } => {
                let truth = MembershipState {
                    pattern: pattern.clone(),
                    metadata: Metadata::default(),
                    until: None,
                };
                self.sessions[*session].members.insert(*member, truth);
                let listed = self.by_topic.entry(pattern.try_into().ok()).or_default();
                listed.insert((*session, *member));
            }
            TraceEvent::Updated {
                session,
                members,
                metadata,
            } => {
                self.metadata_updates += 1;
                for member in members {
                    let member = self.sessions[*session].members.get_mut(member);
                    let member = member.expect("a session updates what it has begun");
                    member.metadata = metadata.clone();
                }
            }
            TraceEvent::Unsubscribed { session, member } => {
                let truth = self.sessions[*session].members.get_mut(member);
                let truth = truth.expect("a session ends what it has begun");
                truth.until = Some(self.step);
                let listed = self.by_topic.entry(Topic::try_from(&truth.pattern).ok());
                listed.or_default().remove(&(*session, *member));
            }
            TraceEvent::Published {
                session,
                number,
                topic,
                reach,
                held,
                refused,
                ..
            } => {
                let on = self.sessions[*session].run();
                let peers = refused.iter().filter_map(|host| self.run(*host));
                let down = peers.filter_map(|peer| self.absences.held(on, peer, self.at));
                self.held_refusals += down.count() as u64;
                let message = AcceptedMessage {
                    step: self.step,
                    topic: topic.clone(),
                    reach: *reach,
                    is_held: *held > 0,
                };
                self.messages.insert((*session, *number), message);
            }
            TraceEvent::Delivered {
                session,
                from,
                number,
                ..
            } => {
                self.sessions[*session].received += 1;
                self.held_deliveries += u64::from(self.was_held(*from, *number, *session));
            }
            TraceEvent::Missed { session, count } => self.sessions[*session].missed += count,
            TraceEvent::NodeUp {
                on,
                host,
                incarnation,
            } => {
                if let Some(on) = self.run(*on) {
                    self.absences
                        .end(on, (*host, *incarnation), (self.step, self.at));
                }
            }
            TraceEvent::NodeDown {
                on,
                host,
                incarnation,
                members,
            } => {
                if let Some(on) = self.run(*on) {
                    let now = (self.step, self.at);
                    self.absences.begin(on, (*host, *incarnation), now, members);
                }
                let is_false = u64::from(self.hosts[*host].running == Some(*incarnation));
                self.false_deaths += is_false;
                self.false_deaths_uncut += if self.was_cut { 0 } else { is_false };
            }
            TraceEvent::Fault { cut, lossy, .. } => {
                self.was_cut |= cut;
                self.was_lossy |= lossy;
            }
            TraceEvent::Flooding {
                session, flooding, ..
            } => self.sessions[*session].flooding = *flooding,
            TraceEvent::Resolved {
                session, outcomes, ..
            } => {
                for (_, outcome) in outcomes {
                    *self.outcomes.entry((*session, *outcome)).or_default() += 1;
                }
            }
            TraceEvent::Listening { .. } => self.listeners += 1,
            TraceEvent::Told { .. } => self.change_notifications += 1,
            TraceEvent::Asked { topic, .. } => self.request_topics.push(topic.clone()),
            TraceEvent::Replied {
                question, ending, ..
            } => self.ended(*question, *ending),
            TraceEvent::Gathered {
                question, silent, ..
            } => {
                self.gather_requests += 1;
                let ending = match silent.is_empty() {
                    true => RequestResult::Answered,
                    false => RequestResult::Unanswered,
                };
                self.ended(*question, ending);
            }
            TraceEvent::StreamBegun { stream, id, .. } => self.streams.push(StartedStream {
                stream: *stream,
                id: id.clone(),
            }),
            TraceEvent::Questioned { session, topic, .. } => {
                if let Some(server) = self.sessions.get(*session) {
                    let by = (topic.clone(), server.host);
                    *self.received_requests.entry(by).or_default() += 1;
                }
            }
            TraceEvent::StreamFollowed { .. } => self.followers += 1,
            TraceEvent::Gap { on, from, to, .. } => _ = self.gaps.insert((*on, *from, *to)),
            TraceEvent::Job { event } => self.jobs.apply(event),
            TraceEvent::Waiting { .. } => self.publisher_waits += 1,
            TraceEvent::Batched { .. } => self.batches += 1,
            TraceEvent::Lied { liar, lie, .. } => *self.lies.entry((*liar, *lie)).or_default() += 1,
            TraceEvent::Everywhere {
                session, lacking, ..
            } => {
                let is_everywhere = u64::from(lacking.is_empty());
                self.sessions[*session].passed_barriers += is_everywhere;
                self.failed_barriers += 1 - is_everywhere;
            }
            TraceEvent::Reading { session, reading } => {
                self.sessions[*session].is_paused = !reading
            }
            TraceEvent::ListeningEnded { .. }
            | TraceEvent::Changed { .. }
            | TraceEvent::Claim { .. }
            | TraceEvent::HolderAsked { .. }
            | TraceEvent::HoldersExpected { .. }
            | TraceEvent::History { .. }
            | TraceEvent::Kept { .. }
            | TraceEvent::ReadingKept { .. }
            | TraceEvent::KeptReceived { .. }
            | TraceEvent::KeptMissed { .. }
            | TraceEvent::Assured { .. }
            | TraceEvent::AssuredDelivered { .. }
            | TraceEvent::Acknowledged { .. }
            | TraceEvent::Blamed { .. }
            | TraceEvent::Paths { .. }
            | TraceEvent::StreamPushed { .. }
            | TraceEvent::StreamFinished { .. }
            | TraceEvent::StreamTold { .. }
            | TraceEvent::DrainingStreams { .. }
            | TraceEvent::DrainedStreams { .. }
            | TraceEvent::Name { .. }
            | TraceEvent::View { .. }
            | TraceEvent::Violation { .. } => {}
        }
    }

    /// Returns whether a message was held for the node of a session.
    fn was_held(&self, from: SessionNumber, number: u64, to: SessionNumber) -> bool {
        let (on, peer) = (self.sessions[from].run(), self.sessions[to].run());
        let message = self.messages.get(&(from, number));
        message.is_some_and(|message| {
            message.is_held && self.absences.was_absent(on, peer, message.step)
        })
    }

    fn ended(&mut self, question: u64, ending: RequestResult) {
        let topic = self.request_topics[question as usize].clone();
        *self.request_results.entry((topic, ending)).or_default() += 1;
    }
}
