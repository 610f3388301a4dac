use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidings::gateway::Caller;
use tidings::{Node, Pattern, Topic};
use tokio::time::{Instant, sleep, timeout};

use super::agent_inbox::AgentInbox;
use super::inbox_call::{InboxAction, InboxCall, InboxReply, WithData};
use super::inboxes::Inboxes;
use super::reader::Wanted;
use super::taken_jobs::PICKUP_WAIT;
use crate::mcp::format::results::to_json;
use crate::mcp::format::tool_error::ToolError;

/// Answers the calls of other nodes about the inboxes of this one, until the node stops. Each link
/// allows 32 open calls, and each inbox one that waits for messages. The arguments of `publish` may
/// have `bytes_max` bytes.
pub(crate) fn start(node: &Node, inboxes: Arc<Inboxes>, bytes_max: usize) {
    let mut calls = node.calls::<InboxCall>();
    let spawner = node.clone();
    node.spawn(async move {
        while let Some((WithData(asked, data), caller)) = calls.next().await {
            let Some(inbox) = inboxes.find(&asked.secret, &asked.caller) else {
                caller.answer(&InboxReply::UNKNOWN);
                continue;
            };
            let reply = match asked.action {
                InboxAction::Receive {
                    messages_max,
                    cursor,
                    whole,
                    ..
                } => {
                    let wanted = Wanted {
                        messages_max: messages_max.max(1),
                        cursor: cursor.and_then(|cursor| cursor.parse().ok()),
                        whole,
                    };
                    spawner.spawn(receive(inbox, asked.call, wanted, caller));
                    continue;
                }
                InboxAction::Confirm if inbox.hand_over.confirm(asked.call) => InboxReply::DONE,
                InboxAction::Confirm => InboxReply::RETURNED,
                InboxAction::Repeat(cursor) => {
                    inbox.repeat(&cursor);
                    InboxReply::DONE
                }
                InboxAction::Publish if data.len() <= bytes_max => {
                    spawner.spawn(publish(inbox, data, caller));
                    continue;
                }
                InboxAction::Publish => InboxReply::new(Err(ToolError::no_room())),
                InboxAction::End => {
                    inboxes.end(&asked.secret);
                    InboxReply::DONE
                }
                InboxAction::AwaitJob(pattern) => {
                    spawner.spawn(await_job(inbox, pattern, caller));
                    continue;
                }
                InboxAction::ClaimJob(pattern) => {
                    InboxReply::new(Ok(to_json(&inbox.pick_up_job(&pattern))))
                }
                InboxAction::ClaimTopic(topic) => {
                    spawner.spawn(claim_topic(spawner.clone(), inbox, topic, data, caller));
                    continue;
                }
                InboxAction::ReleaseTopic(topic) => {
                    InboxReply::new(Ok(to_json(&inbox.release_topic(&topic))))
                }
                InboxAction::ReportJob(report) => {
                    InboxReply::new(inbox.report_job(report).map(|()| Bytes::new()))
                }
            };
            caller.answer(&reply);
        }
    });
}

async fn receive(inbox: Arc<AgentInbox>, call: u64, wanted: Wanted, caller: Caller<InboxCall>) {
    let until = Instant::now() + caller.wait.min(WAIT_MAX);
    if let Some(json) = inbox.hand_over.result(call) {
        inbox
            .hand_over
            .sent(call, caller.answer(&InboxReply::new(Ok(json))));
    } else if wanted.cursor.is_some() {
        let result = inbox.receive(until, wanted).await;
        caller.answer(&InboxReply::new(result.map(|result| to_json(&result))));
    } else {
        let send = |result| caller.answer(&InboxReply::new(result));
        inbox.receive_for_peer(call, until, wanted, send).await;
    }
}

async fn publish(inbox: Arc<AgentInbox>, arguments: Bytes, caller: Caller<InboxCall>) {
    let published = match serde_json::from_slice(&arguments) {
        Ok(arguments) => inbox.publish(arguments, caller.wait.min(WAIT_MAX)).await,
        // A later version may have more arguments.
        Err(error) => Err(ToolError(format!("Invalid arguments: {error}."))),
    };
    caller.answer(&InboxReply::new(published.map(|result| to_json(&result))));
}

async fn claim_topic(
    node: Node,
    inbox: Arc<AgentInbox>,
    topic: Topic,
    reason: Bytes,
    caller: Caller<InboxCall>,
) {
    let reason = str::from_utf8(&reason).ok().map(Into::into);
    let wait = caller.wait.min(WAIT_MAX);
    let outcome = inbox.claim_topic(&node, &topic, reason, wait).await;
    caller.answer(&InboxReply::new(outcome.map(|outcome| to_json(&outcome))));
}

/// Waits for a job, and gives it back if the other node does not pick it up. That node's agent may
/// have gone meanwhile.
async fn await_job(inbox: Arc<AgentInbox>, pattern: Pattern, caller: Caller<InboxCall>) {
    let wait = caller.wait.min(WAIT_MAX);
    {
        let mut awaiting = pin!(inbox.await_job(&pattern, wait));
        // On a busy link a call may wait only briefly, so the worker outlasts the answer.
        match timeout(wait, awaiting.as_mut()).await {
            Ok(awaited) => drop(caller.answer(&InboxReply::new(awaited.map(|()| Bytes::new())))),
            Err(_) => {
                caller.answer(&InboxReply::DONE);
                let _ = awaiting.await;
            }
        }
    }
    let weak_inbox = Arc::downgrade(&inbox);
    drop(inbox);
    sleep(PICKUP_WAIT).await;
    if let Some(inbox) = weak_inbox.upgrade() {
        inbox.jobs.release_abandoned();
    }
}

/// The longest time that a call may wait, whatever it asks for.
const WAIT_MAX: Duration = Duration::from_secs(5);
