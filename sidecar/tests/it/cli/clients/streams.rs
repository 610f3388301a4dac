//! `tidings stream`.

use std::io::{BufRead, PipeWriter, Read, Write, pipe};

use rustix::process::Signal;

use super::process::{Node, Running, complaint, printed, tidings};

/// Starts a writer. Also returns its input and the id of its stream.
fn write(node: &Node, options: &[&str]) -> (Running, PipeWriter, String) {
    let (stdin, input) = pipe().unwrap();
    let mut command = tidings(&["stream", "write", "--server", &node.client]);
    command.args(options).stdin(stdin);
    let mut writer = Running::start(command);
    let id = writer.stdout().lines().next().unwrap().unwrap();
    (writer, input, id)
}

fn follow(node: &Node, id: &str) -> Running {
    Running::start(tidings(&["stream", "follow", id, "--server", &node.client]))
}

#[test]
fn follower_prints_every_byte_of_a_stream_while_it_grows() {
    let node = Node::start(&[]);
    let (writer, mut input, id) = write(&node, &[]);
    let mut follower = follow(&node, &id);
    let mut printed = follower.stdout();
    for part in ["€".repeat(30_000).into_bytes(), (0..=255).collect()] {
        input.write_all(&part).unwrap();
        let mut read = vec![0; part.len()];
        printed.read_exact(&mut read).unwrap();
        assert!(read == part);
    }
    drop(input);
    assert_eq!((writer.end().0, follower.end().0), (Some(0), Some(0)));
}

#[test]
fn follower_fails_if_the_stream_is_aborted_or_its_start_is_gone() {
    let node = Node::start(&[]);
    let (writer, _input, id) = write(&node, &[]);
    drop(writer);
    follow(&node, &id).says("aborted");

    let (writer, mut input, id) = write(&node, &[]);
    input.write_all(&vec![b'x'; 9 << 20]).unwrap();
    drop(input);
    writer.end();
    let mut follower = follow(&node, &id);
    follower.stdout().read_to_end(&mut Vec::new()).unwrap();
    follower.says("chunks are missing");
    assert_eq!(follower.end().0, Some(1));
}

#[test]
fn follower_reconnects_unless_it_is_to_exit_with_its_node() {
    let node = Node::start(&[]);
    let (_writer, mut input, id) = write(&node, &[]);
    let mut reconnecting = follow(&node, &id);
    let mut command = tidings(&["stream", "follow", &id, "--server", &node.client]);
    command.arg("--exit-with-node");
    let mut plain = Running::start(command);
    input.write_all(b"x").unwrap();
    let mut outputs = [plain.stdout(), reconnecting.stdout()];
    for output in &mut outputs {
        output.read_exact(&mut [0]).unwrap();
    }
    node.running.signal(Signal::KILL);
    reconnecting.says("trying until");
    let (code, said) = plain.end();
    assert_eq!(code, Some(1));
    assert!(
        said.contains("from chunk 1") && !said.contains("trying until"),
        "{said}"
    );
}

#[test]
fn writer_that_waits_for_its_reader_passes_more_than_a_stream_keeps() {
    let node = Node::start(&[]);
    let (writer, mut input, id) = write(&node, &["--wait-for-reader"]);
    let file: Vec<u8> = (0..=250).collect::<Vec<_>>().repeat(50_000);
    let mut follower = follow(&node, &id);
    let mut printed = Vec::new();
    std::thread::scope(|scope| {
        let file = &file;
        scope.spawn(move || input.write_all(file).unwrap());
        follower.stdout().read_to_end(&mut printed).unwrap();
    });
    assert!(printed == file);
    assert_eq!((writer.end().0, follower.end().0), (Some(0), Some(0)));

    let mut late = follow(&node, &id);
    late.stdout().read_to_end(&mut Vec::new()).unwrap();
    late.says("only for its fastest reader");

    let (writer, mut input, _) = write(&node, &["--wait-for-reader", "1ms"]);
    input.write_all(&file).unwrap_err();
    writer.says("nobody has read the stream");
}

#[test]
fn named_stream_is_awaited_and_its_silent_writer_is_stopped() {
    let node = Node::start(&[]);
    let command = |verb| tidings(&["stream", verb, "--name=chat.7", "--server", &node.client]);
    let mut waiting = command("follow");
    waiting.arg("--wait=1h");
    let mut follower = Running::start(waiting);
    let (writer, mut input, _) = write(&node, &["--name=chat.7"]);
    input.write_all(b"sunny\n").unwrap();
    let mut lines = follower.stdout().lines();
    assert_eq!(lines.next().unwrap().unwrap(), "sunny");
    complaint(command("write"));
    printed(&["stream", "stop", "chat.7", "--server", &node.client]);
    for process in [writer, follower] {
        process.says("stop");
        assert_eq!(process.end().0, Some(1));
    }
}

/// Starts a node whose drain closes idle clients at once, and busy ones after this time.
fn node_with_drain_period(period: &str) -> Node {
    Node::start_with(&[
        ("TIDINGS_GATEWAY__LAME_DUCK_GRACE", "0s"),
        ("TIDINGS_GATEWAY__LAME_DUCK_DURATION", period),
    ])
}

fn drain(node: &Node) -> Running {
    Running::start(tidings(&["drain", "--wait", "--http", &node.http]))
}

#[test]
fn drain_waits_for_a_writer_and_then_for_its_slow_reader() {
    let node = node_with_drain_period("1h");
    let (writer, mut input, id) = write(&node, &[]);
    let mut follower = follow(&node, &id);
    let mut printed = follower.stdout();
    input.write_all(b"x").unwrap();
    printed.read_exact(&mut [0]).unwrap();
    let drain = drain(&node);
    drain.says("open streams: 1");
    input.write_all(&vec![b'x'; 2 << 20]).unwrap();
    drop(input);
    drain.says("open streams: 0, unread streams: 0, stream readers: 1");
    assert_eq!(printed.read_to_end(&mut Vec::new()).unwrap(), 2 << 20);
    for process in [writer, follower, drain, node.running] {
        let (code, said) = process.end();
        assert!(code == Some(0) && !said.contains("has cut"), "{said}");
    }
}

#[test]
fn overdue_drain_and_plain_stop_say_which_streams_they_cut() {
    const CUT: &str = "has cut streams (open streams: 1,";
    let node = node_with_drain_period("100ms");
    let _writer = write(&node, &[]);
    drain(&node).says(CUT);
    node.running.says(CUT);

    let node = node_with_drain_period("1h");
    let _writer = write(&node, &[]);
    node.running.signal(Signal::TERM);
    node.running.says(CUT);
}
