//! The programs of `tidings claim` and `tidings job work` go on while their nodes come and go.

use anyhow::{Result, ensure};
use tidings_tests::{Cluster, Program, tidings};

#[tokio::test(flavor = "multi_thread")]
async fn leader_and_serial_job_run_once_through_a_drain_and_a_crash() -> Result<()> {
    // Within this test, only the commands themselves can end their connections to the draining node.
    // The crash may come before the drained node has given up its vote, so three nodes must remain.
    let cluster = Cluster::with_config(5, "[gateway]\nlame_duck_duration = '1h'")?;
    let nodes = cluster.nodes()?;
    let servers: Vec<_> = nodes[..3].iter().map(|node| node.client.as_str()).collect();
    let start = |servers: &[&str], arguments: &[&str]| {
        let mut command = tidings(arguments);
        command.env("TIDINGS_SERVER", servers.join(","));
        Program::start(command)
    };
    let gate = cluster.directory().join("gate");
    let program = format!(
        "echo began >&2; timeout 300 sh -c 'until [ -e {} ]; do sleep 0.05; done'; echo $TIDINGS_JOB_ATTEMPT",
        gate.display()
    );
    let mut leader = start(
        &servers,
        &["claim", "leader", "--ttl=10m", "--run", &program],
    )?;
    let mut worker = start(
        &servers,
        &["job", "work", "turn", "--count=1", "--run", &program],
    )?;
    let submitter = start(
        &servers[2..],
        &["job", "submit", "turn", "", "--serial=a", "--wait"],
    )?;
    leader.wait_for_output("began").await?;
    worker.wait_for_output("began").await?;
    let standby = start(
        &servers[2..],
        &["claim", "leader", "--ttl=10m", "--", "true"],
    )?;

    nodes[0].drain()?;
    leader
        .wait_for_output(&format!("resumed leader at {}", servers[1]))
        .await?;
    worker
        .wait_for_output(&format!("waiting for jobs at {}", servers[1]))
        .await?;
    cluster.kill("n2")?;
    leader
        .wait_for_output(&format!("resumed leader at {}", servers[2]))
        .await?;
    ensure!(
        !standby.output().contains("holding"),
        "{}",
        standby.output()
    );

    std::fs::write(gate, "")?;
    ensure!(submitter.finish()?.ends_with("1\n"));
    for output in [leader.finish()?, worker.finish()?] {
        ensure!(output.matches("began").count() == 1, "{output}");
    }
    standby.finish()?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_with_steady_output_leaves_a_silent_node() -> Result<()> {
    let cluster = Cluster::with_config(2, "[links]\nhold = '5min'")?;
    let nodes = cluster.nodes()?;
    let gate = cluster.directory().join("gate");
    let program = format!(
        "echo began >&2; timeout 300 sh -c 'until [ -e {} ]; do echo .; sleep 0.1; done'",
        gate.display()
    );
    let servers = format!("{},{}", nodes[0].client, nodes[1].client);
    let mut command = tidings(["job", "work", "turn", "--count=1", "--stream"]);
    command.args(["--run", &program, "--server", &servers]);
    let mut worker = Program::start(command)?;
    let mut command = tidings(["job", "submit", "turn", "", "--wait"]);
    command.args(["--server", &nodes[1].client]);
    let submitter = Program::start(command)?;
    worker.wait_for_output("began").await?;

    nodes[0].freeze()?;
    worker
        .wait_for_output(&format!("waiting for jobs at {}", nodes[1].client))
        .await?;

    std::fs::write(gate, "")?;
    submitter.finish()?;
    let output = worker.finish()?;
    ensure!(output.matches("began").count() == 1, "{output}");
    Ok(())
}
