//! Measures the cost of listeners: `cargo run --release -p tidings-mcp --example listeners`.
//!
//! The process runs two nodes, with a replica on one of them. Clients are sockets. It prints:
//!
//! - the latency of a change from the other node to the socket of a listener and
//!   to a plain subscriber
//! - the notifications of a listener that does not read during 200,000 changes, twice
//! - the memory of 2,000 listeners with 50 URIs each
//! - the number of URIs that are accepted if a listener asks for 100,000
//! - the outcome for 6,000 listeners if 5,000 are allowed
//!
//! It needs 13,000 open files.

#![expect(
    clippy::disallowed_methods,
    reason = "it measures real time, and its tasks end with it"
)]

mod weather;

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use tidings::config::Count;
use tidings::{Delivery, Inbox, LocalCluster, SessionOptions};
use tidings_mcp::{Notifier, NotifierOptions};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use weather::{Weather, listen, serve};

const LIMIT: Duration = Duration::from_secs(60);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let cluster = LocalCluster::start(2).await?;
    cluster.joined(LIMIT).await?;
    let [here, there] = cluster.nodes() else {
        anyhow::bail!("the cluster does not have two nodes");
    };
    let mut options = NotifierOptions::default();
    options.listeners_max = Count::of::<5_000>();
    let notifier = Notifier::start_with(here, "weather".parse()?, options).await?;
    let publisher = Notifier::start(there, "weather".parse()?).await?;
    let weather = Weather {
        notifier: notifier.clone(),
    };
    let addr = serve(weather).await?;
    let open = |count| until(&notifier, count);

    let (session, mut inbox) = here.session(SessionOptions::default())?;
    session.subscribe(&"mcp.weather.resources.updated".parse()?)?;
    session.everywhere(LIMIT).await?;
    let mut listener = listen(&addr, &["weather://0".to_owned()]).await?;
    open(1).await?;
    let (plain, told) = latencies(&publisher, &mut inbox, &mut listener).await?;
    println!(
        "a change on another node: {plain:?} to a subscriber, {told:?} to the socket of a listener (medians)"
    );

    for times in ["once", "twice"] {
        let before = resident_kib()?;
        let begun = Instant::now();
        for n in 0..200_000 {
            publisher.resource_updated("weather://0")?;
            if n % 64 == 0 {
                tokio::task::yield_now().await;
            }
        }
        let published = begun.elapsed();
        sleep(Duration::from_secs(1)).await;
        let grown = resident_kib()?.saturating_sub(before);
        let told = drain(&mut listener).await;
        let told = told.matches("resources/updated").count();
        println!(
            "200,000 changes {times}, in {published:?}: {told} notifications to a listener that does not read, {grown} KiB more memory"
        );
    }

    let before = resident_kib()?;
    let uris: Vec<_> = (0..50)
        .map(|n| format!("weather://city/{n}/forecast"))
        .collect();
    let mut listeners = vec![listener];
    for _ in 0..2_000 {
        listeners.push(listen(&addr, &uris).await?);
    }
    open(2_001).await?;
    let each = (resident_kib()? - before) as f64 / 2_000.0;
    println!("2,000 listeners of 50 URIs: {each:.1} KiB each");

    let many: Vec<_> = (0..100_000).map(|n| format!("w://{n}")).collect();
    let mut greedy = listen(&addr, &many).await?;
    let answer = drain(&mut greedy).await;
    let accepted = answer.matches("w://").count();
    println!("a listener asks for 100,000 URIs, the replica accepts {accepted}");
    drop(greedy);

    let before = resident_kib()?;
    for _ in 0..4_000 {
        listeners.push(listen(&addr, &uris[..1]).await?);
    }
    sleep(Duration::from_secs(2)).await;
    let stats = notifier.stats();
    let grown = resident_kib()? - before;
    println!(
        "6,000 listeners: {} listen, {} were refused, {grown} KiB more",
        stats.listeners, stats.refused
    );
    drop(listeners);
    open(0).await?;
    cluster.leave().await;
    Ok(())
}

/// Measures how long a change takes to a plain subscriber and to the socket of a listener.
async fn latencies(
    publisher: &Notifier,
    inbox: &mut Inbox,
    listener: &mut TcpStream,
) -> anyhow::Result<(Duration, Duration)> {
    let mut buffer = vec![0; 1 << 16];
    // Skips the acknowledgement.
    timeout(LIMIT, listener.read(&mut buffer)).await??;
    sleep(Duration::from_millis(200)).await;
    let (mut plain, mut told) = (Vec::new(), Vec::new());
    for _ in 0..500 {
        let begun = Instant::now();
        publisher.resource_updated("weather://0")?;
        let (heard, read) = tokio::join!(
            async {
                let delivery = inbox.recv().await;
                (delivery, begun.elapsed())
            },
            async {
                let read = timeout(LIMIT, listener.read(&mut buffer)).await;
                (read, begun.elapsed())
            }
        );
        ensure!(
            matches!(heard.0?, Delivery::Message { .. }),
            "the subscriber lost a message"
        );
        ensure!(read.0?? > 0, "the listener's stream ended");
        plain.push(heard.1);
        told.push(read.1);
        sleep(Duration::from_millis(25)).await;
    }
    let median = |mut times: Vec<Duration>| {
        times.sort();
        times[times.len() / 2]
    };
    Ok((median(plain), median(told)))
}

/// Reads until nothing comes for a second.
async fn drain(stream: &mut TcpStream) -> String {
    let mut text = String::new();
    let mut buffer = vec![0; 1 << 20];
    while let Ok(Ok(read @ 1..)) = timeout(Duration::from_secs(1), stream.read(&mut buffer)).await {
        text += &String::from_utf8_lossy(&buffer[..read]);
    }
    text
}

async fn until(notifier: &Notifier, listeners: usize) -> anyhow::Result<()> {
    let begun = Instant::now();
    while notifier.stats().listeners != listeners {
        ensure!(begun.elapsed() < LIMIT, "{:?}", notifier.stats());
        sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

fn resident_kib() -> anyhow::Result<u64> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|line| line.split_whitespace().next());
    Ok(kib.context("/proc/self/status has no VmRSS")?.parse()?)
}
