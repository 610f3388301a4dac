//! The caller's side of a call.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use tidings_identity::{Incarnation, NodeId};
use tidings_transport::{AskError, BudgetShare, Transport};

use super::wire::{
    Answer, CALL_BYTES_MAX, LongAnswer, LongCall, PARTS_UNDER_WAY, PullPart, PushPart, Query,
};
use crate::core::questions::long_polls::{LongPolls, POLLERS_MAX};
use crate::core::questions::{Body, NotYet, Yes};

/// Why a call has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// There is no link to this incarnation of the node, or it was lost before the answer came. The
    /// gateway there may have received the call.
    #[error("there is no link to {node}")]
    Unreachable {
        /// The node.
        node: NodeId,
    },
    /// Nothing on the node answers calls of this name, or one of the two nodes does not understand
    /// what the other has sent.
    #[error("{node} does not answer: it may run another version")]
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
    /// The other node has no room for the call. Its gateway has not received it.
    #[error("{node} has no room for so long a call (waiting_bytes_max)")]
    NoRoom {
        /// The node.
        node: NodeId,
    },
    /// One of the two nodes has no room for the answer. The gateway has received the call.
    #[error("there is no room for the answer of {node} (waiting_bytes_max)")]
    NoRoomForAnswer {
        /// The node.
        node: NodeId,
    },
}

/// One call to an incarnation of another node.
pub(crate) struct Calling<'a> {
    pub(crate) node: &'a NodeId,
    pub(crate) incarnation: Incarnation,
    /// None for a node on its own.
    pub(crate) transport: Option<&'a Transport>,
    pub(crate) polls: &'a LongPolls,
    /// Counts the answer in the node's memory budget while it arrives.
    pub(crate) held: BudgetShare,
    /// A longer answer is not fetched.
    pub(crate) answer_bytes_max: usize,
}

impl Calling<'_> {
    /// Sends the body to the receiver of this name, and returns its answer.
    pub(crate) async fn call(
        mut self,
        name: &str,
        mut body: Bytes,
        wait: Duration,
    ) -> Result<Bytes, CallError> {
        let bytes = body.len();
        let mut pushed_id = None;
        if bytes > CALL_BYTES_MAX {
            pushed_id = Some(self.push(std::mem::take(&mut body)).await?);
        }
        let name = name.to_owned();
        let question = move |wait_ms_max: u16| {
            let wait_ms = u16::try_from(wait.as_millis()).unwrap_or(u16::MAX);
            let query = Query {
                name,
                wait_ms: wait_ms.min(wait_ms_max),
                body,
            };
            match pushed_id {
                Some(id) => LongCall { id, bytes, query }.encode(),
                None => query.encode(),
            }
        };
        let reply = match wait.is_zero() {
            true => self.ask(question(0)).await?,
            false => self.poll(question).await?,
        };
        match LongAnswer::decode(&reply) {
            Some(answer) if answer.bytes > self.answer_bytes_max => Err(self.not_understood()),
            Some(answer) => self.pull(answer).await,
            None => self.answer(&reply),
        }
    }

    /// Pushes the body of a call in parts, and returns its id.
    async fn push(&self, body: Bytes) -> Result<u64, CallError> {
        let id = rand::random();
        let push_part = |offset: usize| {
            let bytes = body.slice(offset..body.len().min(offset + CALL_BYTES_MAX));
            let question = PushPart { id, offset, bytes }.encode();
            async move {
                let reply = self.ask(question).await?;
                match (Yes::decode(&reply), NotYet::decode(&reply)) {
                    (Some(Yes), _) => Ok(()),
                    (_, Some(NotYet)) => Err(CallError::NoRoom {
                        node: self.node.clone(),
                    }),
                    _ => Err(self.not_understood()),
                }
            }
        };
        let offsets = stream::iter((0..body.len()).step_by(CALL_BYTES_MAX));
        let pushed = offsets.map(push_part).buffered(PARTS_UNDER_WAY);
        pushed.try_collect::<()>().await.map(|()| id)
    }

    /// Pulls the parts of a long answer.
    async fn pull(&mut self, LongAnswer { id, bytes }: LongAnswer) -> Result<Bytes, CallError> {
        if bytes > self.held.share() {
            let node = self.node.clone();
            return Err(CallError::NoRoomForAnswer { node });
        }
        self.held.set(bytes);
        let mut answer = Vec::with_capacity(bytes);
        while answer.len() < bytes {
            let offset = answer.len();
            let reply = self.ask(PullPart { id, offset }.encode()).await?;
            match Answer::decode(&reply) {
                Some(Answer(part)) if !part.is_empty() => answer.extend_from_slice(&part),
                // The node has dropped the answer, because the link was silent for too long.
                _ => return Err(self.unreachable()),
            }
        }
        Ok(answer.into())
    }

    fn answer(&self, reply: &[u8]) -> Result<Bytes, CallError> {
        let node = self.node.clone();
        match (Answer::decode(reply), NotYet::decode(reply)) {
            (Some(Answer(answer)), _) => Ok(answer),
            (_, Some(NotYet)) => Err(CallError::NoRoomForAnswer { node }),
            _ => Err(CallError::NotUnderstood { node }),
        }
    }

    async fn ask(&self, question: Bytes) -> Result<Bytes, CallError> {
        let transport = self.transport.ok_or_else(|| self.unreachable())?;
        let reply = transport.ask(self.node, self.incarnation, question).await;
        reply.map_err(|error| self.failed(error))
    }

    /// Asks a question whose reply may wait at the other node.
    async fn poll(
        &self,
        question: impl FnOnce(u16) -> Bytes + Send + 'static,
    ) -> Result<Bytes, CallError> {
        let place = self.polls.place();
        let place = place.ok_or(CallError::TooMany { max: POLLERS_MAX })?;
        let run = (self.node.clone(), self.incarnation);
        let reply = self.polls.ask(run, question, &place).await;
        let reply = reply.map_err(|_| self.unreachable())?;
        reply.map_err(|error| self.failed(error))
    }

    fn failed(&self, error: AskError) -> CallError {
        match error {
            AskError::NoLink => self.unreachable(),
            _ => self.not_understood(),
        }
    }

    fn unreachable(&self) -> CallError {
        let node = self.node.clone();
        CallError::Unreachable { node }
    }

    fn not_understood(&self) -> CallError {
        let node = self.node.clone();
        CallError::NotUnderstood { node }
    }
}
