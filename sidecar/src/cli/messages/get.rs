use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;
use tidings::{Message, Topic};
use tidings_servers::api::ErrorAnswer;

use crate::cli::client::nats::ClientArgs;
use crate::cli::messages::subscribe::format_line;
use crate::cli::output;

/// Print the payload of a topic's kept message; fail if there is none
///
/// `tidings pub --keep` keeps a message.
#[derive(Debug, Args)]
pub(crate) struct GetArgs {
    /// The topic
    #[arg(value_parser = Topic::parse)]
    topic: Topic,
    /// Print a JSON object, as `tidings sub` does; its headers give the age and the sender
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    client: ClientArgs,
}

pub(crate) async fn get(args: GetArgs) -> anyhow::Result<()> {
    let mut client = args.client.connect().await?;
    client.require("`tidings get`")?;
    let request = Message::new(format!("$TIDINGS.get.{}", args.topic).parse()?, "");
    let mut answer = client.request(request, Duration::ZERO).await?;
    // A kept message may have the payload and the header of a refusal, but a refusal has no age.
    if answer.age().is_none() {
        let ErrorAnswer { error } =
            serde_json::from_slice(&answer.payload).context("cannot parse the node's answer")?;
        bail!(error);
    }
    answer.topic = args.topic;
    match args.json {
        true => output::write_stdout(format_line(&answer, true)),
        false => output::write_payload(answer.payload.into()),
    }
}
