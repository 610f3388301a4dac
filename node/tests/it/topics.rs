//! Descriptions of topics.

use std::time::Duration;

use tidings::topics::TopicInfo;
use tidings::{LocalCluster, Node, Scope, Topic};
use tokio::time::{sleep, timeout};

use crate::DEADLINE;

fn topic() -> Topic {
    "kb.updates".parse().unwrap()
}

fn says(text: &str) -> TopicInfo {
    TopicInfo {
        description: Some(text.into()),
        ..TopicInfo::default()
    }
}

fn told(node: &Node) -> Option<String> {
    let record = node.topic_info(&Scope::default(), &topic())?;
    record.info.description.clone()
}

async fn all_tell(nodes: &[Node], text: Option<&str>) {
    let all = async {
        while nodes.iter().any(|node| told(node).as_deref() != text) {
            sleep(Duration::from_millis(2)).await;
        }
    };
    let in_time = timeout(DEADLINE, all).await;
    let seen: Vec<_> = nodes.iter().map(told).collect();
    assert!(in_time.is_ok(), "{seen:?}, not {text:?}");
}

#[tokio::test]
async fn a_topic_description_reaches_all_nodes_and_outlives_its_own_node() {
    let cluster = LocalCluster::start(3).await.unwrap();
    let nodes = cluster.nodes();
    let describe = |node: &Node, info| node.describe_topic(&Scope::default(), &topic(), info);
    describe(&nodes[0], says("first")).unwrap();
    assert_eq!(told(&nodes[0]).as_deref(), Some("first"), "at once");
    all_tell(nodes, Some("first")).await;
    describe(&nodes[1], says("second")).unwrap();
    all_tell(nodes, Some("second")).await;

    // The first node has described the topic too, so it keeps publishing the newest description.
    nodes[1].leave().await;
    let gone = async {
        let lives = |node: &Node| node.nodes().iter().filter(|one| one.live).count();
        while lives(&nodes[2]) != 2 {
            sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(DEADLINE, gone).await.expect("it has left");
    all_tell(&nodes[2..], Some("second")).await;
    describe(&nodes[2], TopicInfo::default()).unwrap();
    all_tell(&[nodes[0].clone(), nodes[2].clone()], None).await;
    cluster.leave().await;
}
