//! The streams that a client writes and follows. The connection's own task polls everything here,
//! and only the streams that have something to do.

pub(super) mod follows;
pub(super) mod names;
pub(super) mod polls;
pub(super) mod sources;
pub(super) mod writers;

use std::future::poll_fn;
use std::task::{Context, Poll};

use tidings::{Session, Topic};

use follows::{Follows, Pushed};
use names::{NameRequests, Outcome};
use writers::Writers;

/// The streams of a client. They take no memory until it first uses one.
#[derive(Default)]
pub(crate) struct ClientStreams(Option<Box<Parts>>);

pub(super) struct Parts {
    pub(super) writers: Writers,
    pub(super) follows: Follows,
    pub(super) names: NameRequests,
}

/// The next messages of follows, and the requests about names that have advanced. Writers may have answers, too.
pub(crate) struct StreamEvents {
    pub(super) messages: Vec<Pushed>,
    pub(super) outcomes: Vec<(Topic, Outcome)>,
}

impl ClientStreams {
    /// Waits until there is something to tell the client. Cancelling the call loses nothing.
    pub(crate) fn next(&mut self) -> impl Future<Output = StreamEvents> {
        poll_fn(move |cx| match &mut self.0 {
            Some(parts) => parts.poll(cx),
            None => Poll::Pending,
        })
    }

    /// Whether the client writes or follows a stream.
    pub(crate) fn is_busy(&self) -> bool {
        self.0
            .as_ref()
            .is_some_and(|parts| !parts.writers.is_empty() || !parts.follows.is_empty())
    }

    pub(super) fn parts_in_use(&mut self) -> Option<&mut Parts> {
        self.0.as_deref_mut()
    }

    pub(super) fn parts(&mut self, session: &Session) -> &mut Parts {
        self.0.get_or_insert_with(|| {
            Box::new(Parts {
                writers: Writers::new(session.hold()),
                follows: Follows::default(),
                names: NameRequests::default(),
            })
        })
    }
}

impl Parts {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<StreamEvents> {
        self.writers.resume(cx);
        let messages = self.follows.take_ready(cx);
        let outcomes = self.names.take_ready(cx);
        match messages.is_empty() && outcomes.is_empty() && self.writers.answers.is_empty() {
            true => Poll::Pending,
            false => Poll::Ready(StreamEvents { messages, outcomes }),
        }
    }
}
