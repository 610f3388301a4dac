//! Keeps an agent attached to a node, and sends its requests there.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use anyhow::ensure;
use futures::{StreamExt, TryStreamExt, stream};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tidings::Pattern;
use tidings::history::Start;
use tidings_servers::api::{AttachEvent, AttachRequest, HistoryPlaces, McpAgentName};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, sleep, timeout_at};

use super::bookmark::Bookmark;
use super::starter::{self, Starter};
use super::subscriptions::{Restarted, Subscriptions};
use super::work::Work;
use crate::cli::client::mcp::{AgentEvents, McpClient, McpNodeArgs, McpRequest};
use crate::cli::client::retry::{Retry, is_temporary, temporary};
use crate::cli::local::start::Outcome;
use crate::cli::output;

/// The state of an agent that outlasts its connections.
#[derive(Debug)]
pub(super) struct Agent {
    /// The present connection, or the reason why there is none.
    link: watch::Sender<Result<Rc<Link>, String>>,
    /// Notified when the call of a tool finds no connection.
    is_needed: Notify,
    subscriptions: RefCell<Subscriptions>,
    /// Sub-agents have none, because they end with their host.
    bookmark: Option<RefCell<Bookmark>>,
    /// Whether the model has yet to be told that its bookmark could not be read.
    has_lost_places: Cell<bool>,
    work: RefCell<Work>,
    /// Lets one `receive` run at a time, because two with one cursor would get the same messages.
    receive_turn: Semaphore,
}

#[derive(Debug)]
struct Link {
    client: McpClient,
    cursor: RefCell<Option<String>>,
    /// The model has yet to be told of these subscriptions.
    restarted: RefCell<Restarted>,
    before_receive: RefCell<Option<BeforeReceive>>,
}

/// The state before the last successful `receive`. The host ignores that result if its cancellation has
/// crossed it.
#[derive(Debug)]
struct BeforeReceive {
    request_id: Value,
    cursor: Option<String>,
    places: HistoryPlaces,
    restarted: Restarted,
    has_lost_places: bool,
}

impl Agent {
    pub(super) fn new() -> Self {
        Self {
            link: watch::Sender::new(Err("the node has not answered yet".into())),
            is_needed: Notify::new(),
            subscriptions: RefCell::default(),
            bookmark: None,
            has_lost_places: Cell::new(false),
            work: RefCell::new(Work::new()),
            receive_turn: Semaphore::new(1),
        }
    }

    /// Creates an agent that continues in the history where the last one with this name has stopped.
    pub(super) fn returning(name: &McpAgentName) -> Self {
        let (bookmark, read) = Bookmark::open(name);
        if let Err(error) = &read {
            output::write_stderr(format_args!("{error:#}"));
        }
        let mut work = Work::new();
        work.attached.key.clone_from(&bookmark.content.key);
        Self {
            subscriptions: RefCell::new(bookmark.content.subscriptions.clone()),
            bookmark: Some(RefCell::new(bookmark)),
            has_lost_places: Cell::new(read.is_err()),
            work: RefCell::new(work),
            ..Self::new()
        }
    }

    /// Saves the places for the next process. Call it after the host has got its results, so that a crash
    /// in between repeats messages instead of losing them.
    pub(super) fn save(&self) {
        if let Some(bookmark) = &self.bookmark {
            let lasting = self.subscriptions.borrow().lasting();
            bookmark.borrow_mut().save(lasting);
        }
    }

    /// Whether the agent has jobs or claims.
    pub(super) fn has_work(&self) -> bool {
        !self.work.borrow().is_empty()
    }

    /// Attaches the agent again and again. `on_waiting` gets the topics on which new jobs wait.
    /// Fails if another attempt cannot succeed.
    pub(super) async fn stay_attached(
        &self,
        node: &McpNodeArgs,
        mut request: AttachRequest,
        on_waiting: impl Fn(Vec<Pattern>),
    ) -> anyhow::Result<!> {
        let starter = Starter::new();
        let mut local = match node.is_local()? {
            true => Some(starter.start_with_http(false).await?),
            false => None,
        };
        let mut retry = Retry::default();
        loop {
            request.work = Some(self.work.borrow().attached.clone());
            let own_topic = request.name.topic();
            let place = self.subscriptions.borrow().places.get(&own_topic).cloned();
            let place = place.filter(|place| place != AttachEvent::LAPSED);
            // An agent without a place has not read anything that was sent to its name.
            let start = self.bookmark.as_ref().map_or(Start::Now, |_| Start::First);
            request.history = Some(place.unwrap_or_else(|| start.to_string()));
            let attached = async {
                let mut events = self.attach(node, local.as_ref(), &request).await?;
                request.resumed = true;
                if retry.succeeded() {
                    output::write_stderr("connected to the node");
                }
                loop {
                    if let AttachEvent::Waiting { topics } = events.next().await? {
                        on_waiting(topics);
                    }
                }
            };
            let Err(error): anyhow::Result<!> = attached.await;
            let _ = self.link.send_replace(Err(format!("{error:#}")));
            retry.failed(error)?;
            let is_needed = tokio::select! {
                () = retry.pause() => false,
                () = self.is_needed.notified() => true,
            };
            // A node that has a supervisor, or that the user has stopped, is left alone while possible.
            let is_unsupervised = local.as_ref().is_some_and(|local| local.pid.is_some());
            if is_unsupervised && (is_needed || starter::is_crashed_or_running().await) {
                match starter.start_with_http(!is_needed).await {
                    Ok(started) => local = Some(started),
                    Err(error) => retry.failed(temporary(error))?,
                }
            }
        }
    }

    /// Attaches the agent, and restores its subscriptions before any request can use it.
    async fn attach(
        &self,
        node: &McpNodeArgs,
        local: Option<&Outcome>,
        request: &AttachRequest,
    ) -> anyhow::Result<AgentEvents> {
        let http = local.and_then(|local| local.http);
        let (client, events, mut begun) = node.attach(http, request).await?;
        let calls: Vec<_> = self.subscriptions.borrow().calls().collect();
        let restored = stream::iter(calls).map(|arguments| subscribe(&client, arguments));
        // Each call waits for all nodes.
        let restored: Vec<_> = restored
            .buffer_unordered(RESTORED_AT_ONCE)
            .try_collect()
            .await?;
        begun.extend(restored.into_iter().flatten());
        let restarted = self.subscriptions.borrow_mut().record_restored(begun);
        let cursor = RefCell::default();
        let _ = self.link.send_replace(Ok(Rc::new(Link {
            client,
            cursor,
            restarted: RefCell::new(restarted),
            before_receive: RefCell::default(),
        })));
        Ok(events)
    }

    /// Sends a request of the host, and returns the response. Waits for a connection, for up to
    /// [`CONNECTION_WAIT_MAX`].
    pub(super) async fn call(
        &self,
        message: &Value,
        revision: Option<&str>,
        notify: impl Fn(&Value) -> anyhow::Result<()>,
    ) -> anyhow::Result<Value> {
        let turn = match tool_of(message) {
            Some("receive") => Some(self.receive_turn.acquire().await?),
            _ => None,
        };
        let deadline = Instant::now() + CONNECTION_WAIT_MAX;
        loop {
            let link = self.link_by(deadline, tool_of(message).is_some()).await?;
            let cursor = link.cursor.borrow().clone();
            let request = McpRequest {
                message,
                revision,
                cursor: cursor.as_deref(),
            };
            match link.client.call(request, &notify).await {
                Err(error) if is_temporary(&error) && Instant::now() < deadline => {
                    sleep(REPEAT_DELAY).await;
                }
                Err(error) => return Err(error),
                // The previous result was cancelled meanwhile, and its messages come first.
                Ok(_) if turn.is_some() && *link.cursor.borrow() != cursor => {}
                Ok(mut response) => {
                    if let Some(next) = take_meta(&mut response, AttachEvent::CURSOR_KEY) {
                        link.cursor.replace(Some(next));
                        link.before_receive.replace(Some(BeforeReceive {
                            request_id: message["id"].clone(),
                            cursor,
                            places: self.subscriptions.borrow().places.clone(),
                            restarted: link.restarted.borrow().clone(),
                            has_lost_places: self.has_lost_places.get(),
                        }));
                    }
                    let tool = tool_of(message).unwrap_or_default();
                    let arguments = &message["params"]["arguments"];
                    if is_success(&response) {
                        self.record_subscriptions(&link, tool, arguments, &mut response);
                        let result = &response["result"]["structuredContent"];
                        self.work.borrow_mut().record(tool, arguments, result);
                    } else {
                        self.work.borrow_mut().record_failure(tool, arguments);
                    }
                    return Ok(response);
                }
            }
        }
    }

    /// Takes back the last result of `receive` if it has answered this request, so that the next call
    /// gets its messages.
    pub(super) fn take_back(&self, request_id: &Value) {
        let Ok(link) = self.link.borrow().clone() else {
            return;
        };
        let is_named = |before: &mut BeforeReceive| before.request_id == *request_id;
        let Some(before) = link.before_receive.borrow_mut().take_if(is_named) else {
            return;
        };
        link.cursor.replace(before.cursor);
        link.restarted.replace(before.restarted);
        self.has_lost_places.set(before.has_lost_places);
        self.subscriptions.borrow_mut().return_to(&before.places);
        self.save();
    }

    /// Waits until the agent is attached, however long that takes. The result then waits for the end
    /// of that connection.
    pub(super) async fn connection(&self) -> impl Future<Output = ()> {
        let mut changes = self.link.subscribe();
        let _ = changes.wait_for(Result::is_ok).await;
        async move {
            let _ = changes.changed().await;
        }
    }

    async fn link_by(&self, deadline: Instant, is_for_tool: bool) -> anyhow::Result<Rc<Link>> {
        let mut changes = self.link.subscribe();
        loop {
            let reason = match &*changes.borrow_and_update() {
                Ok(link) => return Ok(Rc::clone(link)),
                Err(reason) => reason.clone(),
            };
            // Hosts send other requests by themselves, which must not undo the stop of a node.
            if is_for_tool {
                self.is_needed.notify_waiters();
            }
            let next_look = deadline.min(Instant::now() + REPEAT_DELAY);
            let _ = timeout_at(next_look, changes.wait_for(Result::is_ok)).await;
            ensure!(Instant::now() < deadline, "nothing was done: {reason}");
        }
    }

    /// Records the successful call of a tool. To a result of `receive`, it adds the message losses
    /// that the node does not know about.
    fn record_subscriptions(
        &self,
        link: &Link,
        tool: &str,
        arguments: &Value,
        response: &mut Value,
    ) {
        let places = take_places(response);
        let mut subscriptions = self.subscriptions.borrow_mut();
        match tool {
            "subscribe" => subscriptions.record_subscribed(arguments, places),
            "unsubscribe" => subscriptions.record_unsubscribed(arguments),
            "receive" => {
                let restarted = link.restarted.take();
                if self.has_lost_places.take() {
                    report_loss(response, PLACES_LOST);
                }
                if !restarted.is_empty() {
                    report_loss(response, &restart_hint(&restarted));
                }
                subscriptions.record_received(restarted, places);
            }
            _ => {}
        }
    }
}

/// Tells the model in a result of `receive` that messages may be missing.
fn report_loss(response: &mut Value, hint: &str) {
    if let Some(result @ Value::Object(_)) = response.pointer_mut("/result/structuredContent") {
        let earlier = result["hint"].as_str().unwrap_or_default();
        result["hint"] = format!("{hint} {earlier}").trim_end().into();
        result["interrupted"] = true.into();
        repeat_as_text(response);
    }
}

fn restart_hint(restarted: &Restarted) -> String {
    let mut topics = restarted.keys().map(Pattern::as_str);
    let first = topics.next().unwrap_or_default();
    let others = topics.next().map_or("", |_| " and other topics");
    format!(
        "The node cannot replay the history of {first}{others}, so you may have missed messages there."
    )
}

/// Renews the text of a result after a change, because some hosts show only that.
fn repeat_as_text(response: &mut Value) {
    let text = response["result"]["structuredContent"].to_string();
    response["result"]["content"] = json!([{ "type": "text", "text": text }]);
}

/// Restores a subscription, and returns the place at which it begins. If the node now refuses it, the others still matter.
async fn subscribe(client: &McpClient, arguments: Value) -> anyhow::Result<HistoryPlaces> {
    let params = json!({ "name": "subscribe", "arguments": arguments });
    let request = McpRequest {
        message: &json!({ "jsonrpc": "2.0", "id": 0, "method": "tools/call", "params": params }),
        revision: None,
        cursor: None,
    };
    let mut response = client.call(request, |_| Ok(())).await.map_err(temporary)?;
    if !is_success(&response) {
        output::write_stderr(format_args!(
            "cannot subscribe to {} again: {response}",
            arguments["topics"][0]
        ));
    }
    Ok(take_places(&mut response))
}

/// Returns the name of the tool that a message calls.
pub(super) fn tool_of(message: &Value) -> Option<&str> {
    let is_call = message["method"] == "tools/call";
    message["params"]["name"].as_str().filter(|_| is_call)
}

fn is_success(response: &Value) -> bool {
    response
        .get("result")
        .is_some_and(|result| result["isError"] != true)
}

fn take_places(response: &mut Value) -> HistoryPlaces {
    take_meta(response, AttachEvent::PLACES_KEY).unwrap_or_default()
}

fn take_meta<T: DeserializeOwned>(response: &mut Value, key: &str) -> Option<T> {
    let meta = response.pointer_mut("/result/_meta")?.as_object_mut()?;
    serde_json::from_value(meta.remove(key)?).ok()
}

const PLACES_LOST: &str = "The subscriptions of your last session could not be restored, so you may have missed messages. \
    Subscribe again, and call history for what was said.";
/// How long a request waits while the node starts or restarts.
const CONNECTION_WAIT_MAX: Duration = Duration::from_secs(25);
const RESTORED_AT_ONCE: usize = 32;
const REPEAT_DELAY: Duration = Duration::from_millis(250);
