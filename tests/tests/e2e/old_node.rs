//! The commands of this version as clients of a node of the previous version.

use anyhow::{Result, ensure};
use tidings_tests::{Cluster, Inbox, Program, previous_binary, tidings};

#[tokio::test(flavor = "multi_thread")]
async fn publisher_claims_no_number_that_an_old_node_has_not_told() -> Result<()> {
    let Some(previous) = previous_binary() else {
        return Ok(()); // `previous_binary` has printed the reason
    };
    let cluster = Cluster::up(1)?;
    cluster.stop("n1")?;
    cluster.start_as("n1", &previous)?;
    cluster.wait_agreed(&[1]).await?;
    let node = cluster.node(1)?;
    let mut inbox = Inbox::open(&node, "a").await?;
    cluster.wait_members(&[1], "a", 1).await?;
    let publish = tidings(["pub", "--server", &node.client, "a", "hello"]);
    let said = Program::start(publish)?.finish()?;
    ensure!(said.is_empty(), "{said}");
    ensure!(inbox.text().await? == "hello");
    cluster.down()
}
