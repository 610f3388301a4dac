use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidings_identity::{Incarnation, NodeId};
use tidings_transport::AskError;

use super::gateway_questions::GatewayQuestions;
use super::long_polls::POLLERS_MAX;
use super::question::{GatewayQuery, Question, Reply, decode, encode};
use crate::node::Node;

/// Why a question to a gateway has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AskGatewayError {
    /// There is no link to this incarnation of the node, or it was lost before the answer came. The
    /// gateway there may have received the question.
    #[error("there is no link to {node}")]
    Unreachable {
        /// The node.
        node: NodeId,
    },
    /// The node has no such gateway, or runs a version that does not know these questions.
    #[error("{node} does not answer: it may run an older version")]
    NotUnderstood {
        /// The node.
        node: NodeId,
    },
    /// Too many callers on this node wait for answers of other nodes.
    #[error("{max} callers already wait for other nodes, which is the limit")]
    TooMany {
        /// The limit.
        max: usize,
    },
    /// The question is too long.
    #[error("a question of {bytes} bytes, the limit is {GATEWAY_QUESTION_BYTES_MAX}")]
    TooLarge {
        /// The length of the question.
        bytes: usize,
    },
}

impl Node {
    /// Returns the questions that gateways of this name on other nodes [ask](Self::ask_gateway).
    pub fn gateway_questions(&self, gateway: &str) -> GatewayQuestions {
        self.sessions().gateways.open(gateway)
    }

    /// Asks the gateway of this name on another node, which may wait for up to `wait` until it has
    /// something to say. If many callers wait, it waits for less.
    ///
    /// # Errors
    /// See [`AskGatewayError`].
    pub async fn ask_gateway(
        &self,
        node: &NodeId,
        incarnation: Incarnation,
        gateway: &str,
        question: impl Into<Bytes>,
        wait: Duration,
    ) -> Result<Bytes, AskGatewayError> {
        let body = question.into();
        if body.len() > GATEWAY_QUESTION_BYTES_MAX {
            let bytes = body.len();
            return Err(AskGatewayError::TooLarge { bytes });
        }
        let question = Question::Gateway(GatewayQuery {
            gateway: gateway.to_owned(),
            wait_ms: u16::try_from(wait.as_millis()).unwrap_or(u16::MAX),
            body,
        });
        let sessions = Arc::clone(self.sessions());
        let unreachable = || AskGatewayError::Unreachable { node: node.clone() };
        let transport = sessions.transport.as_ref().ok_or_else(unreachable)?;
        let reply = if wait.is_zero() {
            let answer = transport.ask(node, incarnation, encode(&question)).await;
            answer.map(|answer| decode(&answer))
        } else {
            let polls = &sessions.streams.polls;
            let place = polls.place();
            let place = place.ok_or(AskGatewayError::TooMany { max: POLLERS_MAX })?;
            let asked = polls.ask((node.clone(), incarnation), question, &place);
            let asked = asked.map_err(|_| unreachable())?;
            asked.await.map_err(|_| unreachable())?
        };
        match reply {
            Ok(Some(Reply::Gateway(answer))) => Ok(answer),
            Err(AskError::NoLink) => Err(unreachable()),
            _ => Err(AskGatewayError::NotUnderstood { node: node.clone() }),
        }
    }
}

/// The length of the longest question to a gateway. A link carries up to 16 KiB.
pub const GATEWAY_QUESTION_BYTES_MAX: usize = 15 << 10;
