//! Slow clients, silent clients and too many clients.

use super::*;

#[tokio::test]
async fn one_client_too_many_is_turned_away() {
    let mut config = Config::default();
    config.node.limits.sessions_max = Count::MIN;
    let gateway = start_with(config).await;
    let mut first = gateway.client(QUIET).await;
    first.tell("").await;
    let mut second = gateway.client("").await;
    second
        .expect(&["-ERR 'maximum connections exceeded'"])
        .await;
    second.expect_closed().await;
    first.tell("").await;
}

#[tokio::test]
async fn silent_client_is_closed() {
    let _clock = SteadyClock::start();
    let mut config = Config::default();
    config.gateway.connect_timeout = Time::of_ms::<50>();
    let gateway = start_with(config).await;
    let mut client = gateway.client("").await;
    client.send("CONN").await;
    client.expect(&["-ERR 'Authentication Timeout'"]).await;
    client.expect_closed().await;
}

#[tokio::test]
async fn incomplete_operation_times_out() {
    let _clock = SteadyClock::start();
    let mut config = Config::default();
    config.gateway.operation_timeout = Time::of_ms::<300>();
    let gateway = start_with(config).await;
    let mut stuck = gateway.client(QUIET).await;
    let mut slow = gateway.client(QUIET).await;
    slow.tell("SUB a 1\r\n").await;
    stuck.send("PUB a 10\r\nhal").await;
    slow.send("PUB a 10\r\n").await;
    // The whole payload takes longer than `operation_timeout`, but no pause does.
    for byte in b"0123456789\r\n" {
        slow.send([*byte]).await;
        sleep(Duration::from_millis(50)).await;
    }
    slow.expect(&["MSG a 1 10", "0123456789"]).await;
    stuck.expect(&["-ERR 'Stale Connection'"]).await;
    stuck.expect_closed().await;
    // A client without an unfinished operation may stay silent.
    slow.tell("").await;
}

#[tokio::test]
async fn client_that_answers_no_ping_is_closed() {
    let _clock = SteadyClock::start();
    let mut config = Config::default();
    config.gateway.ping_interval = Time::of_ms::<100>();
    let gateway = start_with(config).await;
    let mut silent = gateway.client(QUIET).await;
    let mut alive = gateway.client(QUIET).await;
    alive.send("SUB a 1\r\n").await;
    for _ in 0..5 {
        alive.expect(&["PING"]).await;
        alive.send("PONG\r\n").await;
    }
    silent
        .expect(&["PING", "PING", "-ERR 'Stale Connection'"])
        .await;
    silent.expect_closed().await;
    alive.send("PUB a 1\r\nx\r\n").await;
    let mut line = alive.line().await;
    while line == "PING" {
        line = alive.line().await;
    }
    assert_eq!(line, "MSG a 1 1");
}

#[tokio::test]
async fn busy_client_gets_pings_too() {
    let _clock = SteadyClock::start();
    let mut config = Config::default();
    config.gateway.ping_interval = Time::of_ms::<300>();
    let gateway = start_with(config).await;
    let mut busy = gateway.client(QUIET).await;
    let talk = async {
        loop {
            busy.send("UNSUB 1\r\n").await;
            if let Ok(line) = timeout(Duration::from_millis(20), busy.line()).await {
                return line;
            }
        }
    };
    assert_eq!(timeout(DEADLINE, talk).await.unwrap(), "PING");
}

#[tokio::test]
async fn client_that_reads_no_answers_is_slowed_and_loses_none() {
    let _clock = SteadyClock::start();
    let gateway = start().await;
    let mut client = gateway.client(QUIET).await;
    let pings = b"PING\r\n".repeat(1 << 14);
    let mut sent = 0;
    // Write until the server stops reading.
    loop {
        let write = client.stream.write(&pings[sent % 6..]);
        let Ok(written) = timeout(Duration::from_millis(300), write).await else {
            break;
        };
        sent += written.unwrap();
        assert!(sent < 1 << 28, "the server takes questions without end");
    }
    let mut answers = vec![0; sent / 6 * 6];
    timeout(DEADLINE, client.stream.read_exact(&mut answers))
        .await
        .unwrap()
        .unwrap();
    assert!(answers == b"PONG\r\n".repeat(sent / 6));
}

#[tokio::test]
async fn a_slow_client_is_cut_off_and_delays_nobody() {
    let _clock = SteadyClock::start();
    const BATCHES: usize = 200;
    let mut config = Config::default();
    config.gateway.mailbox.messages_max = Count::of::<64>();
    let gateway = start_with(config).await;
    let mut slow = gateway.client(QUIET).await;
    slow.tell("SUB a slow\r\n").await;
    let mut fast = gateway.client(QUIET).await;
    fast.tell("SUB a fast\r\n").await;
    let mut publisher = gateway.client(QUIET).await;
    let payload = "x".repeat(16 << 10);
    let batch = format!("PUB a 16384\r\n{payload}\r\n").repeat(16);
    let mut last = payload.clone();
    for _ in 0..BATCHES {
        publisher.send(&batch).await;
        for _ in 0..16 {
            fast.expect(&["MSG a fast 16384", &payload]).await;
        }
        // The server waits a second for a client that is cut off to read the reason.
        while gateway.members("a") == 1 && (last == "MSG a slow 16384" || last == payload) {
            last = slow.line().await;
        }
    }
    assert_eq!(last, "-ERR 'Slow Consumer'");
    slow.expect_closed().await;
    fast.tell("").await;
}

#[tokio::test]
async fn client_under_backpressure_is_not_considered_gone() {
    let _clock = SteadyClock::start();
    let mut config = Config::default();
    config.gateway.ping_interval = Time::of_ms::<50>();
    config.gateway.mailbox.messages_max = Count::of::<64>();
    let gateway = start_with(config).await;
    let mut slow = gateway.client(QUIET).await;
    slow.send("SUB a slow\r\n").await;
    gateway.members_become("a", 1).await;
    // The client sends signs of life but reads nothing. So the publisher waits until it is cut off.
    let is_there = async {
        while slow.stream.write_all(b"PONG\r\n").await.is_ok() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    let mut publisher = gateway.client(QUIET).await;
    let batch = format!("PUB a 16384\r\n{}\r\n", "x".repeat(16 << 10)).repeat(16);
    let publish = async {
        // More than all buffers between the two clients hold.
        for _ in 0..200 {
            publisher.send(&batch).await;
        }
        publisher.send("PING\r\n").await;
        // The publisher gets one PING itself.
        while publisher.line().await != "PONG" {}
    };
    timeout(DEADLINE, async { tokio::join!(is_there, publish) })
        .await
        .expect("the one is cut off, the other goes on");
}

#[tokio::test]
async fn client_under_backpressure_gets_signs_of_life() {
    let _clock = SteadyClock::start();
    let gateway = start_with(Config::default()).await;
    let mut options = SessionOptions::default();
    options.mailbox.messages_max = Count::of::<200>();
    let (slow, mut inbox) = gateway.node.session(options).unwrap();
    slow.subscribe(&"news".parse().unwrap()).unwrap();
    let mut publisher = gateway.client(r#"{"verbose":false,"protocol":1}"#).await;
    publisher.tell("").await;
    publisher.info().await;

    publisher.send("PUB news 0\r\n\r\n".repeat(4_000)).await;
    let reading = async {
        while inbox.recv().await.is_ok() {
            sleep(Duration::from_millis(3)).await;
        }
    };
    tokio::select! {
        () = reading => panic!("the subscriber was cut off"),
        _ = async { (publisher.info().await, publisher.info().await) } => {}
    }
}

#[tokio::test]
async fn a_client_that_never_reads_is_closed_as_soon_as_it_is_cut_off() {
    let mut config = Config::default();
    config.gateway.mailbox.messages_max = Count::of::<64>();
    let gateway = start_with(config).await;
    let mut slow = gateway.client(QUIET).await;
    slow.tell("SUB a slow\r\n").await;
    let mut publisher = gateway.client(QUIET).await;
    let batch = format!("PUB a 16384\r\n{}\r\n", "x".repeat(16 << 10)).repeat(16);
    // More than all buffers between the two clients hold.
    for _ in 0..200 {
        publisher.tell(&batch).await;
    }
    gateway.members_become("a", 0).await;
    let is_closed = async {
        while slow.stream.write_all(b"PING\r\n").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(DEADLINE, is_closed)
        .await
        .expect("the socket is closed in time");
}
