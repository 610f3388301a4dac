use std::time::Duration;

use anyhow::bail;
use clap::Args;
use tokio::time::timeout;

use crate::cli::client::connection::is_no_responders;
use crate::cli::client::nats::ClientArgs;
use crate::cli::messages::publish::{AudienceArgs, MessageArgs};
use crate::cli::messages::subscribe::format_line;
use crate::cli::output;

/// Publish a request and print the answers, one line each
///
/// Fails if nobody is subscribed to the topic, or if too few answers arrive in time.
#[derive(Debug, Args)]
pub(crate) struct RequestArgs {
    #[command(flatten)]
    message: MessageArgs,
    #[command(flatten)]
    audience: AudienceArgs,
    /// How many answers to wait for
    #[arg(long, value_name = "N", default_value_t = 1)]
    count: usize,
    /// How long to wait for the answers
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = tidings::config::parse_duration)]
    timeout: Duration,
    /// Print a JSON object for each answer, as `tidings sub` does
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    client: ClientArgs,
}

pub(crate) async fn request(args: RequestArgs) -> anyhow::Result<()> {
    let mut message = args.message.read(&[args.audience.header()])?;
    let mut client = args.client.connect().await?;
    message.reply_to = Some(client.open_inbox().await?);
    client.publish(&message).await?;
    client.flush().await?;
    let (topic, mut count) = (message.topic, 0);
    let answers = async {
        while count < args.count {
            let answer = client.next().await?;
            if is_no_responders(&answer) {
                bail!("nobody listens on {topic}");
            }
            output::write_stdout(format_line(&answer, args.json))?;
            count += 1;
        }
        Ok(())
    };
    let Ok(answered) = timeout(args.timeout, answers).await else {
        let wait = humantime::format_duration(args.timeout);
        match count {
            0 => bail!("no answer on {topic} within {wait}"),
            _ => bail!("only {count} of {} answers within {wait}", args.count),
        }
    };
    answered
}
