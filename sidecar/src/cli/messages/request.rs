use std::time::Duration;

use anyhow::{bail, ensure};
use clap::Args;
use tidings::Message;
use tidings::requests::RequestError;
use tokio::time::timeout;

use crate::cli::client::connection::is_no_responders;
use crate::cli::client::nats::ClientArgs;
use crate::cli::messages::publish::{AudienceArgs, MessageArgs};
use crate::cli::messages::subscribe::format_line;
use crate::cli::output;

/// Publish a request and print the answers, one line each
///
/// Fails if nobody is subscribed to the topic, if a responder reports an error, or if too
/// few answers arrive in time. A binary answer is printed without a newline.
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
    message.reply_to = Some(client.inbox().await?);
    client.publish(&message).await?;
    client.flush().await?;
    let (topic, mut count) = (message.topic, 0);
    let mut failures = Vec::new();
    let answers = async {
        while count < args.count {
            let answer = client.next().await?;
            if is_no_responders(&answer) {
                bail!("nobody listens on {topic}");
            }
            let failure = answer.responder_error();
            if args.json || failure.is_none() {
                print(&answer, args.json)?;
            }
            failures.extend(failure.map(|error| {
                let topic = topic.clone();
                RequestError::Failed { topic, error }.to_string()
            }));
            count += 1;
        }
        Ok(())
    };
    match timeout(args.timeout, answers).await {
        Ok(answered) => answered?,
        Err(_) => {
            let wait = tidings::config::format_duration(args.timeout);
            failures.push(match count {
                0 => format!("no answer on {topic} within {wait}"),
                _ => format!("only {count} of {} answers within {wait}", args.count),
            });
        }
    }
    ensure!(failures.is_empty(), failures.join("\n"));
    Ok(())
}

fn print(answer: &Message, as_json: bool) -> anyhow::Result<()> {
    let is_text = str::from_utf8(&answer.payload).is_ok_and(|text| !text.contains('\0'));
    match as_json || is_text {
        true => output::write_stdout(format_line(answer, as_json)),
        false => output::write_payload(answer.payload.to_vec()),
    }
}
