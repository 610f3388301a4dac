use std::pin::Pin;
use std::slice::Iter;
use std::sync::Arc;

use bytes::Bytes;
use tidings_identity::{Incarnation, NodeRun};

use crate::{Answering, ChangeSink, ChangeSource, Credit, Peer, Pending, Violation};

/// Receives frames, credit, questions and messages about assured messages. The tasks that read them
/// from a link call it directly.
pub trait Receive: Send + Sync + 'static {
    /// Receives frames from this incarnation of a peer that have arrived together on one lane. It must
    /// take at least one, and may leave the others to bound its work. They come again after other
    /// tasks have run.
    ///
    /// It must not block: the node reads no more of the lane until it returns. Calls for one lane
    /// come one after another and in order, calls for different lanes at the same time.
    ///
    /// A frame that is [unique](Bytes::is_unique) has a buffer of its own size. Any other frame may share
    /// up to 64 KiB of memory with others that arrived with it, so a receiver should copy what it stores.
    ///
    /// # Errors
    /// Return an error if a frame breaks the protocol. The node then closes the link, and
    /// delivers nothing more from it.
    fn frames(
        &self,
        from: &Arc<Peer>,
        incarnation: Incarnation,
        frames: &mut Iter<'_, Bytes>,
    ) -> Result<(), Violation>;

    /// Returns a future that is ready when the receiver has room for more frames of this peer, or
    /// `None` if it has room now, as by default.
    ///
    /// The node asks only while it reads a backlog, for example frames that waited during an outage.
    /// The wait holds up the whole lane, so it must be bounded.
    fn room(&self, _from: &Arc<Peer>) -> Option<Pin<Box<dyn Future<Output = ()> + Send>>> {
        None
    }

    /// Receives credit from this incarnation of a peer: it has room again for the messages of a
    /// publisher on this node. It must not block: the node reads no more of the control stream
    /// until it returns.
    fn credit(&self, from: &Arc<Peer>, incarnation: Incarnation, credit: Credit);

    /// Receives a question from this incarnation of a peer. Use `answering` to answer it, at once
    /// or later. A peer has up to 32 unanswered questions at a time. It must not block, like
    /// [`credit`](Self::credit).
    ///
    /// By default nobody answers, and the peer learns that.
    fn question(
        &self,
        from: &Arc<Peer>,
        incarnation: Incarnation,
        question: Bytes,
        answering: Answering,
    ) {
        let _ = (from, incarnation, question);
        drop(answering);
    }

    /// Receives a message about assured messages, which this incarnation of a peer has sent
    /// with [`Peer::assure`]. It must not block, like [`credit`](Self::credit). By default it
    /// ignores the message.
    ///
    /// # Errors
    /// Return an error if the message breaks the protocol. The node then closes the link.
    fn assurance(
        &self,
        _from: &Arc<Peer>,
        _incarnation: Incarnation,
        _message: Bytes,
    ) -> Result<(), Violation> {
        Ok(())
    }

    /// Returns the sink for the changes of a peer whose link has come up. By default there is none, and
    /// the peer's frames wait for no change.
    fn change_sink<'a>(&'a self, _from: &'a NodeRun) -> Pending<'a, Option<Box<dyn ChangeSink>>> {
        Box::pin(std::future::ready(None))
    }

    /// Returns the source of this node's changes for a peer that has them up to the number `after`. By
    /// default there is none.
    fn change_source(&self, _after: u64) -> Pending<'_, Option<Box<dyn ChangeSource>>> {
        Box::pin(std::future::ready(None))
    }
}
