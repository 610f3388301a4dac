//! Pauses, outages and missing links between nodes that stay alive.

use anyhow::{Result, ensure};
use async_nats::{Client, HeaderMap, RequestErrorKind};
use tidings_tests::{Cluster, Inbox, tidings, wait_until};

/// No test machine is slow enough to outlast this hold.
const LONG_HOLD: &str = "links.hold = \"10m\"";
const DROPPED: &str = "tidings_messages_dropped_total";

#[tokio::test(flavor = "multi_thread")]
async fn pauses_and_outages_within_the_hold_lose_nothing() -> Result<()> {
    let cluster = Cluster::with_config(2, LONG_HOLD)?;
    let (near, far) = (cluster.node(1)?, cluster.node(2)?);
    let mut inbox = Inbox::open(&far, "t").await?;
    cluster.wait_members(&[1, 2], "t", 1).await?;
    let publisher = near.connect().await?;
    for is_pause in [true, false] {
        match is_pause {
            true => far.freeze()?,
            false => cluster.partition(&["n1"])?,
        }
        // These are on the link when it is closed.
        let mut sent = publish(&publisher, 0..100).await?;
        cluster.wait_agreed(&[1]).await?;
        sent.extend(publish(&publisher, 100..2_000).await?);
        match is_pause {
            true => far.thaw()?,
            false => cluster.heal()?,
        }
        cluster.wait_agreed(&[1, 2]).await?;
        sent.extend(publish(&publisher, 2_000..2_100).await?);
        ensure!(inbox.texts(sent.len()).await? == sent);
    }
    ensure!(cluster.metric(&[1, 2], DROPPED).await? == 0.0);
    for (node, peer) in [(near, "n2"), (far, "n1")] {
        let link = node.http()?.losses_with(peer).await?;
        ensure!(link.unknown_gaps == 0, "{link:?}");
    }
    cluster.down()
}

#[tokio::test(flavor = "multi_thread")]
async fn only_broadcasts_are_held_for_a_node_that_is_down() -> Result<()> {
    let cluster = Cluster::with_config(2, LONG_HOLD)?;
    let (near, far) = (cluster.node(1)?, cluster.node(2)?);
    let mut inbox = Inbox::open(&far, "t").await?;
    let _worker = inbox.client.queue_subscribe("jobs", "q".into()).await?;
    cluster.wait_members(&[1, 2], "jobs", 1).await?;
    cluster.wait_members(&[1, 2], "t", 1).await?;
    far.freeze()?;
    cluster.wait_agreed(&[1]).await?;

    let client = near.connect().await?;
    let refusal = client.request("t", "request".into()).await.err();
    ensure!(refusal.map(|error| error.kind()) == Some(RequestErrorKind::NoResponders));
    let mut headers = HeaderMap::new();
    headers.insert("Tidings-Congestion", "drop");
    client
        .publish_with_headers("t", headers, "token".into())
        .await?;
    wait_until("the message to drop is counted", async || {
        cluster
            .metric(&[1], DROPPED)
            .await
            .is_ok_and(|dropped| dropped == 1.0)
    })
    .await;
    for (topic, receipt) in [("jobs", "nobody received"), ("t", "holding 1 copy")] {
        let output = tidings(["pub", topic, "broadcast", "--server", &near.client]).output()?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(errors.contains(receipt), "{errors}");
    }
    ensure!(cluster.metric(&[1], "tidings_peers_held").await? == 1.0);

    let _live = Inbox::open(&near, "t").await?;
    for topic in ["jobs", "t"] {
        let publish = [
            "pub",
            topic,
            "assured",
            "--assured",
            "--server",
            &near.client,
        ];
        let output = tidings(publish).output()?;
        let outcomes = String::from_utf8_lossy(&output.stdout);
        ensure!(
            !output.status.success() && outcomes.contains("node lost"),
            "{output:?}"
        );
    }
    far.thaw()?;
    ensure!(inbox.texts(2).await? == ["broadcast", "assured"]);
    cluster.down()
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_link_between_live_nodes_is_shown_and_loses_nothing() -> Result<()> {
    let cluster = Cluster::with_config(
        3,
        &format!("{LONG_HOLD}\nlinks.relay_bytes_per_second_max = 0"),
    )?;
    let (near, far) = (cluster.node(1)?, cluster.node(3)?);
    let mut inbox = Inbox::open(&far, "t").await?;
    cluster.wait_members(&[1, 2, 3], "t", 1).await?;
    cluster.cut_one_way("n1", "n3")?;
    let sent = publish(&near.connect().await?, 0..100).await?;
    let subscribe = [
        "sub",
        "u",
        "--count=0",
        "--timeout=1ms",
        "--server",
        &near.client,
    ];
    let told = String::from_utf8(tidings(subscribe).output()?.stderr)?;
    ensure!(
        told.starts_with("subscribed, but perhaps not on ") && told.contains("n3"),
        "{told}"
    );
    wait_until("the log names the missing link", async || {
        let log = cluster.log("n1").unwrap_or_default();
        log.contains("no link to a live peer")
    })
    .await;
    let output = tidings(["nodes", "--http", &near.http]).output()?;
    let table = String::from_utf8_lossy(&output.stdout);
    for part in ["live, no link", "no link to n3 for", "no other node relays"] {
        ensure!(table.contains(part), "{table}");
    }
    let missing = async || cluster.metric(&[1], "tidings_links_missing").await;
    ensure!(missing().await? == 1.0);
    let doctor = tidings(["doctor", "--http", &near.http]).output()?;
    let advice = String::from_utf8_lossy(&doctor.stdout);
    ensure!(
        !doctor.status.success() && advice.contains("No link to n3"),
        "{advice}"
    );

    cluster.heal()?;
    ensure!(inbox.texts(sent.len()).await? == sent);
    ensure!(missing().await? == 0.0);
    cluster.down()
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_bridges_a_missing_path_is_shown_and_may_be_killed() -> Result<()> {
    let cluster = Cluster::with_config(4, LONG_HOLD)?;
    let (near, far) = (cluster.node(1)?, cluster.node(4)?);
    let (mut inbox, client) = (Inbox::open(&far, "t").await?, near.connect().await?);
    cluster.wait_members(&[1, 2, 3, 4], "t", 1).await?;
    let shown = |command: &[&str]| -> Result<String> {
        let output = tidings(command).args(["--http", &near.http]).output()?;
        Ok(String::from_utf8(output.stdout)?)
    };
    let path = || -> Result<String> {
        let nodes: serde_json::Value = serde_json::from_str(&shown(&["nodes", "--json"])?)?;
        Ok(nodes[3]["link"]["path"]
            .as_str()
            .unwrap_or_default()
            .to_owned())
    };

    cluster.cut_one_way("n1", "n4")?;
    let sent = publish(&client, 0..100).await?;
    ensure!(inbox.texts(sent.len()).await? == sent);
    wait_until("the path is shown", async || {
        path().is_ok_and(|path| path.starts_with("via "))
    })
    .await;
    let via = path()?;
    for command in [&["nodes", "--long"][..], &["explain", "t"], &["doctor"]] {
        let text = shown(command)?;
        ensure!(text.contains(&via) && text.contains("direct"), "{text}");
    }
    let metrics = reqwest::get(format!("http://{}/metrics", near.http)).await?;
    let gauge = format!("tidings_link_paths{{path=\"{via}\"}} 1");
    ensure!(metrics.text().await?.contains(&gauge));

    let mut sent = publish(&client, 100..5_000).await?;
    cluster.kill(via.trim_start_matches("via "))?;
    sent.extend(publish(&client, 5_000..10_000).await?);
    ensure!(inbox.texts(sent.len()).await? == sent);

    cluster.heal()?;
    wait_until("the link is direct", async || {
        path().is_ok_and(|path| path == "direct")
    })
    .await;
    cluster.down()
}

/// Publishes these numbers on `t`, and returns their texts.
async fn publish(client: &Client, numbers: std::ops::Range<u32>) -> Result<Vec<String>> {
    let texts: Vec<_> = numbers.map(|number| number.to_string()).collect();
    for text in &texts {
        client.publish("t", text.clone().into()).await?;
    }
    client.flush().await?;
    Ok(texts)
}
