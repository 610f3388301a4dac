//! Claims of a stock NATS client: in a race, across a partition, and beside the previous release.
//!
//! `CLAIM_NAMES` sets the number of names in the race. `scripts/test long jobs` uses 1,000.

use std::cell::Cell;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use async_nats::Client;
use futures::future::try_join_all;
use serde_json::Value;
use tidings_tests::{Cluster, Inbox, Program, binary, parameter, previous_binary, wait_until};
use tokio::time::{Instant, sleep};

const AGENTS: usize = 30;
const NAMES_AT_ONCE: usize = 10;
/// No test machine is slow enough to let such a claim expire.
const LONG_TTL: &str = "ttl=10m";
/// How long a test listens for a notice that must not come.
const QUIET: Duration = Duration::from_millis(200);

#[tokio::test(flavor = "multi_thread")]
async fn agents_that_race_for_names_lose_no_increment() -> Result<()> {
    let names = parameter("CLAIM_NAMES", 40)?;
    let cluster = Cluster::up(3)?;
    let nodes = cluster.nodes()?;
    let homes = nodes.iter().cycle().take(AGENTS);
    let mut agents = try_join_all(homes.map(|node| node.connect())).await?;
    let counters: Vec<_> = (0..names).map(Counter::new).collect();
    // Agents at their own pace would drift apart, and seldom ask for a free name at the same moment.
    for wave in counters.chunks(NAMES_AT_ONCE) {
        let increments = wave
            .iter()
            .flat_map(|counter| agents.iter().map(|agent| counter.increment(agent)));
        try_join_all(increments).await?;
        agents.rotate_left(1);
    }
    for counter in counters {
        ensure!(counter.value.get() == AGENTS, "{counter:?}");
    }
    cluster.down()
}

#[tokio::test(flavor = "multi_thread")]
async fn with_min_nodes_1_each_side_has_a_holder_and_the_older_one_stays() -> Result<()> {
    let cluster = Cluster::up(3)?;
    // The older holder has neither the larger side nor the first node name in its favour.
    let mut older = Claim::at(&cluster, 3, "min_nodes=1.planner").await?;
    let fence = older.held().await?;
    let mut younger = Claim::at(&cluster, 1, "min_nodes=1.planner").await?;
    wait_for_line(&cluster, 2).await?;

    cluster.partition(&["n3"])?;
    ensure!(younger.held().await? > fence);
    cluster.wait_agreed(&[3]).await?;
    cluster.wait_agreed(&[1, 2]).await?;
    older.is_reached_from(&cluster, 3).await?;
    younger.is_reached_from(&cluster, 2).await?;

    cluster.heal()?;
    let loss = younger.notice("lost").await?;
    ensure!(loss["code"] == "superseded", "{loss}");
    let winner = &loss["holder"];
    ensure!(winner["node"] == "n3" && winner["fence"] == fence, "{loss}");
    cluster.wait_agreed(&cluster.all()).await?;
    for number in cluster.all() {
        older.is_reached_from(&cluster, number).await?;
    }
    younger.0.stays_empty(QUIET).await?;
    cluster.down()
}

#[tokio::test(flavor = "multi_thread")]
async fn claim_never_has_two_holders_by_default() -> Result<()> {
    let cluster = Cluster::up(3)?;
    let mut first = Claim::at(&cluster, 3, "planner").await?;
    let first_fence = first.held().await?;
    let mut second = Claim::at(&cluster, 1, "planner").await?;
    wait_for_line(&cluster, 2).await?;

    cluster.partition(&["n3"])?;
    let loss = tokio::select! {
        biased;
        loss = first.notice("lost") => loss?,
        early = second.0.next() => bail!("the first holder has not been told: {early:?}"),
    };
    ensure!(loss["code"] == "too_few_nodes", "{loss}");
    first.release().await?;
    let mut third = Claim::at(&cluster, 3, "planner").await?;
    let second_fence = second.held().await?;
    ensure!(second_fence > first_fence);

    cluster.heal()?;
    wait_for_line(&cluster, 2).await?;
    third.0.stays_empty(QUIET).await?;
    second.release().await?;
    ensure!(third.held().await? > second_fence);
    cluster.down()
}

#[tokio::test(flavor = "multi_thread")]
async fn claim_with_min_nodes_outlasts_a_connection_that_a_proxy_closes() -> Result<()> {
    let cluster = Cluster::up(2)?;
    let mut holder = tidings_test_client::Client::connect(&cluster.node(1)?.client).await;
    holder
        .send("CONNECT {\"verbose\":false}\r\nSUB $TIDINGS.claim.min_nodes=2.planner 1\r\n")
        .await;
    let renewed_at = loop {
        let renewed_at = Instant::now();
        let notices = holder.ask("").await.concat();
        ensure!(!notices.contains("refused"), "{notices}");
        if notices.contains(r#""event":"held""#) {
            break renewed_at;
        }
        sleep(QUIET).await;
    };
    drop(holder);
    Claim::at(&cluster, 2, "min_nodes=2.planner")
        .await?
        .held()
        .await?;
    ensure!(
        renewed_at.elapsed() >= Duration::from_secs(5),
        "the successor has not waited for the TTL"
    );
    cluster.down()
}

#[tokio::test(flavor = "multi_thread")]
async fn claim_that_waits_for_a_majority_names_the_command_that_ends_the_wait() -> Result<()> {
    let cluster = Cluster::up(2)?;
    let voters = |number, flags: &[&str]| {
        let mut command = Command::new(binary());
        command
            .args(["voters", "--http", &cluster.node(number)?.http])
            .args(flags);
        Program::start(command)?.finish()
    };
    wait_until("both nodes vote", async || {
        let is_whole = |list: String| list.matches("present").count() == 2;
        [1, 2]
            .iter()
            .all(|number| voters(*number, &[]).is_ok_and(is_whole))
    })
    .await;
    let list = voters(1, &[])?;
    let (older, younger) = match list.find("n1") < list.find("n2") {
        true => ("n1", 2),
        false => ("n2", 1),
    };
    cluster.kill(older)?;
    let mut claim = Claim::at(&cluster, younger, "explain=true.planner").await?;
    let reason = loop {
        let wait = claim.notice("waiting").await?;
        if wait["code"] == "no_majority" {
            break wait["reason"].to_string();
        }
    };
    ensure!(
        reason.contains("`tidings voters --give-up-missing`"),
        "{reason}"
    );
    let list = voters(younger, &[])?;
    ensure!(
        list.contains(&format!("this node misses {older}")),
        "{list}"
    );

    let list = voters(younger, &["--give-up-missing"])?;
    ensure!(
        !list.contains(older) && list.contains("has a majority"),
        "{list}"
    );
    claim.held().await?;
    cluster.down()
}

#[tokio::test(flavor = "multi_thread")]
async fn upgrade_from_the_previous_release_deposes_no_leader() -> Result<()> {
    let cluster = Cluster::with_binary(3, &previous_binary()?)?;
    let servers: Vec<_> = cluster
        .nodes()?
        .into_iter()
        .map(|node| node.client)
        .collect();
    let notes = tempfile::NamedTempFile::new()?;
    let mut leaders = Vec::new();
    for (topic, program) in [("old", previous_binary()?), ("new", binary().into())] {
        let mut command = Command::new(program);
        let work = format!("echo {topic} >> {}; sleep 600", notes.path().display());
        command.args([
            "claim",
            topic,
            "--server",
            &servers.join(","),
            "--run",
            &work,
        ]);
        leaders.push(Program::start(command)?);
    }
    let count_starts =
        || std::fs::read_to_string(notes.path()).map_or(0, |text| text.lines().count());
    wait_until("both leaders run", async || count_starts() == 2).await;
    let holders = async || -> Result<Vec<Value>> {
        let client = cluster.node(1)?.connect().await?;
        let list: Value =
            serde_json::from_slice(&client.request("$TIDINGS.claims", "".into()).await?.payload)?;
        let claims = list["claims"].as_array().context("no list")?;
        Ok(claims
            .iter()
            .map(|claim| claim["holder"]["fence"].clone())
            .collect())
    };
    wait_until("n1 knows both", async || {
        holders()
            .await
            .is_ok_and(|all| all.len() == 2 && all.iter().all(Value::is_u64))
    })
    .await;
    let fences = holders().await?;
    for node in ["n1", "n2", "n3"] {
        cluster.stop(node)?;
        cluster.start_as(node, binary())?;
        cluster.wait_agreed(&cluster.all()).await?;
        wait_until("the claims keep their numbers", async || {
            holders().await.is_ok_and(|all| all == fences)
        })
        .await;
    }
    ensure!(count_starts() == 2);
    drop(leaders);
    cluster.down()
}

#[tokio::test(flavor = "multi_thread")]
async fn claim_leaves_a_holder_whose_machine_has_vanished() -> Result<()> {
    let cluster = Cluster::up(3)?;
    let node = cluster.node(1)?;
    let mut vanishing = Vec::new();
    for topic in ["idle", "busy"] {
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net=/run/netns/{}", cluster.node(2)?.ns))
            .arg(binary())
            .args(["claim", topic, "--server", &node.client]);
        let mut holder = Program::start(command)?;
        holder.wait_for_output("holding").await?;
        vanishing.push((holder, Claim::at(&cluster, 1, topic).await?));
    }
    cluster.partition(&["n2"])?;
    // This is more than TCP sends without an acknowledgement, as if the holder had stopped reading.
    let publisher = node.connect().await?;
    publisher.publish("busy", vec![0; 500_000].into()).await?;
    for (mut holder, mut standby) in vanishing {
        holder.wait_for_output("lost").await?;
        standby.held().await?;
    }
    cluster.down()
}

#[tokio::test(flavor = "multi_thread")]
async fn claim_passes_to_a_node_of_the_previous_release() -> Result<()> {
    let cluster = Cluster::up(3)?;
    cluster.stop("n3")?;
    cluster.start_as("n3", &previous_binary()?)?;
    cluster.wait_agreed(&cluster.all()).await?;
    let request = format!("{LONG_TTL}.planner");
    let mut first = Claim::at(&cluster, 1, &request).await?;
    first.held().await?;
    let mut second = Claim::at(&cluster, 3, &request).await?;
    wait_for_line(&cluster, 2).await?;
    first.is_reached_from(&cluster, 3).await?;
    first.release().await?;
    second.held().await?;
    second.is_reached_from(&cluster, 2).await?;
    cluster.down()
}

#[tokio::test(flavor = "multi_thread")]
async fn folder_and_file_wait_for_each_other_and_the_older_stays_after_a_partition() -> Result<()> {
    let cluster = Cluster::up(3)?;
    let mut file = Claim::at(&cluster, 3, "min_nodes=1.file.src/cart.py").await?;
    file.held().await?;
    let mut folder = Claim::at(&cluster, 1, "min_nodes=1.file.src").await?;
    folder.0.stays_empty(QUIET).await?;

    cluster.partition(&["n3"])?;
    folder.held().await?;
    cluster.heal()?;
    let loss = folder.notice("lost").await?;
    ensure!(loss["holder"]["topic"] == "file.src/cart.py", "{loss}");
    folder.release().await?;

    let mut folder = Claim::at(&cluster, 2, "file.src").await?;
    folder.0.stays_empty(QUIET).await?;
    file.release().await?;
    folder.held().await?;
    cluster.down()
}

#[tokio::test(flavor = "multi_thread")]
async fn folder_conflicts_with_a_file_on_a_node_of_the_previous_release() -> Result<()> {
    let cluster = Cluster::up(2)?;
    cluster.stop("n2")?;
    cluster.start_as("n2", &previous_binary()?)?;
    cluster.wait_agreed(&cluster.all()).await?;
    let mut file = Claim::at(&cluster, 2, "file.src/a").await?;
    file.held().await?;
    let mut refused = Claim::at(&cluster, 1, "wait=false.file.src").await?;
    let refusal = refused.notice("refused").await?;
    ensure!(refusal["holder"]["node"] == "n2", "{refusal}");
    file.release().await?;

    let mut folder = Claim::at(&cluster, 1, "reason=tidying.file.src").await?;
    folder.held().await?;
    let mut refused = Claim::at(&cluster, 2, "wait=false.file.src").await?;
    refused.notice("refused").await?;
    let mut file = Claim::at(&cluster, 2, "file.src/a").await?;
    file.0.stays_empty(QUIET).await?;
    folder.release().await?;
    file.held().await?;
    cluster.down()
}

/// Waits until all nodes know this many claimants of `planner`.
async fn wait_for_line(cluster: &Cluster, claimants: usize) -> Result<()> {
    let line = "$TIDINGS.line.planner";
    cluster.wait_members(&cluster.all(), line, claimants).await
}

/// A number that only its claim protects.
#[derive(Debug, Default)]
struct Counter {
    name: String,
    value: Cell<usize>,
    last_fence: Cell<u64>,
}

impl Counter {
    fn new(number: usize) -> Self {
        Self {
            name: format!("counter.{number}"),
            ..Self::default()
        }
    }

    async fn increment(&self, agent: &Client) -> Result<()> {
        let request = format!("{LONG_TTL}.{}", self.name);
        let mut claim = Claim::on(agent.clone(), &request).await?;
        let fence = claim.held().await.with_context(|| format!("{self:?}"))?;
        ensure!(fence > self.last_fence.get(), "{fence} follows {self:?}");
        self.last_fence.set(fence);
        let value = self.value.get();
        sleep(Duration::from_millis(10)).await;
        self.value.set(value + 1);
        claim.release().await
    }
}

/// The subscription of a holder or a standby.
struct Claim(Inbox);

impl Claim {
    async fn at(cluster: &Cluster, number: usize, request: &str) -> Result<Self> {
        Self::on(cluster.node(number)?.connect().await?, request).await
    }

    async fn on(client: Client, request: &str) -> Result<Self> {
        let subject = format!("$TIDINGS.claim.{request}");
        Inbox::on(client, &subject).await.map(Self)
    }

    /// Returns the next message, which must be a notice of this event.
    async fn notice(&mut self, event: &'static str) -> Result<Value> {
        let message = self.0.next().await.context(event)?;
        ensure!(&*message.subject == "$TIDINGS.claim", "{message:?}");
        let notice: Value = serde_json::from_slice(&message.payload)?;
        ensure!(notice["event"] == event, "{notice}");
        Ok(notice)
    }

    /// Waits until the claim is held, and returns its fencing number.
    async fn held(&mut self) -> Result<u64> {
        let notice = self.notice("held").await?;
        notice["fence"].as_u64().context(notice)
    }

    /// Checks that a node comes to see only this holder of `planner`, and that it delivers a request.
    async fn is_reached_from(&mut self, cluster: &Cluster, number: usize) -> Result<()> {
        let sender = cluster.node(number)?;
        let http = sender.http()?;
        let home = self.0.client.server_info().server_name;
        let what = format!("n{number} sees only the holder on {home}");
        wait_until(&what, async || {
            let members = http.members("planner").await.unwrap_or_default();
            members.iter().map(|member| &member.node).eq([&home])
        })
        .await;
        // A broadcast would also be held for the other side of a partition, and arrive there later.
        let client = sender.connect().await?;
        let asking = async { Ok(client.request("planner", "".into()).await?) };
        let answering = async {
            let request = self.0.next().await?;
            let reply = request
                .reply
                .clone()
                .with_context(|| format!("{request:?}"))?;
            anyhow::Ok(self.0.client.publish(reply, "".into()).await?)
        };
        tokio::try_join!(asking, answering)?;
        Ok(())
    }

    async fn release(self) -> Result<()> {
        self.0.unsubscribe().await.map(drop)
    }
}
