//! Metrics by topic and identity.

use super::certificates::metric;
use super::process::Node;

#[tokio::test]
async fn only_the_busiest_topics_have_metrics_and_their_names_stay_text() {
    let node = Node::start_with(&[
        ("TIDINGS_METRICS__TOPICS_MAX", "2"),
        ("TIDINGS_METRICS__IDENTITIES_MAX", "1"),
    ]);
    for (topic, count) in [("quiet", "1"), ("busy", "500"), (r#"a"}\b"#, "2")] {
        node.publish(&[topic, "four", "--count", count]);
    }
    let of = |name, topic| {
        metric(
            &node,
            &format!(r#"tidings_topic_{name}_total{{scope="default",topic="{topic}"}}"#),
        )
    };
    assert_eq!(
        [of("messages", "busy"), of("bytes", r#"a\"}\\b"#)],
        [500.0, 8.0]
    );
    assert_eq!(
        metric(&node, r#"tidings_identity_messages_total{identity=""}"#),
        503.0
    );
    let all = crate::http_get(format!("http://{}/metrics", node.http))
        .await
        .unwrap();
    assert!(!all.text().await.unwrap().contains("quiet"));
}
