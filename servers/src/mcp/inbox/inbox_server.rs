use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidings::{GatewayQuestion, GatewayQuestions, Node};
use tokio::time::Instant;

use super::agent_inbox::AgentInbox;
use super::inbox_question::{InboxAction, InboxAnswer, InboxQuestion, PAGE_BYTES, decode, encode};
use super::inboxes::Inboxes;
use super::reader::Wanted;
use crate::mcp::format::results::to_json;
use crate::mcp::format::tool_error::ToolError;

/// Answers what other nodes ask about the inboxes of this one, until the node stops. Each link
/// allows 32 open questions, and each inbox one that waits for messages.
pub(crate) async fn serve(node: Node, inboxes: Arc<Inboxes>, mut questions: GatewayQuestions) {
    // The limit of a request whose agent is at this node.
    let upload_bytes_max = 2 * node.config().limits.payload_bytes_max.get() + (64 << 10);
    while let Some(question) = questions.next().await {
        // If this version does not know the question, the other node learns that nobody answers.
        let Some((asked, data)) = decode::<InboxQuestion>(&question.body) else {
            continue;
        };
        let Some(inbox) = inboxes.find_for(&asked.secret, asked.identity.as_deref()) else {
            question.answer(encode(&InboxAnswer::Unknown, &[]));
            continue;
        };
        match asked.action {
            InboxAction::Receive {
                messages_max,
                from,
                cursor,
                takes_parts,
            } => {
                let wanted = Wanted {
                    messages_max: messages_max.max(1),
                    cursor: cursor.and_then(|cursor| cursor.parse().ok()),
                    takes_parts,
                };
                node.spawn(receive(inbox, asked.call, wanted, from, question));
            }
            InboxAction::Confirm => {
                question.answer(match inbox.hand_over.confirm(asked.call) {
                    true => page(&Bytes::new(), 0),
                    false => encode(&InboxAnswer::Returned, &[]),
                });
            }
            InboxAction::Part => {
                let added = inbox.uploads.lock().add(asked.call, data, upload_bytes_max);
                question.answer(match added {
                    true => page(&Bytes::new(), 0),
                    false => failure(&ToolError::no_room()),
                });
            }
            InboxAction::Publish => {
                let mut arguments = inbox.uploads.lock().take(asked.call);
                arguments.extend_from_slice(data);
                node.spawn(publish(inbox, arguments, question));
            }
            InboxAction::End => {
                inboxes.end(&asked.secret);
                question.answer(page(&Bytes::new(), 0));
            }
        }
    }
}

async fn receive(
    inbox: Arc<AgentInbox>,
    call: u64,
    wanted: Wanted,
    from: usize,
    question: GatewayQuestion,
) {
    if let Some(result) = inbox.hand_over.result(call) {
        return question.answer(page(&result, from));
    }
    if from > 0 {
        return question.answer(encode(&InboxAnswer::Returned, &[]));
    }
    let until = Instant::now() + question.wait.min(WAIT_MAX);
    let send = |result| {
        question.answer(match result {
            Ok(result) => page(&result, 0),
            Err(error) => failure(&ToolError::from(error)),
        });
    };
    match wanted.cursor {
        Some(_) => send(inbox.receive(until, wanted).await.map(|own| to_json(&own))),
        None => {
            inbox
                .receive_for_other_node(call, until, wanted, send)
                .await
        }
    }
}

async fn publish(inbox: Arc<AgentInbox>, arguments: Vec<u8>, question: GatewayQuestion) {
    let published = match serde_json::from_slice(&arguments) {
        Ok(arguments) => inbox.publish(arguments, question.wait.min(WAIT_MAX)).await,
        // A later version may have more arguments.
        Err(error) => Err(ToolError(format!("Invalid arguments: {error}."))),
    };
    question.answer(match published {
        Ok(result) => page(&to_json(&result), 0),
        Err(error) => failure(&error),
    });
}

/// Answers with as much of a result as fits, beginning after `from` bytes.
fn page(result: &Bytes, from: usize) -> Bytes {
    let data = result.get(from..).unwrap_or_default();
    let (data, rest) = data.split_at(data.len().min(PAGE_BYTES));
    encode(&InboxAnswer::Result { rest: rest.len() }, data)
}

fn failure(ToolError(problem): &ToolError) -> Bytes {
    let end = problem.floor_char_boundary(PAGE_BYTES);
    encode(&InboxAnswer::Failed, &problem.as_bytes()[..end])
}

/// The longest time that a question may wait, whatever it asks for.
const WAIT_MAX: Duration = Duration::from_secs(5);
