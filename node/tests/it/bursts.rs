//! Subscribers cannot tell a burst from single messages.

use futures::FutureExt;
use tidings::errors::RecvError;
use tidings::gateway::Burst;
use tidings::{
    Audience, BroadcastOptions, Config, Delivery, Inbox, Message, Node, Receipt, Session,
    SessionOptions,
};

use crate::support::open_session;

fn publish(session: &Session, topic: usize, number: usize, to: Audience) -> Receipt {
    let message = Message::new(format!("t.{topic}").parse().unwrap(), number.to_string());
    let options = BroadcastOptions {
        to,
        ..Default::default()
    };
    session.broadcast_with(message, options).unwrap()
}

fn received(inbox: &mut Inbox) -> Vec<String> {
    let show = |delivery| match delivery {
        Delivery::Message { message, .. } => format!("{} {:?}", message.topic, message.payload),
        Delivery::Missed(count) => format!("missed {count}"),
    };
    std::iter::from_fn(|| inbox.try_recv().ok()?)
        .map(show)
        .collect()
}

/// Publishes to more subscribers than a thread has parcels, and overflows some of their mailboxes.
/// Returns the receipts, and what each subscriber gets.
async fn outcome(is_burst: bool) -> (Vec<[usize; 4]>, Vec<Vec<String>>) {
    let node = Node::start(Config::default(), None).await.unwrap();
    let subscribe = |number: usize| {
        let mut options = SessionOptions::default();
        options.mailbox.messages_max = [3_usize, 700, 65_536][number % 3].try_into().unwrap();
        let (session, inbox) = node.session(options).unwrap();
        let topic = if number < 3 {
            "*".into()
        } else {
            (number % 7).to_string()
        };
        let member = session
            .subscribe(&format!("t.{topic}").parse().unwrap())
            .unwrap();
        (session, inbox, member)
    };
    let mut subscribers: Vec<_> = (0..70).map(subscribe).collect();
    let (publisher, _inbox) = open_session(&node);
    let burst = is_burst.then(Burst::begin);
    let receipts = (0..2_000).map(|number| match number % 500 {
        499 => publish(&publisher, 5, number, Audience::Member(subscribers[5].2)),
        _ => publish(&publisher, number % 7, number, Audience::Everyone),
    });
    // A burst may learn a few messages later that it should wait.
    let counts =
        receipts.map(|receipt| [receipt.local, receipt.nodes, receipt.held, receipt.dropped]);
    let counts = counts.collect();
    drop(burst);
    let inboxes = subscribers.iter_mut().map(|(_, inbox, _)| received(inbox));
    (counts, inboxes.collect())
}

#[tokio::test]
async fn a_burst_has_the_receipts_order_and_losses_of_single_messages() {
    let (single, burst) = (outcome(false).await, outcome(true).await);
    assert!(single.1[1].iter().any(|line| line.starts_with("missed")));
    assert!(single == burst);
}

#[tokio::test]
async fn messages_of_a_burst_reach_a_session_that_ends_or_are_counted_as_lost() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let [(publisher, _), (ending, mut inbox), (deaf, dropped)] =
        [(); 3].map(|()| open_session(&node));
    for session in [&ending, &deaf] {
        session.subscribe(&"t.*".parse().unwrap()).unwrap();
    }
    let burst = Burst::begin();
    for number in 0..20 {
        assert_eq!(
            publish(&publisher, number, number, Audience::Everyone).local,
            2
        );
    }
    // The first call ends the subscription, and the second one the session.
    assert!(ending.finish().now_or_never().is_none());
    assert!(ending.finish().now_or_never().is_some());
    drop(dropped);
    let early = received(&mut inbox).len();
    assert!(early < 20, "some messages are in a parcel");
    assert!(inbox.try_recv().is_ok(), "the end comes after them");
    drop(burst);
    assert_eq!(early + received(&mut inbox).len(), 20);
    assert_eq!(inbox.try_recv().unwrap_err(), RecvError::Finished);
    assert_eq!(node.stats().dropped_session_ended, 20);
}
