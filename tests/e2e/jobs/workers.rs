//! Workers that crash or vanish.

use std::process::Command;

use tidings_tests::binary;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn only_the_jobs_that_crash_their_worker_fail() -> Result<()> {
    let cluster = Cluster::up(2)?;
    let agent = Agent::connect(&cluster, &[1, 2]).await?;
    let mut jobs = Vec::new();
    for number in 0..16 {
        let (program, state) = match number {
            2 | 3 | 6 => ("sleep 0.1; kill -KILL $PPID", "failed"),
            _ => ("sleep 0.4", "done"),
        };
        let is_receipt = |answer: &Value| answer["id"].is_string();
        let receipt = agent
            .ask("submit.a", HeaderMap::new(), program, number, is_receipt)
            .await?;
        jobs.push((receipt, state));
    }
    let server = cluster.node(1)?.client;
    let supervise = async {
        loop {
            let mut worker = Program::start(tidings([
                "job",
                "work",
                "a",
                "--parallel=8",
                "--run=exec sh",
                "--server",
                &server,
            ]))?;
            while worker.runs() {
                sleep(Duration::from_millis(20)).await;
            }
        }
    };
    let check = async {
        for (receipt, state) in jobs {
            let job = agent
                .wait(receipt["id"].as_str().context("no id")?, 0)
                .await?;
            ensure!(job["state"] == state, "{job}");
        }
        Ok(())
    };
    tokio::select! {
        failure = supervise => return failure,
        checked = check => checked?,
    }
    cluster.down()
}

#[tokio::test(flavor = "multi_thread")]
async fn job_leaves_a_worker_whose_machine_has_vanished() -> Result<()> {
    let cluster = Cluster::with_config(3, "gateway.ping_interval = '2s'")?;
    let machine = cluster.node(2)?;
    // A node that vanishes too would cause an INFO, which the second worker would leave unacknowledged.
    cluster.stop("n2")?;
    cluster.wait_agreed(&[1, 3]).await?;
    let agent = Agent::connect(&cluster, &[1]).await?;
    let mut vanishing = Vec::new();
    // The first worker leaves a PING unacknowledged. The second has unsubscribed, and gets none.
    for count in ["--count=2", "--count=1"] {
        let id = agent
            .submit("square", &vanishing.len().to_string(), 0)
            .await?;
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net=/run/netns/{}", machine.ns))
            .arg(binary());
        command.args([
            "job",
            "work",
            "square",
            count,
            "--run=echo began >&2; sleep 300",
        ]);
        command.args(["--server", &cluster.node(1)?.client]);
        let mut program = Program::start(command)?;
        program.wait_for_output("began").await?;
        vanishing.push((id, program));
    }
    cluster.partition(&["n2"])?;
    let _successor = worker(&cluster, 1)?;
    for (id, _program) in vanishing {
        let job = agent.wait(&id, 0).await?;
        ensure!(
            job["state"] == "done" && job["worker_node"] == "n1",
            "{job}"
        );
    }
    cluster.down()
}
