use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{anyhow, bail};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tidings::changes::{Position, Recalled};
use tidings::view::Incarnation;
use tidings::{Message, NodeId, Pattern, Session, Topic};

/// A client's request for changes at an MCP server that it may have missed.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "struct Changed")]
struct MissedChangesRequest {
    /// The name of the server.
    server: String,
    /// The number of the last change that the client knows, by node and
    /// incarnation (`n1 7`). Empty for a client that has just started:
    /// it has missed nothing and asks only for the current numbers.
    #[serde(default)]
    known: BTreeMap<String, i64>,
    /// The nodes with a gap of unknown size, as reported to the client.
    #[serde(default)]
    suspect: BTreeSet<NodeId>,
    /// Whether the client no longer waits for nodes that cannot be reached.
    #[serde(default)]
    give_up: bool,
}

/// The combined answers of all nodes.
#[derive(Debug, Default, Serialize)]
pub(super) struct Answer {
    changes: Vec<Change>,
    /// The size of all changes so far, including those that did not fit.
    #[serde(skip)]
    bytes: usize,
    /// Whether anything may have changed, so that the client has to assume that everything has.
    all: bool,
    known: BTreeMap<String, i64>,
    /// Whether an unreachable node may come back with changes.
    missing: bool,
    /// Whether a live node did not answer in time.
    silent: bool,
}

#[derive(Debug, Serialize)]
struct Change {
    topic: Topic,
    params: Box<RawValue>,
}

/// Reads a client's request, asks all live nodes and gathers their answers. Returns a readable
/// error if it is malformed or the session may not subscribe to these changes.
pub(super) fn ask(
    payload: &[u8],
    session: &Session,
) -> anyhow::Result<impl Future<Output = Answer> + Send + use<>> {
    let asked: MissedChangesRequest = serde_json::from_slice(payload).map_err(|error| {
        anyhow!("the payload is not {{\"server\":\"…\",\"known\":{{…}}}}: {error}")
    })?;
    let server: tidings_mcp::ServerName = asked.server.parse()?;
    let topic = Topic::parse(&format!("mcp.{server}"))?;
    session.may_listen(&Pattern::parse(&format!("{topic}.>"))?)?;
    if asked.known.len() > KNOWN_MAX {
        bail!("`known` has more than {KNOWN_MAX} runs of nodes");
    }
    let mut position = Position::default();
    for (run, number) in &asked.known {
        let Some((node, incarnation)) = read(run) else {
            bail!("{run:?} is not the name of a node and its run, as in \"n1 7\"");
        };
        position.advance(&node, incarnation, u64::try_from(*number).unwrap_or(0));
    }
    let since = (!asked.known.is_empty()).then_some(&position);
    let mut recall = session.recall(&topic, since, LIMIT);
    Ok(async move {
        let mut answer = Answer::default();
        while let Some(recalled) = recall.next().await {
            asked.add_recalled(recalled, &mut answer);
        }
        answer
    })
}

impl MissedChangesRequest {
    fn add_recalled(&self, recalled: Recalled, answer: &mut Answer) {
        match recalled {
            Recalled::Changes {
                node,
                incarnation,
                number,
                messages,
                is_complete,
                ..
            } => {
                answer.all |= !is_complete;
                answer.add(messages);
                let number = i64::try_from(number).unwrap_or(i64::MAX);
                answer.known.insert(format!("{node} {incarnation}"), number);
            }
            Recalled::Left { node, .. } => answer.all |= self.suspect.contains(&node),
            Recalled::Gone { .. } => answer.all = true,
            Recalled::Missing { node, incarnation } => {
                self.missing(format!("{node} {incarnation}"), answer);
            }
            Recalled::Silent { node, incarnation } => {
                let run = format!("{node} {incarnation}");
                // A node that has sent a part of its changes already has a newer number here.
                if let Some(number) = self.known.get(&run) {
                    answer.known.entry(run).or_insert(*number);
                }
                answer.silent = true;
            }
            _ => answer.all = true,
        }
    }

    /// Records an incarnation that cannot be reached. The client waits for it only if it knows its
    /// changes and does not give up. Otherwise the number is -1, so that the client asks for all
    /// changes when the node is back.
    fn missing(&self, run: String, answer: &mut Answer) {
        let number = match self.known.get(&run) {
            Some(number) if *number >= 0 && self.give_up => {
                answer.all = true;
                -1
            }
            Some(number) => *number,
            None => -1,
        };
        answer.missing |= number >= 0;
        answer.known.insert(run, number);
    }
}

impl Answer {
    /// Adds changes while there is room. If they do not
    /// fit, drops all of them and sets `all` instead.
    fn add(&mut self, messages: Vec<Message>) {
        for Message { topic, payload, .. } in messages {
            self.bytes += topic.as_str().len() + payload.len() + CHANGE_BYTES;
            if self.bytes > ANSWER_BYTES_MAX {
                self.changes = Vec::new();
                self.all = true;
                return;
            }
            // A payload that is not JSON is not a change.
            if let Ok(params) = serde_json::from_slice(&payload) {
                self.changes.push(Change { topic, params });
            }
        }
    }
}

/// Reads the name of a node and its incarnation: `n1 7`.
fn read(run: &str) -> Option<(NodeId, Incarnation)> {
    let (node, incarnation) = run.split_once(' ')?;
    let incarnation: u64 = incarnation.parse().ok()?;
    Some((node.parse().ok()?, incarnation.into()))
}

/// How long the nodes may take to answer.
const LIMIT: Duration = Duration::from_secs(5);
/// The number of incarnations that a client may name.
const KNOWN_MAX: usize = 10_000;
/// The maximum size of the changes in an answer, in bytes.
const ANSWER_BYTES_MAX: usize = 512 << 10;
/// The size of a change without its topic and parameters, in bytes.
const CHANGE_BYTES: usize = r#"{"topic":"","params":},"#.len();

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use tidings::{Config, Node, SessionOptions};

    use super::*;

    async fn answer(session: &Session, asked: &Value) -> Value {
        let answer = ask(asked.to_string().as_bytes(), session).unwrap().await;
        serde_json::to_value(answer).unwrap()
    }

    #[tokio::test]
    async fn client_gets_only_changes_that_it_does_not_know() {
        let node = Node::start(Config::default(), None).await.unwrap();
        let (session, _inbox) = node.session(SessionOptions::default()).unwrap();
        let topic = || Topic::parse("mcp.weather.resources.updated").unwrap();
        for uri in ["a", "b", "a"] {
            let params = json!({ "uri": uri }).to_string();
            session.broadcast(Message::new(topic(), params)).unwrap();
        }
        let this_run = format!("{} {}", node.name(), node.incarnation());
        let change = |uri: &str| json!({"topic": topic().as_str(), "params": {"uri": uri}});
        let known = json!({&this_run: 0});
        let all = answer(&session, &json!({"server": "weather", "known": known})).await;
        assert_eq!(all["changes"], json!([change("b"), change("a")]));
        assert_eq!(
            (&all["known"], &all["all"]),
            (&json!({&this_run: 3}), &json!(false))
        );
        let since = json!({"server": "weather", "known": {&this_run: 2}});
        assert_eq!(
            answer(&session, &since).await["changes"],
            json!([change("a")])
        );

        // The earlier incarnation is over, and its changes are lost. Node n9 was never seen here,
        // so it may still come with changes.
        let earlier = format!("{} 1", node.name());
        let known = json!({&this_run: 3, earlier: 5, "n9 7": 4});
        let gone = answer(&session, &json!({"server": "weather", "known": known})).await;
        assert_eq!(gone["known"], json!({&this_run: 3, "n9 7": 4}));
        assert_eq!(
            (&gone["all"], &gone["missing"]),
            (&json!(true), &json!(true))
        );
        let known = json!({"server": "weather", "known": gone["known"], "give_up": true});
        let given_up = answer(&session, &known).await;
        assert_eq!(given_up["known"], json!({&this_run: 3, "n9 7": -1}));
        assert_eq!(
            (&given_up["all"], &given_up["missing"]),
            (&json!(true), &json!(false))
        );
        let again = json!({"server": "weather", "known": given_up["known"], "give_up": true});
        assert_eq!(answer(&session, &again).await["all"], json!(false));
    }

    #[tokio::test]
    async fn new_client_gets_only_the_change_numbers() {
        let node = Node::start(Config::default(), None).await.unwrap();
        let (session, _inbox) = node.session(SessionOptions::default()).unwrap();
        let topic = Topic::parse("mcp.weather.resources.updated").unwrap();
        session.broadcast(Message::new(topic, "{}")).unwrap();
        let this_run = format!("{} {}", node.name(), node.incarnation());
        for asked in [
            json!({"server": "weather"}),
            json!({"server": "weather", "known": {}}),
        ] {
            let told = answer(&session, &asked).await;
            let (changes, all) = (&told["changes"], &told["all"]);
            assert_eq!((changes, all), (&json!([]), &json!(false)));
            assert_eq!(told["known"], json!({&this_run: 1}));
        }
    }

    #[test]
    fn too_many_changes_are_answered_as_all_changed() {
        let mut answer = Answer::default();
        let page = |bytes: usize| {
            let topic = Topic::parse("mcp.weather.resources.updated").unwrap();
            vec![Message::new(topic, "7".repeat(bytes))]
        };
        answer.add(page(ANSWER_BYTES_MAX - 100));
        assert_eq!((answer.changes.len(), answer.all), (1, false));
        for _ in 0..2 {
            answer.add(page(100));
            assert_eq!((answer.changes.len(), answer.all), (0, true));
        }
    }

    #[test]
    fn partial_answer_of_a_silent_node_counts() {
        let asked = r#"{"server": "weather", "known": {"n1 7": 3, "n2 7": 4}}"#;
        let asked: MissedChangesRequest = serde_json::from_str(asked).unwrap();
        let mut answer = Answer::default();
        let (node, incarnation): (NodeId, Incarnation) = ("n1".parse().unwrap(), 7.into());
        let part = Recalled::Changes {
            node: node.clone(),
            incarnation,
            number: 9,
            messages: Vec::new(),
            is_complete: true,
            has_more: true,
        };
        asked.add_recalled(part, &mut answer);
        for node in [node, "n2".parse().unwrap(), "n3".parse().unwrap()] {
            asked.add_recalled(Recalled::Silent { node, incarnation }, &mut answer);
        }
        let known = [("n1 7".to_owned(), 9), ("n2 7".to_owned(), 4)];
        assert_eq!((answer.known, answer.silent), (known.into(), true));
    }

    #[tokio::test]
    async fn invalid_request_for_changes_is_refused_with_a_reason() {
        let node = Node::start(Config::default(), None).await.unwrap();
        let (session, _inbox) = node.session(SessionOptions::default()).unwrap();
        for (asked, why) in [
            ("", "payload"),
            ("{}", "server"),
            (r#"{"server":"a.b"}"#, "server"),
            (r#"{"server":"a","known":{"n1":1}}"#, "its run"),
            (r#"{"server":"a","other":1}"#, "other"),
        ] {
            let refused = ask(asked.as_bytes(), &session).err().unwrap();
            assert!(refused.to_string().contains(why), "{asked}: {refused}");
        }
    }
}
