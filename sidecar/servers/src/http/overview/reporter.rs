//! Gets the report of any node, and answers for this one.

use std::time::Duration;

use tidings::Node;
use tidings::gateway::Calls;
use tidings::view::NodeRun;
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::sleep;

use super::report::{Question, Report};
use super::sampler::Sampler;
use crate::gateway::Clients;
use crate::tls::status::CertificateStatus;

type LocalQuestion = (Question, oneshot::Sender<Report>);

#[derive(Debug)]
pub(super) struct Reporter {
    pub(super) node: Node,
    /// Holds one question. The collector waits while it is full.
    local: mpsc::Sender<LocalQuestion>,
}

impl Reporter {
    pub(super) fn start(node: &Node, clients: &Clients, certificate: &CertificateStatus) -> Self {
        let (local, local_questions) = mpsc::channel(1);
        let peers = node.calls();
        node.spawn(answer(
            node.clone(),
            clients.clone(),
            certificate.clone(),
            local_questions,
            peers,
        ));
        let node = node.clone();
        Self { node, local }
    }

    /// Returns none if the node has no link or serves no HTTP.
    pub(super) async fn ask(&self, run: &NodeRun, question: Question) -> Option<Report> {
        if run.node == *self.node.name() {
            let (answer, report) = oneshot::channel();
            self.local.send((question, answer)).await.ok()?;
            return report.await.ok();
        }
        let answer = self
            .node
            .call(&run.node, run.incarnation, &question, Duration::ZERO);
        Some(answer.await.ok()?.limited(&run.node, question))
    }
}

/// Answers questions until the node stops. The sampler exists only while questions keep coming.
async fn answer(
    node: Node,
    clients: Clients,
    certificate: CertificateStatus,
    mut local: mpsc::Receiver<LocalQuestion>,
    mut peers: Calls<Question>,
) {
    let mut sampler: Option<Sampler> = None;
    let start = || Sampler::start(&node, &clients);
    let report = |sampler: &mut Option<Sampler>, question| {
        let mut report = sampler.get_or_insert_with(start).report(question);
        report.metrics.renewal = certificate.renewal();
        report.metrics.authority = certificate.authority();
        report
    };
    loop {
        tokio::select! {
            Some((question, answer)) = local.recv() => {
                // The collector may have given up.
                let _ = answer.send(report(&mut sampler, question));
            }
            Some((question, caller)) = peers.next() => {
                caller.answer(&report(&mut sampler, question));
            }
            () = sleep(IDLE_MAX), if sampler.is_some() => sampler = None,
            else => return,
        }
        yield_now().await;
    }
}

/// How long the node keeps counting after the last question.
const IDLE_MAX: Duration = Duration::from_secs(10);
