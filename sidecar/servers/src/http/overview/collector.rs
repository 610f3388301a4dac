//! Keeps the newest report of each live node.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tidings::view::NodeRun;
use tokio::time::{Instant, timeout, timeout_at};

use super::report::{Question, Report};
use super::reporter::Reporter;

/// The last report of each node, with the time of its arrival.
pub(super) type Reports = HashMap<NodeRun, (Instant, Arc<Report>)>;

/// Has at most one open question to each node. An answer that is late for its round counts for the
/// next, because an overloaded node is the one that people want to see.
#[derive(Default)]
pub(super) struct Collector<'a> {
    asked: HashSet<NodeRun>,
    answers: FuturesUnordered<BoxFuture<'a, (NodeRun, Option<Report>)>>,
    reports: Reports,
}

impl<'a> Collector<'a> {
    /// Asks this node and its live peers, and waits a short time for their answers.
    pub(super) async fn round(&mut self, reporter: &'a Reporter) -> Reports {
        self.ask(reporter);
        let until = Instant::now() + ROUND_MAX;
        while let Ok(Some((run, report))) = timeout_at(until, self.answers.next()).await {
            self.asked.remove(&run);
            if let Some(report) = report {
                self.reports.insert(run, (Instant::now(), Arc::new(report)));
            }
        }
        let reports = &mut self.reports;
        reports.retain(|_, (arrived, _)| arrived.elapsed() < REPORT_AGE_MAX);
        reports.clone()
    }

    fn ask(&mut self, reporter: &'a Reporter) {
        let mut nodes = reporter.node.nodes();
        nodes.retain(|one| one.live);
        nodes.sort_by_key(|one| !one.is_self);
        nodes.truncate(NODES_MAX);
        let question = Question {
            links_max: LINKS_MAX / nodes.len().max(1),
        };
        for run in nodes.into_iter().map(|one| one.run) {
            if self.asked.insert(run.clone()) {
                let answer = async move {
                    let report = timeout(REPORT_AGE_MAX, reporter.ask(&run, question)).await;
                    (run, report.ok().flatten())
                };
                self.answers.push(answer.boxed());
            }
        }
    }
}

const ROUND_MAX: Duration = Duration::from_millis(700);
const REPORT_AGE_MAX: Duration = Duration::from_secs(10);
/// The number of nodes that are asked: this one, and then the first by name.
const NODES_MAX: usize = 128;
/// The number of links in an overview. It has room for all links among 45 nodes.
const LINKS_MAX: usize = 2_048;
