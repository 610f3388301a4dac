//! Machines form a cluster with one command each, and choose their addresses by themselves.

use std::process::Command;

use anyhow::{Context, Result};
use tidings_tests::{Cluster, Program, binary};

#[tokio::test]
async fn three_machines_form_a_cluster_with_the_line_that_init_prints() -> Result<()> {
    // Only the networks of this cluster are used. They have no default route.
    let cluster = Cluster::up(3)?;
    let homes = tempfile::tempdir()?;
    let on = |number: usize, line: &str| {
        let node = cluster.node(number)?;
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net=/run/netns/{}", node.ns))
            .arg(binary())
            .args(line.split(' '))
            .env_remove("TIDINGS_BIN")
            .env_remove("TIDINGS_PREVIOUS_BIN")
            .current_dir(homes.path());
        Program::start(command)
    };
    for node in cluster.nodes()? {
        cluster.stop(&node.node)?;
    }

    let mut first = on(1, "init --dir n1")?;
    first.wait_for_output("listening").await?;
    let said = first.output();
    let line = said.lines().find_map(|line| line.strip_prefix("tidings "));
    let line = line.context("init prints no line")?;
    assert!(line.contains(&cluster.node(1)?.cluster), "{line}");
    let mut others = Vec::new();
    for number in [2, 3] {
        let mut node = on(number, &format!("{line} --dir n{number} --node n{number}"))?;
        let addr = cluster.node(number)?.cluster;
        node.wait_for_output(&addr).await?;
        others.push(node);
    }

    let mut subscriber = on(3, "sub news")?;
    subscriber.wait_for_output("subscribed").await?;
    let has_member = async || {
        let members = on(2, "members news").and_then(Program::finish);
        members.is_ok_and(|members| members.contains("n3"))
    };
    tidings_tests::wait_until("n2 knows the subscriber", has_member).await;
    on(2, "pub news joined")?.finish()?;
    subscriber.wait_for_output("joined").await?;
    cluster.down()
}
