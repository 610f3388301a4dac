use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeGaugeValue, EncodeLabelSet, EncodeMetric, NoLabelSet,
};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::{MetricType, info::Info};
use prometheus_client::registry::{Registry, Unit};

use super::metrics_format::{MetricsFormat, to_prometheus};
use crate::api::jobs_lacking_copies;
use crate::auth::Logins;
use crate::gateway::Gateway;
use crate::http::drops;
use crate::http::state::HttpState;
use crate::log::LostLines;
use tidings::config::{Net, SystemNet};
use tidings::jobs::{JobState, JobStats, TopicBacklog};
use tidings::monitoring::{
    Accounts, Distribution, GossipFault, LinkInfo, LinkPath, MembershipLimit, Published,
    ReachedLimit, Resource, Shortage,
};

/// Returns the metrics of a node in this format. Each name gets the prefix `tidings_`, and a
/// counter the suffix `_total`. Labels are few and fixed, unless the settings ask for topics or
/// identities.
pub(super) fn text(state: HttpState, format: MetricsFormat) -> Result<String, fmt::Error> {
    let mut registry = Registry::with_prefix("tidings");
    let version = Info::new([("version", env!("CARGO_PKG_VERSION"))]);
    registry.register("build", "The program", version);
    registry.register_collector(Box::new(state));
    let mut text = String::new();
    encode(&mut text, &registry)?;
    Ok(match format {
        MetricsFormat::Prometheus => to_prometheus(&text),
        MetricsFormat::OpenMetrics => text,
    })
}

impl Collector for HttpState {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut to = Writer(encoder);
        let stats = self.node.stats();
        let membership = stats.membership;
        let transport = stats.transport.unwrap_or_default();

        let help = "When the node started, since the Unix epoch";
        to.time("start_time", help, self.node.started_unix())?;
        to.certificate(self)?;

        let help = "Open sessions, clients included";
        to.gauge("sessions", help, stats.sessions)?;
        let help = "Clients that are connected";
        to.gauge("clients", help, self.clients.connected())?;
        let help = "Clients cut off because they did not keep up with their messages";
        to.counter("slow_consumers", help, self.clients.slow_consumers())?;
        let help = "Bytes that wait in mailboxes, for links and in buffers of clients";
        to.gauge("waiting_bytes", help, stats.waiting_bytes)?;
        let help = "Memberships on this node";
        to.gauge("members", help, membership.memberships_local)?;
        let help = "Memberships in the whole cluster, as this node knows it";
        to.gauge("cluster_members", help, membership.memberships)?;
        let help = "Topics and patterns with members in the whole cluster, as this node knows it";
        to.gauge("topics", help, self.node.view().topics_count())?;
        // `nodes_live` includes this node.
        let peers = membership.nodes_live.saturating_sub(1);
        to.gauge("peers", "Live peers", peers)?;
        let help = "1 if the node has seeds and no live peer, otherwise 0";
        to.gauge("alone", help, self.node.alone().is_some())?;
        let help = "1 if the node reaches a majority of the voters, otherwise 0";
        to.gauge("majority", help, self.node.voters().has_majority)?;
        to.gauge("links", "Links to peers that are up", transport.links)?;
        let links = self.node.links();
        to.link_paths(&links)?;
        let missing = links.iter().filter(|link| link.missing.is_some());
        let help = "Live peers that have had no working link for five seconds or more";
        to.gauge("links_missing", help, missing.count())?;
        let held = links.iter().filter(|link| link.is_held);
        let help = "Peers that are down, and for which broadcasts are held";
        to.gauge("peers_held", help, held.count())?;

        let help = "Messages accepted for broadcast by this node";
        to.counter("broadcasts", help, stats.broadcasts)?;
        let sent = [("local", stats.sent_local), ("remote", stats.sent_remote)];
        let help = "Messages put into mailboxes of local subscribers, or handed to links to peers";
        to.counters("messages_sent", help, "to", &sent)?;
        let help = "Messages sent again over a new link, because the peer had not confirmed them";
        to.counter("messages_resent", help, transport.frames_resent)?;
        let help = "Messages received from peers";
        to.counter("messages_received", help, stats.received)?;
        let help = "Messages received by local subscribers";
        to.counter("messages_delivered", help, stats.delivered)?;
        let help = "Time to hand a broadcast to all its local subscribers and links";
        let (seconds, durations) = (Some(&Unit::Seconds), &stats.broadcast_seconds);
        to.histogram("broadcast_duration", help, seconds, durations)?;
        let help = "Local subscribers and peers a broadcast was handed to";
        let recipients = &stats.broadcast_recipients;
        to.histogram("broadcast_subscribers", help, None, recipients)?;

        let dropped = drops::by_reason(&stats);
        let help = "Messages that were accepted and lost, by reason";
        to.counters("messages_dropped", help, "reason", &dropped)?;

        let help =
            "Messages that waited for a member of a queue group that went, which another has got";
        to.counter("messages_handed_over", help, stats.handed_over)?;
        let help =
            "Messages for a queue group that nobody here took, passed on to another member or node";
        to.counter("messages_passed_on", help, stats.passed_on)?;
        let denied = [
            ("publish", stats.denied_publish),
            ("subscribe", stats.denied_subscribe),
            ("view", stats.denied_view),
        ];
        let help = "What was refused because permissions do not allow it";
        to.counters("denied", help, "what", &denied)?;
        let help = "Messages refused because their publisher had reached its rate";
        to.counter("rate_limited", help, stats.denied_rate)?;
        let policy = self.node.policies().and_then(|all| all.newest());
        let help = "The version of the cluster's policy, or 0 if the node knows none";
        let version = policy.map_or(0, |policy| policy.version());
        to.gauge("policy_version", help, version)?;
        to.gauge("kept_messages", "Messages that are kept now", stats.kept)?;
        let help = "Kept messages of other nodes for which this node had no room";
        to.counter("kept_refused", help, stats.kept_refused)?;
        let history = self.node.history_stats();
        to.gauge(
            "history_messages",
            "Messages in the history of topics",
            history.messages,
        )?;
        let help = "The bytes that the history counts against its limit";
        to.gauge("history_bytes", help, history.bytes)?;
        let help = "Messages that have left the history before their time, because it was full";
        to.counter("history_evicted", help, history.evicted)?;
        let jobs = self.node.job_stats();
        to.jobs(&jobs)?;
        to.backlogs(&jobs.backlogs, self.metrics.topics_max.get())?;
        let help = "Unfinished jobs of this node that have no second copy on a reachable node";
        to.gauge("jobs_lacking_copies", help, jobs_lacking_copies(&self.node))?;
        let help = "Spans that did not reach the collector";
        to.counter("spans_dropped", help, stats.spans_dropped)?;
        if self.metrics.has_names() {
            let usage = self.node.usage();
            let topics = usage.topics.iter().map(|((scope, topic), counts)| {
                let labels = [("scope", scope.as_str()), ("topic", topic.as_str())];
                (labels, counts)
            });
            to.usage("topic", topics.take(self.metrics.topics_max.get()))?;
            let identities = usage.identities.iter();
            let identities = identities.take(self.metrics.identities_max.get());
            let rows = identities.map(|(name, counts)| ([("identity", name.as_str())], counts));
            to.usage("identity", rows)?;
        }
        let help = "Clients and callers that did not show who they are";
        let failures = self.identities.failures();
        to.counter("authentication_failures", help, failures)?;
        to.tokens(self.identities.logins())?;

        let again = [
            ("sent", stats.assured_repeated),
            ("received", stats.assured_known),
        ];
        let help =
            "Assured messages sent to a peer again, and received again and not delivered again";
        to.counters("assured_repeats", help, "at", &again)?;

        let help = "Links to peers that came up, and that ended";
        let opened_closed = [
            ("opened", transport.links_opened),
            ("closed", transport.links_closed),
        ];
        to.counters("link_changes", help, "change", &opened_closed)?;
        let incoming = [
            ("admitted", transport.handshakes_admitted),
            ("retried", transport.handshakes_retried),
            ("ignored", transport.handshakes_ignored),
        ];
        let help = "Handshakes that others asked for: begun, to be asked for again with a proof \
            of address, or without a place";
        to.counters("incoming_handshakes", help, "answer", &incoming)?;
        let failures = [
            ("refused", transport.handshakes_refused),
            ("dial_failed", transport.dials_failed),
        ];
        let help = "Attempts at a link that failed: one side refused the other, or none answered";
        to.counters("handshake_failures", help, "reason", &failures)?;
        let help = "Attempts at a link after an earlier one failed or was lost";
        to.counter("redials", help, transport.redials)?;
        let help = "Links closed because the peer broke the protocol";
        to.counter("link_violations", help, transport.violations)?;
        let frames = [
            ("out", transport.frames_sent),
            ("in", transport.frames_received),
        ];
        let help = "Frames with broadcasts on links";
        to.counters("link_frames", help, "direction", &frames)?;
        let bytes = [
            ("out", transport.frame_bytes_sent),
            ("in", transport.frame_bytes_received),
        ];
        to.counters("link_bytes", "Bytes of these frames", "direction", &bytes)?;
        let relayed = [
            ("forwarded", transport.relay_bytes_forwarded),
            ("dropped", transport.relay_bytes_dropped),
        ];
        let help =
            "Bytes that peers sent to each other through this node; they repeat dropped ones";
        to.counters("relay_bytes", help, "outcome", &relayed)?;

        let messages = [
            ("out", membership.messages_out),
            ("in", membership.messages_in),
        ];
        to.counters("gossip_messages", "Gossip messages", "direction", &messages)?;
        let bytes = [("out", membership.bytes_out), ("in", membership.bytes_in)];
        let help = "Bytes of gossip messages";
        to.counters("gossip_bytes", help, "direction", &bytes)?;
        let dropped = [
            ("queue", membership.messages_dropped),
            ("transport", transport.gossip_dropped),
        ];
        let help = "Gossip messages dropped before or in the transport; gossip repeats itself";
        to.counters("gossip_dropped", help, "at", &dropped)?;
        let faults = GossipFault::ALL.map(|fault| (fault.name(), membership.faults.of(fault)));
        let malformed = [&faults[..], &[("value", membership.values_malformed)]].concat();
        let help = "What came by gossip and was not taken, by what was wrong with it";
        to.counters("gossip_malformed", help, "what", &malformed)?;
        let help = "Changes that were told to peers at once";
        to.counter("gossip_eager_rounds", help, membership.eager_rounds)?;
        let accounts = self.node.accounts();
        to.limits(&self.node.reached_limits(), &accounts.shortages())?;
        to.accounts(accounts)?;

        let LostLines { limited, unwritten } = LostLines::now();
        let lost = [("limited", limited), ("unwritten", unwritten)];
        let help = "Lines of the log left out as too many of a kind, or that could not be written";
        to.counters("log_lines_lost", help, "reason", &lost)
    }
}

struct Writer<'a>(DescriptorEncoder<'a>);

impl Writer<'_> {
    fn metric(
        &mut self,
        name: &str,
        help: &str,
        unit: Option<&Unit>,
        metric: &impl EncodeMetric,
    ) -> fmt::Result {
        let kind = metric.metric_type();
        metric.encode(self.0.encode_descriptor(name, help, unit, kind)?)
    }

    fn certificate(&mut self, state: &HttpState) -> fmt::Result {
        if let Some(certificate) = state.node.certificate() {
            let help = "When the node's certificate runs out, since the Unix epoch";
            self.time("certificate_expiry", help, certificate.not_after())?;
        }
        if let Some(certificate) = state.gateway.as_ref().and_then(Gateway::certificate) {
            let help =
                "When the certificate that the node shows to clients expires, since the Unix epoch";
            self.time("client_certificate_expiry", help, certificate.not_after())?;
        }
        let help = "1 if the node could not load its changed settings or certificates, otherwise 0";
        self.gauge("reload_failing", help, !state.reloads.failed().is_empty())?;
        if let Some(renewal) = state.certificate.renewal() {
            let help = "1 if the last attempt to renew the node's certificate failed, otherwise 0";
            self.gauge(
                "certificate_renewal_failing",
                help,
                renewal.problem.is_some(),
            )?;
        }
        if let Some(authority) = state.certificate.authority() {
            let help = "When the certificate of the node's authority expires, since the Unix epoch";
            self.time(
                "authority_expiry",
                help,
                Duration::from_secs(authority.not_after_unix),
            )?;
        }
        Ok(())
    }

    fn tokens(&mut self, logins: &Logins) -> fmt::Result {
        let sets = logins.faulty_key_sets();
        let failing = sets.iter().filter(|set| set.is_failing());
        let help = "Token keys whose key set cannot be fetched, or has no usable key";
        self.gauge("key_sets_failing", help, failing.count())?;
        let unreadable = sets.iter().flat_map(|set| &set.unreadable_keys);
        let help = "Keys for signatures in key sets that the node cannot read";
        self.gauge("key_set_unreadable_keys", help, unreadable.count())?;
        let help = "Revocations of users and logins that the node holds";
        self.gauge("token_revocations", help, logins.revocations().count())
    }

    fn limits(&mut self, reached: &[ReachedLimit], shortages: &[Shortage]) -> fmt::Result {
        let help = "1 if this node has reached the limit in the last five minutes, or a peer has \
                    refused something of this node because of it";
        let mut series = BTreeMap::new();
        for limit in MembershipLimit::ALL {
            for (by, is_peer) in [("self", false), ("peer", true)] {
                let is_case =
                    |it: &ReachedLimit| it.limit == limit && it.refused_by.is_some() == is_peer;
                series.insert((limit.name(), by), (reached.iter().any(is_case), None));
            }
        }
        for resource in Resource::ALL {
            let case = series.entry((resource.name(), "self")).or_default();
            if let Some(shortage) = shortages
                .iter()
                .find(|shortage| shortage.resource == *resource)
            {
                *case = (true, shortage.identity());
            }
        }
        let rows = series
            .into_iter()
            .map(|((limit, by), (is_reached, identity))| {
                let mut labels = vec![("limit", limit), ("by", by)];
                labels.extend(identity.map(|name| ("identity", name)));
                (labels, i64::from(is_reached))
            });
        self.gauges("limit_reached", help, None, rows)
    }

    fn accounts(&mut self, accounts: &Accounts) -> fmt::Result {
        let help = "Identities, and connections without one, that have a session or make the node hold something";
        self.gauge("accounts", help, accounts.count())?;
        let help = "The amount of each limited resource that all accounts hold together";
        let row = |it: &Resource| ([("limit", it.name())], saturated(accounts.held(*it)));
        self.gauges("charged", help, None, Resource::ALL.iter().map(row))
    }

    fn gauge(&mut self, name: &str, help: &str, value: impl TryInto<i64>) -> fmt::Result {
        self.metric(name, help, None, &ConstGauge::new(saturated(value)))
    }

    fn time(&mut self, name: &str, help: &str, unix: Duration) -> fmt::Result {
        let gauge = ConstGauge::new(unix.as_secs_f64());
        self.metric(name, help, Some(&Unit::Seconds), &gauge)
    }

    fn counter(&mut self, name: &str, help: &str, value: u64) -> fmt::Result {
        self.metric(name, help, None, &ConstCounter::new(value))
    }

    fn histogram(
        &mut self,
        name: &str,
        help: &str,
        unit: Option<&Unit>,
        values: &Distribution,
    ) -> fmt::Result {
        let kind = MetricType::Histogram;
        let mut metric = self.0.encode_descriptor(name, help, unit, kind)?;
        let count = values.buckets.iter().map(|(_, count)| count).sum();
        metric.encode_histogram::<NoLabelSet>(values.sum, count, &values.buckets, None)
    }

    fn link_paths(&mut self, links: &[LinkInfo]) -> fmt::Result {
        let mut counts = BTreeMap::from([(LinkPath::Direct.to_string(), 0_i64)]);
        for up in links.iter().filter_map(|link| link.up.as_ref()) {
            *counts.entry(up.path.to_string()).or_default() += 1;
        }
        let rows = counts.into_iter().map(|(path, n)| ([("path", path)], n));
        self.gauges("link_paths", "Links that are up, by path", None, rows)
    }

    fn jobs(&mut self, stats: &JobStats) -> fmt::Result {
        let help = "Jobs that this node owns, by state";
        let row = |state: JobState| ([("state", state.name())], saturated(stats.owned.of(state)));
        self.gauges("jobs", help, None, JobState::ALL.map(row))?;
        let help = "Waiting jobs of this node that a worker could get now";
        self.gauge("jobs_ready", help, stats.ready)?;
        let help = "Waiting jobs of this node that are not due yet, including schedules";
        let waiting = stats.owned.of(JobState::Waiting);
        self.gauge("jobs_delayed", help, waiting.saturating_sub(stats.ready))?;
        let help = "Jobs of other nodes of which this node has a copy";
        self.gauge("job_copies", help, stats.copies)?;
        let help = "Bytes of the jobs and copies that this node stores";
        self.gauge("job_store_bytes", help, stats.bytes)?;
        let help =
            "1 if the disk is full, or the job store cannot be opened or has stalled, otherwise 0";
        self.gauge("job_store_failing", help, stats.is_store_failing)?;
        let help = "1 if the job store is damaged and needs a repair, otherwise 0";
        self.gauge("job_store_damaged", help, stats.is_store_damaged)?;
        self.gauge("job_workers", "Workers on this node", stats.workers)?;

        let help = "Jobs that were submitted and stored on this node";
        self.counter("jobs_submitted", help, stats.submitted)?;
        let help = "Submissions refused because the job store was full or had failed";
        self.counter("jobs_refused", help, stats.refused)?;
        let ends = JobState::ALL.into_iter().filter(|state| state.has_ended());
        let ended = ends
            .clone()
            .map(|state| ([("state", state.name())], stats.ended.of(state)));
        let help = "Jobs that ended while this node owned them, by state";
        self.family("jobs_ended", help, ended)?;
        let runs = ends.map(|state| ([("outcome", state.name())], stats.runs_ended.of(state)));
        let skipped = ([("outcome", "skipped")], stats.runs_skipped);
        let help = "Runs of this node's schedules that ended or were skipped";
        self.family("schedule_runs", help, runs.chain([skipped]))?;
        let help = "Attempts that failed or lost their worker, after which the job waited again";
        self.counter("jobs_retried", help, stats.retried)?;
        let help = "Jobs that this node took over from an owner that was gone";
        self.counter("jobs_taken_over", help, stats.taken_over)?;
        let help = "Ended jobs that were forgotten early, to make room for new ones";
        self.counter("jobs_evicted", help, stats.evicted)
    }

    fn backlogs(&mut self, backlogs: &[TopicBacklog], topics_max: usize) -> fmt::Result {
        // The age is computed here, so that it also grows while the scheduler is stuck.
        let now = SystemNet.unix_time();
        let age = |backlog: &TopicBacklog| now.saturating_sub(backlog.oldest_ready);
        let help = "How long the oldest ready job of this node has waited for a worker, or 0";
        let oldest = backlogs.iter().map(age).max().unwrap_or_default();
        self.time("jobs_oldest_ready", help, oldest)?;
        if topics_max == 0 {
            return Ok(());
        }
        let named = backlogs.iter().take(topics_max).map(|backlog| {
            let (scope, topic) = (backlog.scope.as_str(), backlog.topic.as_str());
            ([("scope", scope), ("topic", topic)], backlog)
        });
        let help = "Ready jobs of this node, for the topics with the oldest and the most";
        let ready = named.clone().map(|(labels, it)| (labels, it.ready as f64));
        self.gauges("topic_jobs_ready", help, None, ready)?;
        let help = "How long the oldest ready job of each such topic has waited for a worker";
        let ages = named.map(|(labels, it)| (labels, age(it).as_secs_f64()));
        self.gauges("topic_jobs_oldest_ready", help, Some(&Unit::Seconds), ages)
    }

    fn gauges(
        &mut self,
        name: &str,
        help: &str,
        unit: Option<&Unit>,
        rows: impl IntoIterator<Item = (impl EncodeLabelSet, impl EncodeGaugeValue)>,
    ) -> fmt::Result {
        let kind = MetricType::Gauge;
        let mut family = self.0.encode_descriptor(name, help, unit, kind)?;
        for (labels, value) in rows {
            ConstGauge::new(value).encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }

    /// Writes the messages and bytes that were published, by topic or by identity.
    fn usage<'a, const LABELS: usize>(
        &mut self,
        by: &str,
        rows: impl Iterator<Item = ([(&'a str, &'a str); LABELS], &'a Published)> + Clone,
    ) -> fmt::Result {
        let help = |what| format!("The {what} published on this node, for each busy {by}");
        let messages = rows.clone().map(|(labels, all)| (labels, all.messages));
        self.family(&format!("{by}_messages"), &help("messages"), messages)?;
        let bytes = rows.map(|(labels, all)| (labels, all.bytes));
        self.family(&format!("{by}_bytes"), &help("bytes"), bytes)
    }

    fn counters(&mut self, name: &str, help: &str, by: &str, rows: &[(&str, u64)]) -> fmt::Result {
        let rows = rows.iter().map(|&(label, count)| ([(by, label)], count));
        self.family(name, help, rows)
    }

    fn family<'a, const LABELS: usize>(
        &mut self,
        name: &str,
        help: &str,
        mut rows: impl Iterator<Item = ([(&'a str, &'a str); LABELS], u64)>,
    ) -> fmt::Result {
        let kind = MetricType::Counter;
        let mut family = self.0.encode_descriptor(name, help, None, kind)?;
        rows.try_for_each(|(labels, n)| ConstCounter::new(n).encode(family.encode_family(&labels)?))
    }
}

fn saturated(value: impl TryInto<i64>) -> i64 {
    value.try_into().unwrap_or(i64::MAX)
}
