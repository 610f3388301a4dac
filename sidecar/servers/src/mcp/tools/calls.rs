//! The call of a tool, and the implementations of the tools for messages.

use std::time::Duration;

use rmcp::RoleServer;
use rmcp::model::{
    CallToolResult, ContentBlock, Implementation, JsonObject, MetaObject,
    ProgressNotificationParam, ProgressToken,
};
use rmcp::service::RequestContext;
use serde_json::{Value, json};
use tidings::access::Operation;
use tidings::monitoring::{TRACEPARENT_HEADER, TRACESTATE_HEADER};
use tidings::{
    AgentName, Metadata, Pattern, QueueGroup, Receipt, Scope, Session, SubscribeOptions,
};
use tokio::time::{Instant, interval_at};

use super::operation_tools::{self, ITEMS_MAX};
use crate::api::message::Header;
use crate::callers::caller::Caller;
use crate::mcp::format::arguments::{
    PublishArguments, ReceiveArguments, SubscribeArguments, UnsubscribeArguments,
};
use crate::mcp::format::json_size::is_too_long;
use crate::mcp::format::parsing::{
    build_published, check_range, parse_argument, parse_arguments, parse_optional,
};
use crate::mcp::format::results::{ReceiveResult, SubscribeResult, UnsubscribeResult};
use crate::mcp::format::tool_error::{InboxError, ToolError};
use crate::mcp::inbox::agent_inbox;
use crate::mcp::inbox::cursor::Cursor;
use crate::mcp::inbox::reader::Wanted;
use crate::mcp::shared::{AttachedCaller, FoundInbox, Shared};
use crate::operations::context::Context;

/// A call of a tool.
pub(crate) struct Call<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) caller: &'a Caller,
    pub(crate) attached: Option<&'a AttachedCaller>,
    pub(crate) context: &'a RequestContext<RoleServer>,
}

impl Call<'_> {
    /// Runs the tool of this name. Returns `None` if there is no such tool.
    pub(crate) async fn call(&self, name: &str, given: JsonObject) -> Option<CallToolResult> {
        let mut meta = JsonObject::new();
        let allowed = self
            .shared
            .node
            .may_begin(&self.caller.access, Operation::of_tool(name)?);
        let outcome = match self.attached {
            _ if let Err(denied) = allowed => Err(denied.into()),
            Some(caller) => self.run_attached(caller, name, given, &mut meta).await,
            None => self.run(name, given).await,
        };
        let mut result = match outcome {
            Ok(value) => CallToolResult::structured(self.with_warning(name, value)),
            Err(error) => CallToolResult::error(vec![ContentBlock::text(error.shortened())]),
        };
        result.meta = (!meta.is_empty()).then_some(MetaObject(meta));
        Some(result)
    }

    pub(super) async fn run(&self, name: &str, given: JsonObject) -> Result<Value, ToolError> {
        Ok(match name {
            "publish" => json!(self.publish(parse_arguments(given)?).await?),
            "subscribe" => json!(self.subscribe(parse_arguments(given)?).await?),
            "receive" => json!(self.receive(parse_arguments(given)?).await?),
            "unsubscribe" => json!(self.unsubscribe(parse_arguments(given)?).await?),
            "request" => json!(self.request(parse_arguments(given)?).await?),
            "get" => json!(self.get(parse_arguments(given)?)?),
            "claim" => json!(self.claim(parse_arguments(given)?).await?),
            "release" => json!(self.release(parse_arguments(given)?).await?),
            "submit_job" => json!(self.submit_job(given).await?),
            "take_job" => json!(self.take_job(parse_arguments(given)?).await?),
            "report_job" => json!(self.report_job(parse_arguments(given)?).await?),
            "get_job" => json!(self.get_job(parse_arguments(given)?).await?),
            _ => operation_tools::call(name, given, Context::of_caller(self.caller)).await?,
        })
    }

    /// Adds the context of the call's trace, unless the agent has set one itself.
    pub(super) fn continue_trace(&self, headers: &mut Vec<Header>) {
        let meta = &self.context.meta;
        let is_parent = |header: &Header| header.name.eq_ignore_ascii_case(TRACEPARENT_HEADER);
        if meta.get_traceparent().is_none() || headers.iter().any(is_parent) {
            return;
        }
        for (name, value) in [
            (TRACEPARENT_HEADER, meta.get_traceparent()),
            (TRACESTATE_HEADER, meta.get_tracestate()),
        ] {
            // A host's broken context must not fail the call.
            let is_plain =
                |text: &&str| text.len() <= CONTEXT_BYTES_MAX && !text.contains(char::is_control);
            headers.extend(value.filter(is_plain).map(|value| Header {
                name: name.to_owned(),
                value: value.to_owned(),
            }));
        }
    }

    async fn publish(&self, mut given: PublishArguments) -> Result<Receipt, ToolError> {
        self.continue_trace(&mut given.headers);
        let wait = self.shared.node.config().limits.publish_wait_max.get();
        if let Some(handle) = &given.inbox {
            return match self.inbox(handle, ToolError::unknown_inbox)? {
                FoundInbox::Here(_, inbox) => inbox.publish(given, wait).await,
                FoundInbox::Elsewhere(inbox) => inbox.publish(&given, wait).await,
            };
        }
        let scope = self.publish_scope(given.scope.clone())?;
        let message = build_published(given)?;
        let session = self.caller.shared_session(&scope)?;
        let receipt = session.broadcast_async(message, Default::default()).await?;
        Ok(agent_inbox::wait_for_room(&session, receipt, wait).await)
    }

    async fn subscribe(&self, given: SubscribeArguments) -> Result<SubscribeResult, ToolError> {
        let patterns = parse_patterns(&given.topics)?;
        let agent = self.agent_name(given.agent)?;
        let options = subscribe_options(given.queue, given.metadata)?;
        let scope = self.publish_scope(given.scope)?;
        let inboxes = &self.shared.inboxes;
        let (handle, inbox) = inboxes.open(self.caller, scope, agent)?;
        for pattern in &patterns {
            let subscribed = inbox.session.subscribe_with(pattern, options.clone());
            if let Err(error) = subscribed {
                inboxes.end(&handle.secret);
                return Err(InboxError::from(error).into());
            }
        }
        let known = inbox.session.everywhere(BARRIER_MAX).await;
        Ok(SubscribeResult {
            inbox: handle.to_string(),
            everywhere: known.is_ok(),
            cursor: Cursor::default().to_string(),
            expires_after_seconds: self.shared.config.inbox_expiry.get().as_secs(),
        })
    }

    async fn receive(&self, given: ReceiveArguments) -> Result<ReceiveResult, ToolError> {
        check_range("wait_seconds", given.wait_seconds, 0..=WAIT_SECONDS_MAX)?;
        check_range("messages_max", given.messages_max, 1..=ITEMS_MAX)?;
        let inbox = self.inbox(&given.inbox, ToolError::unknown_inbox)?;
        let cursor = given.cursor.filter(|cursor| !cursor.is_empty());
        let wanted = Wanted {
            messages_max: given.messages_max,
            cursor: parse_optional("cursor", cursor)?,
            whole: given.whole,
        };
        let receive = async |until| match &inbox {
            FoundInbox::Here(_, inbox) => inbox.receive(until, wanted).await,
            FoundInbox::Elsewhere(inbox) => inbox.receive(until, wanted).await,
        };
        let now = Instant::now();
        let mut received = receive(now).await?;
        let before = received.cursor.clone();
        if received.is_empty() && given.wait_seconds > 0 {
            let until = now + Duration::from_secs(given.wait_seconds);
            received = self.wait_for_inbox(receive(until)).await?;
        }
        if received.is_empty() {
            received.cursor = received.cursor.or(before);
            received.hint = Some(format!(
                "No message arrived within {} s. Call receive again. To wait longer, set wait_seconds, \
                 up to {WAIT_SECONDS_MAX} and below the time after which your host gives up a call.",
                given.wait_seconds
            ));
        } else if let (None, Some(cursor)) = (wanted.cursor, &received.cursor) {
            let calls = &self.shared.pending_receives;
            calls.record(&self.context.id, &self.caller.access, &given.inbox, cursor);
        }
        Ok(received)
    }

    async fn unsubscribe(
        &self,
        given: UnsubscribeArguments,
    ) -> Result<UnsubscribeResult, ToolError> {
        match self.inbox(&given.inbox, ToolError::unknown_inbox)? {
            FoundInbox::Here(handle, _) => self.shared.inboxes.end(&handle.secret),
            FoundInbox::Elsewhere(inbox) => inbox.end().await?,
        }
        Ok(UnsubscribeResult { ended: true })
    }

    /// Parses the name that an agent gives itself. The default is the name of its client program.
    pub(super) fn agent_name(&self, given: Option<String>) -> Result<Option<AgentName>, ToolError> {
        let agent = given.as_deref().map(AgentName::parse).transpose();
        let agent = agent.map_err(|error| ToolError::argument("agent", error))?;
        Ok(agent.or_else(|| {
            let client = self.context.client_info()?;
            // Without a session, the SDK knows no client of a revision before 2026, and names itself.
            let is_known = client.name != Implementation::default().name;
            is_known.then(|| AgentName::nearest(&client.name)).flatten()
        }))
    }

    /// Returns the session of an attached agent, so that receivers learn its name.
    pub(super) fn attached_session(&self, scope: &Scope) -> Option<&Session> {
        let session = &self.attached?.inbox.session;
        (session.scope() == scope).then_some(session)
    }

    pub(super) fn publish_scope(&self, named: Option<String>) -> Result<Scope, ToolError> {
        let named = parse_optional("scope", named)?;
        Ok(self.caller.publish_scope(named)?)
    }

    pub(super) fn inbox(
        &self,
        handle: &str,
        unknown: fn(Duration) -> ToolError,
    ) -> Result<FoundInbox<'_>, ToolError> {
        self.shared.find_inbox(self.caller, handle, unknown)
    }

    /// Waits for something from an inbox, in a place for long requests. The result is empty if the
    /// client cancels the call by a notification.
    pub(super) async fn wait_for_inbox<T: Default>(
        &self,
        taking: impl Future<Output = Result<T, ToolError>>,
    ) -> Result<T, ToolError> {
        let _place = self.caller.long_request_slot()?;
        let pending_receives = &self.shared.pending_receives;
        let cancelled = pending_receives.begin(&self.context.id, &self.caller.access);
        let _end = cancelled.drop_guard_ref();
        let waiting = async {
            tokio::select! {
                biased;
                // Checked first, so that a cancelled call takes nothing.
                () = cancelled.cancelled() => Ok(T::default()),
                taken = taking => taken,
            }
        };
        self.with_progress(waiting).await?
    }

    /// Waits for `work` until it is done, the client cancels the call, or the
    /// node leaves. Sends progress notifications if the client asked for them.
    pub(super) async fn with_progress<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> Result<T, ToolError> {
        let token = self.context.meta.get_progress_token();
        let is_endless = |token: &ProgressToken| is_too_long(&token.0);
        if token.as_ref().is_some_and(is_endless) {
            let problem = "Nothing was done: the progressToken is too long.";
            return Err(ToolError(problem.into()));
        }
        let begun = Instant::now();
        let mut ticks = interval_at(begun + PROGRESS_INTERVAL, PROGRESS_INTERVAL);
        let mut work = std::pin::pin!(work);
        loop {
            let tick = tokio::select! {
                biased;
                done = work.as_mut() => return Ok(done),
                () = self.context.ct.cancelled() => return Err(ToolError("Cancelled.".into())),
                () = self.shared.node.leaving().cancelled() => return Err(ToolError::leaving()),
                tick = ticks.tick() => tick,
            };
            if let Some(token) = &token {
                let seconds = (tick - begun).as_secs_f64();
                let progress = ProgressNotificationParam::new(token.clone(), seconds);
                // If the client has gone, the cancellation token reports it.
                let _ = self.context.peer.notify_progress(progress).await;
            }
        }
    }
}

pub(super) fn parse_patterns(topics: &[String]) -> Result<Vec<Pattern>, ToolError> {
    if !(1..=TOPICS_MAX).contains(&topics.len()) {
        let problem = format!("name 1 to {TOPICS_MAX} topics");
        return Err(ToolError::argument("topics", problem));
    }
    let parse = |topic: &String| parse_argument("topics", topic);
    topics.iter().map(parse).collect()
}

pub(super) fn subscribe_options(
    queue: Option<String>,
    metadata: Option<JsonObject>,
) -> Result<SubscribeOptions, ToolError> {
    let queue: Option<QueueGroup> = parse_optional("queue", queue)?;
    let metadata = match metadata {
        Some(metadata) => Metadata::parse(&Value::Object(metadata).to_string()),
        None => Ok(Metadata::default()),
    };
    Ok(SubscribeOptions {
        tag: 0,
        queue,
        metadata: metadata.map_err(|error| ToolError::argument("metadata", error))?,
    })
}

/// How long `subscribe` waits until all nodes know the subscription. After that it succeeds anyway.
pub(super) const BARRIER_MAX: Duration = Duration::from_secs(2);
/// The interval between progress notifications.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
pub(super) const WAIT_SECONDS_MAX: u64 = 240;
const CONTEXT_BYTES_MAX: usize = 512;
const TOPICS_MAX: usize = 100;
