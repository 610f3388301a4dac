//! Follows the calls of an agent, to know which subscriptions to restore on its next node, and where they continue.
//!
//! A *place* is the agent's cursor in the history of one topic or pattern. It advances only with a result of
//! `receive` that goes to the host, so messages that were waiting in a lost inbox are replayed.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tidings::Pattern;
use tidings::history::Start;
use tidings_servers::api::{AttachEvent, HistoryPlaces};

/// The node's limit on subscriptions bounds both maps.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Subscriptions {
    /// The other arguments of `subscribe` for each pattern.
    options: BTreeMap<Pattern, Value>,
    /// The agent's own topic may have a place without options, because the node subscribes to it.
    pub(super) places: HistoryPlaces,
}

/// The subscriptions that a node could not continue at their saved places, each with the place at
/// which it began instead.
pub(super) type Restarted = BTreeMap<Pattern, Option<String>>;

impl Subscriptions {
    /// Returns the arguments of the calls that restore the subscriptions.
    pub(super) fn calls(&self) -> impl Iterator<Item = Value> {
        self.options.iter().map(|(pattern, options)| {
            json!({
                "topics": [pattern],
                "queue": options["queue"],
                "metadata": options["metadata"],
                "cursor": self.places.get(pattern),
            })
        })
    }

    /// Records the places at which the restored subscriptions begin. A restarted one keeps its earlier place until the
    /// model is told, so that the next node or process can still catch up.
    pub(super) fn record_restored(&mut self, begun: HistoryPlaces) -> Restarted {
        for (pattern, place) in self.places.extract_if(.., |_, place| !is_cursor(place)) {
            if place == AttachEvent::LAPSED && !begun.contains_key(&pattern) {
                self.options.remove(&pattern);
            }
        }
        let restarted = self
            .places
            .iter()
            .filter(|(pattern, place)| begun.get(*pattern) != Some(*place))
            .map(|(pattern, _)| (pattern.clone(), begun.get(pattern).cloned()))
            .collect();
        self.record_beginnings(begun);
        restarted
    }

    /// Records a result of `receive` that has these places, and that tells the model of the restarted subscriptions.
    pub(super) fn record_received(&mut self, restarted: Restarted, passed: HistoryPlaces) {
        for (pattern, begun) in restarted {
            if self.places.remove(&pattern).is_some() {
                self.places.extend(begun.map(|place| (pattern, place)));
            }
        }
        self.places.extend(passed);
    }

    /// Moves the present subscriptions back to these places.
    pub(super) fn return_to(&mut self, earlier: &HistoryPlaces) {
        for (pattern, place) in &mut self.places {
            if let Some(earlier) = earlier.get(pattern) {
                place.clone_from(earlier);
            }
        }
    }

    /// Records a successful call of `subscribe`.
    pub(super) fn record_subscribed(&mut self, arguments: &Value, begun: HistoryPlaces) {
        let options = json!({ "queue": arguments["queue"], "metadata": arguments["metadata"] });
        for pattern in patterns_of(arguments) {
            // Queue groups do not follow the history.
            if !options["queue"].is_null() {
                self.places.remove(&pattern);
            }
            self.options.insert(pattern, options.clone());
        }
        self.record_beginnings(begun);
    }

    /// Records a successful call of `unsubscribe`.
    pub(super) fn record_unsubscribed(&mut self, arguments: &Value) {
        for pattern in patterns_of(arguments) {
            self.options.remove(&pattern);
            self.places.remove(&pattern);
        }
    }

    /// Returns the subscriptions to save for the next process. A subscription without a history is
    /// marked as lapsed, and is restored only if its topic has a history by then.
    pub(super) fn lasting(&self) -> Self {
        let mut lasting = self.clone();
        let Self { options, places } = &mut lasting;
        options.retain(|pattern, _| places.contains_key(pattern));
        places.retain(|pattern, place| is_cursor(place) || options.contains_key(pattern));
        for place in places.values_mut().filter(|place| !is_cursor(place)) {
            AttachEvent::LAPSED.clone_into(place);
        }
        lasting
    }

    /// Records starting places only for patterns that have no place yet. A repeated `subscribe`
    /// reports its original place again, which must not move the cursor back.
    fn record_beginnings(&mut self, begun: HistoryPlaces) {
        for (pattern, place) in begun {
            self.places.entry(pattern).or_insert(place);
        }
    }
}

fn is_cursor(place: &str) -> bool {
    matches!(place.parse(), Ok(Start::After(_)))
}

fn patterns_of(arguments: &Value) -> impl Iterator<Item = Pattern> {
    let topics = arguments.get("topics").unwrap_or(&arguments["topic"]);
    let topics = topics
        .as_array()
        .map_or(std::slice::from_ref(topics), Vec::as_slice);
    topics
        .iter()
        .filter_map(|topic| topic.as_str()?.parse().ok())
}
