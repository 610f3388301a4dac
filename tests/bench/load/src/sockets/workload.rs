use crate::library::job::DELIVERIES_IN_FLIGHT_MAX;
use crate::link::scenario::Scenario;

/// A workload: its publishers and subscribers, their nodes and their behaviour.
#[derive(Debug, Clone)]
pub(crate) struct Workload {
    pub(crate) name: String,
    /// The number of nodes: 1 or 2.
    pub(crate) nodes: usize,
    /// The size of each payload.
    pub(crate) payload_bytes: usize,
    pub(crate) publishers: Vec<Place>,
    pub(crate) subscribers: Vec<Subscriber>,
    /// The number of idle clients on the first node. Each has one subscription, to an unused topic.
    pub(crate) idle: usize,
    pub(crate) pattern: Pattern,
    /// Without a bound, publishers wait only for their node.
    pub(crate) backlog: Option<Backlog>,
    /// The emulated link between the two nodes. Without one, they use loopback.
    pub(crate) link: Option<Scenario>,
}

/// A bound on how far the publishers together run ahead of the subscribers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Backlog {
    /// The number of subscribers that get each message.
    pub(crate) subscribers: u64,
    pub(crate) deliveries_max: u64,
}

/// How messages are spread over the subscribers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pattern {
    /// Each subscriber gets all messages of its topic.
    Topics,
    /// The same, but successive messages differ in their reply subjects, so they form no batch.
    Unbatched,
    /// Many subscribers get all messages of the only publisher, which bounds its backlog.
    FanOut,
    /// One of the subscribers gets each message.
    QueueGroup,
    /// Each message has a random one of a thousand topics, and each subscriber an equal part of these.
    Scattered { has_headers: bool },
}

/// The node of a client, counted from 0, and its topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) node: usize,
    pub(crate) topic: String,
}

#[derive(Debug, Clone)]
pub(crate) struct Subscriber {
    pub(crate) place: Place,
    pub(crate) pace: Pace,
}

/// How fast a subscriber reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pace {
    /// As fast as it can.
    Full,
    /// This many bytes a second while there is load, and then as fast as it can.
    BytesPerSecond(usize),
    /// Nothing from the beginning of the load until its end, and then everything that is left.
    Stops,
}

/// The names and sizes of payloads.
const SIZES: [(&str, usize); 3] = [("64", 64), ("1k", 1 << 10), ("64k", 64 << 10)];
const SLOW_BYTES_PER_SECOND: usize = 1 << 20;
const IDLE_CLIENTS: usize = 2_000;

impl Workload {
    /// Returns all workloads on loopback.
    pub(crate) fn all() -> Vec<Self> {
        let mut all = Vec::new();
        for remote in [false, true] {
            let prefix = if remote { "remote-" } else { "" };
            // Publishers use the first node, subscribers the last.
            let to = usize::from(remote);
            for (size, bytes) in SIZES {
                let mut workload = Self::new(format!("{prefix}one-to-one-{size}"), to + 1, bytes);
                workload.pair(0, to, "load");
                all.push(workload);
            }
            for (size, bytes) in SIZES {
                let mut workload = Self::new(format!("{prefix}four-to-four-{size}"), to + 1, bytes);
                (0..4).for_each(|n| workload.pair(0, to, &format!("load.{n}")));
                all.push(workload);
            }
            for (size, bytes) in SIZES {
                let mut workload = Self::new(format!("{prefix}four-to-all-{size}"), to + 1, bytes);
                (0..4).for_each(|_| workload.pair(0, to, "load"));
                all.push(workload);
            }
        }
        for (size, bytes) in SIZES {
            let mut workload = Self::new(format!("both-ways-{size}"), 2, bytes);
            workload.pair(0, 1, "load.there");
            workload.pair(1, 0, "load.back");
            all.push(workload);
        }
        let mut flood = Self::new("remote-flood-64k".to_owned(), 2, 64 << 10);
        flood.pair(0, 1, "load");
        (0..3).for_each(|_| flood.publishers.push(Place::at(0, "load")));
        all.push(flood);
        for (prefix, to) in [("", 0), ("remote-", 1)] {
            let mut slow = Self::new(format!("{prefix}slow-subscriber-1k"), to + 1, 1 << 10);
            slow.pair(0, to, "load");
            slow.listen(to, "load", Pace::BytesPerSecond(SLOW_BYTES_PER_SECOND));
            all.push(slow);
            let mut stuck = Self::new(format!("{prefix}stuck-subscriber-1k"), to + 1, 1 << 10);
            stuck.pair(0, to, "load");
            stuck.listen(to, "load", Pace::Full);
            stuck.listen(to, "load", Pace::Stops);
            all.push(stuck);
        }
        for (name, to, subscribers, pattern) in [
            ("unbatched-64", 0, 1, Pattern::Unbatched),
            ("remote-unbatched-64", 1, 1, Pattern::Unbatched),
            ("fan-out-10", 0, 10, Pattern::FanOut),
            ("fan-out-100", 0, 100, Pattern::FanOut),
            ("remote-queue-group-64", 1, 4, Pattern::QueueGroup),
        ] {
            let mut workload = Self::new(name.to_owned(), to + 1, 64);
            workload.publishers.push(Place::at(0, "load"));
            (0..subscribers).for_each(|_| workload.listen(to, "load", Pace::Full));
            let backlog = Backlog {
                subscribers,
                deliveries_max: DELIVERIES_IN_FLIGHT_MAX,
            };
            all.push(Self {
                pattern,
                backlog: (pattern == Pattern::FanOut).then_some(backlog),
                ..workload
            });
        }
        let mut idle = Self::new("idle-clients".to_owned(), 1, 64);
        idle.idle = IDLE_CLIENTS;
        all.push(idle);
        all
    }

    /// Returns a flood of 1 KiB messages across a link. Each publisher has a topic and a subscriber
    /// of its own, and together they stay at most `backlog_mib` ahead.
    pub(crate) fn across(name: &str, link: Scenario, publishers: usize, backlog_mib: u64) -> Self {
        let mut workload = Self::new(name.to_owned(), 2, 1 << 10);
        (0..publishers).for_each(|n| workload.pair(0, 1, &format!("load.{n}")));
        workload.backlog = Some(Backlog {
            subscribers: 1,
            deliveries_max: backlog_mib << 10,
        });
        workload.link = Some(link);
        workload
    }

    /// Returns a flood over many topics, from some publishers on the first node to as many
    /// subscribers on the last.
    pub(crate) fn scattered(
        name: String,
        nodes: usize,
        pairs: usize,
        (payload_bytes, has_headers): (usize, bool),
    ) -> Self {
        let mut workload = Self::new(name, nodes, payload_bytes);
        (0..pairs).for_each(|_| workload.pair(0, nodes - 1, "agent.*.out"));
        workload.pattern = Pattern::Scattered { has_headers };
        workload
    }

    /// Returns the numbers of the publishers on this topic.
    pub(crate) fn publishers_of(&self, topic: &str) -> Vec<u32> {
        let here = self.publishers.iter().zip(0..);
        here.filter(|(place, _)| place.topic == topic)
            .map(|(_, number)| number)
            .collect()
    }

    fn new(name: String, nodes: usize, payload_bytes: usize) -> Self {
        Self {
            name,
            nodes,
            payload_bytes,
            publishers: Vec::new(),
            subscribers: Vec::new(),
            idle: 0,
            pattern: Pattern::Topics,
            backlog: None,
            link: None,
        }
    }

    fn pair(&mut self, from: usize, to: usize, topic: &str) {
        self.publishers.push(Place::at(from, topic));
        self.listen(to, topic, Pace::Full);
    }

    fn listen(&mut self, node: usize, topic: &str, pace: Pace) {
        self.subscribers.push(Subscriber {
            place: Place::at(node, topic),
            pace,
        });
    }
}

impl Place {
    /// Creates a place at a node, with a topic.
    pub(crate) fn at(node: usize, topic: &str) -> Self {
        Self {
            node,
            topic: topic.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::sockets::stamp::Stamp;

    use super::*;

    #[test]
    fn every_publisher_has_a_subscriber_and_every_client_an_existing_node() {
        for workload in Workload::all() {
            assert!(workload.payload_bytes >= Stamp::BYTES);
            let places = workload.subscribers.iter().map(|s| &s.place);
            for place in places.clone().chain(&workload.publishers) {
                assert!(place.node < workload.nodes, "{}", workload.name);
            }
            for subscriber in &workload.subscribers {
                assert!(!workload.publishers_of(&subscriber.place.topic).is_empty());
            }
            for publisher in &workload.publishers {
                assert!(places.clone().any(|place| place.topic == publisher.topic));
            }
        }
    }
}
