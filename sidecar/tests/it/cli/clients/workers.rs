//! `tidings sub --run`.

use super::process::{Node, complaint, lines, output, path, printed, text, tidings};
use crate::client::Client;

#[test]
fn program_gets_payload_topic_and_true_sender_as_text() {
    let node = Node::start(&[]);
    let show = r#"echo "$TIDINGS_TOPIC|$TIDINGS_SENDER_AGENT|$TIDINGS_SENDER_IDENTITY|$(cat)""#;
    let mut worker = node.subscriber(&["a.*", "--count", "2", "--run", show]);
    node.publish(&["a.$(id)", "`id`", "--agent", "x;id"]);
    node.publish(&["a.b", "", "--header", "Tidings-Identity:boss"]);
    assert_eq!(
        lines(worker.stdout()),
        ["a.$(id)|x;id|unverified|`id`", "a.b||unverified|"]
    );
    assert_eq!(worker.end().0, Some(0));
}

#[test]
fn programs_run_one_at_a_time_unless_parallel_allows_more() {
    let node = Node::start(&[]);
    let mut single = node.subscriber(&["a", "--count=2", "--run", "echo in; sleep 0.2; echo out"]);
    let directory = tempfile::tempdir().unwrap();
    let file = path(&directory, "arrived");
    let wait = format!("until [ $(wc -l <{file}) = 2 ]; do sleep 0.05; done");
    let meet = format!("echo >>{file}; timeout 30 sh -c '{wait}' && echo met");
    let mut double = node.subscriber(&["a", "--count=2", "--parallel=2", "--run", &meet]);
    node.publish(&["a", "", "--count=2"]);
    assert_eq!(lines(single.stdout()), ["in", "out", "in", "out"]);
    assert_eq!(lines(double.stdout()), ["met", "met"]);
}

#[test]
fn failed_program_is_retried_and_the_asker_gets_its_last_result() {
    let node = Node::start(&[]);
    let directory = tempfile::tempdir().unwrap();
    let file = path(&directory, "runs");
    let fourth = format!("echo >>{file}; [ $(wc -l <{file}) = 4 ] && cat");
    let worker = node.subscriber(&["a", "--retries=1", "--retry-pause=1ms", "--run", &fourth]);
    let request = [
        "request",
        "a",
        "job",
        "--timeout=60s",
        "--server",
        &node.client,
    ];
    assert!(complaint(tidings(&request)).contains("exit status: 1"));
    worker.says("giving up");
    assert_eq!(printed(&request), "job\n");
}

#[test]
fn output_beyond_the_limit_is_an_error_answer_and_the_worker_goes_on() {
    let node = Node::start(&[]);
    let _worker = node.subscriber(&["a", "--run", "n=$(cat); yes | head -c $n"]);
    let request = |bytes| {
        tidings(&[
            "request",
            "a",
            bytes,
            "--timeout=60s",
            "--server",
            &node.client,
        ])
    };
    assert!(complaint(request("2000000")).contains("(payload_bytes_max) is 1048576"));
    assert!(complaint(request("9000000000")).contains("exceeds 64 MiB"));
    let answer = request("1").output().unwrap();
    assert_eq!(text(&answer.stdout), "y\n");
}

#[tokio::test]
async fn publisher_cannot_make_a_worker_publish_on_other_topics() {
    let node = Node::start(&[]);
    let mut worker = node.subscriber(&["a", "--count=1", "--run", "cat"]);
    let mut client = Client::open(node.client.parse().unwrap()).await;
    client.info().await;
    client
        .tell("CONNECT {\"verbose\":false}\r\nSUB orders 1\r\nPUB a orders 4\r\nobey\r\n")
        .await;
    assert_eq!(lines(worker.stdout()), ["obey"]);
    worker.says("not answering on orders");
    client.send("PING\r\n").await;
    client.expect(&["PONG"]).await;
}

#[test]
fn only_a_program_that_succeeds_acknowledges_its_message() {
    let node = Node::start(&[]);
    let _worker = node.subscriber(&["a", "--run", "exit $(cat)"]);
    let outcome = |code, timeout| {
        let wait_for = "--header=Tidings-Wait-For:acknowledged";
        let publish = ["pub", "a", code, "--assured", wait_for, timeout];
        text(&output(&[&publish[..], &["--server", &node.client]].concat()).stdout)
    };
    let failed = outcome("1", "--timeout=1s");
    assert!(
        failed.contains("OUTCOME") && !failed.contains("acknowledged"),
        "{failed}"
    );
    assert!(outcome("0", "--timeout=60s").contains("acknowledged"));
}

#[tokio::test]
async fn publisher_cannot_name_a_subject_for_acknowledgements() {
    let node = Node::start(&[]);
    let mut client = Client::open(node.client.parse().unwrap()).await;
    client.info().await;
    let input = "CONNECT {\"verbose\":false}\r\nSUB a 1\r\nPUB a $TIDINGS.ack.1 1\r\nx\r\n";
    client.send(input).await;
    client.expect(&["MSG a 1 1", "x"]).await;
}

#[tokio::test]
async fn worker_answers_to_the_longest_reply_topic() {
    let node = Node::start(&[]);
    let _worker = node.subscriber(&["a", "--run", "yes | head -c 100000"]);
    let mut client = Client::open(node.client.parse().unwrap()).await;
    client.info().await;
    let long = "x".repeat(4096 - "PUB a _INBOX. 0".len());
    let input =
        format!("CONNECT {{\"verbose\":false}}\r\nSUB _INBOX.* 1\r\nPUB a _INBOX.{long} 0\r\n\r\n");
    client.send(input).await;
    let answer = client.line().await;
    assert!(
        answer.starts_with(&format!("MSG _INBOX.{long} 1 ")),
        "{answer}"
    );
}
