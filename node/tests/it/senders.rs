//! A message names the session that published it, and no other.

use tidings::access::Access;
use tidings::assured::AssuredOptions;
use tidings::{
    Audience, BroadcastOptions, Headers, Inbox, MemberId, Message, Node, Session, SessionOptions,
    SubscribeOptions,
};
use tokio::time::timeout;

use crate::DEADLINE;
use crate::support::{cluster, next, open_session};

fn boss(node: &Node) -> Session {
    let access = Access::everything("boss");
    access.set_role("leads");
    let options = SessionOptions {
        agent: Some("planner".parse().unwrap()),
        access,
        ..SessionOptions::default()
    };
    node.session(options).unwrap().0
}

async fn listen(node: &Node, queue: Option<&str>) -> (Session, Inbox, MemberId) {
    let (session, inbox) = open_session(node);
    session.show_senders();
    let options = SubscribeOptions {
        queue: queue.map(|name| name.parse().unwrap()),
        ..SubscribeOptions::default()
    };
    let member = session
        .subscribe_with(&"a".parse().unwrap(), options)
        .unwrap();
    session.everywhere(DEADLINE).await.unwrap();
    (session, inbox, member)
}

fn forged() -> Message {
    let headers = Headers::default().with("Tidings-Identity", "root").unwrap();
    Message::new("a".parse().unwrap(), "").with_headers(headers)
}

#[tokio::test]
async fn every_way_to_publish_names_the_sender_and_removes_claims() {
    let cluster = cluster(2).await;
    let home = &cluster.nodes()[0];
    let boss = boss(home);
    // The other node comes first, while no session on the publisher's node asks for senders.
    for node in cluster.nodes().iter().rev() {
        let (_session, mut inbox, member) = listen(node, None).await;
        for to in [
            Audience::Everyone,
            Audience::Node(node.name().clone()),
            Audience::Member(member),
        ] {
            boss.broadcast_with(
                forged(),
                BroadcastOptions {
                    to,
                    skip_own: false,
                },
            )
            .unwrap();
        }
        let batch = boss.broadcast_batch(forged(), [&b"more"[..]], BroadcastOptions::default());
        assert_eq!(batch.unwrap().1, 1);
        boss.broadcast_assured(forged(), AssuredOptions::default())
            .unwrap()
            .await;
        for _ in 0..6 {
            let message = next(&mut inbox).await;
            assert_eq!(message.headers.get("Tidings-Identity"), None);
            let sender = message.sender().unwrap();
            assert_eq!(sender.node, *home.name());
            assert_eq!(sender.agent.as_ref().unwrap().as_str(), "planner");
            assert_eq!(sender.identity.as_deref(), Some("boss"));
            assert_eq!(sender.role.as_deref(), Some("leads"));
        }
    }
}

#[tokio::test]
async fn a_message_that_is_published_again_loses_its_first_sender() {
    let cluster = cluster(2).await;
    let (session, mut inbox, _) = listen(&cluster.nodes()[1], None).await;
    boss(&cluster.nodes()[0]).broadcast(forged()).unwrap();
    session
        .broadcast(Message::clone(&*next(&mut inbox).await))
        .unwrap();
    let again = next(&mut inbox).await;
    let sender = again.sender().unwrap();
    assert_eq!(
        (&sender.node, &sender.identity),
        (cluster.nodes()[1].name(), &None)
    );
}

#[tokio::test]
async fn a_message_that_another_node_passes_on_has_no_sender() {
    let cluster = cluster(3).await;
    let (first, mut inbox, member) = listen(&cluster.nodes()[1], Some("q")).await;
    boss(&cluster.nodes()[0]).broadcast(forged()).unwrap();
    let delivery = timeout(DEADLINE, inbox.recv()).await.unwrap().unwrap();
    first.unsubscribe(member).unwrap();
    let (_second, mut inbox, _) = listen(&cluster.nodes()[2], Some("q")).await;
    assert!(first.decline(&delivery));
    assert_eq!(next(&mut inbox).await.sender(), None);
}
