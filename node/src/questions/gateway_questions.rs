//! Questions that the gateways of a cluster ask each other, for example because a client is at one
//! node and what it has opened is at another. The library passes them on and does not interpret them.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tidings_identity::NodeId;
use tidings_transport::Answering;
use tokio::sync::mpsc;

use super::question::{GatewayQuery, Reply, encode};

/// The gateways of this node that answer questions, by name.
#[derive(Debug, Default)]
pub(crate) struct Gateways(Mutex<HashMap<String, mpsc::UnboundedSender<GatewayQuestion>>>);

/// The questions that gateways of the same name on other nodes ask. Each link has at most 32, so
/// the queue needs no bound of its own.
#[derive(Debug)]
pub struct GatewayQuestions(mpsc::UnboundedReceiver<GatewayQuestion>);

/// A question of another node. Dropping it tells the other node that nobody answers.
#[derive(Debug)]
#[non_exhaustive]
pub struct GatewayQuestion {
    /// The node that asks.
    pub node: NodeId,
    /// The question itself.
    pub body: Bytes,
    /// How long the answer may wait for something to say.
    pub wait: Duration,
    answering: Answering,
}

impl Gateways {
    /// Returns the questions to the gateway of this name.
    pub(crate) fn open(&self, gateway: &str) -> GatewayQuestions {
        let (sender, questions) = mpsc::unbounded_channel();
        self.0.lock().insert(gateway.to_owned(), sender);
        GatewayQuestions(questions)
    }

    /// Passes a question on to its gateway.
    pub(crate) fn receive(&self, node: NodeId, query: GatewayQuery, answering: Answering) {
        let gateways = self.0.lock();
        let Some(gateway) = gateways.get(&query.gateway) else {
            return answering.answer(encode(&Reply::NotUnderstood));
        };
        // If the gateway is gone, the other node learns that nobody answers.
        let _ = gateway.send(GatewayQuestion {
            node,
            body: query.body,
            wait: Duration::from_millis(query.wait_ms.into()),
            answering,
        });
    }
}

impl GatewayQuestions {
    /// Waits for the next question. Returns `None` when the node has stopped, or when another
    /// gateway has taken the name.
    pub async fn next(&mut self) -> Option<GatewayQuestion> {
        self.0.recv().await
    }
}

impl GatewayQuestion {
    /// Sends the answer, of up to [`GATEWAY_ANSWER_BYTES_MAX`] bytes. It may get lost with the link,
    /// which the other node notices as well.
    pub fn answer(self, body: impl Into<Bytes>) {
        self.answering.answer(encode(&Reply::Gateway(body.into())));
    }
}

/// The length of the longest answer of a gateway. A link carries up to 64 KiB.
pub const GATEWAY_ANSWER_BYTES_MAX: usize = 56 << 10;
