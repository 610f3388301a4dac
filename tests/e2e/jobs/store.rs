//! The store's file on a lone node: after an upgrade or a downgrade, and after damage.

use std::fs;

use anyhow::{Context, Result, ensure};
use async_nats::{Client, HeaderMap};
use futures::StreamExt;
use serde_json::Value;
use tidings_tests::{Cluster, Program, binary, in_time, previous_binary, tidings, wait_until};

use super::{Agent, has_id};

#[tokio::test(flavor = "multi_thread")]
async fn store_of_the_previous_release_opens_whole() -> Result<()> {
    for end in [Cluster::stop, Cluster::kill] {
        let cluster = Cluster::with_binary(1, &previous_binary()?)?;
        let agent = Agent::connect(&cluster, &[1]).await?;
        let client = &agent.clients[0];
        let mut worker = client.subscribe("$TIDINGS.job.work.1.taken").await?;
        let mut resting = Vec::new();
        for (answer, state) in [("", "done"), (".reject", "failed"), (".fail", "waiting")] {
            let id = submit(&agent, "taken", state).await?;
            let job = in_time("a job", worker.next()).await?.context("no job")?;
            let reply = job.reply.context("no reply subject")?;
            client
                .publish(format!("{reply}{answer}"), "text".into())
                .await?;
            wait_until(state, async || {
                get(&agent, &id)
                    .await
                    .is_ok_and(|job| job["state"] == state)
            })
            .await;
            resting.push((get(&agent, &id).await?, id));
        }
        submit(&agent, "taken", "running").await?;
        in_time("a job", worker.next()).await?;
        // The listing moves the first jobs into the indexes, and the others stay in the journal.
        for number in 0..JOBS {
            submit(&agent, "queued", &payload(number)).await?;
            if number == JOBS / 2 {
                agent
                    .ask("list", HeaderMap::new(), "", 0, Value::is_object)
                    .await?;
            }
        }
        end(&cluster, "n1")?;
        drop((worker, agent));
        cluster.start_as("n1", binary())?;
        cluster.wait_agreed(&[1]).await?;

        let agent = Agent::connect(&cluster, &[1]).await?;
        run_in_order(&agent.clients[0]).await?;
        for (before, id) in resting {
            let after = get(&agent, &id).await?;
            for (field, value) in before.as_object().context("no job")? {
                ensure!(after[field] == *value, "{before} has become {after}");
            }
        }
        let mut worker = agent.clients[0]
            .subscribe("$TIDINGS.job.work.1.taken")
            .await?;
        let job = in_time("a job", worker.next()).await?.context("no job")?;
        ensure!(job.payload == "running");
        cluster.down()?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn previous_release_opens_a_store_with_serial_jobs() -> Result<()> {
    for end in [Cluster::stop, Cluster::kill] {
        let cluster = Cluster::up(1)?;
        let agent = Agent::connect(&cluster, &[1]).await?;
        for number in 0..JOBS {
            let mut headers = HeaderMap::new();
            headers.insert("Tidings-Serial", "conversation");
            headers.insert("Tidings-Key", number.to_string());
            agent
                .ask("serial.queued", headers, &payload(number), 0, has_id)
                .await?;
        }
        end(&cluster, "n1")?;
        cluster.start_as("n1", &previous_binary()?)?;
        cluster.wait_agreed(&[1]).await?;
        run_in_order(&cluster.node(1)?.connect().await?).await?;
        ensure!(cluster.metric(&[1], "tidings_job_store_damaged").await? == 0.0);
        cluster.down()?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn store_with_notes_goes_to_the_previous_release_and_back() -> Result<()> {
    let cluster = Cluster::up(1)?;
    let agent = Agent::connect(&cluster, &[1]).await?;
    for number in 0..JOBS {
        let mut headers = HeaderMap::new();
        headers.insert("Tidings-Serial", "conversation");
        headers.insert("Tidings-Key", number.to_string());
        headers.insert("Tidings-Parent", "7".repeat(32));
        agent
            .ask("serial.queued", headers, &payload(number), 0, has_id)
            .await?;
    }
    cluster.kill("n1")?;
    cluster.start_as("n1", &previous_binary()?)?;
    cluster.wait_agreed(&[1]).await?;
    run_in_order(&cluster.node(1)?.connect().await?).await?;
    cluster.stop("n1")?;
    cluster.start_as("n1", binary())?;
    cluster.wait_agreed(&[1]).await?;

    let agent = Agent::connect(&cluster, &[1]).await?;
    let filter = r#"{"serial": "conversation", "limit": 1000}"#;
    let page = agent
        .ask("list", HeaderMap::new(), filter, 0, Value::is_object)
        .await?;
    ensure!(
        page["jobs"].as_array().map(Vec::len) == Some(JOBS),
        "{page}"
    );
    cluster.down()
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_store_is_reported_and_repaired_while_its_node_runs() -> Result<()> {
    let cluster = Cluster::up(1)?;
    let agent = Agent::connect(&cluster, &[1]).await?;
    for number in 0..JOBS {
        submit(&agent, "queued", &payload(number)).await?;
    }
    cluster.stop("n1")?;
    let data = cluster.directory().join("n1/data");
    let mut file = fs::read(data.join("jobs.redb"))?;
    // Free pages may have further copies of the payload.
    for at in 0..file.len() {
        file[at] ^= u8::from(file[at..].starts_with(b"payload 7 "));
    }
    fs::write(data.join("jobs.redb"), &file)?;
    cluster.start("n1")?;

    let damaged = async || cluster.metric(&[1], "tidings_job_store_damaged").await.ok();
    wait_until("the damage is found", async || damaged().await == Some(1.0)).await;
    let node = cluster.node(1)?;
    let doctor = tidings(["doctor", "--http", &node.http]).output()?;
    ensure!(!doctor.status.success());
    let http = reqwest::Client::builder()
        .tls_certs_only([])
        .no_proxy()
        .build()?;
    let ready = http
        .get(format!("http://{}/readyz", node.http))
        .send()
        .await?;
    for report in [
        cluster.log("n1")?,
        ready.text().await?,
        String::from_utf8(doctor.stdout)?,
    ] {
        ensure!(report.contains("tidings job repair"), "{report}");
    }

    let mut repair = tidings(["job", "repair", "--data-dir"]);
    repair.arg(&data);
    let output = Program::start(repair)?.finish()?;
    ensure!(output.contains(&format!("jobs saved: {JOBS}")), "{output}");
    ensure!(fs::read(data.join("jobs.damaged-1"))? == file);
    run_in_order(&node.connect().await?).await?;
    ensure!(damaged().await == Some(0.0));
    cluster.down()
}

async fn submit(agent: &Agent, topic: &str, payload: &str) -> Result<String> {
    let mut headers = HeaderMap::new();
    headers.insert("Tidings-Backoff", "1h");
    headers.insert("Tidings-Key", payload.trim());
    let subject = format!("submit.{topic}");
    let receipt = agent.ask(&subject, headers, payload, 0, has_id).await?;
    Ok(receipt["id"].as_str().context("no id")?.to_owned())
}

async fn get(agent: &Agent, id: &str) -> Result<Value> {
    agent
        .ask(&format!("get.{id}"), HeaderMap::new(), "", 0, has_id)
        .await
}

/// The store keeps small and large payloads in different places at first.
fn payload(number: usize) -> String {
    format!("payload {number}{}", " ".repeat(number % 2 * 1_000))
}

async fn run_in_order(client: &Client) -> Result<()> {
    let mut worker = client.subscribe("$TIDINGS.job.work.1.queued").await?;
    for number in 0..JOBS {
        let job = in_time("a job", worker.next()).await?.context("no job")?;
        ensure!(job.payload == payload(number), "job {number}: {job:?}");
        client
            .publish(job.reply.context("no reply subject")?, "".into())
            .await?;
    }
    Ok(())
}

const JOBS: usize = 40;
