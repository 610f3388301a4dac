//! The policy and kept messages while a node changes its version.

use std::process::Command;

use anyhow::{Result, ensure};
use tidings_tests::{Cluster, Inbox, binary, previous_binary};

#[tokio::test(flavor = "multi_thread")]
async fn previous_version_ignores_policy_and_kept_messages_and_gets_both_with_its_upgrade()
-> Result<()> {
    let Some(previous) = previous_binary() else {
        return Ok(()); // `previous_binary` has printed the reason
    };
    let cluster = Cluster::up(2)?;
    let dir = cluster.directory();
    let tidings = |arguments: &[&str]| -> Result<bool> {
        let mut command = Command::new(binary());
        Ok(command
            .args(arguments)
            .current_dir(&dir)
            .output()?
            .status
            .success())
    };
    std::fs::write(
        dir.join("policy.toml"),
        "[[schemas]]\ntopic = 'closed'\nschema = false",
    )?;
    ensure!(tidings(&["policy", "sign", "policy.toml"])?);
    cluster.stop("n1")?;
    cluster.stop("n2")?;
    std::fs::copy(
        dir.join("ca/policy.signed"),
        dir.join("n1/tls/policy.signed"),
    )?;
    cluster.start("n1")?;
    cluster.start_as("n2", &previous)?;
    cluster.wait_agreed(&[1, 2]).await?;

    let mut old = Inbox::open(&cluster.node(2)?, "a").await?;
    cluster.wait_members(&[1, 2], "a", 1).await?;
    let new = cluster.node(1)?.client;
    for message in [&["first", "--keep"][..], &["--clear"], &["last", "--keep"]] {
        ensure!(tidings(
            &[&["pub", "--server", &new, "a"], message].concat()
        )?);
    }
    ensure!(old.texts(2).await? == ["first", "last"]);
    ensure!(
        cluster
            .metric(&[1, 2], "tidings_link_violations_total")
            .await?
            == 0.0
    );
    drop(old);

    cluster.stop("n2")?;
    cluster.start("n2")?;
    cluster.wait_agreed(&[1, 2]).await?;
    let upgraded = cluster.node(2)?;
    ensure!(Inbox::open(&upgraded, "a").await?.text().await? == "last");
    ensure!(!tidings(&[
        "pub",
        "--server",
        &upgraded.client,
        "closed",
        "1"
    ])?);
    cluster.down()
}
