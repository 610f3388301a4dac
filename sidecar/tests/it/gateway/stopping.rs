//! Clients of a node that stops.

use super::*;

#[tokio::test]
async fn a_stopping_node_closes_its_clients() {
    let gateway = start().await;
    let mut client = gateway.client(QUIET).await;
    client.tell("SUB a 1\r\n").await;
    gateway.node.leave().await;
    client.expect_closed().await;
}

#[tokio::test]
async fn stopping_node_refuses_clients_and_does_not_wait_for_silent_ones() {
    let mut config = Config::default();
    // A node that waited for the silent client would need ten minutes.
    config.node.drain = Time::of_ms::<600_000>();
    config.gateway.connect_timeout = Time::of_ms::<600_000>();
    let gateway = start_with(config).await;
    let silent = TcpStream::connect(gateway.addr).await.unwrap();
    // Clients that lose their node reconnect at once.
    let addr = gateway.addr;
    let returning = async {
        while TcpStream::connect(addr).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let left = async { tokio::join!(gateway.node.leave(), returning) };
    timeout(DEADLINE, left)
        .await
        .expect("the node leaves although clients come and wait");
    drop(silent);
}

#[tokio::test]
async fn a_node_that_leaves_says_that_it_is_not_ready_before_it_refuses_a_client() {
    let mut config = Config::default();
    config.node.drain = Time::of_ms::<600_000>();
    let gateway = start_with(config).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let http = listener.local_addr().unwrap();
    http::serve(
        &gateway.node,
        listener,
        HttpConfig::default(),
        gateway.clients(),
        None,
    );
    let ready = async || {
        let url = format!("http://{http}/readyz");
        let answer = crate::http_get(url).await.unwrap();
        (answer.status().as_u16(), answer.text().await.unwrap())
    };
    assert_eq!(ready().await.0, 200);
    // This client reads nothing, so the node takes its time to leave.
    let mut slow = gateway.client(QUIET).await;
    slow.tell("SUB a 1\r\n").await;
    let payload = "x".repeat(100_000);
    let mut publisher = gateway.client(QUIET).await;
    publisher
        .tell(format!("PUB a 100000\r\n{payload}\r\n").repeat(200))
        .await;
    let refused = async {
        while let Ok(stream) = TcpStream::connect(gateway.addr).await {
            let mut client = BufReader::new(stream);
            let mut greeting = String::new();
            match client.read_line(&mut greeting).await {
                Ok(bytes) if bytes > 0 => {}
                _ => break,
            }
        }
        ready().await
    };
    tokio::select! {
        () = gateway.node.leave() => panic!("it has left before anybody was refused"),
        (status, answer) = refused => {
            assert_eq!(status, 503);
            assert!(answer.contains("leaving"), "{answer}");
        }
    }
}

#[tokio::test]
async fn stopping_node_delivers_pending_messages() {
    const MESSAGES: usize = 200;
    let mut config = Config::default();
    config.node.drain = Time::of_ms::<600_000>();
    let gateway = start_with(config).await;
    let mut subscriber = gateway.client(QUIET).await;
    subscriber.tell("SUB a 1\r\n").await;
    let mut publisher = gateway.client(QUIET).await;
    // More than the sockets hold.
    let payload = "x".repeat(100_000);
    publisher
        .tell(format!("PUB a 100000\r\n{payload}\r\n").repeat(MESSAGES))
        .await;
    let reading = async {
        for _ in 0..MESSAGES {
            subscriber.expect(&["MSG a 1 100000", &payload]).await;
        }
        subscriber.expect_closed().await;
    };
    tokio::join!(gateway.node.leave(), reading);
}
