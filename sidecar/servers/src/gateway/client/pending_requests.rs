use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use serde_json::{Value, json};
use tidings::view::{NodeRun, NotEverywhere, UnconfirmedNode, WatchFilter};
use tidings::{MemberId, NodeId, Pattern, Session, Topic};
use tokio::time::Instant;

use super::missed_changes;
use crate::api::WatchAnswer;
use crate::auth::REVOCATION_BYTES_MAX;
use crate::callers::watch_feed::WatchFeed;
use crate::gateway::context::GatewayContext;
use crate::gateway::protocol::op::NO_SERVICE;
use crate::operations;
use crate::operations::definition::to_json;
use crate::token_revocations::Revoker;

/// A client's requests to the node that are answered later, or repeatedly, on their reply subjects.
/// The client's other operations go on meanwhile.
///
/// Up to [`PENDING_MAX`] requests of one kind may wait, and up to [`WATCHES_MAX`] watches and reads
/// of streams each. One more is refused. A watch queues nothing: its next changes are computed once
/// the client has taken the last ones.
#[derive(Default)]
pub(crate) struct PendingRequests {
    pending: Vec<PendingRequest>,
    /// Up to [`BARRIERS_MAX`], which are too many to poll each of them every time.
    barriers: Option<Box<FuturesUnordered<Barrier>>>,
}

/// The destination of answers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum AnswerTarget {
    /// The subscribers of a reply subject.
    Subject(Topic),
    /// Like `Subject`, for an answer that may exceed the limit of a payload, because it has whole messages in JSON.
    Whole(Topic),
    /// Only the client itself, if it subscribes to this reply subject. Otherwise like `Subject`.
    Asker(Topic),
    /// The client's subscription to gap reports.
    Gaps,
}

#[derive(Debug, thiserror::Error)]
#[error("this client already has {0} such requests without an answer")]
pub(super) struct TooManyRequests(usize);

struct PendingRequest {
    kind: Kind,
    target: AnswerTarget,
    next: Next,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Subscriber,
    Changed,
    Operation,
    Stream,
    Watch,
    Gaps,
}

/// Gives the reply subject and the answer.
type Barrier = BoxFuture<'static, (Topic, String)>;
type Next = Pin<Box<dyn Future<Output = Step> + Send>>;

/// Answers, one message each, and the future that produces the next ones.
#[derive(Default)]
struct Step {
    answers: Vec<String>,
    then: Option<Next>,
}

impl PendingRequests {
    /// Starts a request, by its subject without the prefix, for a session with these members. Returns
    /// a readable error if it is refused.
    pub(super) fn take(
        &mut self,
        request: &str,
        reply: Option<&Topic>,
        payload: &[u8],
        (session, members): (&Session, impl Iterator<Item = MemberId>),
        context: &GatewayContext,
    ) -> anyhow::Result<()> {
        let GatewayContext { node, builder, .. } = context;
        let scope = session.scope();
        let reply = || {
            reply
                .cloned()
                .context("the request needs a reply subject for the answer")
        };
        let mut parts = request.splitn(2, '.');
        let (kind, next) = match (parts.next().unwrap_or_default(), parts.next()) {
            // Waits until all nodes have the client's subscriptions.
            ("barrier", None) => {
                let limit = limit(payload)?;
                let reply = reply()?;
                let barriers = self.barriers.get_or_insert_default();
                ensure!(barriers.len() < BARRIERS_MAX, TooManyRequests(BARRIERS_MAX));
                let answer = |outcome| (reply, to_json(&everywhere_answer(outcome)));
                barriers.push(session.everywhere(limit).map(answer).boxed());
                return Ok(());
            }
            // Returns the changes at an MCP server.
            ("mcp", Some("changed")) => (
                Kind::Changed,
                once(missed_changes::ask(payload, session)?.map(|changes| to_json(&changes))),
            ),
            ("revoke", None) => (Kind::Operation, revoke(context.revoker.clone(), payload)),
            // Reports the members of a topic and then every change of them, until nobody listens.
            ("watch", Some(topic)) => {
                let topic = Pattern::parse(topic)?;
                node.may_see_members(session.access(), scope, scope, &topic)?;
                let watched = WatchFilter::Topic(scope.clone(), topic.clone());
                let watching =
                    WatchFeed::new(node, watched, builder.clone()).seen_by(session.access());
                let (node, access, scope) = (node.clone(), session.access().clone(), scope.clone());
                let sees = move || {
                    node.may_see_members(&access, &scope, &scope, &topic)
                        .is_ok()
                };
                (
                    Kind::Watch,
                    watch(watching, session.payload_bytes_max(), sees),
                )
            }
            (name, topic) => {
                let mut context = context.for_operation(session);
                if name == "members" {
                    // The operation checks this too, but its error would not be a refusal with a code.
                    if let Some(Ok(topic)) = topic.map(Pattern::parse) {
                        node.may_see_members(session.access(), scope, scope, &topic)?;
                    }
                    context.own_members = Arc::new(members.collect());
                }
                let started =
                    operations::start(request, payload, context).context(NO_SERVICE)??;
                let answer = started.answer.map(|outcome| {
                    outcome.unwrap_or_else(|error| {
                        json!({ "error": error.to_string(), "code": error.code() }).to_string()
                    })
                });
                (Kind::Operation, once(answer))
            }
        };
        let target = match request {
            "history.read" => AnswerTarget::Whole(reply()?),
            _ => AnswerTarget::Subject(reply()?),
        };
        self.admit(kind)?;
        self.pending.push(PendingRequest { kind, target, next });
        Ok(())
    }

    /// Adds a poll for the next chunks of a stream, unless there are too many.
    pub(super) fn poll_stream(
        &mut self,
        reply: &Topic,
        answer: impl Future<Output = Value> + Send + 'static,
    ) -> anyhow::Result<()> {
        self.admit(Kind::Stream)?;
        self.pending.push(PendingRequest {
            kind: Kind::Stream,
            target: AnswerTarget::Subject(reply.clone()),
            next: once(answer),
        });
        Ok(())
    }

    /// Starts to report messages that are lost between nodes.
    pub(super) fn watch_gaps(&mut self, context: &GatewayContext) {
        let GatewayContext { node, builder, .. } = context;
        let watching = WatchFeed::changes(node, WatchFilter::Nodes, builder.clone());
        self.pending.push(PendingRequest {
            kind: Kind::Gaps,
            target: AnswerTarget::Gaps,
            next: gaps(watching),
        });
    }

    /// Holds back what the client sends until `known` ends, for example until it is known whether anybody
    /// subscribes to this topic.
    /// There is one such wait at most, because it holds back any further request.
    pub(super) fn hold(&mut self, topic: Topic, known: impl Future<Output = ()> + Send + 'static) {
        self.pending.push(PendingRequest {
            kind: Kind::Subscriber,
            target: AnswerTarget::Subject(topic),
            next: Box::pin(known.map(|()| Step::default())),
        });
    }

    /// Whether a request holds back what the client sends.
    pub(crate) fn holds_client(&self) -> bool {
        let mut pending = self.pending.iter();
        pending.any(|pending| pending.kind == Kind::Subscriber)
    }

    /// Whether any request sends its answers there.
    pub(crate) fn has(&self, target: &AnswerTarget) -> bool {
        self.pending.iter().any(|pending| pending.target == *target)
    }

    /// Ends all requests that send their answers there.
    pub(crate) fn end(&mut self, target: &AnswerTarget) {
        self.pending.retain(|pending| pending.target != *target);
    }

    /// Ends the watches whose answers the client has received through this subscription, so that they
    /// no longer count towards its limit.
    pub(super) fn end_watches(&mut self, subscription: &Pattern) {
        self.pending.retain(|pending| match &pending.target {
            AnswerTarget::Subject(reply) if pending.kind == Kind::Watch => {
                reply.as_str() != subscription.as_str()
            }
            _ => true,
        });
    }

    /// Waits for the next answers, one message each, and returns them with their destination.
    /// Cancelling the call loses nothing.
    pub(crate) async fn next(&mut self) -> (AnswerTarget, Vec<String>) {
        poll_fn(|cx| self.poll_next(cx)).await
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<(AnswerTarget, Vec<String>)> {
        if let Some(barriers) = &mut self.barriers
            && let Poll::Ready(Some((reply, answer))) = barriers.poll_next_unpin(cx)
        {
            // Every new subscriber passes a barrier, which subscribers of `>` should not see.
            return Poll::Ready((AnswerTarget::Asker(reply), vec![answer]));
        }
        for at in 0..self.pending.len() {
            if let Poll::Ready(Step { answers, then }) = self.pending[at].next.as_mut().poll(cx) {
                let PendingRequest { kind, target, .. } = self.pending.remove(at);
                if let Some(next) = then {
                    let target = target.clone();
                    // Last in the list, so that every request gets its turn.
                    self.pending.push(PendingRequest { kind, target, next });
                }
                return Poll::Ready((target, answers));
            }
        }
        Poll::Pending
    }

    fn admit(&self, kind: Kind) -> anyhow::Result<()> {
        let max = match kind {
            Kind::Watch | Kind::Stream => WATCHES_MAX,
            _ => PENDING_MAX,
        };
        let of_kind = self.pending.iter().filter(|pending| pending.kind == kind);
        ensure!(of_kind.count() < max, TooManyRequests(max));
        Ok(())
    }
}

/// Applies the signed revocation in a payload on all nodes.
fn revoke(revoker: Revoker, payload: &[u8]) -> Next {
    // Truncate an oversized payload to one byte over the limit. It is still refused, and the rest
    // does not stay in memory.
    let payload = payload.trim_ascii();
    let payload = &payload[..payload.len().min(REVOCATION_BYTES_MAX + 1)];
    let token = String::from_utf8_lossy(payload).into_owned();
    once(async move {
        let (code, error) = match revoker.revoke(&token).await {
            Ok(answer) => return to_json(&answer),
            Err(error) if error.is_temporary() => ("busy", error),
            Err(error) => ("invalid", error),
        };
        json!({ "error": error.to_string(), "code": code }).to_string()
    })
}

/// Gives a single answer.
fn once(answer: impl Future<Output: ToString> + Send + 'static) -> Next {
    Box::pin(async {
        Step {
            answers: vec![answer.await.to_string()],
            then: None,
        }
    })
}

/// Reports what a watch finds, again and again, as long as the session may see it.
fn watch(
    mut watching: WatchFeed,
    bytes_max: usize,
    sees: impl Fn() -> bool + Send + 'static,
) -> Next {
    Box::pin(async move {
        let events = watching.next(Instant::now() + HEARTBEAT).await;
        let Some(events) = events.filter(|_| sees()) else {
            return Step::default();
        };
        // The heartbeat also shows whether anybody still listens.
        let answers = match events.is_empty() {
            true => vec![to_json(&json!({ "event": "alive" }))],
            false => events
                .into_iter()
                .flat_map(|event| in_parts(event, bytes_max))
                .collect(),
        };
        Step {
            answers,
            then: Some(watch(watching, bytes_max, sees)),
        }
    })
}

/// Encodes an event, and halves a part of a snapshot until it fits into a message.
fn in_parts(event: WatchAnswer, bytes_max: usize) -> Vec<String> {
    let json = to_json(&event);
    match event {
        WatchAnswer::Snapshot {
            nodes,
            mut members,
            more,
        } if json.len() > bytes_max && members.len() > 1 => {
            let rest = members.split_off(members.len() / 2);
            let part = |nodes, members, more| WatchAnswer::Snapshot {
                nodes,
                members,
                more,
            };
            let mut parts = in_parts(part(nodes, members, true), bytes_max);
            parts.extend(in_parts(part(Vec::new(), rest, more), bytes_max));
            parts
        }
        _ => vec![json],
    }
}

/// Reports the gaps that a watch finds, again and again.
fn gaps(mut watching: WatchFeed) -> Next {
    Box::pin(async move {
        let Some(events) = watching.next(Instant::now() + HEARTBEAT).await else {
            return Step::default();
        };
        let events = events.iter();
        let found = events.filter(|answer| matches!(answer, WatchAnswer::Gap { .. }));
        Step {
            answers: found.map(to_json).collect(),
            then: Some(gaps(watching)),
        }
    })
}

/// Parses the time to wait from the payload, such as `2s`
/// or `500ms`. An empty payload stands for the default.
fn limit(payload: &[u8]) -> anyhow::Result<Duration> {
    let text = String::from_utf8_lossy(payload);
    let limit = match text.trim() {
        "" => BARRIER_TIMEOUT,
        text => tidings::config::parse_duration(text)
            .map_err(|error| anyhow!("the payload is not a time to wait: {error}"))?,
    };
    if limit > BARRIER_TIMEOUT_MAX {
        bail!("the time to wait is too long, the limit is {BARRIER_TIMEOUT_MAX:?}");
    }
    Ok(limit)
}

fn everywhere_answer(outcome: Result<Vec<NodeRun>, NotEverywhere>) -> Value {
    let names =
        |runs: Vec<NodeRun>| -> Vec<NodeId> { runs.into_iter().map(|run| run.node).collect() };
    match outcome {
        Ok(reached) => json!({ "everywhere": true, "nodes": names(reached) }),
        Err(NotEverywhere { reached, lacking }) => {
            let why =
                |one: UnconfirmedNode| json!({ "node": one.run.node, "why": one.why.to_string() });
            let lacking: Vec<_> = lacking.into_iter().map(why).collect();
            json!({ "everywhere": false, "nodes": names(reached), "lacking": lacking })
        }
    }
}

/// How long a barrier waits, by default and at most.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(5);
const BARRIER_TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// The maximum number of unanswered requests of one kind.
const PENDING_MAX: usize = 4;
/// Barriers share their work, so a client may have one for each conversation that it begins.
const BARRIERS_MAX: usize = 4_096;
/// The maximum number of watches, and of requests that wait for streams.
const WATCHES_MAX: usize = 16;
/// The longest silence of a watch.
const HEARTBEAT: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use tidings::{Config, Node, SessionOptions};

    use super::*;
    use crate::gateway::Gateway;
    use crate::gateway::config::GatewayConfig;

    #[tokio::test]
    async fn a_request_is_answered_on_its_reply_subject_and_a_wrong_one_refused() {
        let node = Node::start(Config::default(), None).await.unwrap();
        let (session, _inbox) = node.session(SessionOptions::default()).unwrap();
        let Gateway(context) = Gateway::new(&node, GatewayConfig::default(), None).unwrap();
        let mut requests = PendingRequests::default();
        let mut take = |reply, payload: &[u8]| {
            requests.take(
                "barrier",
                reply,
                payload,
                (&session, std::iter::empty()),
                &context,
            )
        };
        let reply = Topic::parse("r").unwrap();
        for (reply, payload, why) in [
            (None, "", "reply subject"),
            (Some(&reply), "soon", "not a time to wait"),
            (Some(&reply), "2h", "too long"),
        ] {
            let refused = take(reply, payload.as_bytes());
            let refused = refused.unwrap_err().to_string();
            assert!(refused.contains(why), "{refused}");
        }
        for number in 0..=BARRIERS_MAX {
            let taken = take(Some(&reply), b" 2s ");
            assert_eq!(taken.is_ok(), number < BARRIERS_MAX);
        }
        for _ in 0..BARRIERS_MAX {
            let (target, answers) = requests.next().await;
            assert_eq!(target, AnswerTarget::Asker(reply.clone()));
            assert_eq!(answers, [r#"{"everywhere":true,"nodes":[]}"#]);
        }
    }
}
