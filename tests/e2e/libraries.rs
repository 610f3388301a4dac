//! Unmodified client libraries of several languages, each over three nodes. The tests cover the
//! promises of NATS to its clients, and the move to another node when theirs is killed.
//!
//! The programs are in `tests/python`, `tests/javascript` and `tests/c`, and for Rust in `rust.rs`.
//! Frameworks that take long to install are checked by `tests/frameworks/run`.

mod rust;

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tidings_tests::Language::{Python, TypeScript};
use tidings_tests::differential::ServerUnderTest;
use tidings_tests::{Cluster, Program, installed, wait_until};

/// The hashes of `s3cret` and `t0ken`.
const IDENTITIES: &str = r#"
    [[identities]]
    name = "worker"
    role = "workers"
    password = "$2b$04$Zl3nVYJ1XWbYkJYqv7rKJewOHIFSbjY6uwf0s17HKKkfeVVPX6UpS"
    [[identities]]
    name = "tok"
    role = "all"
    token = "sha256:b46c09677343261f0b439a472422225e3a230c9c094d6ab16762e2036b597053"
    [roles.workers]
    publish = { allow = ["work.>"] }
    subscribe = { allow = ["work.>"] }
    [roles.all]
    work = '>'
"#;

#[tokio::test(flavor = "multi_thread")]
async fn nats_py_is_served_across_nodes() -> Result<()> {
    let cluster = Cluster::up(3)?;
    check_promises(&cluster, || Python.command("tour"))?;
    check_failover(&cluster, Python.command("failover")?).await?;
    cluster.down()
}

#[tokio::test(flavor = "multi_thread")]
async fn nats_py_needs_a_certificate_to_connect_over_tls() -> Result<()> {
    let files = tempfile::tempdir()?;
    issue_certificates(files.path())?;
    let file = |name: &str| files.path().join(name);
    let config = format!(
        "gateway.tls = {{ cert = {:?}, key = {:?}, ca = {:?}, timeout = \"30s\" }}",
        file("server.pem"),
        file("server-key.pem"),
        file("ca.pem"),
    );
    let cluster = Cluster::with_config(1, &config)?;
    let mut client = Python.command("tls")?;
    client.args([&cluster.node(1)?.client, "server"]);
    client.args([file("ca.pem"), file("agent.pem"), file("agent-key.pem")]);
    let output = Program::start(client)?.finish()?;
    ensure!(
        output.contains("connects only with a certificate"),
        "{output}"
    );
    cluster.down()
}

/// It learns the addresses of the other nodes only from the INFO after its first PONG.
#[tokio::test(flavor = "multi_thread")]
async fn nats_py_over_tls_moves_to_a_node_that_it_was_not_given() -> Result<()> {
    let files = tempfile::tempdir()?;
    issue_certificates(files.path())?;
    let file = |name: &str| files.path().join(name);
    let config = format!(
        "gateway.tls = {{ cert = {:?}, key = {:?}, allow_non_tls = true }}",
        file("server.pem"),
        file("server-key.pem"),
    );
    let cluster = Cluster::with_config(3, &config)?;
    let mut program = Python.command("failover")?;
    program.arg("--ca").arg(file("ca.pem"));
    check_failover_from(&cluster, program, 1).await?;
    cluster.down()
}

#[tokio::test(flavor = "multi_thread")]
async fn nats_py_authenticates_and_receives_permission_errors() -> Result<()> {
    let server = ServerUnderTest::with_config(IDENTITIES).await?;
    let mut client = Python.command("identities")?;
    client.args(server.addrs());
    let output = Program::start(client)?.finish()?;
    ensure!(output.contains("receive permission errors"), "{output}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn nats_py_sees_the_true_sender_of_a_forged_message() -> Result<()> {
    let server = ServerUnderTest::with_config(IDENTITIES).await?;
    let mut client = Python.command("senders")?;
    client.args(server.addrs());
    let output = Program::start(client)?.finish()?;
    ensure!(output.contains("the forger is unmasked"), "{output}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn nats_py_is_in_the_scope_that_it_names() -> Result<()> {
    let server = ServerUnderTest::with_config("").await?;
    let mut client = Python.command("scopes")?;
    client.args(server.addrs());
    let output = Program::start(client)?.finish()?;
    ensure!(output.contains("scopes are isolated"), "{output}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn nats_js_is_served_across_nodes() -> Result<()> {
    let cluster = Cluster::up(3)?;
    check_promises(&cluster, || TypeScript.command("tour"))?;
    check_failover(&cluster, TypeScript.command("failover")?).await?;
    cluster.down()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_c_client_is_served_across_nodes() -> Result<()> {
    let cluster = Cluster::up(3)?;
    check_promises(&cluster, || c("tour"))?;
    check_failover(&cluster, c("failover")?).await?;
    cluster.down()
}

#[tokio::test(flavor = "multi_thread")]
async fn async_nats_is_served_across_nodes() -> Result<()> {
    let cluster = Cluster::up(3)?;
    rust::check_promises(&cluster).await?;
    rust::check_failover(&cluster).await?;
    cluster.down()
}

#[tokio::test(flavor = "multi_thread")]
async fn client_that_was_given_one_node_fails_over_when_that_is_killed() -> Result<()> {
    let cluster = Cluster::up(3)?;
    rust::check_discovery(&cluster).await?;
    cluster.down()?;
    let cluster = Cluster::up(3)?;
    check_failover_from(&cluster, Python.command("failover")?, 1).await?;
    cluster.down()
}

#[tokio::test(flavor = "multi_thread")]
async fn faststream_services_run_unchanged() -> Result<()> {
    let cluster = Cluster::up(2)?;
    let mut service = Python.command("faststream_service")?;
    service.arg(&cluster.node(1)?.client);
    let mut service = Program::start(service)?;
    cluster.wait_members(&[1, 2], "orders", 1).await?;
    cluster.wait_members(&[1, 2], "prices.*", 1).await?;

    let mut client = Python.command("faststream_client")?;
    client.arg(&cluster.node(2)?.client);
    let output = Program::start(client)?.finish()?;
    ensure!(output.contains("all checks passed"), "{output}");
    service.kill()?;
    cluster.down()
}

/// Writes the certificate of an authority, and certificates for `server` and `agent`, each with its
/// key.
fn issue_certificates(directory: &Path) -> Result<()> {
    let file = |name: &str| directory.join(name);
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    // If the authority had the same name as its certificates, OpenSSL would take
    // those for self-signed.
    let name = &mut params.distinguished_name;
    name.push(DnType::CommonName, "authority of the test");
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;
    std::fs::write(file("ca.pem"), authority.pem())?;
    for name in ["server", "agent"] {
        let key = KeyPair::generate()?;
        let params = CertificateParams::new(vec![name.to_owned()])?;
        let certificate = params.signed_by(&key, &authority)?;
        std::fs::write(file(&format!("{name}.pem")), certificate.pem())?;
        std::fs::write(file(&format!("{name}-key.pem")), key.serialize_pem())?;
    }
    Ok(())
}

/// Runs a program, whose assertions must hold for different orders of the nodes.
fn check_promises(cluster: &Cluster, program: impl Fn() -> Result<Command>) -> Result<()> {
    for order in [[1, 2, 3], [3, 1, 2]] {
        let mut program = program()?;
        for number in order {
            program.arg(cluster.node(number)?.client);
        }
        let output = Program::start(program)?.finish()?;
        ensure!(output.contains("all checks passed"), "{order:?}: {output}");
    }
    Ok(())
}

/// Checks that a program's subscription moves to another node when the first one is killed.
async fn check_failover(cluster: &Cluster, program: Command) -> Result<()> {
    check_failover_from(cluster, program, 2).await
}

/// Does the same with a program that gets the addresses of `known` nodes.
async fn check_failover_from(cluster: &Cluster, mut program: Command, known: usize) -> Result<()> {
    let first = cluster.node(1)?.client;
    for number in 1..=known {
        program.arg(cluster.node(number)?.client);
    }
    let mut program = Program::start(program)?;
    wait_until("the client has subscribed", async || {
        program.output().contains("subscribed at") || !program.runs()
    })
    .await;
    let output = program.output();
    ensure!(output.contains(&first), "{output}");

    cluster.kill("n1")?;
    let now = cluster.node(wait_for_move(cluster).await?)?.client;
    cluster.node(3)?.publish("news", "more").await?;
    let output = program.finish()?;
    ensure!(
        output.contains("got more at ") && output.contains(&now),
        "{output}"
    );
    Ok(())
}

/// Waits until the only member of `news` has left the first node, and returns the
/// number of its new node.
async fn wait_for_move(cluster: &Cluster) -> Result<usize> {
    let http = cluster.node(3)?.http()?;
    let mut number = 1;
    wait_until("the subscription is at another node", async || {
        let members = http.members("news").await.unwrap_or_default();
        if let [member] = &members[..] {
            number = member.node.trim_start_matches('n').parse().unwrap_or(1);
        }
        number != 1
    })
    .await;
    Ok(number)
}

fn c(program: &str) -> Result<Command> {
    Ok(Command::new(installed("c/programs")?.join(program)))
}
