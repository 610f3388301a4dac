//! Questions between the gateways of different nodes.

use std::time::Duration;

use tidings::{AskGatewayError, GATEWAY_QUESTION_BYTES_MAX, LocalCluster, Node};
use tokio::time::timeout;

use crate::DEADLINE;

async fn ask(from: &Node, to: &Node, gateway: &str, question: &str, wait: Duration) -> String {
    let question = question.as_bytes().to_vec();
    let asked = from.ask_gateway(to.name(), to.incarnation(), gateway, question, wait);
    match timeout(DEADLINE, asked).await.expect("an answer in time") {
        Ok(answer) => String::from_utf8(answer.into()).unwrap(),
        Err(AskGatewayError::Unreachable { .. }) => "unreachable".into(),
        Err(AskGatewayError::NotUnderstood { .. }) => "not understood".into(),
        Err(error) => error.to_string(),
    }
}

#[tokio::test]
async fn gateway_answers_those_of_the_same_name_on_other_nodes() {
    let cluster = LocalCluster::start(2).await.unwrap();
    cluster.joined(DEADLINE).await.unwrap();
    let [here, there] = cluster.nodes() else {
        panic!("there are two");
    };
    let mut questions = there.gateway_questions("echo");
    let own = there.clone();
    there.spawn(async move {
        while let Some(question) = questions.next().await {
            assert_ne!(question.node, *own.name());
            let body = question.body.clone();
            if body != "?" {
                question.answer(body);
            }
        }
    });
    for wait in [Duration::ZERO, Duration::from_secs(1)] {
        assert_eq!(ask(here, there, "echo", "hello", wait).await, "hello");
        assert_eq!(ask(here, there, "echo", "?", wait).await, "not understood");
        let other = ask(here, there, "other", "hello", wait).await;
        assert_eq!(other, "not understood");
        let long = "x".repeat(GATEWAY_QUESTION_BYTES_MAX + 1);
        let refused = ask(here, there, "echo", &long, wait).await;
        assert!(refused.contains("the limit is"), "{refused}");
        assert_eq!(ask(here, here, "echo", "me", wait).await, "unreachable");
    }
    there.leave().await;
    let gone = ask(here, there, "echo", "hello", Duration::ZERO).await;
    assert_eq!(gone, "unreachable");
    cluster.leave().await;
}
