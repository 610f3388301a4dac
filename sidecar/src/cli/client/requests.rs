//! Sends requests about jobs and streams to a node, one at a time.

use anyhow::Context;
use serde::de::DeserializeOwned;
use tidings::Message;
use tidings_servers::address::Address;
use tidings_servers::api::JobErrorAnswer;

use crate::cli::client::connection::Client;
use crate::cli::client::failover::Failover;
use crate::cli::client::nats::ClientArgs;
use crate::cli::client::retry::{RetryArgs, temporary};

pub(crate) struct Requests {
    failover: Failover,
    server: Address,
    pub(crate) client: Client,
    /// The name of the feature that the node must support, for error messages.
    feature: &'static str,
}

/// The node's answer that it cannot do what was asked.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.error)]
struct Refusal(JobErrorAnswer);

/// Returns the code of an error that is the node's answer.
pub(crate) fn refusal_code(error: &anyhow::Error) -> Option<&str> {
    error
        .downcast_ref()
        .map(|Refusal(answer)| answer.code.as_str())
}

impl Requests {
    /// Connects to the first node that works, and fails if none does.
    pub(crate) async fn connect(
        args: ClientArgs,
        retry: RetryArgs,
        feature: &'static str,
    ) -> anyhow::Result<Self> {
        let mut failover = Failover::new(args, retry);
        let prepare = async |client: &mut Client| open_inbox(client, feature).await;
        let (server, client, ()) = failover.connect_once(prepare).await?;
        Ok(Self {
            failover,
            server,
            client,
            feature,
        })
    }

    /// Sends a request, and waits for the answer for as long as the node lives.
    pub(crate) async fn ask<T: DeserializeOwned>(&mut self, request: Message) -> anyhow::Result<T> {
        self.send(request).await?;
        let answer = self.next_answer().await?;
        serde_json::from_slice(&answer.payload).context("cannot parse the node's answer")
    }

    /// Sends a request. Read all its answers before sending the next.
    pub(crate) async fn send(&mut self, mut request: Message) -> anyhow::Result<()> {
        request.reply_to = Some(self.client.inbox().await?);
        self.client.publish(&request).await?;
        self.client.send().await
    }

    /// Waits for an answer, and returns a refusal as an error.
    pub(crate) async fn next_answer(&mut self) -> anyhow::Result<Message> {
        let answer = self.client.next().await?;
        match serde_json::from_slice::<JobErrorAnswer>(&answer.payload) {
            // The node is stopping.
            Ok(refusal) if refusal.code == "ended" => Err(temporary(Refusal(refusal))),
            Ok(refusal) => Err(Refusal(refusal).into()),
            Err(_) => Ok(answer),
        }
    }

    /// Like [`ask`](Self::ask), but repeats the request at any node if the connection is lost.
    pub(crate) async fn ask_any_node<T: DeserializeOwned>(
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

    /// Connects to any node after a temporary error, and returns any other error.
    pub(crate) async fn reconnect(&mut self, error: anyhow::Error) -> anyhow::Result<()> {
        self.failover.lose(&self.server, &self.client, error)?;
        let prepare = async |client: &mut Client| open_inbox(client, self.feature).await;
        (self.server, self.client, ()) = self.failover.connect(prepare).await?;
        Ok(())
    }
}

async fn open_inbox(client: &mut Client, feature: &str) -> anyhow::Result<()> {
    client.require(feature)?;
    client.inbox().await?;
    client.flush().await
}
