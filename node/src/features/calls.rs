//! Calls between the gateways of a cluster, for example because a client is at one node and its
//! inbox is at another.
//!
//! A call is one question and one reply on the link. A body that is too long for that travels in
//! [parts]. The library passes calls on, and neither interprets nor repeats them.

pub(crate) mod calling;
mod parts;
pub(crate) mod wire;

use std::collections::HashMap;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tidings_identity::NodeId;
use tidings_transport::{Answering, Budget};
use tokio::sync::{mpsc, oneshot};
use tracing::error;

use self::parts::Parts;
use self::wire::{ANSWER_BYTES_MAX, Answer, LongAnswer, LongCall, Query};
use crate::core::questions::{Body, NotUnderstood, NotYet};

/// A request that a gateway sends to the same gateway on another node, with
/// [`Node::call`](crate::Node::call).
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use tidings::gateway::Call;
/// use tidings::LocalCluster;
///
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct CountWords(String);
///
/// impl Call for CountWords {
///     const NAME: &str = "count-words";
///     type Answer = usize;
/// }
///
/// let cluster = LocalCluster::start(2).await?;
/// cluster.joined(Duration::from_secs(10)).await?;
/// let [here, there] = cluster.nodes() else { unreachable!() };
/// let mut calls = there.calls::<CountWords>();
/// there.spawn(async move {
///     while let Some((CountWords(text), caller)) = calls.next().await {
///         caller.answer(&text.split_whitespace().count());
///     }
/// });
/// let call = CountWords("word ".repeat(100_000));
/// let words = here.call(there.name(), there.incarnation(), &call, Duration::ZERO).await?;
/// assert_eq!(words, 100_000);
/// # cluster.leave().await;
/// # Ok(())
/// # }
/// ```
pub trait Call: CallBody {
    /// The name by which the other node finds the gateway that answers.
    const NAME: &str;
    /// The most bytes of a call or an answer that this node decodes. Anything longer counts as not
    /// understood. Set it to what the call needs, because a faulty peer could otherwise make the node
    /// decode as much as its memory budget allows.
    const BYTES_MAX: usize = usize::MAX;
    /// The answer.
    type Answer: CallBody;
}

/// The content of a [`Call`] or of its answer. Types that serde can write and read travel as JSON,
/// so a later version can add fields.
pub trait CallBody: Sized {
    /// Returns the bytes to send.
    fn to_body(&self) -> Bytes;
    /// Reads the bytes that another node has sent. Returns none if they are not understood.
    fn from_body(bytes: Bytes) -> Option<Self>;
}

impl<T: Serialize + DeserializeOwned> CallBody for T {
    fn to_body(&self) -> Bytes {
        let json = serde_json::to_vec(self);
        // The other node will not understand an empty body, so the caller gets an error.
        let json = json.inspect_err(|error| error!(%error, "cannot write a call as JSON"));
        json.unwrap_or_default().into()
    }

    fn from_body(bytes: Bytes) -> Option<Self> {
        serde_json::from_slice(&bytes).ok()
    }
}

/// The calls of one kind that other nodes make.
#[derive(Debug)]
pub struct Calls<C>(mpsc::UnboundedReceiver<Arrived>, PhantomData<fn() -> C>);

/// The node that waits for the answer to a call. Dropping this tells it that nobody answers.
#[derive(Debug)]
pub struct Caller<C> {
    /// The node, as its certificate names it.
    pub node: NodeId,
    /// How long the answer may wait until there is something to say.
    pub wait: Duration,
    answering: Answering,
    parts: Arc<Parts>,
    call: PhantomData<fn() -> C>,
}

impl<C: Call> Calls<C> {
    /// Waits for the next call that this version understands. Returns none when the node has
    /// stopped, or when another receiver has taken the name. Cancelling the wait loses nothing.
    pub async fn next(&mut self) -> Option<(C, Caller<C>)> {
        loop {
            let (node, query, answering, parts) = self.0.recv().await?;
            if query.body.len() <= C::BYTES_MAX
                && let Some(call) = C::from_body(query.body)
            {
                let caller = Caller {
                    node,
                    wait: Duration::from_millis(query.wait_ms.into()),
                    answering,
                    parts,
                    call: PhantomData,
                };
                return Some((call, caller));
            }
        }
    }
}

impl<C: Call> Caller<C> {
    /// Sends the answer. It may get lost with the link, which the caller notices as well.
    ///
    /// The caller fetches a long answer in parts. The returned receiver closes once it has done so
    /// or has given up. The answer is sent whether or not anybody waits for that.
    pub fn answer(self, answer: &C::Answer) -> oneshot::Receiver<()> {
        let (sending, sent) = oneshot::channel();
        let body = answer.to_body();
        let bytes = body.len();
        self.answering.answer(match bytes {
            ..=ANSWER_BYTES_MAX => Answer(body).encode(),
            _ => match self.parts.hold_answer(self.node, body, sending) {
                Some(id) => LongAnswer { id, bytes }.encode(),
                None => NotYet.encode(),
            },
        });
        sent
    }
}

type Arrived = (NodeId, Query, Answering, Arc<Parts>);

/// The receivers of calls on this node, by name.
#[derive(Debug)]
pub(crate) struct CallReceivers {
    by_name: Mutex<HashMap<String, mpsc::UnboundedSender<Arrived>>>,
    pub(crate) parts: Arc<Parts>,
}

impl CallReceivers {
    pub(crate) fn new(budget: &Arc<Budget>) -> Self {
        Self {
            by_name: Mutex::default(),
            parts: Arc::new(Parts::new(budget)),
        }
    }

    /// Returns the calls of this name.
    pub(crate) fn open<C>(&self, name: &str) -> Calls<C> {
        #[expect(
            clippy::disallowed_methods,
            reason = "each link has at most 32 open calls"
        )]
        let (sender, calls) = mpsc::unbounded_channel();
        self.by_name.lock().insert(name.to_owned(), sender);
        Calls(calls, PhantomData)
    }

    /// Passes a call on to its receiver.
    pub(crate) fn receive(&self, node: NodeId, query: Query, answering: Answering) {
        match self.by_name.lock().get(&query.name) {
            // If the receiver is gone, the other node learns that nobody answers.
            Some(calls) => drop(calls.send((node, query, answering, Arc::clone(&self.parts)))),
            None => answering.answer(NotUnderstood.encode()),
        }
    }

    /// Passes a call on whose body has arrived in parts.
    pub(crate) fn receive_long(&self, node: NodeId, call: LongCall, answering: Answering) {
        match self.parts.take_call(&node, call.id, call.bytes) {
            Some(body) => self.receive(node, Query { body, ..call.query }, answering),
            // Its parts have expired, because the link was silent for too long.
            None => answering.answer(NotUnderstood.encode()),
        }
    }
}
