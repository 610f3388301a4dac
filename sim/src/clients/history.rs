//! Publishers on topics with a history, and readers that catch up as an SDK does.

use std::sync::Arc;

use tidings::assured::{AssuredOptions, WaitFor};
use tidings::history::{Notice, Retention, Start};
use tidings::{Delivery, Message, Node, Pattern, SubscribeOptions, Topic};

use crate::clients::resuming::Dialer;
use crate::clients::session::open_unrecorded;
use crate::journal::history_event::{HistoryEvent, MessageId};
use crate::journal::{Journal, TraceEvent};
use crate::name;
use crate::plan::history::{Burst, ReaderPlan};

/// Declares the history. Returns whether all live nodes have confirmed it.
pub(crate) async fn declare(node: &Node, last: usize) -> bool {
    let Some((session, _inbox)) = open_unrecorded(node) else {
        return false;
    };
    let mut retention = Retention::default();
    retention.last = last.try_into().expect("a plan has what nodes can be told");
    let declared = session.history().keep(&pattern(None), retention).await;
    declared.is_ok_and(|change| change.unconfirmed.is_empty())
}

pub(crate) async fn publish(node: Node, burst: Burst, journal: Journal) -> Option<()> {
    let (session, _inbox) = open_unrecorded(&node)?;
    let step = journal.truth(|truth| truth.step);
    let message = |number| Message::new(topic(burst.topic_of(number)), format!("{step} {number}"));
    let Some(last) = burst.messages.checked_sub(1) else {
        // A node that is not ready would clear the topic at a later time than the journal says.
        node.is_ready().then_some(())?;
        record(&journal, HistoryEvent::Clearing(burst.host));
        session
            .history()
            .clear(&pattern(Some(burst.topic)))
            .await
            .ok()?;
        record(&journal, HistoryEvent::Published(step, burst));
        return Some(());
    };
    let options = AssuredOptions {
        wait_for: WaitFor::Acknowledged,
        ..AssuredOptions::default()
    };
    let plain = 0..last + u32::from(!burst.is_assured);
    let plain = plain
        .take_while(|number| session.broadcast(message(*number)).is_ok())
        .count() as u32;
    let assured = (burst.is_assured && plain == last)
        .then(|| session.broadcast_assured(message(last), options).ok());
    let assured = assured.flatten();
    let messages = Some(plain + u32::from(assured.is_some())).filter(|count| *count > 0)?;
    record(
        &journal,
        HistoryEvent::Published(step, Burst { messages, ..burst }),
    );
    let copies = assured?.await.copies?;
    copies
        .is_safe
        .then(|| record(&journal, HistoryEvent::Confirmed(step)))
}

/// Reads for as long as the simulation runs.
pub(crate) async fn read(reader: usize, plan: ReaderPlan, mut dialer: Dialer, journal: Journal) {
    let mut start = Start::Now;
    loop {
        let mut connection = dialer.connect(name::replica_scope()).await;
        let options = SubscribeOptions::default();
        if connection
            .session
            .subscribe_from(&pattern(plan.topic), start.clone(), options)
            .is_ok()
        {
            let reading = async {
                while let Ok(delivery) = connection.inbox.recv().await {
                    delivery
                        .acknowledger()
                        .inspect(|acknowledger| acknowledger.acknowledge());
                    if let Delivery::Message { message, .. } = delivery {
                        take(reader, &plan, &message, &mut start, &journal);
                    }
                }
            };
            connection.stay.run(true, reading).await;
        }
        dialer.leave(connection, ());
    }
}

fn take(reader: usize, plan: &ReaderPlan, message: &Message, start: &mut Start, journal: &Journal) {
    if let Some(cursor) = message.cursor() {
        let cursor = cursor.parse().expect("the node has made it");
        if std::mem::replace(start, Start::After(cursor)) == Start::Now {
            record(journal, HistoryEvent::Began(reader, plan.topic));
        }
    }
    match message.notice() {
        Some(Notice::Gap) => {
            let topic = message.topic.as_str().strip_prefix("room.");
            record(
                journal,
                HistoryEvent::Told(reader, topic.and_then(|topic| topic.parse().ok())),
            );
        }
        Some(_) => {}
        None => {
            let host = message.sender().and_then(|sender| name::host(&sender.node));
            record(journal, HistoryEvent::Received(reader, id(message), host));
        }
    }
}

/// Records the messages that a node has.
pub(crate) async fn list(node: Node, host: usize, journal: Journal) -> Option<()> {
    let (session, _inbox) = open_unrecorded(&node)?;
    let (mut start, mut messages) = (Start::Last(usize::MAX), Vec::new());
    loop {
        let page = session
            .history()
            .read(&pattern(None), &start, 100)
            .await
            .ok()?;
        messages.extend(page.messages.iter().map(Arc::as_ref).map(id));
        if !page.has_more {
            record(&journal, HistoryEvent::Stored(host, messages));
            return Some(());
        }
        start = Start::After(page.cursor);
    }
}

fn id(message: &Message) -> MessageId {
    let text = str::from_utf8(&message.payload).ok();
    let parse = |(burst, number): (&str, &str)| burst.parse().ok().zip(number.parse().ok());
    text.and_then(|text| text.split_once(' '))
        .and_then(parse)
        .unwrap_or_default()
}

fn topic(number: u32) -> Topic {
    format!("room.{number}").parse().expect("it is a topic")
}

fn pattern(number: Option<u32>) -> Pattern {
    number.map_or_else(
        || "room.*".parse().expect("it is a pattern"),
        |number| (&topic(number)).into(),
    )
}

fn record(journal: &Journal, event: HistoryEvent) {
    journal.record(TraceEvent::History { event });
}
