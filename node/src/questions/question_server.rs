use std::collections::VecDeque;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidings_identity::{Incarnation, NodeId};
use tidings_membership::{Membership, Pattern, Scope, View};
use tidings_transport::Answering;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::explanation::local_view_reply;
use super::gateway_questions::Gateways;
use super::question::{Question, Reply, decode, encode};
use crate::changes::Changes;
use crate::last_values::LastValues;
use crate::last_values::repair::PeerOffer;
use crate::streams::local_streams::StreamQuestion;

/// A question from another node.
#[derive(Debug)]
pub(crate) struct PeerQuestion {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) question: Bytes,
    pub(crate) answering: Answering,
}

/// A node that waits until the routes here include its state up to a version.
#[derive(Debug)]
struct PendingRoutesQuestion {
    node: NodeId,
    incarnation: Incarnation,
    version: u64,
    until: Instant,
    answering: Answering,
}

/// The questions that have no answer yet.
#[derive(Debug)]
struct PendingQuestions {
    routes: Vec<PendingRoutesQuestion>,
    /// The topics of which nodes ask what the view here shows.
    topics: VecDeque<(Scope, Pattern, Answering)>,
    /// Questions about streams, which another task answers.
    streams: mpsc::UnboundedSender<StreamQuestion>,
    gateways: Arc<Gateways>,
}

/// Answers the questions of other nodes, each as soon as there is an answer. The queues need no
/// bounds of their own, because each link allows only a few open questions.
pub(crate) async fn answer(
    mut questions: mpsc::UnboundedReceiver<PeerQuestion>,
    membership: Membership,
    changes: Arc<Changes>,
    last_values: Arc<LastValues>,
    streams: mpsc::UnboundedSender<StreamQuestion>,
    gateways: Arc<Gateways>,
) {
    let mut views = membership.views();
    let mut open = PendingQuestions {
        routes: Vec::new(),
        topics: VecDeque::new(),
        streams,
        gateways,
    };
    let mut rest_until = Instant::now();
    loop {
        let until = open.routes.iter().map(|one| one.until).min();
        let next = (!open.topics.is_empty()).then_some(rest_until);
        tokio::select! {
            question = questions.recv() => match question {
                Some(question) => open.accept(question, &changes, &last_values),
                None => return,
            },
            Ok(()) = views.changed(), if !open.routes.is_empty() => {}
            () = at(until) => {}
            () = at(next) => if let Some(topic) = open.topics.pop_front() {
                rest_until = answer_topic(topic, &membership);
            }
        }
        // A node whose link has closed asks again over the next one.
        open.topics.retain(|(.., answering)| answering.is_wanted());
        open.routes.retain(|one| one.answering.is_wanted());
        let has: Vec<PendingRoutesQuestion> = {
            let view = views.borrow_and_update();
            let has = open.routes.extract_if(.., |one| one.has(&view));
            has.collect()
        };
        let now = Instant::now();
        let late = open.routes.extract_if(.., |one| one.until <= now);
        let late = late.map(|one| (one, Reply::NotYet));
        for (one, reply) in has.into_iter().map(|one| (one, Reply::Yes)).chain(late) {
            one.answering.answer(encode(&reply));
        }
    }
}

impl PendingQuestions {
    /// Answers a quick question at once, and queues any other.
    fn accept(&mut self, asked: PeerQuestion, changes: &Changes, last_values: &LastValues) {
        let answering = asked.answering;
        let of_peer = |offer, answering| PeerOffer {
            node: asked.node.clone(),
            incarnation: asked.incarnation,
            offer,
            answering,
        };
        match decode(&asked.question) {
            Some(Question::Routes { version }) => self.routes.push(PendingRoutesQuestion {
                node: asked.node,
                incarnation: asked.incarnation,
                version,
                until: Instant::now() + PATIENCE,
                answering,
            }),
            Some(Question::Topic { scope, pattern }) => {
                self.topics.push_back((scope, pattern, answering))
            }
            Some(Question::Changes(scope, server, after)) => {
                let since = changes.since(&scope, &server, after);
                let reply = since.map_or(Reply::NotUnderstood, Reply::Changes);
                answering.answer(encode(&reply));
            }
            Some(Question::Stream(query)) => {
                // Fails only when the node has stopped.
                let _ = self.streams.send((query, answering));
            }
            Some(Question::Gateway(query)) => self.gateways.receive(asked.node, query, answering),
            Some(Question::Offer(offer)) => {
                last_values.offers.add(of_peer(offer, None));
                answering.answer(encode(&Reply::Yes));
            }
            Some(Question::HandOver(offer)) => {
                last_values.offers.add(of_peer(offer, Some(answering)));
            }
            Some(Question::Pull(pull)) => {
                let map = last_values.map(pull.kind);
                let (values, next) = pull.answer(&map.read(), last_values.now_us());
                answering.answer(encode(&Reply::Values(values, next)));
            }
            None => answering.answer(encode(&Reply::NotUnderstood)),
        }
    }
}

/// Answers what the view here shows of a topic, and returns when the next such question may be
/// answered. Searching a topic with many members takes time, so these questions get a tenth of one
/// thread.
fn answer_topic(
    (scope, pattern, answering): (Scope, Pattern, Answering),
    membership: &Membership,
) -> Instant {
    let begun = Instant::now();
    let reply = local_view_reply(&membership.view(), &scope, &pattern);
    answering.answer(encode(&reply));
    let now = Instant::now();
    now + now.duration_since(begun) * REST
}

impl PendingRoutesQuestion {
    /// Returns whether the routes here include the awaited state. They change before the view does.
    fn has(&self, view: &View) -> bool {
        view.has(&self.node, self.incarnation, self.version)
    }
}

async fn at(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => pending().await,
    }
}

/// How long to wait for the state before answering that it is not here yet.
const PATIENCE: Duration = Duration::from_secs(10);
/// How many times as long as the last answer took to wait before the next.
const REST: u32 = 9;
