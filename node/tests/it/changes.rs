//! Recall of MCP server changes: a node returns what may have been missed, and nothing else.

use std::collections::BTreeMap;

use tidings::assured::AssuredOptions;
use tidings::changes::{ChangeNumber, Position, Recalled};
use tidings::{Delivery, LocalCluster, Message, Node, Session, SessionOptions};

use crate::DEADLINE;

/// More changes than one answer can hold.
const MUCH: usize = 4_000;

fn session(node: &Node) -> anyhow::Result<(Session, tidings::Inbox)> {
    Ok(node.session(SessionOptions::default())?)
}

fn change(n: usize) -> anyhow::Result<Message> {
    let payload = format!("{n}");
    Ok(Message::new(
        "mcp.weather.resources.updated".parse()?,
        payload,
    ))
}

/// Asks all nodes, advances the position, and returns what may have been missed.
/// Returns none if a node no longer has everything.
async fn recalled(
    session: &Session,
    position: &mut Position,
) -> anyhow::Result<Option<Vec<String>>> {
    let (mut all, mut is_all) = (Vec::new(), true);
    let mut recall = session.recall(&"mcp.weather".parse()?, Some(position), DEADLINE);
    while let Some(said) = recall.next().await {
        let Recalled::Changes {
            node,
            incarnation,
            number,
            messages,
            is_complete,
            ..
        } = said
        else {
            anyhow::bail!("{said:?}");
        };
        is_all &= is_complete;
        for message in messages {
            all.push(String::from_utf8(message.payload.to_vec())?);
        }
        position.advance(&node, incarnation, number);
    }
    Ok(is_all.then_some(all))
}

#[tokio::test]
async fn change_that_lacks_its_required_members_cannot_be_recalled() {
    let node = Node::start(tidings::Config::default(), None).await.unwrap();
    let (session, _inbox) = session(&node).unwrap();
    let refused = change(1).unwrap().requiring_members(1);
    let refused = session.broadcast_assured(refused, AssuredOptions::default());
    assert!(refused.is_err());
    session.broadcast(change(2).unwrap()).unwrap();
    let all = recalled(&session, &mut Position::default()).await.unwrap();
    assert_eq!(all.unwrap(), ["2"]);
}

#[tokio::test]
async fn a_recall_returns_exactly_the_changes_since_then_from_all_nodes() {
    let cluster = LocalCluster::start(3).await.unwrap();
    cluster.joined(DEADLINE).await.unwrap();
    let [here, there, third] = [0, 1, 2].map(|n| session(&cluster.nodes()[n]).unwrap());
    let mut position = Position::default();
    // The session is not subscribed, so none of these messages reaches it.
    for (n, (from, _)) in [(0, &here), (1, &there), (1, &there), (2, &third)] {
        from.broadcast(change(n).unwrap()).unwrap();
    }
    let mut all = recalled(&here.0, &mut position).await.unwrap().unwrap();
    all.sort();
    assert_eq!(all, ["0", "1", "2"]);
    there.0.broadcast(change(1).unwrap()).unwrap();
    there
        .0
        .broadcast(Message::new("mcp.other.updated".parse().unwrap(), "x"))
        .unwrap();
    assert_eq!(
        recalled(&here.0, &mut position).await.unwrap().unwrap(),
        ["1"]
    );
    assert!(
        recalled(&here.0, &mut position)
            .await
            .unwrap()
            .unwrap()
            .is_empty()
    );
    cluster.leave().await;
}

/// Publishes more on each node than one answer can hold.
async fn much() -> anyhow::Result<(LocalCluster, Session)> {
    let cluster = LocalCluster::start(2).await?;
    cluster.joined(DEADLINE).await?;
    let [here, there] = cluster.nodes() else {
        anyhow::bail!("there are two nodes");
    };
    let ((here, _), (there, _)) = (session(here)?, session(there)?);
    for from in [&here, &there] {
        for n in 0..MUCH {
            from.broadcast(change(n)?)?;
        }
    }
    Ok((cluster, here))
}

#[tokio::test]
async fn a_recall_too_long_for_one_answer_arrives_whole_and_in_order() {
    let (cluster, here) = much().await.unwrap();
    let server = "mcp.weather".parse().unwrap();
    let mut recall = here.recall(&server, Some(&Position::default()), DEADLINE);
    let mut all: BTreeMap<_, (Vec<String>, Vec<u64>, usize)> = BTreeMap::new();
    while let Some(said) = recall.next().await {
        let Recalled::Changes {
            node,
            number,
            messages,
            is_complete,
            has_more,
            ..
        } = said
        else {
            panic!("{said:?}");
        };
        let payloads = messages.into_iter().map(|message| message.payload.to_vec());
        let (received, numbers, last) = all.entry(node).or_default();
        received.extend(payloads.map(|payload| String::from_utf8(payload).unwrap()));
        assert!(is_complete && *last == 0);
        assert_eq!(
            number,
            received.len() as u64,
            "up to which what was told is known"
        );
        numbers.push(number);
        *last += usize::from(!has_more);
    }
    let numbers: Vec<String> = (0..MUCH).map(|n| n.to_string()).collect();
    assert_eq!(all.len(), 2);
    for (node, (received, answers, last)) in all {
        assert!(
            received == numbers && last == 1 && answers.len() > 3,
            "{node}: {answers:?}"
        );
    }
    cluster.leave().await;
}

#[tokio::test]
async fn a_first_recall_returns_the_numbers_and_no_earlier_changes() {
    let (cluster, here) = much().await.unwrap();
    let mut position = Position::default();
    let mut recall = here.recall(&"mcp.weather".parse().unwrap(), None, DEADLINE);
    while let Some(said) = recall.next().await {
        let Recalled::Changes {
            node,
            incarnation,
            number,
            messages,
            is_complete: true,
            has_more: false,
        } = said
        else {
            panic!("{said:?}");
        };
        assert_eq!((number, messages.len()), (MUCH as u64, 0), "{node}");
        position.advance(&node, incarnation, number);
    }
    assert_eq!(position.iter().count(), 2);
    here.broadcast(change(7).unwrap()).unwrap();
    let later = recalled(&here, &mut position).await.unwrap();
    assert_eq!(later.unwrap(), ["7"]);
    cluster.leave().await;
}

#[tokio::test]
async fn a_node_that_falls_silent_during_a_recall_is_known_up_to_its_last_answer() {
    let (cluster, here) = much().await.unwrap();
    let there = &cluster.nodes()[1];
    let server = "mcp.weather".parse().unwrap();
    let mut recall = here.recall(&server, Some(&Position::default()), DEADLINE);
    let (mut number_there, mut is_silent) = (0, false);
    while let Some(said) = recall.next().await {
        match said {
            Recalled::Changes { node, number, .. } if node == *there.name() => {
                assert_eq!(number_there, 0, "it was gone");
                number_there = number;
                there.leave().await;
                // Only the time limit is left to wait for.
                tokio::time::pause();
            }
            Recalled::Changes { .. } => {}
            Recalled::Silent { node, .. } if node == *there.name() => is_silent = true,
            other => panic!("{other:?}"),
        }
    }
    assert!(is_silent && (1..MUCH as u64).contains(&number_there));
    cluster.leave().await;
}

#[tokio::test]
async fn a_subscriber_knows_by_the_numbers_that_nothing_is_missing() {
    let cluster = LocalCluster::start(2).await.unwrap();
    cluster.joined(DEADLINE).await.unwrap();
    let [(here, mut inbox), (there, _inbox)] =
        [0, 1].map(|n| session(&cluster.nodes()[n]).unwrap());
    here.subscribe(&"mcp.weather.>".parse().unwrap()).unwrap();
    here.everywhere(DEADLINE).await.unwrap();
    let mut position = Position::default();
    for n in 0..100 {
        [&here, &there][n % 2]
            .broadcast(change(n).unwrap())
            .unwrap();
        // Changes of another server do not reach this session.
        there
            .broadcast(Message::new("mcp.other.updated".parse().unwrap(), "x"))
            .unwrap();
    }
    for _ in 0..100 {
        let Delivery::Message { message, .. } = inbox.recv().await.unwrap() else {
            panic!("something is missed");
        };
        position.receive(&ChangeNumber::of(&message).unwrap());
    }
    assert!(!position.is_missing_any());
    assert!(
        recalled(&here, &mut position)
            .await
            .unwrap()
            .unwrap()
            .is_empty()
    );
    cluster.leave().await;
}
