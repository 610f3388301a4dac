//! `tidings stream`.

use std::io::{BufRead, PipeWriter, Read, Write, pipe};

use super::process::{Node, Running, tidings};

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

    let (writer, mut input, _) = write(&node, &["--wait-for-reader", "1ms"]);
    input.write_all(&file).unwrap_err();
    writer.says("nobody has read the stream");
}
