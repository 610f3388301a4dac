//! Turns the counters of this node into rates.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use tidings::monitoring::{LinkInfo, LinkPath, Published, Stats, UsageMeter};
use tidings::{Node, NodeId, Scope, Topic};
use tokio::time::Instant;

use super::busiest::{self, rounded};
use super::report::{Question, Report};
use crate::api::{LimitAnswer, LinkOverview, NodeMetrics, TopicRate, jobs_lacking_copies};
use crate::gateway::Clients;
use crate::http::drops;

/// Reads the counters at most once in [`PAUSE_MIN`], however many nodes ask.
#[derive(Debug)]
pub(super) struct Sampler {
    node: Node,
    clients: Clients,
    meter: UsageMeter,
    /// The samples of the last [`WINDOW`], oldest first. Never empty.
    samples: VecDeque<Sample>,
    report: Report,
}

#[derive(Debug)]
struct Sample {
    at: Instant,
    stats: Stats,
    links: HashMap<NodeId, LinkInfo>,
    topics: HashMap<(Scope, Topic), Published>,
}

impl Sampler {
    pub(super) fn start(node: &Node, clients: &Clients) -> Self {
        let meter = node.usage_meter();
        let first = Sample::take(node, &meter);
        Self {
            meter,
            node: node.clone(),
            clients: clients.clone(),
            report: first.report_since(&first, node, clients),
            samples: VecDeque::from([first]),
        }
    }

    pub(super) fn report(&mut self, question: Question) -> Report {
        let is_due = |last: &Sample| last.at.elapsed() >= PAUSE_MIN;
        if self.samples.back().is_some_and(is_due) {
            while self.samples.len() > 1 && self.samples[0].at.elapsed() > WINDOW {
                self.samples.pop_front();
            }
            let now = Sample::take(&self.node, &self.meter);
            self.report = now.report_since(&self.samples[0], &self.node, &self.clients);
            self.samples.push_back(now);
        }
        let mut report = self.report.clone();
        report.links.truncate(question.links_max);
        report
    }
}

impl Sample {
    fn take(node: &Node, meter: &UsageMeter) -> Self {
        let links = node.links().into_iter();
        Self {
            at: Instant::now(),
            stats: node.stats(),
            links: links.map(|link| (link.peer.clone(), link)).collect(),
            topics: meter.read().topics.into_iter().collect(),
        }
    }

    fn report_since(&self, old: &Self, node: &Node, clients: &Clients) -> Report {
        let (stats, time) = (&self.stats, self.at - old.at);
        let end = node.certificate().map(|validity| validity.not_after());
        let dropped = drops::by_reason(stats).into_iter();
        let dropped = dropped.filter(|&(_, count)| count > 0);
        let metrics = NodeMetrics {
            version: env!("CARGO_PKG_VERSION").into(),
            certificate_end_unix_ms: end.map(|end| end.as_millis() as u64),
            clients: clients.connected(),
            waiting_bytes: stats.waiting_bytes,
            published_per_s: rate(old.stats.broadcasts, stats.broadcasts, time),
            delivered_per_s: rate(old.stats.delivered, stats.delivered, time),
            jobs_lacking_copies: jobs_lacking_copies(node),
            reached_limits: LimitAnswer::all(node),
            open_streams: node.stream_stats().writing,
            renewal: None,
            authority: None,
            dropped: dropped.map(|(why, count)| (why.into(), count)).collect(),
        };
        Report {
            metrics,
            links: self.links_since(old, node.name()),
            topics: self.topics_since(old),
        }
    }

    fn links_since(&self, old: &Self, from: &NodeId) -> Vec<LinkOverview> {
        let overview = |link: &LinkInfo| {
            let before = old.links.get(&link.peer).unwrap_or(link).carried.sent;
            let detour = link.up.as_ref().filter(|up| up.path != LinkPath::Direct);
            LinkOverview {
                detour: detour.map(|up| up.path.to_string()),
                from: from.clone(),
                to: link.peer.clone(),
                round_trip_us: link.up.as_ref().map(|up| up.round_trip.as_micros() as u64),
                missing_s: link.missing.as_ref().map(|gap| gap.duration.as_secs()),
                sent_per_s: Some(rate(before, link.carried.sent, self.at - old.at)),
                queued_bytes: link.queued_bytes,
                lost: link.dropped_frames.saturating_add(link.lost_frames_there),
                gaps: link.unknown_gaps,
            }
        };
        let mut links: Vec<_> = self.links.values().map(overview).collect();
        let weight = |link: &LinkOverview| match link.round_trip_us {
            Some(_) => link.sent_per_s.unwrap_or_default(),
            None => f64::INFINITY,
        };
        links.sort_by(|a, b| weight(b).total_cmp(&weight(a)).then(a.to.cmp(&b.to)));
        links.truncate(LINKS_MAX);
        links
    }

    fn topics_since(&self, old: &Self) -> Vec<TopicRate> {
        let time = self.at - old.at;
        let rates = self.topics.iter().filter_map(|(key, now)| {
            let before = old.topics.get(key).copied().unwrap_or_default();
            (before != *now).then(|| TopicRate {
                scope: key.0.clone(),
                topic: key.1.clone(),
                messages_per_s: rate(before.messages, now.messages, time),
                bytes_per_s: rate(before.bytes, now.bytes, time),
            })
        });
        busiest::select(rates.collect(), TOPICS_BYTES_MAX)
    }
}

/// Returns the growth of a counter per second. A counter that has shrunk began again at zero.
fn rate(before: u64, now: u64, time: Duration) -> f64 {
    let growth = now.checked_sub(before).unwrap_or(now);
    rounded(growth as f64 / time.max(PAUSE_MIN).as_secs_f64())
}

/// The time over which rates are averaged, with room for a late question.
const WINDOW: Duration = Duration::from_millis(5_500);
const PAUSE_MIN: Duration = Duration::from_millis(500);
// With these bounds, a report has under 56 KiB, so fetching it takes one round trip.
const LINKS_MAX: usize = 90;
const TOPICS_BYTES_MAX: usize = 20 << 10;

#[cfg(test)]
mod tests {
    use tidings::{Config, Message, SessionOptions};
    use tokio::time::sleep;

    use super::*;
    use crate::gateway::GatewayConfig;

    const QUESTION: Question = Question { links_max: 9 };

    async fn sampler() -> Sampler {
        let node = Node::start(Config::default(), None).await.unwrap();
        Sampler::start(&node, &Clients::new(&node, GatewayConfig::default(), None))
    }

    #[tokio::test(start_paused = true)]
    async fn rate_is_the_mean_of_the_last_five_seconds() {
        let mut sampler = sampler().await;
        let (session, _inbox) = sampler.node.session(SessionOptions::default()).unwrap();
        let mut rates = Vec::new();
        for messages in [10, 10, 10, 10, 10, 0, 0, 0, 0, 0] {
            for _ in 0..messages {
                let message = Message::new("a".parse().unwrap(), "xy");
                session.broadcast(message).unwrap();
            }
            sleep(Duration::from_secs(1)).await;
            let report = sampler.report(QUESTION);
            let rate = report.topics.first().map(|topic| topic.messages_per_s);
            assert_eq!(report.metrics.published_per_s, rate.unwrap_or(0.0));
            rates.extend(rate);
        }
        assert_eq!(rates, [10.0, 10.0, 10.0, 10.0, 10.0, 8.0, 6.0, 4.0, 2.0]);
    }

    #[tokio::test]
    async fn longest_report_fits_into_one_answer() {
        let mut report = sampler().await.report(QUESTION);
        let name: NodeId = "n".repeat(63).parse().unwrap();
        let link = LinkOverview {
            from: name.clone(),
            detour: Some(format!("via {name}")),
            to: name,
            round_trip_us: Some(u64::MAX),
            // A link that is missing has no round trip.
            missing_s: None,
            sent_per_s: Some(f64::MAX),
            queued_bytes: usize::MAX,
            lost: u64::MAX,
            gaps: u64::MAX,
        };
        report.links = vec![link; LINKS_MAX];
        let drops = drops::by_reason(&Stats::default());
        report.metrics.dropped = drops.map(|(why, _)| (why.into(), u64::MAX)).into();
        let bytes = serde_json::to_vec(&report).unwrap().len() + TOPICS_BYTES_MAX;
        assert!(bytes < 56 << 10, "{bytes}");
    }
}
