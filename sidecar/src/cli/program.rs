//! Runs a shell command for a message. The message never becomes a part of the command's text.

use std::process::Stdio;

use anyhow::Context;
use bytes::Bytes;
use tidings::{Headers, Message, Topic};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;

/// The output of a program, or why it has failed.
pub(crate) type ProgramResult = Result<Bytes, String>;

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

/// Returns the answer for a result. It reports a failure as the services of NATS do.
pub(crate) fn answer(reply_to: Topic, result: ProgramResult) -> anyhow::Result<Message> {
    Ok(match result {
        Ok(output) => Message::new(reply_to, output),
        Err(problem) => {
            let headers = Headers::default()
                .with("Nats-Service-Error-Code", "500")?
                .with("Nats-Service-Error", &problem)?;
            Message::new(reply_to, "").with_headers(headers)
        }
    })
}

/// No node takes a larger message.
const OUTPUT_BYTES_MAX: u64 = 64 << 20;
