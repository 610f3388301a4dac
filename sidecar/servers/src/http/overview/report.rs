//! The question of a collecting node and the answer of each other node. Both travel as JSON, and
//! readers ignore fields that they do not know.

use serde::{Deserialize, Serialize};
use tidings::NodeId;
use tidings::gateway::Call;

use crate::api::{LinkOverview, NodeMetrics, TopicRate};

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Question {
    pub(super) links_max: usize,
}

impl Call for Question {
    const NAME: &str = "overview";
    const BYTES_MAX: usize = 64 << 10;
    type Answer = Report;
}

/// A node's part of an overview.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) metrics: NodeMetrics,
    /// Links that are down come first, then the busiest.
    pub(super) links: Vec<LinkOverview>,
    pub(super) topics: Vec<TopicRate>,
}

impl Report {
    /// Limits the answer of a peer to its own links, and to as many as were asked for.
    pub(super) fn limited(mut self, peer: &NodeId, question: Question) -> Self {
        self.links.retain(|link| link.from == *peer);
        self.links.truncate(question.links_max);
        self
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn peer_reports_only_its_own_links_and_no_more_than_asked() {
        let link =
            |from, to| json!({ "from": from, "to": to, "queued_bytes": 0, "lost": 0, "gaps": 0 });
        let metrics = json!({
            "version": "9", "clients": 0, "waiting_bytes": 0, "published_per_s": 0,
            "delivered_per_s": 0, "dropped": {}, "of_a_later_version": 1,
            "jobs_lacking_copies": 0, "open_streams": 0,
        });
        let links = [link("n1", "n3"), link("n2", "n1"), link("n2", "n3")];
        let json = json!({ "metrics": metrics, "links": links, "topics": [] }).to_string();
        let (peer, question) = ("n2".parse().unwrap(), Question { links_max: 1 });
        let report = serde_json::from_str::<Report>(&json)
            .unwrap()
            .limited(&peer, question);
        let links = report.links.iter();
        let ends: Vec<_> = links
            .map(|one| (one.from.as_str(), one.to.as_str()))
            .collect();
        assert_eq!(ends, [("n2", "n1")]);
    }
}
