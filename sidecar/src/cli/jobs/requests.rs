//! Sends requests about jobs to a node, one at a time.

use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use tidings::{Message, Topic};
use tidings_servers::address::Address;
use tidings_servers::api::JobErrorAnswer;
use tokio::time::sleep;

use crate::cli::client::connection::Client;
use crate::cli::client::failover::Failover;
use crate::cli::client::nats::ClientArgs;
use crate::cli::client::retry::{RetryArgs, temporary};
use crate::cli::output;

pub(super) struct Requests {
    failover: Failover,
    server: Address,
    pub(super) client: Client,
    inbox: Topic,
}

/// The node's answer that it cannot do what was asked.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.error)]
struct Refusal(JobErrorAnswer);

/// Returns a request on a subject such as `list` or `get.ID`.
pub(super) fn request(subject: &str, payload: impl Into<Bytes>) -> anyhow::Result<Message> {
    let topic = Topic::parse(&format!("$TIDINGS.job.{subject}"))?;
    Ok(Message::new(topic, payload))
}

/// Returns the code of an error that is the node's answer.
pub(super) fn refusal_code(error: &anyhow::Error) -> Option<&str> {
    error
        .downcast_ref()
        .map(|Refusal(answer)| answer.code.as_str())
}

impl Requests {
    /// Connects to the first node that works, and fails if none does.
    pub(super) async fn connect(args: ClientArgs, retry: RetryArgs) -> anyhow::Result<Self> {
        let mut failover = Failover::new(args, retry);
        let (server, client, inbox) = failover.connect_once(open_inbox).await?;
        Ok(Self {
            failover,
            server,
            client,
            inbox,
        })
    }

    /// Sends a request, and waits for the answer for as long as the node lives.
    pub(super) async fn ask<T: DeserializeOwned>(&mut self, request: Message) -> anyhow::Result<T> {
        self.send(request).await?;
        let answer = self.next_answer().await?;
        serde_json::from_slice(&answer.payload).context("cannot parse the node's answer")
    }

    /// Sends a request. Read all its answers before sending the next.
    pub(super) async fn send(&mut self, mut request: Message) -> anyhow::Result<()> {
        request.reply_to = Some(self.inbox.clone());
        self.client.publish(&request).await?;
        self.client.send().await
    }

    /// Waits for an answer, and returns a refusal as an error.
    pub(super) async fn next_answer(&mut self) -> anyhow::Result<Message> {
        let answer = self.client.next().await?;
        match serde_json::from_slice::<JobErrorAnswer>(&answer.payload) {
            // The node is stopping.
            Ok(refusal) if refusal.code == "ended" => Err(temporary(Refusal(refusal))),
            Ok(refusal) => Err(Refusal(refusal).into()),
            Err(_) => Ok(answer),
        }
    }

    /// Like [`ask`](Self::ask), but repeats the request at any node if the connection is lost.
    pub(super) async fn ask_any_node<T: DeserializeOwned>(
        &mut self,
        request: &Message,
    ) -> anyhow::Result<T> {
        loop {
            match self.ask(request.clone()).await {
                Ok(answer) => return Ok(answer),
                Err(error) => self.reconnect(error).await?,
            }
        }
    }

    /// Like [`ask_any_node`](Self::ask_any_node), for a job that exists. After a lost connection, the
    /// next node may not know the job until the nodes that store it are back.
    pub(super) async fn ask_about_known_job<T: DeserializeOwned>(
        &mut self,
        request: &Message,
    ) -> anyhow::Result<T> {
        const TRIES_MAX: usize = 120;
        let mut tries = 0;
        loop {
            tries += 1;
            match self.ask_any_node(request).await {
                Err(error) if refusal_code(&error) == Some("unknown") && tries < TRIES_MAX => {
                    if tries == 1 {
                        output::write_stderr(format_args!("{error}; asking again for two minutes"));
                    }
                    sleep(Duration::from_secs(1)).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Connects to any node after a temporary error, and returns any other error.
    pub(super) async fn reconnect(&mut self, error: anyhow::Error) -> anyhow::Result<()> {
        self.failover.lose(&self.server, &self.client, error)?;
        (self.server, self.client, self.inbox) = self.failover.connect(open_inbox).await?;
        Ok(())
    }
}

async fn open_inbox(client: &mut Client) -> anyhow::Result<Topic> {
    client.require_jobs()?;
    let inbox = client.open_inbox().await?;
    client.flush().await?;
    Ok(inbox)
}
