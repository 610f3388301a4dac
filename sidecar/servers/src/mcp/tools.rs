//! The tools. This file defines them as models see them, and [`calls`], [`job_calls`] and [`claim_calls`]
//! implement them. [`operation_tools`] has those that only translate an operation.
//! [`attached_tools`] and [`attached_calls`] derive those of an attached agent.
//!
//! A tool parses its arguments and calls the library or an inbox. It never decides what the caller
//! may do.

mod attached_calls;
pub(super) mod attached_tools;
pub(super) mod calls;
mod claim_calls;
mod job_calls;
mod mail;
mod operation_tools;
mod request_call;
mod tool_schema;

use std::sync::LazyLock;

use rmcp::model::{JsonObject, Tool};
use tidings::Receipt;

use self::tool_schema::{acts, looks, tool};
use super::format::arguments::{
    GetArguments, PublishArguments, ReceiveArguments, RequestArguments, SubscribeArguments,
    UnsubscribeArguments,
};
use super::format::claims::{ClaimArguments, ClaimResult, ReleaseArguments, ReleaseResult};
use super::format::conversion::convert_fields;
use super::format::job_arguments::{
    GetJobArguments, ReportJobArguments, SubmitJobArguments, TakeJobArguments,
};
use super::format::job_results::{JobResult, ReportJobResult, SubmitJobResult, TakeJobResult};
use super::format::results::{
    GetResult, ReceiveResult, RequestResult, SubscribeResult, UnsubscribeResult,
};

/// Tells models how to use the tools together.
pub(super) const INSTRUCTIONS: &str = "Agents in a cluster send each other messages on topics, without a broker. \
    To receive messages: call subscribe once, keep the inbox that it returns, and call receive again and again, each time with the cursor of the last result. Nothing notifies you of new messages. \
    To send a message to all subscribers: publish. To ask a question and get an answer: request. To answer a message that has a reply_to: publish on that topic. \
    To see who takes part: agents, topics, members, nodes. \
    To keep other agents off a file or a task: claim it first, and release it afterwards. \
    Messages are delivered at most once, and you receive only those published while you are subscribed. To read earlier ones, if their topic stores them: history. \
    A job is stored until one agent has finished it, so use jobs for work or mail that must not get lost, or whose recipient may be offline. \
    To send one: submit_job, and later get_job for its result. To work on jobs or read your mail: take_job, then report_job, and repeat. Jobs do not come through receive.";

/// Converts the arguments of a tool to the types in its schema. It is public only for the `tidings` program.
pub fn convert_arguments(name: &str, is_attached: bool, given: &mut JsonObject) {
    let tools = if is_attached { &ATTACHED_TOOLS } else { &TOOLS };
    if let Some(tool) = tools.iter().find(|tool| tool.name == name) {
        convert_fields(given, &tool.input_schema);
    }
}

/// The list of tools, which never changes.
pub(super) static TOOLS: LazyLock<Vec<Tool>> = LazyLock::new(|| {
    let messages = [
        tool::<PublishArguments, Receipt>(
            "publish",
            "Publish a message",
            "Publishes a message on a topic. All present subscribers in the cluster get it.",
            acts().destructive(false).idempotent(false).open_world(true),
        ),
        tool::<SubscribeArguments, SubscribeResult>(
            "subscribe",
            "Subscribe to topics",
            "Subscribes to topics and returns an inbox, which collects their messages from now on. Call receive with it.",
            acts()
                .destructive(false)
                .idempotent(false)
                .open_world(false),
        ),
        tool::<ReceiveArguments, ReceiveResult>(
            "receive",
            "Receive messages",
            "Takes the messages out of an inbox, and waits for one if it is empty. Pass the cursor of the last result, so that a failed call loses nothing. \
             A long message comes in parts. \
             An answer without messages is not an error: none has arrived yet, so call receive again.",
            acts().destructive(true).idempotent(false).open_world(true),
        ),
        tool::<UnsubscribeArguments, UnsubscribeResult>(
            "unsubscribe",
            "End an inbox",
            "Ends an inbox and its subscriptions. Messages that are still in it are lost, its claims are released, and its unfinished jobs go to other workers.",
            acts().destructive(true).idempotent(true).open_world(false),
        ),
        tool::<RequestArguments, RequestResult>(
            "request",
            "Send a request",
            "Publishes a message and waits for the first answer to it.",
            acts().destructive(false).idempotent(false).open_world(true),
        ),
        tool::<GetArguments, GetResult>(
            "get",
            "Get a kept message",
            "Returns the last message that was published on a topic with keep, such as a status.",
            looks().open_world(true),
        ),
    ];
    let claims = [
        tool::<ClaimArguments, ClaimResult>(
            "claim",
            "Reserve a file or a task",
            "Makes you the only holder of a file, a folder with its contents, or a topic until you release it, or names the holder. Go ahead only if held is true. \
             Claim again to check that you still hold it. receive returns the messages on its topic, such as file.src/main.rs.",
            acts().destructive(false).idempotent(true).open_world(true),
        ),
        tool::<ReleaseArguments, ReleaseResult>(
            "release",
            "Release a claim",
            "Releases your claim, so that another agent can take it.",
            acts().destructive(false).idempotent(true).open_world(true),
        ),
    ];
    let jobs = [
        tool::<SubmitJobArguments, SubmitJobResult>(
            "submit_job",
            "Submit a job or send mail",
            "Stores a job on a topic until one agent takes it with take_job and finishes it. That agent may start later. \
             To send mail, submit a job on the recipient's own topic. Returns the job's id, and with wait_seconds also its result if that comes in time. \
             With after_seconds or at, the job waits until then: send such mail to yourself as a reminder. With a name and every_seconds or cron, it recurs.",
            acts().destructive(false).idempotent(false).open_world(true),
        ),
        tool::<TakeJobArguments, TakeJobResult>(
            "take_job",
            "Take a job or read mail",
            "Takes the next job or mail of a topic, and waits for one if there is none. The first call, without an inbox, only returns an inbox: call again with it. \
             You get the same job again until you report its end with report_job, so a failed call loses nothing. \
             An answer without a job is not an error: none has arrived yet, so call take_job again.",
            acts().destructive(false).idempotent(false).open_world(true),
        ),
        tool::<ReportJobArguments, ReportJobResult>(
            "report_job",
            "Finish a job or report progress",
            "Reports on a job or mail that you have taken: done with your result or answer, or progress, fail, reject or release. \
             Report progress during long work: it keeps the job yours, and the call fails if the job was cancelled.",
            acts().destructive(false).idempotent(true).open_world(true),
        ),
        tool::<GetJobArguments, JobResult>(
            "get_job",
            "Get a job and its result",
            "Returns the state of a job, with its result if it is done, and otherwise with its payload. It can wait for the job to end. \
             A long payload or result comes in parts.",
            looks().open_world(true),
        ),
    ];
    let mut tools = messages.to_vec();
    tools.extend(operation_tools::CLUSTER.iter().map(|it| it.tool.clone()));
    tools.extend(claims);
    tools.extend(jobs);
    tools.extend(operation_tools::JOBS.iter().map(|it| it.tool.clone()));
    tools
});

/// The same tools for an attached agent.
pub(super) static ATTACHED_TOOLS: LazyLock<Vec<Tool>> = LazyLock::new(|| {
    let subscribe = TOOLS.iter().find(|tool| tool.name == "subscribe");
    let subscribe = subscribe.expect("subscribe is a tool");
    let derive = |tool: &Tool| attached_tools::without_handles(tool.clone(), subscribe);
    TOOLS.iter().map(derive).collect()
});

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn arguments_get_the_types_of_their_schema() {
        let header = |value| json!([{ "name": "N", "value": value }]);
        for (tool, name, given, meant) in [
            (
                "subscribe",
                "topics",
                json!(r#"["a","b"]"#),
                json!(["a", "b"]),
            ),
            ("subscribe", "topic", json!("['a', 'b']"), json!(["a", "b"])),
            ("subscribe", "topics", json!("7"), json!("7")),
            (
                "subscribe",
                "metadata",
                json!(r#"{"a":"1"}"#),
                json!({ "a": "1" }),
            ),
            ("receive", "wait_seconds", json!("1"), json!(1)),
            ("receive", "wait_seconds", json!(5.0), json!(5)),
            ("receive", "wait_seconds", json!("0.5"), json!(0.5)),
            ("publish", "keep", json!("False"), json!(false)),
            ("publish", "headers", header(json!(1)), header(json!("1"))),
            ("publish", "payload", json!("[1.10]"), json!("[1.10]")),
            ("submit_job", "serial", json!(42), json!("42")),
            ("submit_job", "key", json!("null"), json!("null")),
            ("list_jobs", "limit", json!("1"), json!(1)),
            ("list_jobs", "payloads", json!("true"), json!(true)),
        ] {
            let mut arguments = [(name.to_owned(), given)].into_iter().collect();
            convert_arguments(tool, false, &mut arguments);
            assert_eq!(arguments[name], meant, "{tool} {name}");
        }
    }
}
