use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use tidings_identity::NodeRun;
use tidings_transport::Transport;
use tokio::time::sleep;

use super::Body;

/// Open questions to several nodes, at most one to each.
pub(crate) struct NodeQuestions<T>(BTreeMap<NodeRun, Pin<Box<dyn Future<Output = T> + Send>>>);

impl<T> Default for NodeQuestions<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T> NodeQuestions<T> {
    /// Adds a question to this node, in place of its open one if there is one.
    pub(crate) fn add(&mut self, run: NodeRun, answer: impl Future<Output = T> + Send + 'static) {
        self.0.insert(run, Box::pin(answer));
    }

    pub(crate) fn has(&self, run: &NodeRun) -> bool {
        self.0.contains_key(run)
    }

    /// Drops the questions to all nodes for which `keep` returns false.
    pub(crate) fn retain(&mut self, keep: impl Fn(&NodeRun) -> bool) {
        self.0.retain(|run, _| keep(run));
    }

    /// Returns the next answer and its node; none if no question is open. Cancelling
    /// the call loses no answer.
    pub(crate) async fn next(&mut self) -> Option<(NodeRun, T)> {
        poll_fn(|cx| {
            let mut open = self.0.iter_mut();
            let answered = open.find_map(|(run, answer)| match answer.as_mut().poll(cx) {
                Poll::Ready(answer) => Some((run.clone(), answer)),
                Poll::Pending => None,
            });
            if answered.is_none() && !self.0.is_empty() {
                return Poll::Pending;
            }
            if let Some((run, _)) = &answered {
                self.0.remove(run);
            }
            Poll::Ready(answered)
        })
        .await
    }
}

/// Asks a node until it sends a reply that `accept` takes. A question that was lost is repeated.
pub(crate) async fn ask_until_answered(
    transport: &Transport,
    run: &NodeRun,
    question: &impl Body,
    accept: impl Fn(&[u8]) -> bool,
) -> Bytes {
    let question = question.encode();
    loop {
        let reply = transport.ask(&run.node, run.incarnation, question.clone());
        if let Ok(reply) = reply.await
            && accept(&reply)
        {
            return reply;
        }
        sleep(ASK_AGAIN).await;
    }
}

/// How long to wait before repeating a question that was lost: about as long as a new link takes.
pub(crate) const ASK_AGAIN: Duration = Duration::from_millis(20);
