//! The tools of an attached agent. They are the ordinary tools, with the inbox and the cursor filled
//! in and left out of the results.

use std::sync::atomic::Ordering::Relaxed;

use rmcp::model::JsonObject;
use serde_json::{Value, json};

use super::calls::{BARRIER_MAX, Call, parse_patterns, subscribe_options};
use crate::api::{AttachEvent, HistoryPlaces};
use crate::mcp::format::arguments::{SubscribeArguments, UnsubscribeTopicsArguments};
use crate::mcp::format::parsing::parse_arguments;
use crate::mcp::format::tool_error::{InboxError, ToolError};
use crate::mcp::inbox::attachment::{Attachment, Reach};
use crate::mcp::inbox::cursor::Cursor;
use crate::mcp::inbox::inbox_handle::InboxHandle;
use crate::mcp::inbox::owner::Owner;
use crate::mcp::shared::AttachedCaller;

/// The fields that the model of an attached agent sees neither in arguments nor in results.
pub(super) const HIDDEN: [&str; 4] = ["inbox", "cursor", "agent", "expires_after_seconds"];

impl Call<'_> {
    /// Runs a tool. The next cursor and the places in the history go into `meta`.
    pub(super) async fn run_attached(
        &self,
        caller: &AttachedCaller,
        name: &str,
        mut given: JsonObject,
        meta: &mut JsonObject,
    ) -> Result<Value, ToolError> {
        let attachment = caller.attachment();
        let cursor = given.remove("cursor").unwrap_or_default();
        given.retain(|field, _| !HIDDEN.contains(&field.as_str()));
        let scope = caller.inbox.session.scope().as_str();
        given.retain(|field, value| field != "scope" || *value != scope);
        let names_scope = given.get("scope").is_some_and(|scope| !scope.is_null());
        match name {
            "subscribe" | "take_job" | "claim" if names_scope => {
                return Err(ToolError::argument("scope", "you receive only in your own"));
            }
            "subscribe" => {
                return add_topics(caller, parse_arguments(given)?, cursor.as_str(), meta).await;
            }
            "unsubscribe" => return remove_topics(caller, parse_arguments(given)?),
            "receive" => return self.receive_attached(caller, given, meta).await,
            "take_job" => {
                let topic = given.entry("topic").or_insert(Value::Null);
                if topic.is_null() || *topic == "" {
                    *topic = json!(attachment.name.mail());
                }
            }
            _ => {}
        }
        if matches!(
            name,
            "publish" | "take_job" | "report_job" | "claim" | "release"
        ) && !names_scope
        {
            given.insert("inbox".into(), json!(caller.handle));
        }
        let mut result = self.run(name, given).await?;
        let inbox = take(&mut result, "inbox");
        if let ("request" | "get", Some(Value::String(handle))) = (name, inbox) {
            let earlier = attachment.long_answer.lock().replace(handle);
            if let Some(earlier) = earlier.as_deref().and_then(InboxHandle::parse) {
                self.shared.inboxes.end(&earlier.secret);
            }
        }
        Ok(result)
    }

    /// Tells an attached agent of lost claims in the result of any tool, because it may never call `receive`.
    pub(super) fn with_warning(&self, tool: &str, mut result: Value) -> Value {
        // `tidings mcp serve` restores subscriptions with calls whose results the model does not see.
        let Some(caller) = self.attached.filter(|_| tool != "subscribe") else {
            return result;
        };
        if caller.attachment().needs_warning.swap(false, Relaxed) {
            result["warning"] = CLAIMS_ENDED.into();
        } else if let Some(warning) = caller.inbox.claims.take_warning() {
            result["warning"] = warning.into();
        }
        result
    }

    async fn receive_attached(
        &self,
        caller: &AttachedCaller,
        mut given: JsonObject,
        meta: &mut JsonObject,
    ) -> Result<Value, ToolError> {
        let attachment = caller.attachment();
        if let Some(handle) = self.unread_answer(attachment) {
            given.insert("inbox".into(), handle.into());
            let mut part = self.run("receive", given).await?;
            take(&mut part, "cursor");
            return Ok(part);
        }
        // The agent has no cursor until a result of this inbox has reached it.
        let is_interrupted = attachment.is_resumed
            && caller.cursor.is_none()
            && !caller.inbox.catches_up(Reach::EarlierInbox);
        if is_interrupted {
            given.insert("wait_seconds".into(), 0.into());
        }
        let cursor = caller.cursor.clone();
        let cursor = cursor.unwrap_or_else(|| Cursor::default().to_string());
        given.insert("inbox".into(), json!(caller.handle));
        given.insert("cursor".into(), cursor.into());
        let mut result = self.run("receive", given).await?;
        let next = take(&mut result, "cursor");
        meta.extend(next.map(|next| (AttachEvent::CURSOR_KEY.to_owned(), next)));
        let passed = take(&mut result, "passed").unwrap_or_default();
        let passed: Vec<String> = serde_json::from_value(passed).unwrap_or_default();
        add_places(meta, &attachment.places(&passed));
        // A result that reports a gap of its own keeps its hint.
        if is_interrupted && result["interrupted"] != true {
            result["interrupted"] = true.into();
            result["hint"] = INTERRUPTED.into();
        }
        Ok(result)
    }

    /// Returns the handle of the inbox that has the rest of a long answer.
    fn unread_answer(&self, attachment: &Attachment) -> Option<String> {
        let handle = attachment.long_answer.lock().clone()?;
        let secret = InboxHandle::parse(&handle)?.secret;
        let inbox = self.shared.inboxes.find(&secret, &Owner::of(self.caller))?;
        (!inbox.is_used_up()).then_some(handle)
    }
}

async fn add_topics(
    caller: &AttachedCaller,
    given: SubscribeArguments,
    cursor: Option<&str>,
    meta: &mut JsonObject,
) -> Result<Value, ToolError> {
    let patterns = parse_patterns(&given.topics)?;
    let options = subscribe_options(given.queue, given.metadata)?;
    let session = &caller.inbox.session;
    let subscribed = caller
        .attachment()
        .subscribe(session, &patterns, &options, cursor);
    add_places(meta, &subscribed.map_err(InboxError::from)?);
    let known = session.everywhere(BARRIER_MAX).await;
    Ok(json!({ "everywhere": known.is_ok() }))
}

fn remove_topics(
    caller: &AttachedCaller,
    given: UnsubscribeTopicsArguments,
) -> Result<Value, ToolError> {
    let attachment = caller.attachment();
    let patterns = parse_patterns(&given.topics)?;
    let topic = attachment.name.topic();
    if patterns.contains(&topic) {
        let problem = format!("you stay subscribed to {topic}, so that others can reach you");
        return Err(ToolError::argument("topics", problem));
    }
    attachment.unsubscribe(&caller.inbox.session, &patterns);
    Ok(json!({ "ended": true }))
}

fn add_places(meta: &mut JsonObject, places: &HistoryPlaces) {
    if !places.is_empty() {
        meta.insert(AttachEvent::PLACES_KEY.to_owned(), json!(places));
    }
}

fn take(result: &mut Value, field: &str) -> Option<Value> {
    result.as_object_mut()?.remove(field)
}

const CLAIMS_ENDED: &str = "The connection to your node was lost for a while. \
    If you held claims before this call, you have lost them: claim them again before you go on.";
const INTERRUPTED: &str = "The connection to your node was lost for a while, so you may have missed messages. \
    Your subscriptions are restored, and catch up on topics with a history. No mail or job is lost.";
