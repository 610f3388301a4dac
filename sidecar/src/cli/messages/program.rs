//! Runs a shell command for a message. The message never becomes a part of the command's text.

use std::future::pending;
use std::io;
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use bytes::Bytes;
use tidings::monitoring::{TRACEPARENT_HEADER, TRACESTATE_HEADER};
use tidings::requests::{ERROR_CODE_HEADER, ERROR_HEADER};
use tidings::{Headers, Message, Pattern, Sender, Topic};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{ChildStderr, ChildStdout, Command};
use tokio::time::timeout;

use crate::cli::client::connection::TOO_LARGE_ADVICE;
use crate::cli::output;
use crate::cli::process_group::ProcessGroup;

/// The headers with the context of a trace, each with the variable that OpenTelemetry has for it.
pub(crate) const TRACE_CONTEXT: [(&str, &str); 2] = [
    (TRACEPARENT_HEADER, "TRACEPARENT"),
    (TRACESTATE_HEADER, "TRACESTATE"),
];

/// In the order of [`Sender::HEADERS`].
const SENDER_VARIABLES: [&str; 4] = [
    "TIDINGS_SENDER_AGENT",
    "TIDINGS_SENDER_IDENTITY",
    "TIDINGS_SENDER_ROLE",
    "TIDINGS_SENDER_NODE",
];

/// The output of a program, or why it has failed.
pub(crate) type ProgramResult = Result<Bytes, String>;

/// Whether the node made this reply topic, to learn that the message is done.
fn is_acknowledgement(reply_to: &Topic) -> bool {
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

/// Returns the variables that name the sender of a message. A missing name is set as empty, or the
/// program would inherit the variable of this process.
pub(crate) fn sender_variables(message: &Message) -> Vec<(&str, &str)> {
    let names = Sender::HEADERS.map(|name| message.headers.get(name).unwrap_or_default());
    SENDER_VARIABLES.into_iter().zip(names).collect()
}

/// The end of a program.
pub(crate) struct Exit {
    pub(crate) status: ExitStatus,
    pub(crate) output: Bytes,
}

impl Exit {
    pub(crate) fn into_result(self) -> ProgramResult {
        match self.status.success() {
            true => Ok(self.output),
            false => Err(self.status.to_string()),
        }
    }
}

/// Runs the command with the payload as its input. If the message asks for no answer, the program
/// writes to standard output. Cancelling the call kills the program.
pub(crate) async fn run(
    command: &str,
    message: &Message,
    variables: &[(&str, &str)],
) -> ProgramResult {
    let program = ProcessGroup::spawn(&mut shell(command, message, variables));
    finish(program, &message.payload, |_| {}, |_| {}, pending())
        .await?
        .into_result()
}

/// Like [`run`], but passes the program's output and its standard error on as they arrive. The
/// program does not outlive this process, because its job would then run twice at the same time.
/// When `stop` is done, the program has the time that it returns to end.
pub(crate) async fn run_observed(
    command: &str,
    message: &Message,
    variables: &[(&str, &str)],
    on_stdout: impl FnMut(&[u8]),
    on_stderr: impl FnMut(&[u8]),
    stop: impl Future<Output = Duration>,
) -> Result<Exit, String> {
    let mut command = shell(command, message, variables);
    let program = ProcessGroup::spawn_watched(command.stderr(Stdio::piped()));
    finish(program, &message.payload, on_stdout, on_stderr, stop).await
}

fn shell(command: &str, message: &Message, variables: &[(&str, &str)]) -> Command {
    let mut program = Command::new("sh");
    program.args(["-c", command]).stdin(Stdio::piped());
    let context =
        TRACE_CONTEXT.map(|(header, name)| (name, context(message, header).unwrap_or_default()));
    program
        .env("TIDINGS_TOPIC", message.topic.as_str())
        .envs(context)
        .envs(variables.iter().copied());
    if message.reply_to.is_some() {
        program.stdout(Stdio::piped());
    }
    program
}

/// Feeds a program, and returns its output once it has exited.
async fn finish(
    program: io::Result<ProcessGroup>,
    payload: &[u8],
    on_stdout: impl FnMut(&[u8]),
    on_stderr: impl FnMut(&[u8]),
    stop: impl Future<Output = Duration>,
) -> Result<Exit, String> {
    let mut program = program.map_err(|error| format!("cannot run sh: {error}"))?;
    let forwarding = forward(program.leader.stderr.take(), on_stderr);
    let (input, output) = (program.leader.stdin.take(), program.leader.stdout.take());
    let writing = async move {
        if let Some(mut input) = input {
            // The program may exit without reading its input.
            let _ = input.write_all(payload).await;
        }
    };
    let mut bytes = Vec::new();
    let status = {
        let mut serving = pin!(async {
            tokio::join!(read(output, &mut bytes, on_stdout), writing, forwarding).0
        });
        let mut ended = pin!(program.wait_or_stop(stop));
        let (status, read) = tokio::select! {
            read = &mut serving => (ended.await, read),
            status = &mut ended => {
                // A child in the background may keep the pipes open for ever.
                let rest = timeout(LAST_OUTPUT_MAX, serving).await;
                (status, rest.unwrap_or(Ok(())))
            }
        };
        read.and(status).map_err(|error| error.to_string())?
    };
    if bytes.len() as u64 > OUTPUT_BYTES_MAX {
        return Err(
            "the output exceeds 64 MiB, the highest possible payload_bytes_max; \
            send the data with `tidings stream write`"
                .into(),
        );
    }
    Ok(Exit {
        status,
        output: bytes.into(),
    })
}

async fn read(
    output: Option<ChildStdout>,
    bytes: &mut Vec<u8>,
    mut on_stdout: impl FnMut(&[u8]),
) -> io::Result<()> {
    if let Some(output) = output {
        let mut output = output.take(OUTPUT_BYTES_MAX + 1);
        while let count @ 1.. = output.read_buf(bytes).await? {
            on_stdout(&bytes[bytes.len() - count..]);
        }
    }
    Ok(())
}

async fn forward(stderr: Option<ChildStderr>, mut on_stderr: impl FnMut(&[u8])) {
    let Some(mut stderr) = stderr else { return };
    let mut buffer = vec![0; 16 << 10];
    while let Ok(bytes @ 1..) = stderr.read(&mut buffer).await {
        on_stderr(&buffer[..bytes]);
    }
}

/// Builds the answer to a request, with the request's trace context. A failure, or an output beyond
/// `bytes_max`, is reported in the error headers of NATS services. A failure is not answered if the
/// answer would acknowledge the message.
pub(crate) fn answer(
    question: &Message,
    mut result: ProgramResult,
    bytes_max: usize,
) -> anyhow::Result<Option<Message>> {
    let Some(reply_to) = question.reply_to.clone() else {
        return Ok(None);
    };
    let mut headers = Headers::default();
    for (header, _) in TRACE_CONTEXT {
        if let Some(value) = context(question, header) {
            headers = headers.with(question.headers.spelling(header), value)?;
        }
    }
    if let Ok(bytes) = result.as_ref().map(Bytes::len)
        && bytes + headers.as_block().len() > bytes_max
    {
        let problem = format!(
            "the output has {bytes} bytes, the limit (payload_bytes_max) is {bytes_max}; {TOO_LARGE_ADVICE}"
        );
        output::write_stderr(format_args!(
            "cannot answer on {}: {problem}",
            question.topic
        ));
        result = Err(problem);
    }
    if let Err(problem) = &result {
        headers = headers
            .with(ERROR_CODE_HEADER, "500")?
            .with(ERROR_HEADER, problem)?;
    }
    let is_withheld = result.is_err() && is_acknowledgement(&reply_to);
    let answer = Message::new(reply_to, result.unwrap_or_default()).with_headers(headers);
    Ok(Some(answer).filter(|answer| !is_withheld && answer.size_bytes() <= bytes_max))
}

/// Returns a trace header of the message, if it is safe to pass on in a variable or an answer.
fn context<'a>(message: &'a Message, header: &str) -> Option<&'a str> {
    let value = message.headers.get(header)?;
    let is_plain = match header {
        TRACEPARENT_HEADER => {
            let is_hex = |byte: u8| byte.is_ascii_hexdigit() || byte == b'-';
            value.len() <= TRACEPARENT_BYTES && value.bytes().all(is_hex)
        }
        _ => {
            value.len() <= TRACESTATE_BYTES_MAX
                && value.bytes().all(|byte| matches!(byte, b' '..=b'~'))
        }
    };
    is_plain.then_some(value)
}

const TRACEPARENT_BYTES: usize = 55;
const TRACESTATE_BYTES_MAX: usize = 512;
/// No node takes a larger message.
const OUTPUT_BYTES_MAX: u64 = 64 << 20;
/// How long the output may go on after the program has exited.
const LAST_OUTPUT_MAX: Duration = Duration::from_millis(250);
