use std::future::poll_fn;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{
    AtomicBool, AtomicU64, AtomicUsize,
    Ordering::{Acquire, Relaxed, Release},
};
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tidings::gateway::Observer;
use tidings::{MemberId, Pattern, QueueGroup, Scope, Session};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::gateway::protocol::connect_options::ConnectOptions;

/// A subscription of a client.
#[derive(Debug, Clone)]
pub(crate) struct Subscription {
    /// The client's own name for it.
    pub(crate) sid: Box<str>,
    pub(crate) pattern: Pattern,
    pub(crate) queue: Option<QueueGroup>,
    pub(crate) member: MemberId,
    /// The number of messages that the client has received.
    pub(crate) delivered: u64,
    /// It ends by itself after this many messages.
    pub(crate) max: Option<u64>,
}

impl Subscription {
    /// Whether the client has received the maximum.
    pub(crate) fn is_used_up(&self) -> bool {
        self.max.is_some_and(|max| self.delivered >= max)
    }
}

/// The state and the counters of one client connection. Only the connection's task writes the
/// counters, so an update is a plain store. Others read them at any time, one by one.
#[derive(Debug)]
pub(crate) struct ConnectionRecord {
    pub(crate) id: u64,
    pub(crate) peer: SocketAddr,
    started: Instant,
    /// The start, as time since the Unix epoch.
    started_unix: Duration,
    /// Set once the session is open.
    agent: OnceLock<Agent>,
    traffic: Traffic,
    subscriptions: AtomicUsize,
    /// The bytes of output that wait for the socket.
    out_bytes: AtomicUsize,
    /// The last activity, in milliseconds after the start.
    active_ms: AtomicU64,
    /// The last round trip in microseconds, plus 1. 0 if none is known.
    round_trip_us: AtomicU64,
    /// Whether there may be an announcement for the client, or the
    /// connection has to end. `waker` is woken when it is set.
    is_notified: AtomicBool,
    waker: AtomicWaker,
    /// Whether the connection has to end.
    is_to_end: AtomicBool,
    /// Whether the client has jobs that it has not answered, or unfinished streams.
    is_busy: AtomicBool,
    /// Whether the client has claims that it can resume on another connection.
    resumes_claims: AtomicBool,
    /// At most one for each HTTP request that is under way.
    inquiries: Mutex<Vec<Inquiry>>,
}

/// A request for a part of the client's subscriptions. Only the connection's task knows them, so
/// that messages need no lock.
#[derive(Debug)]
struct Inquiry {
    part: Range<usize>,
    answer: oneshot::Sender<Vec<Subscription>>,
}

/// A client's description of itself, and an observer of its session.
#[derive(Debug)]
struct Agent {
    scope: Scope,
    name: Option<Box<str>>,
    lang: Option<Box<str>>,
    version: Option<Box<str>>,
    observer: Observer,
}

/// Messages from and to a client, and the bytes of their headers and payloads.
#[derive(Debug, Default)]
struct Traffic {
    in_msgs: AtomicU64,
    in_bytes: AtomicU64,
    out_msgs: AtomicU64,
    out_bytes: AtomicU64,
}

/// The values of [`Traffic`] at one moment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) in_msgs: u64,
    pub(crate) in_bytes: u64,
    pub(crate) out_msgs: u64,
    pub(crate) out_bytes: u64,
}

/// The state of a connection at one moment.
#[derive(Debug, Clone)]
pub(crate) struct ConnectionSnapshot {
    pub(crate) id: u64,
    pub(crate) peer: SocketAddr,
    /// Times count from the Unix epoch.
    pub(crate) started: Duration,
    pub(crate) active: Duration,
    pub(crate) stopped: Option<Duration>,
    /// Why the connection ended.
    pub(crate) reason: Option<&'static str>,
    pub(crate) round_trip: Option<Duration>,
    pub(crate) pending_bytes: usize,
    pub(crate) counts: Counts,
    pub(crate) subscriptions: usize,
    pub(crate) scope: Option<Scope>,
    pub(crate) name: Option<Box<str>>,
    pub(crate) lang: Option<Box<str>>,
    pub(crate) version: Option<Box<str>>,
}

impl ConnectionRecord {
    /// Creates the record of a connection that starts now, at `unix` since the Unix epoch.
    pub(super) fn new(id: u64, peer: SocketAddr, unix: Duration) -> Self {
        Self {
            id,
            peer,
            started: Instant::now(),
            started_unix: unix,
            agent: OnceLock::new(),
            traffic: Traffic::default(),
            subscriptions: AtomicUsize::new(0),
            out_bytes: AtomicUsize::new(0),
            active_ms: AtomicU64::new(0),
            round_trip_us: AtomicU64::new(0),
            is_notified: AtomicBool::new(false),
            waker: AtomicWaker::new(),
            is_to_end: AtomicBool::new(false),
            is_busy: AtomicBool::new(false),
            resumes_claims: AtomicBool::new(false),
            inquiries: Mutex::default(),
        }
    }

    /// Stores a client's session and its description of itself.
    pub(crate) fn set_session(&self, session: &Session, options: &ConnectOptions) {
        let short = |text: &Option<String>| {
            let text = text.as_deref().filter(|text| !text.is_empty())?;
            Some(text.chars().take(TEXT_CHARS_MAX).collect())
        };
        // A client gets only one session.
        let _ = self.agent.set(Agent {
            scope: session.scope().clone(),
            name: short(&options.name),
            lang: short(&options.lang),
            version: short(&options.version),
            observer: session.observer(),
        });
    }

    /// Records the current state of the connection.
    pub(crate) fn update(&self, subscriptions: usize, out_bytes: usize) {
        self.subscriptions.store(subscriptions, Relaxed);
        self.out_bytes.store(out_bytes, Relaxed);
    }

    pub(crate) fn set_busy(&self, is_busy: bool) {
        self.is_busy.store(is_busy, Relaxed);
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.is_busy.load(Relaxed)
    }

    pub(crate) fn set_resumes_claims(&self, resumes_claims: bool) {
        self.resumes_claims.store(resumes_claims, Relaxed);
    }

    pub(crate) fn resumes_claims(&self) -> bool {
        self.resumes_claims.load(Relaxed)
    }

    pub(crate) fn touch(&self, now: Instant) {
        let ms = u64::try_from((now - self.started).as_millis()).unwrap_or(u64::MAX);
        self.active_ms.store(ms, Relaxed);
    }

    pub(crate) fn set_round_trip(&self, round_trip: Duration) {
        let us = u64::try_from(round_trip.as_micros()).unwrap_or(u64::MAX);
        self.round_trip_us.store(us.saturating_add(1), Relaxed);
    }

    /// Ends the connection after it has delivered its waiting messages.
    pub(super) fn end(&self) {
        self.is_to_end.store(true, Relaxed);
        self.wake();
    }

    /// Wakes the connection, because there is an announcement or it has to end.
    pub(super) fn wake(&self) {
        self.is_notified.store(true, Release);
        self.waker.wake();
    }

    /// Returns once after each [`wake`](Self::wake). Only the last caller is woken.
    pub(crate) fn notified(&self) -> impl Future<Output = ()> {
        poll_fn(|cx| {
            self.waker.register(cx.waker());
            match self.is_notified.swap(false, Acquire) {
                true => Poll::Ready(()),
                false => Poll::Pending,
            }
        })
    }

    /// Asks the connection for this part of the client's subscriptions.
    pub(super) fn ask_for_subscriptions(
        &self,
        part: Range<usize>,
    ) -> oneshot::Receiver<Vec<Subscription>> {
        let (answer, answered) = oneshot::channel();
        // Without a session there are no subscriptions, and no task that would answer.
        if self.agent.get().is_some() {
            self.inquiries.lock().push(Inquiry { part, answer });
            self.wake();
        }
        answered
    }

    /// Answers the pending requests for subscriptions.
    pub(crate) fn answer_inquiries(&self, describe: impl Fn(Range<usize>) -> Vec<Subscription>) {
        for Inquiry { part, answer } in std::mem::take(&mut *self.inquiries.lock()) {
            // The asker may have gone.
            let _ = answer.send(describe(part));
        }
    }

    pub(crate) fn is_to_end(&self) -> bool {
        self.is_to_end.load(Relaxed)
    }

    /// Counts a message from the client.
    pub(crate) fn count_in(&self, bytes: usize) {
        add(&self.traffic.in_msgs, 1);
        add(&self.traffic.in_bytes, bytes as u64);
    }

    /// Counts a message to the client.
    pub(crate) fn count_out(&self, bytes: usize) {
        add(&self.traffic.out_msgs, 1);
        add(&self.traffic.out_bytes, bytes as u64);
    }

    pub(crate) fn counts(&self) -> Counts {
        Counts {
            in_msgs: self.traffic.in_msgs.load(Relaxed),
            in_bytes: self.traffic.in_bytes.load(Relaxed),
            out_msgs: self.traffic.out_msgs.load(Relaxed),
            out_bytes: self.traffic.out_bytes.load(Relaxed),
        }
    }

    pub(crate) fn subscriptions(&self) -> usize {
        self.subscriptions.load(Relaxed)
    }

    /// Returns the client's scope, once its session is open.
    pub(crate) fn scope(&self) -> Option<&str> {
        self.agent.get().map(|agent| agent.scope.as_str())
    }

    pub(crate) fn snapshot(&self) -> ConnectionSnapshot {
        let agent = self.agent.get();
        let waiting = agent.map_or(0, |agent| agent.observer.waiting_bytes());
        let active = Duration::from_millis(self.active_ms.load(Relaxed));
        let round_trip_us = self.round_trip_us.load(Relaxed).checked_sub(1);
        ConnectionSnapshot {
            id: self.id,
            peer: self.peer,
            started: self.started_unix,
            active: self.started_unix + active,
            stopped: None,
            reason: None,
            round_trip: round_trip_us.map(Duration::from_micros),
            pending_bytes: waiting + self.out_bytes.load(Relaxed),
            counts: self.counts(),
            subscriptions: self.subscriptions(),
            scope: agent.map(|agent| agent.scope.clone()),
            name: agent.and_then(|agent| agent.name.clone()),
            lang: agent.and_then(|agent| agent.lang.clone()),
            version: agent.and_then(|agent| agent.version.clone()),
        }
    }
}

/// Asks connections for these parts of their clients' subscriptions. Leaves out a client that
/// disconnects, and one whose connection does not answer within [`ANSWER_MAX`].
pub(crate) async fn subscriptions(
    parts: Vec<(Arc<ConnectionRecord>, Range<usize>)>,
) -> Vec<(Arc<ConnectionRecord>, Vec<Subscription>)> {
    let asked = parts.into_iter().map(|(record, part)| {
        let answer = record.ask_for_subscriptions(part);
        (record, answer)
    });
    let asked: Vec<_> = asked.collect();
    let deadline = Instant::now() + ANSWER_MAX;
    let mut answers = Vec::new();
    for (record, answer) in asked {
        if let Ok(Ok(subscriptions)) = timeout_at(deadline, answer).await {
            answers.push((record, subscriptions));
        }
    }
    answers
}

impl std::ops::AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.in_msgs += other.in_msgs;
        self.in_bytes += other.in_bytes;
        self.out_msgs += other.out_msgs;
        self.out_bytes += other.out_bytes;
    }
}

/// Adds to a counter that no other task writes.
fn add(count: &AtomicU64, more: u64) {
    count.store(count.load(Relaxed) + more, Relaxed);
}

/// How long all connections together have to answer. One that is being closed does not.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// How many characters are stored of a client's name, language and version, each.
const TEXT_CHARS_MAX: usize = 64;
