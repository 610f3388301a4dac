//! A node without jobs and schemas shares a cluster with a full node. `run` builds this, and starts it in an empty directory.

use std::error::Error;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tidings::errors::BroadcastError;
use tidings::{Config, Delivery, Identity, Message, Node, SessionOptions};
use tokio::time::{sleep, timeout};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Ends the full node however the test ends.
struct FullNode(Child);

impl Drop for FullNode {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn command(arguments: &str) -> Result<Command> {
    let mut command = Command::new(std::env::var("TIDINGS_BIN")?);
    command.args(arguments.split(' '));
    Ok(command)
}

/// Returns the output of a command that must succeed.
fn run(arguments: &str) -> Result<String> {
    let output = command(arguments)?.stderr(Stdio::inherit()).output()?;
    assert!(output.status.success(), "tidings {arguments} has failed");
    Ok(String::from_utf8(output.stdout)?)
}

#[tokio::main]
async fn main() -> Result<()> {
    timeout(Duration::from_secs(60), share_a_cluster()).await?
}

async fn share_a_cluster() -> Result<()> {
    run("tls ca create")?;
    run("tls cert create --node small")?;
    run("tls cert create --node full")?;
    // The process id makes a loopback address that no other test uses.
    let [_, a, b, c] = std::process::id().to_be_bytes();
    let host = format!("127.{}.{b}.{c}", 128 + a);
    let config = Config {
        listen: format!("{host}:7001").parse()?,
        ..Config::default()
    };
    let small = Node::start(config, Some(Identity::load(Path::new("small"))?)).await?;
    let (session, mut inbox) = small.session(SessionOptions::default())?;
    session.subscribe(&"news".parse()?)?;
    let links = format!("--tls-dir=full --listen={host}:7002 --seed={host}:7001");
    let clients = format!("--client={host}:7003 --http={host}:7004");
    let mut full = command(&format!("run --log=warn --data-dir=none {links} {clients}"))?;
    let _full = FullNode(full.spawn()?);
    let (server, http) = (
        format!("--server={host}:7003"),
        format!("--http={host}:7004"),
    );
    let lists_member =
        || Ok::<_, Box<dyn Error>>(command(&format!("members news {http}"))?.output()?.stdout);
    while !String::from_utf8(lists_member()?)?.contains("small") {
        sleep(Duration::from_millis(50)).await;
    }

    run(&format!("pub news hello {server}"))?;
    while !matches!(inbox.recv().await?, Delivery::Message { .. }) {}

    // The full node must not wait for the small one to look for a key, to take a copy, or to list its jobs.
    let receipt = run(&format!("job submit work x --key=k --json {server}"))?;
    assert!(receipt.contains(r#""copies":1"#), "{receipt}");
    let jobs = run(&format!("job list --json {server}"))?.replace([' ', '\n'], "");
    assert!(
        jobs.contains("work") && jobs.contains(r#""unanswered":[]"#),
        "{jobs}"
    );

    std::fs::write("schema.json", r#"{"type": "object"}"#)?;
    run(&format!(
        "topics describe typed --json-schema=schema.json {http}"
    ))?;
    let message = Message::new("typed".parse()?, "not JSON");
    loop {
        match session.broadcast(message.clone()) {
            Ok(_) => sleep(Duration::from_millis(50)).await,
            Err(BroadcastError::Schema { problem }) if problem.contains("feature") => break,
            Err(error) => return Err(error.into()),
        }
    }
    small.leave().await;
    println!("A node without default features works beside a full one.");
    Ok(())
}
