//! Requests about jobs.

use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use tidings::{Message, Topic};
use tokio::time::sleep;

use crate::cli::client::nats::ClientArgs;
use crate::cli::client::requests::{Requests, refusal_code};
use crate::cli::client::retry::RetryArgs;
use crate::cli::output;

/// Connects to the first node that works, and fails if none does.
pub(super) async fn connect(args: ClientArgs, retry: RetryArgs) -> anyhow::Result<Requests> {
    Requests::connect(args, retry, "jobs").await
}

/// Returns a request on a subject such as `list` or `get.ID`.
pub(super) fn request(subject: &str, payload: impl Into<Bytes>) -> anyhow::Result<Message> {
    let topic = Topic::parse(&format!("$TIDINGS.job.{subject}"))?;
    Ok(Message::new(topic, payload))
}

/// Like [`Requests::ask_any_node`], for a job that exists. After a lost connection, the
/// next node may not know the job until the nodes that store it are back.
pub(super) async fn ask_about_known_job<T: DeserializeOwned>(
    requests: &mut Requests,
    request: &Message,
) -> anyhow::Result<T> {
    const TRIES_MAX: usize = 120;
    let mut tries = 0;
    loop {
        tries += 1;
        match requests.ask_any_node(request).await {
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
