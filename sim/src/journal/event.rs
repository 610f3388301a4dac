use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tidings::assured::Outcome;
use tidings::view::Incarnation;
use tidings::{MemberId, Metadata, Pattern, QueueGroup, Scope, Topic};

use crate::journal::claim_event::ClaimEvent;
use crate::journal::history_event::HistoryEvent;
use crate::journal::job_event::JobEvent;
use crate::journal::name_event::NameEvent;
use crate::plan::byzantine_config::Lie;
use crate::plan::event::{Reach, RequestKind, RequestResult};

/// The number of a session. Sessions are counted over all hosts of a simulation.
pub type SessionNumber = usize;

/// An event of a simulation, which oracles check and the trace records.
#[derive(Debug, Clone, Hash, Serialize, Deserialize)]
#[serde(tag = "what", rename_all = "kebab-case")]
pub enum TraceEvent {
    /// A new phase has begun.
    Phase {
        /// The phase.
        phase: Phase,
    },
    /// A fault of the plan has happened.
    Fault {
        /// The fault, as written in a scenario.
        event: String,
        /// Whether any host cannot reach another now.
        cut: bool,
        /// Whether the network now loses packets for another reason than load.
        lossy: bool,
    },
    /// The paths of the network may have changed.
    Paths {
        /// The paths that are cut, missing or not in their usual conditions, by sender and receiver.
        impaired: BTreeSet<(usize, usize)>,
        /// The hosts whose UDP is blocked.
        without_udp: BTreeSet<usize>,
    },
    /// A host has started a node.
    Started {
        /// The host.
        host: usize,
        /// The node's incarnation.
        incarnation: Incarnation,
    },
    /// A host's node has crashed.
    Crashed {
        /// The host.
        host: usize,
    },
    /// A host's node has begun to leave.
    Leaving {
        /// The host.
        host: usize,
    },
    /// A host was frozen or resumed.
    Frozen {
        /// The host.
        host: usize,
        /// Whether it is frozen now.
        frozen: bool,
    },
    /// A node reports that it reaches no majority of the voters.
    NoMajority {
        /// Its host.
        host: usize,
    },
    /// A host is about to start a node that lacks the vote of the earlier one.
    VoteLost {
        /// The host.
        host: usize,
    },
    /// An agent, a server or another client has opened a session.
    Opened {
        /// The session.
        session: SessionNumber,
        /// The session's host.
        host: usize,
        /// The number of the agent on that host.
        agent: usize,
        /// The session's scope.
        scope: Scope,
        /// The bound of its mailbox, in messages.
        mailbox_messages_max: usize,
        /// Whether a full mailbox drops its oldest message.
        drops_oldest: bool,
    },
    /// A session has ended.
    Ended {
        /// The session.
        session: SessionNumber,
        /// The reason, as text.
        reason: String,
        /// Whether the node ended it because its mailbox was full.
        cut_off: bool,
    },
    /// A session has subscribed to a pattern.
    Subscribed {
        /// The session.
        session: SessionNumber,
        /// The membership.
        member: MemberId,
        /// The pattern.
        pattern: Pattern,
        /// The queue group, if any.
        queue: Option<QueueGroup>,
    },
    /// A session has changed the metadata of its memberships.
    Updated {
        /// The session.
        session: SessionNumber,
        /// The memberships.
        members: Vec<MemberId>,
        /// The new metadata.
        metadata: Metadata,
    },
    /// A session has ended a membership.
    Unsubscribed {
        /// The session.
        session: SessionNumber,
        /// The membership.
        member: MemberId,
    },
    /// A subscription barrier is over: all other nodes have the
    /// session's subscriptions in their routes, or the time was up.
    Everywhere {
        /// The session.
        session: SessionNumber,
        /// The step at which the barrier began.
        since: u64,
        /// The session's memberships at that step.
        members: Vec<MemberId>,
        /// The hosts that confirmed these memberships, with the incarnations of their nodes.
        runs: Vec<(usize, Incarnation)>,
        /// The names of live nodes that have not confirmed them.
        lacking: Vec<String>,
    },
    /// A session has stopped reading its inbox, or started again.
    Reading {
        /// The session.
        session: SessionNumber,
        /// Whether it reads now.
        reading: bool,
    },
    /// A session has begun to publish as fast as flow control allows, or has finished.
    Flooding {
        /// The session.
        session: SessionNumber,
        /// Whether it does so now.
        flooding: bool,
        /// Whether it waits when it is asked to. Otherwise its messages are dropped then.
        waits: bool,
    },
    /// A publisher was asked to wait for room, and waits.
    Waiting {
        /// The session.
        session: SessionNumber,
    },
    /// A node has accepted several messages in one call. A [`TraceEvent::Published`] follows for each.
    Batched {
        /// The publisher.
        session: SessionNumber,
        /// The number of messages.
        count: usize,
    },
    /// A node has accepted a message.
    Published {
        /// The publisher.
        session: SessionNumber,
        /// The number of the message among all that the publisher sent, over all topics.
        number: u64,
        /// The topic.
        topic: Topic,
        /// The recipients.
        reach: Reach,
        /// The members of the topic that the publisher's node shows at this moment.
        shown: Vec<MemberId>,
        /// The number of other nodes to which the message was handed.
        nodes: usize,
        /// The number of nodes that are down, and for which the message is held.
        held: usize,
        /// The hosts for which the publisher's node counted the message as dropped at once.
        refused: Vec<usize>,
    },
    /// A session has received a message.
    Delivered {
        /// The session.
        session: SessionNumber,
        /// The membership for which it was delivered.
        member: MemberId,
        /// The publisher.
        from: SessionNumber,
        /// The message's number.
        number: u64,
        /// The topic.
        topic: Topic,
    },
    /// A node has accepted an assured message.
    Assured {
        /// The publisher.
        session: SessionNumber,
        /// The number of the message among the publisher's assured messages.
        number: u64,
        /// The topic.
        topic: Topic,
        /// The members of the topic that the publisher's node shows at this moment.
        shown: Vec<MemberId>,
        /// The publisher's timeout, in milliseconds.
        timeout_ms: u64,
        /// Whether the publisher waits for acknowledgements by agents.
        acknowledged: bool,
    },
    /// A session has received an assured message.
    AssuredDelivered {
        /// The session.
        session: SessionNumber,
        /// The membership for which it was delivered.
        member: MemberId,
        /// The publisher.
        from: SessionNumber,
        /// The message's number.
        number: u64,
    },
    /// A session is about to acknowledge an assured message.
    Acknowledged {
        /// The membership for which it was delivered.
        member: MemberId,
        /// The publisher.
        from: SessionNumber,
        /// The message's number.
        number: u64,
    },
    /// A publisher has received the outcomes of an assured message.
    Resolved {
        /// The publisher.
        session: SessionNumber,
        /// The message's number.
        number: u64,
        /// The outcome for each member.
        outcomes: Vec<(MemberId, Outcome)>,
        /// The time since publication, in milliseconds.
        took_ms: u64,
    },
    /// A session was notified of missed messages.
    Missed {
        /// The session.
        session: SessionNumber,
        /// The number of missed messages.
        count: u64,
    },
    /// A session has sent a request. Requests are numbered over all hosts, from 0.
    Asked {
        /// The requester's session.
        session: SessionNumber,
        /// The topic.
        topic: Topic,
        /// The way the request was sent.
        asking: RequestKind,
        /// The members of the topic that the requester's node shows at this moment.
        shown: Vec<MemberId>,
        /// The longest wait for replies, in milliseconds.
        limit_ms: u64,
    },
    /// A server has received a request.
    Questioned {
        /// The request's number.
        question: u64,
        /// The member that forwarded it, if any.
        via: Option<MemberId>,
        /// The server's session.
        session: SessionNumber,
        /// The membership for which it was delivered.
        member: MemberId,
        /// The topic on which it arrived.
        topic: Topic,
        /// Whether the server answers it. Otherwise it forwards the request.
        answers: bool,
    },
    /// A request for a single reply has ended.
    Replied {
        /// The request's number.
        question: u64,
        /// The way it ended.
        ending: RequestResult,
        /// The request's number and the replying member, as the reply names them.
        answer: Option<(u64, MemberId)>,
        /// The time since the request, in milliseconds.
        took_ms: u64,
    },
    /// A request to all members has ended.
    Gathered {
        /// The request's number.
        question: u64,
        /// The replies, as in [`TraceEvent::Replied`].
        answers: Vec<(u64, MemberId)>,
        /// The members that have not replied, and why.
        silent: Vec<(MemberId, Outcome)>,
        /// The time since the request, in milliseconds.
        took_ms: u64,
    },
    /// A replica has acknowledged a client that listens at
    /// it. Listeners are numbered over all hosts, from 0.
    Listening {
        /// The listener's number.
        listener: usize,
        /// The replica's host.
        host: usize,
    },
    /// A listener has ended, because its node leaves.
    ListeningEnded {
        /// The listener's number.
        listener: usize,
    },
    /// Something has happened to the history of topics.
    History {
        /// The event.
        event: HistoryEvent,
    },
    /// A burst of kept messages was published.
    Kept {
        /// The host where it was published.
        host: usize,
        /// The topic's number.
        topic: u32,
        /// The burst's number.
        burst: u64,
        /// Its messages. With none, it clears the topic.
        messages: u32,
    },
    /// A reader has subscribed to all topics of kept messages.
    ReadingKept {
        /// The reader's number.
        reader: u64,
        /// Its host.
        host: usize,
    },
    /// A reader has received a message of a burst.
    KeptReceived {
        /// The reader's number.
        reader: u64,
        /// The topic's number.
        topic: u32,
        /// The burst, and the message's number in it.
        value: (u64, u32),
        /// Whether it is the kept copy, and not straight from the publisher.
        is_copy: bool,
    },
    /// A reader's mailbox had no room for messages.
    KeptMissed {
        /// The reader's number.
        reader: u64,
    },
    /// The change of a resource was published.
    Changed {
        /// The host where it was published.
        host: usize,
        /// The resource's number.
        resource: u32,
    },
    /// A listener was notified of a changed resource.
    Told {
        /// The listener's number.
        listener: usize,
        /// The resource's number.
        resource: u32,
    },
    /// A stream was started. Streams are numbered over all hosts, from 0.
    StreamBegun {
        /// The number that the plan gives the stream.
        stream: usize,
        /// The stream's host.
        host: usize,
        /// The stream's id.
        id: String,
        /// Whether the writer waits for its reader.
        is_file: bool,
    },
    /// A writer has pushed a chunk.
    StreamPushed {
        /// The stream's number.
        stream: usize,
    },
    /// A writer has ended its stream, or has learnt of its end.
    StreamFinished {
        /// The stream's number.
        stream: usize,
        /// The end that followers must get.
        end: StreamItem,
    },
    /// A follower has begun to read a stream. Followers are numbered over all hosts, from 0.
    StreamFollowed {
        /// The stream's number.
        stream: usize,
        /// The follower's host.
        host: usize,
        /// The number of chunks that it skips.
        from: u64,
    },
    /// A follower has received a chunk or a status.
    StreamTold {
        /// The follower's number.
        follower: usize,
        /// The chunk or status.
        told: StreamItem,
    },
    /// A node has begun to wait for the writers and readers of streams.
    DrainingStreams {
        /// The host.
        host: usize,
    },
    /// A node has reported that no writer or reader needs it any more.
    DrainedStreams {
        /// The host.
        host: usize,
    },
    /// Something has happened that concerns the name of a stream.
    Name {
        /// The step at which the writer or finder began.
        client: u64,
        /// The event.
        event: NameEvent,
    },
    /// Something has happened that concerns jobs.
    Job {
        /// The event.
        event: JobEvent,
    },
    /// Something has happened to a claim.
    Claim {
        /// The step at which the claim began.
        claim: u64,
        /// The event.
        event: ClaimEvent,
    },
    /// A request on a claimed topic has ended.
    HolderAsked {
        /// The requester's host.
        host: usize,
        /// The topic.
        topic: String,
        /// The claim whose session has replied, if any.
        claim: Option<u64>,
        /// The time since the request, in milliseconds.
        took_ms: u64,
    },
    /// A scenario expects a topic to have holders on exactly these hosts.
    HoldersExpected {
        /// The topic.
        topic: String,
        /// The hosts.
        on: Vec<usize>,
    },
    /// A node considers another one up.
    NodeUp {
        /// The host that reports it.
        on: usize,
        /// The other host.
        host: usize,
        /// The incarnation of the other node.
        incarnation: Incarnation,
    },
    /// A node considers another one down.
    NodeDown {
        /// The host that reports it.
        on: usize,
        /// The other host.
        host: usize,
        /// The incarnation of the other node.
        incarnation: Incarnation,
        /// The members of the other node that it showed last.
        members: Vec<MemberId>,
    },
    /// A node reports a gap: messages from one node to another are missing.
    Gap {
        /// The host that reports it.
        on: usize,
        /// The host where they were published.
        from: usize,
        /// The host where they are missing.
        to: usize,
        /// The number of missing messages, or none if it cannot be known.
        frames: Option<u64>,
    },
    /// A node's view has changed. These are its new totals.
    View {
        /// The node's host.
        on: usize,
        /// The number of live nodes, itself included.
        nodes: usize,
        /// The number of memberships.
        members: usize,
        /// A hash of their metadata.
        said: u64,
    },
    /// A Byzantine member has sent a lie.
    Lied {
        /// The number of the Byzantine member.
        liar: usize,
        /// The host that received it.
        host: usize,
        /// The kind of lie.
        lie: Lie,
    },
    /// A node has closed a link because, as it sees it, the peer broke the protocol.
    Blamed {
        /// The peer's name.
        node: String,
        /// The violation that the node reports.
        why: String,
    },
    /// An invariant does not hold.
    Violation {
        /// The name of the invariant, and the details.
        text: String,
    },
}

/// A phase of a simulation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// All hosts start and find each other.
    Boot,
    /// The events of the plan happen. Oracles check only what must hold at any time.
    Chaos,
    /// The network is whole, and all hosts that should run do. All views must become the same.
    Healing,
    /// Nothing goes wrong: every message arrives, and no live node is declared dead.
    Quiet,
    /// One host crashes, and the others must notice.
    Detection,
    /// The simulation is over.
    Done,
}

/// A chunk or status that a follower of a stream receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StreamItem {
    /// A chunk.
    Chunk {
        /// The number of chunks before it, as the node reports it.
        offset: u64,
        /// Whether its content is that of the chunk written there.
        is_as_written: bool,
    },
    /// Chunks are no longer there.
    Missed,
    /// The stream is complete.
    Complete,
    /// Its writer has reported a failure.
    Failed,
    /// A client has stopped the stream.
    Stopped,
    /// The node has ended the stream as failed, which happens when the writer loses the name.
    Interrupted,
    /// The stream was aborted, and nobody writes it any more.
    Aborted,
    /// The stream does not exist.
    Unknown,
    /// The stream's node does not answer.
    Unreachable,
}
