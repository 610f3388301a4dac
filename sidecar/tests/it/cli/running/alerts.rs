//! The metrics that show a stuck queue, and the manual's alerting rules. `tests/alerts/run` checks their syntax.

use std::collections::BTreeMap;

use serde_json::Value;
use tokio::runtime::Builder;

use crate::cli::process::{Node, path, printed, until};

const RULES: &str = include_str!("../../../../../docs/operations/alerts.yaml");
const REFERENCE: &str = include_str!("../../../../../docs/reference/metrics.md");

/// Returns the value of each series.
pub(super) fn metrics(node: &Node) -> BTreeMap<String, f64> {
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let scrape = async {
        let answer = crate::http_get(format!("http://{}/metrics", node.http)).await?;
        answer.text().await
    };
    let text = runtime.block_on(scrape).unwrap();
    let samples = text.lines().filter(|line| !line.starts_with('#'));
    let samples = samples.map(|line| line.rsplit_once(' ').unwrap());
    samples
        .map(|(series, value)| (series.into(), value.parse().unwrap()))
        .collect()
}

#[test]
fn metrics_name_the_oldest_and_the_largest_backlog_also_after_a_restart() {
    let root = tempfile::tempdir().unwrap();
    let data = path(&root, "data");
    let start = || {
        let limit = ("TIDINGS_METRICS__TOPICS_MAX", "2");
        Node::start_with(&[limit, ("TIDINGS_DATA_DIR", &data)])
    };
    let job = |node: &Node, words: &str| {
        let words: Vec<_> = words.split(' ').collect();
        printed(&[&["job"], &words[..], &["--server", &node.client]].concat());
    };
    let series =
        |name, topic| format!("tidings_topic_jobs_{name}{{scope=\"default\",topic=\"{topic}\"}}");
    let shows = |node: &Node, expected: [(&'static str, f64); 2]| {
        let expected = expected.map(|(topic, jobs)| (series("ready", topic), jobs));
        until("the backlogs", || {
            let mut shown = metrics(node);
            shown.retain(|series, _| series.starts_with("tidings_topic_jobs_ready"));
            shown == BTreeMap::from(expected.clone())
        });
    };
    let node = start();
    job(&node, "submit later x --after=1h");
    assert!(metrics(&node)["tidings_jobs_oldest_ready_seconds"] <= 0.0);
    for words in [
        "old x",
        "small x",
        "large x",
        "large x",
        "large x --serial=a",
        "large x --serial=a",
    ] {
        job(&node, &format!("submit {words}"));
    }
    shows(&node, [("old", 1.0), ("large", 3.0)]);
    drop(node);

    let node = start();
    shows(&node, [("old", 1.0), ("large", 3.0)]);
    let shown = metrics(&node);
    let [old, large] = ["old", "large"].map(|topic| shown[&series("oldest_ready_seconds", topic)]);
    assert!(0.0 < large && large < old && old < 3_600.0, "{large} {old}");
    assert!(shown["tidings_jobs_oldest_ready_seconds"] >= old);
    job(&node, "work old --count=1");
    job(&node, "work large --count=1");
    shows(&node, [("small", 1.0), ("large", 2.0)]);
}

/// Prometheus accepts a rule with a misspelled metric, which then never fires.
#[test]
fn alerting_rules_use_only_metrics_and_labels_that_a_node_has() {
    let shown = metrics(&Node::start(&[]));
    let rules: Value = serde_norway::from_str(RULES).unwrap();
    let groups = rules["groups"].as_array().unwrap().iter();
    for rule in groups.flat_map(|group| group["rules"].as_array().unwrap()) {
        let expression = rule["expr"].as_str().unwrap();
        for (start, _) in expression.match_indices("tidings_") {
            let rest = &expression[start..];
            let end = rest.find(|char: char| !char.is_ascii_lowercase() && char != '_');
            let (name, rest) = rest.split_at(end.unwrap_or(rest.len()));
            let mut of_name = shown
                .keys()
                .filter(|series| series.split('{').next() == Some(name));
            if of_name.clone().next().is_none() {
                // It needs a certificate or a setting.
                let ends = ['`', '{'].map(|end| format!("`{name}{end}"));
                assert!(ends.iter().any(|name| REFERENCE.contains(name)), "{name}");
            } else if let Some(selector) = rest.strip_prefix('{') {
                let label = selector.split(['=', '!']).next().unwrap();
                let mut values = selector.split('"').nth(1).unwrap().split('|');
                let is_shown = |value| {
                    let pair = format!("{label}=\"{value}\"");
                    of_name.clone().any(|series| series.contains(&pair))
                };
                assert!(values.all(is_shown), "{expression}: {:?}", of_name.next());
            }
        }
    }
}
