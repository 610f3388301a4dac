//! Runs a shell command for a message. The message never becomes a part of the command's text.

use std::process::Stdio;

use anyhow::Context;
use bytes::Bytes;
use tidings::{Headers, Message, Pattern, TRACEPARENT_HEADER, Topic};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;

use crate::cli::output;

/// The variable in which OpenTelemetry passes the context of a trace to a program.
pub(crate) const TRACEPARENT_VARIABLE: &str = "TRACEPARENT";

/// The output of a program, or why it has failed.
pub(crate) type ProgramResult = Result<Bytes, String>;

/// Whether the node made this reply topic, to learn that the message is done.
pub(crate) fn is_acknowledgement(reply_to: &Topic) -> bool {
    reply_to.as_str().starts_with("$TIDINGS.ack.")
}

/// Removes a reply topic that is not `allowed`, and says so.
pub(crate) fn restrict_reply(message: &mut Message, allowed: &Pattern) {
    let is_refused = |topic: &mut Topic| !allowed.matches(topic) && !is_acknowledgement(topic);
    if let Some(topic) = message.reply_to.take_if(is_refused) {
        output::write_stderr(format_args!(
            "not answering on {topic}, which is outside --answer-on"
        ));
    }
}

/// Runs the command with the payload as its input. If the message asks for no answer, the program
/// writes to standard output.
pub(crate) async fn run(
    command: &str,
    message: &Message,
    variables: &[(&str, &str)],
) -> anyhow::Result<ProgramResult> {
    let mut program = Command::new("sh");
    program.args(["-c", command]).stdin(Stdio::piped());
    program
        .env("TIDINGS_TOPIC", message.topic.as_str())
        .env(
            TRACEPARENT_VARIABLE,
            traceparent(message).unwrap_or_default(),
        )
        .envs(variables.iter().copied());
    if message.reply_to.is_some() {
        program.stdout(Stdio::piped());
    }
    let mut program = program.spawn().context("cannot run sh")?;
    let (input, output) = (program.stdin.take(), program.stdout.take());
    let writing = async move {
        if let Some(mut input) = input {
            // The program may exit without reading its input.
            let _ = input.write_all(&message.payload).await;
        }
        Ok(())
    };
    let reading = async move {
        let mut bytes = Vec::new();
        if let Some(output) = output {
            output
                .take(OUTPUT_BYTES_MAX + 1)
                .read_to_end(&mut bytes)
                .await?;
        }
        Ok(bytes)
    };
    let ended = tokio::try_join!(program.wait(), reading, writing);
    let (status, bytes, ()) = ended.with_context(|| format!("cannot run {command}"))?;
    Ok(match status.success() {
        _ if bytes.len() as u64 > OUTPUT_BYTES_MAX => Err("the output is too long".into()),
        true => Ok(bytes.into()),
        false => Err(status.to_string()),
    })
}

/// Returns the answer to a question, in its trace. It reports a failure as the services of NATS do.
pub(crate) fn answer(
    question: &Message,
    reply_to: Topic,
    result: ProgramResult,
) -> anyhow::Result<Message> {
    let mut headers = Headers::default();
    if let Some(parent) = traceparent(question) {
        headers = headers.with(TRACEPARENT_HEADER, parent)?;
    }
    if let Err(problem) = &result {
        headers = headers
            .with("Nats-Service-Error-Code", "500")?
            .with("Nats-Service-Error", problem)?;
    }
    Ok(Message::new(reply_to, result.unwrap_or_default()).with_headers(headers))
}

/// Returns the context of a message's trace, unless it could not stand in a variable or an answer.
fn traceparent(message: &Message) -> Option<&str> {
    let parent = message.headers.get(TRACEPARENT_HEADER)?;
    let is_plain = parent
        .bytes()
        .all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
    (is_plain && parent.len() <= TRACEPARENT_BYTES).then_some(parent)
}

const TRACEPARENT_BYTES: usize = 55;
/// No node takes a larger message.
const OUTPUT_BYTES_MAX: u64 = 64 << 20;
