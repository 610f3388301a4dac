//! Gets the report of any node, and answers for this one.

use std::time::Duration;

use tidings::view::NodeRun;
use tidings::{GatewayQuestions, Node};
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::sleep;

use super::report::{GATEWAY, Question, Report};
use super::sampler::Sampler;
use crate::gateway::Clients;

type OwnQuestion = (Question, oneshot::Sender<Report>);

#[derive(Debug)]
pub(super) struct Reporter {
    node: Node,
    /// Holds one question. The collector waits while it is full.
    own: mpsc::Sender<OwnQuestion>,
}

impl Reporter {
    pub(super) fn start(node: &Node, clients: &Clients) -> Self {
        let (own, own_questions) = mpsc::channel(1);
        let peers = node.gateway_questions(GATEWAY);
        node.spawn(answer(node.clone(), clients.clone(), own_questions, peers));
        let node = node.clone();
        Self { node, own }
    }

    /// Returns none if the node has no link or serves no HTTP.
    pub(super) async fn ask(&self, run: &NodeRun, question: Question) -> Option<Report> {
        if run.node == *self.node.name() {
            let (answer, report) = oneshot::channel();
            self.own.send((question, answer)).await.ok()?;
            return report.await.ok();
        }
        let (peer, json) = (&run.node, serde_json::to_vec(&question).ok()?);
        let node = &self.node;
        let asked = node.ask_gateway(peer, run.incarnation, GATEWAY, json, Duration::ZERO);
        Report::parse(&asked.await.ok()?, peer, question)
    }
}

/// Answers questions until the node stops. The sampler exists only while questions keep coming.
async fn answer(
    node: Node,
    clients: Clients,
    mut own: mpsc::Receiver<OwnQuestion>,
    mut peers: GatewayQuestions,
) {
    let mut sampler: Option<Sampler> = None;
    let start = || Sampler::start(&node, &clients);
    loop {
        tokio::select! {
            Some((question, answer)) = own.recv() => {
                // The collector may have given up.
                let _ = answer.send(sampler.get_or_insert_with(start).report(question));
            }
            Some(asked) = peers.next() => if let Ok(question) = serde_json::from_slice(&asked.body) {
                let report = sampler.get_or_insert_with(start).report(question);
                asked.answer(serde_json::to_vec(&report).unwrap_or_default());
            },
            () = sleep(IDLE_MAX), if sampler.is_some() => sampler = None,
            else => return,
        }
        yield_now().await;
    }
}

/// How long the node keeps counting after the last question.
const IDLE_MAX: Duration = Duration::from_secs(10);
