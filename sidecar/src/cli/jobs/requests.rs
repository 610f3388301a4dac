//! Sends requests about jobs to a node, one at a time.

use anyhow::Context;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use tidings::{Message, Topic};
use tidings_servers::address::Address;
use tidings_servers::api::JobErrorAnswer;

use crate::cli::client::connection::Client;
use crate::cli::client::failover::Failover;
use crate::cli::client::nats::ClientArgs;
use crate::cli::client::retry::{RetryArgs, temporary};

pub(super) struct Requests {
    failover: Failover,
    server: Address,
    client: Client,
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

/// Whether the node has answered that it knows no such job.
pub(super) fn is_unknown_job(error: &anyhow::Error) -> bool {
    let refusal = error.downcast_ref();
    refusal.is_some_and(|Refusal(answer)| answer.code == "unknown")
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
    pub(super) async fn ask<T: DeserializeOwned>(
        &mut self,
        mut request: Message,
    ) -> anyhow::Result<T> {
        request.reply_to = Some(self.inbox.clone());
        self.client.publish(&request).await?;
        self.client.send().await?;
        let answer = self.client.next().await?.payload;
        match serde_json::from_slice::<JobErrorAnswer>(&answer) {
            // The node is stopping.
            Ok(refusal) if refusal.code == "ended" => Err(temporary(Refusal(refusal))),
            Ok(refusal) => Err(Refusal(refusal).into()),
            Err(_) => serde_json::from_slice(&answer).context("cannot parse the node's answer"),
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
                Err(error) => self.failover.lose(&self.server, &self.client, error)?,
            }
            (self.server, self.client, self.inbox) = self.failover.connect(open_inbox).await?;
        }
    }
}

async fn open_inbox(client: &mut Client) -> anyhow::Result<Topic> {
    client.require_jobs()?;
    let inbox = client.open_inbox().await?;
    client.flush().await?;
    Ok(inbox)
}
