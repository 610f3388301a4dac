//! Answers the questions of other nodes, or passes them to the features that do.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidings_identity::{Incarnation, NodeId};
use tidings_membership::View;
use tidings_transport::Answering;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use crate::core::questions::{Body, NotUnderstood, NotYet, Yes};
use crate::features::agents::wire::{AgentsQuery, AgentsReply};
use crate::features::calls::wire::{Answer, LongCall, PullPart, PushPart, Query};
use crate::features::claims::wire::{ClaimQuery, ReleaseQuery};
use crate::features::everywhere::barriers::ChangeQuery;
use crate::features::explanation::TopicQuery;
use crate::features::last_values::repair::{HandOver, Offer, PeerOffer, Pull};
use crate::features::mcp_changes::recall::ChangesQuery;
use crate::features::quorum::lessees::Work;
use crate::features::quorum::wire::QuorumQuestion;
use crate::features::streams::serving::StreamQuestion;
use crate::features::streams::wire::{FeedUpdates, StopQuery};
use crate::session::Sessions;

/// A question from another node.
#[derive(Debug)]
pub(super) struct PeerQuestion {
    pub(super) node: NodeId,
    pub(super) incarnation: Incarnation,
    pub(super) question: Bytes,
    pub(super) answering: Answering,
}

/// A node that waits until the routes here include its subscriptions.
struct RoutesQuestion {
    node: NodeId,
    incarnation: Incarnation,
    /// The number of the change that the node waits for.
    change: u64,
    until: Instant,
    answering: Answering,
}

/// A question whose answer takes time on a node with many members or sessions.
enum Search {
    Topic(TopicQuery),
    Agents(AgentsQuery),
}

/// The questions that have no answer yet. The queues need no bounds of their own, because each link
/// allows only a few open questions.
struct OpenQuestions {
    routes: Vec<RoutesQuestion>,
    searches: VecDeque<(Search, Answering)>,
    /// Questions about streams, which another task answers.
    streams: mpsc::UnboundedSender<StreamQuestion>,
}

/// Answers the questions of other nodes, each as soon as there is an answer.
pub(super) async fn answer(
    mut questions: mpsc::UnboundedReceiver<PeerQuestion>,
    sessions: Arc<Sessions>,
    streams: mpsc::UnboundedSender<StreamQuestion>,
) {
    let mut views = sessions.membership.views();
    let mut open = OpenQuestions {
        routes: Vec::new(),
        searches: VecDeque::new(),
        streams,
    };
    let mut rest_until = Instant::now();
    loop {
        let until = open.routes.iter().map(|question| question.until).min();
        let has_searches = !open.searches.is_empty();
        tokio::select! {
            question = questions.recv() => match question {
                Some(question) => open.accept(question, &sessions),
                None => return,
            },
            Ok(()) = views.changed(), if !open.routes.is_empty() => {}
            () = sleep_until(until.unwrap_or(rest_until)), if until.is_some() => {}
            () = sleep_until(rest_until), if has_searches => {
                let Some((search, answering)) = open.searches.pop_front() else { continue };
                let begun = Instant::now();
                answering.answer(search.reply(&sessions));
                rest_until = Instant::now() + search.rest_after(begun.elapsed());
            }
        }
        // A node whose link has closed asks again over the next one.
        open.searches.retain(|(_, answering)| answering.is_wanted());
        open.routes
            .retain(|question| question.answering.is_wanted());
        let view = Arc::clone(&views.borrow_and_update());
        for question in open
            .routes
            .extract_if(.., |question| question.is_met(&view))
        {
            question.answering.answer(Yes.encode());
        }
        let now = Instant::now();
        for question in open.routes.extract_if(.., |question| question.until <= now) {
            question.answering.answer(NotYet.encode());
        }
    }
}

impl OpenQuestions {
    /// Answers a quick question at once, and queues any other.
    fn accept(&mut self, asked: PeerQuestion, sessions: &Sessions) {
        let PeerQuestion {
            node,
            incarnation,
            question,
            answering,
        } = asked;
        let (features, calls) = (&sessions.features, &sessions.calls);
        let values = &features.last_values;
        let offer_of = |node, offer, answering| PeerOffer {
            node,
            incarnation,
            offer,
            answering,
        };
        let reply = if let Some(ChangeQuery { number }) = Body::decode(&question) {
            return self.routes.push(RoutesQuestion {
                node,
                incarnation,
                change: number,
                until: Instant::now() + PATIENCE,
                answering,
            });
        } else if let Some(query) = TopicQuery::decode(&question) {
            return self.searches.push_back((Search::Topic(query), answering));
        } else if let Some(query) = AgentsQuery::decode(&question) {
            return self.searches.push_back((Search::Agents(query), answering));
        } else if let Some(updates) = FeedUpdates::decode(&question) {
            let question = StreamQuestion((node, incarnation), updates, answering);
            // Fails only when the node has stopped.
            return drop(self.streams.send(question));
        } else if let Some(query) = StopQuery::decode(&question) {
            sessions.naming.answer(&query).encode()
        } else if let Some(query) = ClaimQuery::decode(&question) {
            return sessions
                .claims
                .receive((node, incarnation), query, answering);
        } else if let Some(question) = QuorumQuestion::decode(&question) {
            if question.is_for(Work::CLAIMS) {
                sessions.claims.note_lessee(&node);
            }
            return sessions
                .quorum
                .receive((node, incarnation), question, answering);
        } else if let Some(query) = ReleaseQuery::decode(&question) {
            sessions.claims.force_release(&query).encode()
        } else if let Some(query) = Query::decode(&question) {
            return calls.receive(node, query, answering);
        } else if let Some(call) = LongCall::decode(&question) {
            return calls.receive_long(node, call, answering);
        } else if let Some(HandOver(offer)) = Body::decode(&question) {
            return values.offers.add(offer_of(node, offer, Some(answering)));
        } else if let Some(offer) = Offer::decode(&question) {
            values.offers.add(offer_of(node, offer, None));
            Yes.encode()
        } else if let Some(pull) = Pull::decode(&question) {
            let map = values.map(pull.kind).read();
            pull.answer(&map, values.now_us()).encode()
        } else if let Some(part) = PushPart::decode(&question) {
            match calls.parts.push(node, &part) {
                true => Yes.encode(),
                false => NotYet.encode(),
            }
        } else if let Some(part) = PullPart::decode(&question) {
            let bytes = calls.parts.pull(node, &part);
            bytes.map_or_else(|| NotYet.encode(), |bytes| Answer(bytes).encode())
        } else if let Some(ChangesQuery {
            scope,
            server,
            after,
        }) = Body::decode(&question)
            && let Some(changes) = features.mcp_changes.since(&scope, &server, after)
        {
            changes.encode()
        } else {
            NotUnderstood.encode()
        };
        answering.answer(reply);
    }
}

impl Search {
    fn reply(&self, sessions: &Sessions) -> Bytes {
        match self {
            Self::Topic(query) => query.reply(&sessions.membership.view()).encode(),
            Self::Agents(query) => AgentsReply::from(sessions.agents(query)).encode(),
        }
    }

    /// Returns how long the next search waits, so that searches get about a tenth of one thread.
    fn rest_after(&self, searched: Duration) -> Duration {
        match self {
            Self::Topic(_) => searched * REST,
            // The work for one reply is bounded, so a long search only means that the machine is
            // busy. A long rest would then make the next question time out.
            Self::Agents(_) => AGENTS_REST_MAX.min(searched * REST),
        }
    }
}

impl RoutesQuestion {
    /// Returns whether the routes here include the awaited change. They change before the view does.
    fn is_met(&self, view: &View) -> bool {
        view.last_change(&self.node, self.incarnation) >= Some(self.change)
    }
}

/// How long to wait for the change before answering that it is not here yet.
const PATIENCE: Duration = Duration::from_secs(10);
/// After a search, the task rests this many times as long as the search took.
const REST: u32 = 9;
const AGENTS_REST_MAX: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use tidings_membership::TopicFingerprint;

    use super::*;
    use crate::features::calls::wire::LongAnswer;
    use crate::features::explanation::TopicReply;
    use crate::features::mcp_changes::log::ChangesSince;

    /// Checks that the body has this encoding, and that decoding loses nothing.
    fn assert_encoding<B: Body>(body: B, parts: &[&[u8]]) {
        let bytes = parts.concat();
        assert_eq!(body.encode(), bytes);
        assert_eq!(B::decode(&bytes).unwrap().encode(), bytes);
    }

    #[test]
    fn questions_about_views_and_changes_are_encoded_as_documented() {
        assert_encoding(ChangeQuery { number: 300 }, &[&[14, 0xac, 2]]);
        assert_encoding(NotUnderstood, &[&[0]]);
        assert_encoding(Yes, &[&[1]]);
        assert_encoding(NotYet, &[&[2]]);
        let question = TopicQuery {
            scope: "s".parse().unwrap(),
            pattern: "a.*".parse().unwrap(),
        };
        assert_encoding(question, &[&[1, 1], b"s", &[3], b"a.*"]);
        let sight = TopicFingerprint {
            node: "n1".parse().unwrap(),
            incarnation: 7.into(),
            version: 300,
            members: 2,
            digest: 1,
        };
        let reply = TopicReply {
            sights: vec![sight],
            is_all: true,
        };
        assert_encoding(reply, &[&[3, 1, 2], b"n1", &[7, 0xac, 2, 2, 1, 1]]);
        let question = ChangesQuery {
            scope: "s".parse().unwrap(),
            server: "mcp.w".parse().unwrap(),
            after: 300,
        };
        assert_encoding(question, &[&[2, 1], b"s", &[5], b"mcp.w", &[0xac, 2]]);
        let reply = ChangesSince {
            number: 300,
            messages: vec![("mcp.w.x".parse().unwrap(), "{}".into())],
            is_complete: true,
            has_more: false,
        };
        let parts: [&[u8]; _] = [&[4, 0xac, 2, 1, 7], b"mcp.w.x", &[2], b"{}", &[1, 0]];
        assert_encoding(reply, &parts);
    }

    #[test]
    fn calls_are_encoded_as_documented() {
        let query = |body: &'static str| Query {
            name: "mcp".into(),
            wait_ms: 1_000,
            body: body.into(),
        };
        assert_encoding(query("ab"), &[&[4, 3], b"mcp", &[0xe8, 7, 2], b"ab"]);
        assert_encoding(Answer("c".into()), &[&[7, 1], b"c"]);
        let (id, offset, bytes) = (5, 300, 6);
        let part = PushPart {
            id,
            offset,
            bytes: "ab".into(),
        };
        assert_encoding(part, &[&[8, 5, 0xac, 2, 2], b"ab"]);
        let call = LongCall {
            id,
            bytes,
            query: query(""),
        };
        assert_encoding(call, &[&[9, 5, 6, 3], b"mcp", &[0xe8, 7, 0]]);
        assert_encoding(LongAnswer { id, bytes }, &[&[9, 5, 6]]);
        assert_encoding(PullPart { id, offset }, &[&[10, 5, 0xac, 2]]);
    }

    #[test]
    fn malformed_bodies_and_those_of_other_kinds_are_not_decoded() {
        for bytes in [&[][..], &[9], &[14], &[14, 1, 1], &[1, 1]] {
            assert!(ChangeQuery::decode(bytes).is_none(), "{bytes:?}");
        }
        let without_scope = [1, 0, 1, b'a'];
        assert!(TopicQuery::decode(&without_scope).is_none());
    }
}
