//! Long answers and files, and writers that wait for their readers.

use std::time::Duration;

use tidings::config::Count;
use tidings::streams::{Followed, StreamEnd, StreamError, StreamOptions};
use tidings::{Config, LocalCluster, Node};

use crate::DEADLINE;
use crate::streams::{next, rest, session};
use crate::support::cluster;

fn file(chunks: usize) -> Vec<String> {
    (0..chunks)
        .map(|n| format!("{n:010}").repeat(3_000))
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_reader_gets_a_long_answer_and_a_file_whole() {
    let cluster = cluster(2).await;
    let [writes, follows] = [0, 1].map(|n| session(&cluster.nodes()[n]));
    let tokens = (0..200_000).map(|n| format!(r#"{{"token": "word {n}"}}"#));
    for chunks in [tokens.collect(), file(100)] {
        let mut writer = writes.stream(StreamOptions::default()).unwrap();
        for chunk in &chunks {
            writer.push(chunk.clone()).unwrap();
        }
        let mut following = follows.follow(writer.id(), 0).unwrap();
        writer.finish();
        assert!(rest(&mut following).await == (chunks, StreamEnd::Complete));
    }
    cluster.leave().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_writer_loses_nothing_with_the_smallest_limits_and_a_reader_that_moves() {
    let mut config = Config::default();
    config.limits.stream_bytes_max = Count::of::<{ 64 << 10 }>();
    config.limits.payload_bytes_max = Count::of::<1>();
    config.links.outbound_bytes_max = Count::of::<{ 14 << 10 }>();
    let cluster = LocalCluster::start_with(vec![config; 2]).await.unwrap();
    cluster.joined(DEADLINE).await.unwrap();
    let sessions = [0, 1].map(|n| session(&cluster.nodes()[n]));
    let mut writer = sessions[0]
        .stream_for_reader(StreamOptions::default(), Duration::MAX)
        .unwrap();
    let id = writer.id().clone();
    let chunks = file(40);
    let write = async {
        for chunk in &chunks {
            writer.write(chunk.clone()).await.unwrap();
        }
        writer.finish();
    };
    let read = async {
        for (offset, session) in (0..10).zip(sessions.iter().cycle()) {
            let bytes = chunks[offset as usize].clone().into();
            let mut following = session.follow(&id, offset).unwrap();
            assert!(next(&mut following).await == Followed::Chunk { offset, bytes });
        }
        rest(&mut sessions[1].follow(&id, 10).unwrap()).await
    };
    assert!(tokio::join!(write, read).1 == (chunks[10..].to_vec(), StreamEnd::Complete));
    cluster.leave().await;
}

#[tokio::test(start_paused = true)]
async fn a_waiting_writer_gives_up_when_its_reader_stops_or_its_session_ends() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let session = session(&node);
    let timeout = Duration::from_secs(60);
    let [mut writer, mut other] = [(); 2].map(|()| {
        let mut writer = session
            .stream_for_reader(StreamOptions::default(), timeout)
            .unwrap();
        writer.push(vec![b'x'; 5 << 20]).unwrap();
        writer
    });
    assert_eq!(writer.push("more"), Err(StreamError::Full));
    let mut following = session.follow(writer.id(), 0).unwrap();
    let read_slowly = async {
        for _ in 0..9 {
            next(&mut following).await;
            tokio::time::sleep(timeout / 3).await;
        }
    };
    tokio::select! {
        written = writer.write("more") => panic!("{written:?}, although the reader advances"),
        () = read_slowly => {}
    }
    let error = StreamError::NoReader { timeout };
    assert_eq!(writer.write("more").await, Err(error.clone()));
    assert_eq!(writer.push("more"), Err(error.clone()));
    writer.finish();
    assert_eq!(rest(&mut following).await.1.reason(), error.to_string());
    let (written, ()) = tokio::join!(other.write("more"), async { drop(session) });
    assert_eq!(written, Err(StreamError::Ended));
}
