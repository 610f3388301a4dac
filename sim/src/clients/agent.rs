use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;
use tidings::assured::{AssuredOptions, WaitFor};
use tidings::config::MailboxConfig;
use tidings::errors::{BroadcastError, OpenError, PresenceError, RecvError, SubscribeError};
use tidings::monitoring::LinkInfo;
use tidings::view::NotEverywhere;
use tidings::{
    Audience, BroadcastOptions, Congestion, Delivery, Inbox, MemberId, Message, Metadata, Node,
    Pattern, Receipt, Scope, Session, SessionOptions, Topic,
};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

use crate::clients::session;
use crate::journal::{Journal, SessionNumber, TraceEvent};
use crate::plan::event::Reach;
use crate::plan::{Plan, workload_topic};
use crate::task_group::TaskGroup;
use crate::{name, seed};

/// A scripted session on a host. It does what the plan
/// says, and records what it receives in the journal.
#[derive(Debug)]
pub struct Agent {
    number: SessionNumber,
    host: usize,
    node: Node,
    session: Session,
    congestion: Congestion,
    members: Vec<(MemberId, Pattern)>,
    /// The reader's pause after each message, or none while it does not read.
    reading: watch::Sender<Option<Duration>>,
    published: u64,
    assured: u64,
    journal: Journal,
}

impl Agent {
    /// Opens a session on this node. Its reader runs until the host's incarnation ends, and reports
    /// the topic of each ordinary message.
    pub fn open(
        node: &Node,
        (host, agent): (usize, usize),
        scope: Scope,
        mailbox: MailboxConfig,
        tasks: &TaskGroup,
        journal: &Journal,
    ) -> Result<(Self, mpsc::UnboundedReceiver<Topic>), OpenError> {
        // Every third agent drops messages under congestion. The others wait for room.
        let congestion = match agent % 3 {
            2 => Congestion::Drop,
            _ => Congestion::Ask,
        };
        let options = SessionOptions {
            scope,
            mailbox,
            congestion,
            ..SessionOptions::default()
        };
        let (number, session, inbox) = session::open(node, (host, agent), options, journal)?;
        let (reading, is_reading) = watch::channel(Some(Duration::ZERO));
        let acknowledges = agent % 2 == 0;
        #[expect(
            clippy::disallowed_methods,
            reason = "the plan of a run bounds its messages"
        )]
        let (topics, received) = mpsc::unbounded_channel();
        let reader = read(
            inbox,
            number,
            acknowledges,
            is_reading,
            topics,
            journal.clone(),
        );
        tasks.spawn(reader);
        let (members, journal) = (Vec::new(), journal.clone());
        let agent = Self {
            number,
            host,
            node: node.clone(),
            session,
            congestion,
            members,
            reading,
            published: 0,
            assured: 0,
            journal,
        };
        Ok((agent, received))
    }

    /// Returns the number of its session.
    pub fn session(&self) -> SessionNumber {
        self.number
    }

    /// Adds a membership of this pattern.
    pub fn subscribe(&mut self, pattern: &Pattern) -> Result<(), SubscribeError> {
        let member = self.session.subscribe(pattern)?;
        self.members.push((member, pattern.clone()));
        let (session, pattern) = (self.number, pattern.clone());
        self.journal.record(TraceEvent::Subscribed {
            session,
            member,
            pattern,
            queue: None,
        });
        Ok(())
    }

    /// Sets the metadata of all its memberships of this pattern.
    pub fn update(&mut self, pattern: &Pattern, metadata: &Metadata) -> Result<(), PresenceError> {
        self.session.update_all(pattern, metadata.clone())?;
        let matching = self.members.iter().filter(|(_, joined)| joined == pattern);
        let members = matching.map(|(member, _)| *member).collect();
        self.journal.record(TraceEvent::Updated {
            session: self.number,
            members,
            metadata: metadata.clone(),
        });
        Ok(())
    }

    /// Ends its oldest membership of this pattern, if it has one.
    pub fn unsubscribe(&mut self, pattern: &Pattern) {
        let Some(at) = self
            .members
            .iter()
            .position(|(_, joined)| joined == pattern)
        else {
            return;
        };
        let (member, _) = self.members.remove(at);
        // The node may have disconnected the session, which also ended its memberships.
        if self.session.unsubscribe(member).is_ok() {
            self.journal.record(TraceEvent::Unsubscribed {
                session: self.number,
                member,
            });
        }
    }

    /// Waits until all other nodes have its subscriptions in
    /// their routes, up to `limit`, and records the result.
    pub fn wait_for_subscriptions(
        &self,
        limit: Duration,
    ) -> impl Future<Output = ()> + Send + use<> {
        let (session, journal) = (self.number, self.journal.clone());
        let members = self.members.iter().map(|(member, _)| *member).collect();
        let since = journal.truth(|truth| truth.step);
        let waiting = self.session.everywhere(limit);
        async move {
            let (reached, lacking) = match waiting.await {
                Ok(reached) => (reached, Vec::new()),
                Err(NotEverywhere { reached, lacking }) => (reached, lacking),
            };
            let runs = reached.iter();
            let runs = runs.filter_map(|run| Some((name::host(&run.node)?, run.incarnation)));
            let lacking = lacking.iter().map(|one| one.run.node.to_string());
            journal.record(TraceEvent::Everywhere {
                session,
                since,
                members,
                runs: runs.collect(),
                lacking: lacking.collect(),
            });
        }
    }

    /// Reads its inbox with this pause after each message. Without a pause, it stops reading.
    pub fn set_reading(&self, pause: Option<Duration>) {
        let reading = pause.is_some();
        if self.reading.send_replace(pause).is_some() != reading {
            self.journal.record(TraceEvent::Reading {
                session: self.number,
                reading,
            });
        }
    }

    /// Reads its inbox at full speed again.
    pub fn resume(&self) {
        self.set_reading(Some(Duration::ZERO));
    }

    /// Publishes its next message, followed in the same call by up to `count - 1` more, as far as
    /// the node takes them as a batch. Returns their receipt and their number.
    pub fn publish(
        &mut self,
        topic: &Topic,
        bytes: usize,
        reach: Reach,
        count: usize,
    ) -> Result<(Receipt, usize), BroadcastError> {
        let first = self.published;
        let payload = |number: u64| {
            let mut payload = format!("{} {number} ", self.number).into_bytes();
            payload.resize(payload.len().max(bytes), b'.');
            payload
        };
        let message = Message::new(topic.clone(), payload(first));
        let more: Vec<_> = (first..).take(count).skip(1).map(payload).collect();
        let members = self.node.members(self.session.scope(), &topic.into());
        let links = self.node.links();
        self.journal.record_links(self.host, &links);
        let to = match reach {
            Reach::All | Reach::Others => Audience::Everyone,
            Reach::Local => Audience::ThisNode,
            Reach::Direct(host) => Audience::Node(name::of(host)),
        };
        let skip_own = reach == Reach::Others;
        let options = BroadcastOptions { to, skip_own };
        let (receipt, followers) = if more.is_empty() {
            (self.session.broadcast_with(message, options)?, 0)
        } else {
            let more = more.iter().map(Vec::as_slice);
            self.session.broadcast_batch(message, more, options)?
        };
        let count = 1 + followers;
        let refused = match receipt.dropped {
            0 => Vec::new(),
            _ => dropped_for(&links, &self.node.links()),
        };
        self.published += count as u64;
        if count > 1 {
            let session = self.number;
            self.journal.record(TraceEvent::Batched { session, count });
        }
        for number in first..self.published {
            self.journal.record(TraceEvent::Published {
                session: self.number,
                number,
                topic: topic.clone(),
                reach,
                shown: members.iter().map(|member| member.member).collect(),
                // A receipt is the sum over the batch, which a node takes whole or not at all.
                nodes: receipt.nodes / count,
                held: receipt.held / count,
                refused: refused.clone(),
            });
        }
        Ok((receipt, count))
    }

    /// Publishes `times` messages without waiting, in batches of up to `batch` messages.
    pub fn publish_all(
        &mut self,
        topic: &Topic,
        bytes: usize,
        reach: Reach,
        mut times: usize,
        batch: usize,
    ) -> Result<(), BroadcastError> {
        while times > 0 {
            let (_, count) = self.publish(topic, bytes, reach, batch.min(times))?;
            times -= count;
        }
        Ok(())
    }

    /// Publishes its next assured message. Records the
    /// outcomes, unless the host's incarnation ends first.
    pub fn assure(
        &mut self,
        topic: &Topic,
        bytes: usize,
        options: AssuredOptions,
        tasks: &TaskGroup,
    ) -> Result<(), BroadcastError> {
        let number = self.assured;
        let mut payload = format!("assured {} {number} ", self.number).into_bytes();
        payload.resize(payload.len().max(bytes), b'.');
        let message = Message::new(topic.clone(), payload).requiring_members(0);
        let view = self.node.view();
        let mut members = view.members(self.session.scope(), &topic.into());
        members.extend(view.held_members(self.session.scope(), &topic.into()));
        let assured = self.session.broadcast_assured(message, options)?;
        self.assured += 1;
        let (session, journal) = (self.number, self.journal.clone());
        journal.record(TraceEvent::Assured {
            session,
            number,
            topic: topic.clone(),
            shown: members.iter().map(|member| member.member).collect(),
            timeout_ms: options.timeout.get().as_millis() as u64,
            acknowledged: options.wait_for == WaitFor::Acknowledged,
        });
        let began = Instant::now();
        tasks.spawn(async move {
            let members = assured.await.members.into_iter();
            journal.record(TraceEvent::Resolved {
                session,
                number,
                outcomes: members
                    .map(|report| (report.member, report.outcome))
                    .collect(),
                took_ms: began.elapsed().as_millis() as u64,
            });
        });
        Ok(())
    }

    /// Publishes `times` messages as fast as flow control allows,
    /// in batches of up to `batch` messages. Then ends its session.
    pub async fn flood(mut self, topic: Topic, mut times: usize, bytes: usize, batch: usize) {
        self.record_flooding(true);
        while times > 0 {
            match self.publish(&topic, bytes, Reach::All, batch.min(times)) {
                Ok((receipt, count)) => {
                    times -= count;
                    if receipt.must_wait() {
                        let session = self.number;
                        self.journal.record(TraceEvent::Waiting { session });
                        self.session.room().await;
                    }
                }
                // The node is leaving, or has disconnected the session. The reader records that.
                Err(BroadcastError::Ended) => return self.record_flooding(false),
                Err(error) => {
                    let text = format!("host {} refuses a message: {error}", self.host);
                    return self.journal.record_violation(text);
                }
            }
        }
        self.record_flooding(false);
        self.die();
    }

    fn record_flooding(&self, flooding: bool) {
        self.journal.record(TraceEvent::Flooding {
            session: self.number,
            flooding,
            waits: self.congestion == Congestion::Ask,
        });
    }

    /// Ends the session.
    pub fn die(self) {
        drop(self.session);
        session::record_end(self.number, "it died", &self.journal);
    }
}

/// Returns the hosts for which a node dropped frames between two reports of its links.
fn dropped_for(before: &[LinkInfo], after: &[LinkInfo]) -> Vec<usize> {
    let has_dropped = |link: &&LinkInfo| {
        let earlier = before.iter().find(|earlier| earlier.peer == link.peer);
        link.dropped_frames > earlier.map_or(0, |earlier| earlier.dropped_frames)
    };
    let links = after.iter().filter(has_dropped);
    links.filter_map(|link| name::host(&link.peer)).collect()
}

/// Returns the patterns that an agent of the workload subscribes to when it
/// starts: two topics, sometimes one of them twice, and sometimes a wildcard.
pub(crate) fn initial_subscriptions(
    plan: &Plan,
    run: u64,
    host: usize,
    agent: usize,
) -> Vec<Pattern> {
    let mut random = seed::stream(run, "wishes", &[host as u64, agent as u64]);
    let topics: Vec<usize> = (0..plan.topics).collect();
    let mut patterns: Vec<String> = topics
        .sample(&mut random, 2)
        .map(|topic| workload_topic(*topic))
        .collect();
    if random.random_bool(0.2) {
        patterns.extend(patterns.first().cloned());
    }
    if random.random_bool(0.1) {
        patterns.push(
            [">", "work.*", "news:>"]
                .choose(&mut random)
                .unwrap_or(&">")
                .to_string(),
        );
    }
    patterns
        .iter()
        .map(|pattern| pattern.parse().expect("the workload's topics are patterns"))
        .collect()
}

/// Records what a session receives until it ends. Acknowledges
/// assured messages at once if `acknowledges` is set.
async fn read(
    mut inbox: Inbox,
    session: SessionNumber,
    acknowledges: bool,
    mut reading: watch::Receiver<Option<Duration>>,
    topics: mpsc::UnboundedSender<Topic>,
    journal: Journal,
) {
    loop {
        let pause = reading.borrow().filter(|pause| !pause.is_zero());
        if let Some(pause) = pause {
            sleep(pause).await;
        }
        if reading.wait_for(Option::is_some).await.is_err() {
            // The agent is gone. Go on reading to record what is left in the mailbox.
        }
        let received = tokio::select! {
            biased;
            Ok(()) = reading.changed() => continue,
            received = inbox.recv() => received,
        };
        match received {
            Ok(delivery) => {
                let acknowledger = delivery.acknowledger().filter(|_| acknowledges);
                let Delivery::Message {
                    member, message, ..
                } = delivery
                else {
                    if let Delivery::Missed(count) = delivery {
                        journal.record(TraceEvent::Missed { session, count });
                    }
                    continue;
                };
                let text = String::from_utf8_lossy(&message.payload);
                let assured = text.strip_prefix("assured ");
                let words = assured.unwrap_or(&text).split(' ');
                let mut words = words.map_while(|word| word.parse::<u64>().ok());
                let (from, number) = (words.next(), words.next());
                let (Some(from), Some(number)) = (from, number) else {
                    return journal
                        .record_violation(format!("session {session} received {text:?}"));
                };
                let (from, topic) = (from as usize, message.topic.clone());
                if assured.is_some() {
                    journal.record(TraceEvent::AssuredDelivered {
                        session,
                        member,
                        from,
                        number,
                    });
                    if let Some(acknowledger) = acknowledger {
                        journal.record(TraceEvent::Acknowledged {
                            member,
                            from,
                            number,
                        });
                        acknowledger.acknowledge();
                    }
                    continue;
                }
                // Most agents do not react to messages.
                let _ = topics.send(topic.clone());
                journal.record(TraceEvent::Delivered {
                    session,
                    member,
                    from,
                    number,
                    topic,
                });
            }
            // The agent ended the session itself, and has recorded that.
            Err(RecvError::Ended) => return,
            Err(closed) => {
                let cut_off = matches!(closed, RecvError::Overflow { .. });
                let reason = closed.to_string();
                return journal.record(TraceEvent::Ended {
                    session,
                    reason,
                    cut_off,
                });
            }
        }
    }
}
