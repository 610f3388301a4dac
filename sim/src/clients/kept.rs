//! Publishers of kept messages, and readers that subscribe to their topics.

use tidings::{Delivery, Message, Node, Topic};

use crate::clients::session::open_unrecorded;
use crate::journal::{Journal, TraceEvent};

/// Publishes a burst of kept messages, numbered from 0, or clears the topic if there are none.
pub(crate) fn keep(node: &Node, host: usize, topic: u32, messages: u32, journal: &Journal) {
    let Some((session, _inbox)) = open_unrecorded(node) else {
        return;
    };
    let name: Topic = format!("kept.{topic}").parse().expect("it is a topic");
    let burst = journal.truth(|truth| truth.step);
    // A node that has begun to leave refuses all of them.
    let published = match messages {
        0 => session.clear_kept(&name),
        _ => (0..messages).try_for_each(|number| {
            let message = Message::new(name.clone(), format!("{topic} {burst} {number}"));
            session.broadcast(message.kept()).map(drop)
        }),
    };
    if published.is_ok() {
        journal.record(TraceEvent::Kept {
            host,
            topic,
            burst,
            messages,
        });
    }
}

/// Subscribes to all topics of kept messages, and returns the task that reads them.
pub(crate) fn read(
    node: &Node,
    host: usize,
    journal: Journal,
) -> Option<impl Future<Output = ()> + use<>> {
    let (session, mut inbox) = open_unrecorded(node)?;
    session
        .subscribe(&"kept.*".parse().expect("it is a pattern"))
        .ok()?;
    let reader = journal.truth(|truth| truth.step);
    journal.record(TraceEvent::ReadingKept { reader, host });
    Some(async move {
        let _session = session;
        while let Ok(delivery) = inbox.recv().await {
            let value = match &delivery {
                Delivery::Message { message, .. } => parse(message),
                Delivery::Missed(_) => None,
            };
            journal.record(match value {
                Some(([topic, burst, number], is_copy)) => TraceEvent::KeptReceived {
                    reader,
                    topic: topic as u32,
                    value: (burst, number as u32),
                    is_copy,
                },
                None => TraceEvent::KeptMissed { reader },
            });
        }
    })
}

fn parse(message: &Message) -> Option<([u64; 3], bool)> {
    let numbers = str::from_utf8(&message.payload).ok()?.split(' ');
    let numbers: Vec<_> = numbers
        .map(|number| number.parse().ok())
        .collect::<Option<_>>()?;
    Some((numbers.try_into().ok()?, message.age().is_some()))
}
