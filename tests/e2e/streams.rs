//! Streams are read over HTTP, NATS and MCP on other nodes than the writer's, which may die.

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use tidings_tests::{
    Cluster, Node, Program, RawMcp, in_time, previous_binary, tidings, wait_until,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// An unfinished stream that is written over HTTP.
struct StreamWriter {
    connection: TcpStream,
    id: String,
}

impl StreamWriter {
    async fn begin(node: &Node, first: &str) -> Result<Self> {
        let mut connection = TcpStream::connect(&node.http).await?;
        let head = format!(
            "POST /v1/streams HTTP/1.1\r\nhost: {}\r\ntransfer-encoding: chunked\r\n\r\n",
            node.http
        );
        connection.write_all(head.as_bytes()).await?;
        let mut answer = Vec::new();
        while !answer.ends_with(b"\r\n\r\n") {
            let read = in_time("an answer", connection.read_buf(&mut answer)).await??;
            ensure!(
                read > 0,
                "the node closed the connection without a response"
            );
        }
        let answer = String::from_utf8(answer)?;
        let mut lines = answer.lines();
        let id = lines.find_map(|line| line.strip_prefix("tidings-stream: "));
        let id = id.with_context(|| answer.clone())?.to_owned();
        let mut writer = Self { connection, id };
        writer.push(first).await?;
        Ok(writer)
    }

    async fn push(&mut self, text: &str) -> Result<()> {
        let chunk = format!("{:x}\r\n{text}\r\n", text.len());
        Ok(self.connection.write_all(chunk.as_bytes()).await?)
    }

    async fn finish(mut self) -> Result<String> {
        self.connection.write_all(b"0\r\n\r\n").await?;
        // If the writer hung up before the response, the stream might count as aborted.
        let mut answer = Vec::new();
        in_time("an end", self.connection.read_to_end(&mut answer)).await??;
        let answer = String::from_utf8(answer)?;
        ensure!(answer.contains(r#""state":"complete""#), "{answer}");
        Ok(self.id)
    }
}

/// Reads a stream over HTTP.
struct StreamReader {
    response: reqwest::Response,
    text: String,
}

impl StreamReader {
    async fn of(node: &Node, id: &str) -> Result<Self> {
        let client = reqwest::Client::builder()
            .tls_certs_only([])
            .no_proxy()
            .build()?;
        let url = format!("http://{}/v1/streams/{id}", node.http);
        let response = client.get(url).send().await?.error_for_status()?;
        let text = String::new();
        Ok(Self { response, text })
    }

    async fn until(&mut self, what: &str) -> Result<()> {
        while !self.text.contains(what) {
            let Some(part) = in_time(what, self.response.chunk()).await?? else {
                bail!("{what:?} is missing in {:?}", self.text);
            };
            self.text.push_str(std::str::from_utf8(&part)?);
        }
        Ok(())
    }
}

/// Reads a stream over NATS until its end. Returns its text and how it ended.
async fn read(client: &async_nats::Client, id: &str) -> Result<(String, Value)> {
    let (mut from, mut text) = (json!(0), String::new());
    loop {
        let payload = json!({ "from": from, "wait": "1s" }).to_string();
        let answer = client
            .request(format!("$TIDINGS.stream.{id}"), payload.into())
            .await?;
        let answer: Value = serde_json::from_slice(&answer.payload)?;
        let chunks = answer["chunks"].as_array();
        let chunks = chunks.with_context(|| answer.to_string())?;
        text.extend(chunks.iter().filter_map(Value::as_str));
        from = answer["next"].clone();
        if !answer["end"].is_null() {
            return Ok((text, answer["end"].clone()));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_are_told_that_the_node_of_a_stream_was_killed() -> Result<()> {
    let cluster = Cluster::with_config(3, "links.hold = \"1s\"")?;
    let [n1, n2, n3] = [1, 2, 3].map(|number| cluster.node(number));
    let (n1, n2, n3) = (n1?, n2?, n3?);
    let mut writer = StreamWriter::begin(&n3, "it is ").await?;
    let mut early = StreamReader::of(&n1, &writer.id).await?;
    early.until("data: it is \nid: 1").await?;
    writer.push("sunny").await?;
    early.until("data: sunny\nid: 2").await?;

    // A late reader gets the whole stream, on any node.
    let whole = StreamWriter::begin(&n2, "all ").await?.finish().await?;
    let mut late = StreamReader::of(&n1, &whole).await?;
    late.until(r#""state":"complete""#).await?;
    ensure!(late.text.contains("data: all \nid: 1"), "{}", late.text);
    let client = n2.connect().await?;
    let over_nats = read(&client, &whole).await?;
    assert_eq!(over_nats, ("all ".to_owned(), json!("complete")));

    let uri = format!("tidings://streams/{}", writer.id);
    let mut listening = RawMcp::listen(&n1, json!("listen"), &[&uri]).await?;
    listening.read_until("acknowledged").await?;
    let reading = read(&client, &writer.id);
    let killed = async {
        // The reader has read everything and waits for more.
        late = StreamReader::of(&n2, &writer.id).await?;
        late.until("data: sunny").await?;
        cluster.kill("n3")?;
        early.until(r#""state":"aborted""#).await?;
        listening
            .read_until("notifications/resources/updated")
            .await
    };
    let (response, killed) = tokio::join!(reading, killed);
    killed?;
    assert_eq!(response?, ("it is sunny".to_owned(), json!("aborted")));
    let mut again = StreamReader::of(&n1, &writer.id).await?;
    again.until(r#""state":"aborted""#).await?;
    let mut reading =
        RawMcp::ask(&n1, json!("read"), "resources/read", json!({ "uri": uri })).await?;
    let response = reading.read_until("state").await?;
    ensure!(response.contains("aborted"), "{response}");
    cluster.down()
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_get_a_whole_stream_through_an_outage_and_a_drain() -> Result<()> {
    let config = "links.hold = '10m'\ngateway.lame_duck_duration = '10m'";
    let cluster = Cluster::with_config(2, config)?;
    let near = cluster.node(1)?;
    let far = cluster.node(2)?;
    let mut writer = StreamWriter::begin(&far, "it ").await?;
    let mut page = StreamReader::of(&near, &writer.id).await?;
    let mut command = Program::start(tidings([
        "stream",
        "follow",
        &writer.id,
        "--server",
        &near.client,
    ]))?;
    page.until("data: it ").await?;
    command.wait_for_output("it ").await?;

    cluster.partition(&["n1"])?;
    writer.push("is ").await?;
    cluster.wait_agreed(&[1]).await?;
    let mut reloaded = StreamReader::of(&near, &writer.id).await?;
    cluster.heal()?;
    page.until("data: is ").await?;
    reloaded.until("data: is ").await?;
    command.wait_for_output("is ").await?;

    far.drain()?;
    let is_waiting = async || {
        cluster
            .log("n2")
            .is_ok_and(|log| log.contains("draining: open streams: 1"))
    };
    wait_until("the drain waits for the stream", is_waiting).await;
    writer.push("sunny").await?;
    writer.finish().await?;
    wait_until("the node has left", async || !far.runs()).await;
    for mut reader in [page, reloaded] {
        reader.until(r#"{"offset":3,"state":"complete"}"#).await?;
        ensure!(!reader.text.contains("error"), "{}", reader.text);
    }
    assert_eq!(command.finish()?, "it is sunny");
    cluster.down()
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_pass_to_and_from_a_node_of_the_previous_version() -> Result<()> {
    let cluster = Cluster::up(2)?;
    cluster.stop("n2")?;
    cluster.start_as("n2", &previous_binary()?)?;
    cluster.wait_agreed(&[1, 2]).await?;
    for (writes, reads) in [(1, 2), (2, 1)] {
        let mut writer = StreamWriter::begin(&cluster.node(writes)?, "it is ").await?;
        let mut reader = StreamReader::of(&cluster.node(reads)?, &writer.id).await?;
        reader.until("data: it is \nid: 1").await?;
        writer.push("sunny").await?;
        reader.until("data: sunny\nid: 2").await?;
        writer.finish().await?;
        reader.until(r#""state":"complete""#).await?;
    }
    let violations = cluster.metric(&[1, 2], "tidings_link_violations_total");
    ensure!(violations.await? == 0.0, "a node found violations");
    cluster.down()
}
