//! The overview of the cluster: nodes, links and the busiest topics, once a second.
//!
//! While somebody looks, one task asks the live nodes for their reports and merges them. All
//! viewers share its result, and a slow viewer skips overviews. Without viewers nothing runs.
//! Nothing here knows what a viewer may see: the route removes the rest.

mod busiest;
mod collector;
mod report;
mod reporter;
mod sampler;

use std::sync::Arc;
use std::time::Duration;

use tidings::Node;
use tidings::view::NodeSummary;
use tokio::sync::{Notify, watch};
use tokio::time::{MissedTickBehavior, interval};

use self::collector::{Collector, Reports};
use self::reporter::Reporter;
use crate::api::{NodeOverview, NodeState, OverviewAnswer};
use crate::callers::long_answers::LongAnswerPool;
use crate::gateway::Clients;
use crate::tls::status::CertificateStatus;

/// The newest overview; none while nobody looks.
pub(super) type Latest = Option<Arc<OverviewAnswer>>;

/// The source of a node's overviews.
#[derive(Debug, Default)]
pub(super) struct Overviews {
    latest: watch::Sender<Latest>,
    viewer_came: Notify,
}

impl Overviews {
    /// Lets the node answer the questions of others, and collect overviews for its own viewers.
    pub(super) fn start(
        node: &Node,
        clients: &Clients,
        certificate: &CertificateStatus,
        builder: &LongAnswerPool,
    ) -> Arc<Self> {
        let overviews = Arc::<Self>::default();
        let reporter = Reporter::start(node, clients, certificate);
        let (shared, builder) = (Arc::clone(&overviews), builder.clone());
        node.spawn(async move {
            loop {
                shared.viewer_came.notified().await;
                shared.collect(&reporter, &builder).await;
                shared.latest.send_replace(None);
            }
        });
        overviews
    }

    /// Adds a viewer, until the receiver is dropped.
    pub(super) fn watch(&self) -> watch::Receiver<Latest> {
        let receiver = self.latest.subscribe();
        self.viewer_came.notify_one();
        receiver
    }

    /// Publishes overviews until the last viewer has left.
    async fn collect(&self, reporter: &Reporter, builder: &LongAnswerPool) {
        let mut collector = Collector::default();
        let mut ticks = interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for round in 0_u64.. {
            ticks.tick().await;
            if self.latest.is_closed() {
                return;
            }
            let (node, reports) = (reporter.node.clone(), collector.round(reporter).await);
            let merged = builder.build_when_free(move || merge(&node, &reports, round > 0));
            self.latest.send_replace(merged.await.ok().map(Arc::new));
        }
    }
}

/// Merges the reports of the nodes that are live now.
fn merge(node: &Node, reports: &Reports, has_rates: bool) -> OverviewAnswer {
    let (mut nodes, mut links, mut topics) = (Vec::new(), Vec::new(), Vec::new());
    for one in node.nodes() {
        let report = reports.get(&one.run).filter(|_| one.live);
        let report = report.map(|(_, report)| report);
        if let Some(report) = report {
            links.extend_from_slice(&report.links);
            topics.extend_from_slice(&report.topics);
        }
        nodes.push(NodeOverview {
            state: state(&one),
            addr: node.addr().map(|_| one.run.addr),
            node: one.run.node,
            incarnation: one.run.incarnation,
            reported: report.is_some(),
            metrics: report.map(|report| report.metrics.clone()),
        });
    }
    OverviewAnswer {
        unix_ms: node.unix_time().as_millis() as u64,
        cluster: node.cluster().to_string(),
        node: node.name().clone(),
        identity: None,
        has_rates,
        nodes,
        links,
        topics: busiest::select(busiest::sum(topics), TOPICS_BYTES_MAX),
    }
}

fn state(node: &NodeSummary) -> NodeState {
    match node.live {
        true if node.listeners.is_draining() => NodeState::Draining,
        true => NodeState::Live,
        false if node.left => NodeState::Left,
        false => NodeState::Unreachable,
    }
}

const INTERVAL: Duration = Duration::from_secs(1);
/// The size of an overview's topics as JSON: about 500 of them.
const TOPICS_BYTES_MAX: usize = 48 << 10;
