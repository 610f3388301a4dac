//! A client's requests to look at jobs, to wait for them and to change them.

use std::task::{Context, Poll};

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use super::answer::{Answer, Recipient, invalid, refusal};
use crate::gateway::protocol::op::NO_SERVICE;
use crate::operations;
use crate::operations::definition::Effort;

/// The requests that are not answered yet.
#[derive(Default)]
pub(crate) struct Queries {
    /// Up to [`WAITS_MAX`]. One more is refused, because a wait can take days.
    waits: FuturesUnordered<BoxFuture<'static, Answer>>,
    /// Up to [`BULK_CHANGES_MAX`]. One more is refused, because such a change can take minutes.
    bulk_changes: FuturesUnordered<BoxFuture<'static, Answer>>,
    /// Up to [`OTHERS_MAX`]. Beyond that, nothing is read from the client.
    others: FuturesUnordered<BoxFuture<'static, Answer>>,
}

impl Queries {
    /// Starts a request, by the part of its subject after `$TIDINGS.`. Returns an answer if it is
    /// refused.
    pub(crate) fn start(
        &mut self,
        request: &str,
        payload: &[u8],
        recipient: Recipient,
        context: operations::context::Context,
    ) -> Option<Answer> {
        let started = match operations::start(request, payload, context) {
            Some(Ok(started)) => started,
            Some(Err(error)) => return Some(recipient.refuse(refusal(error.code(), error))),
            None => return Some(recipient.refuse(invalid(NO_SERVICE))),
        };
        let open = match started.effort {
            Effort::Wait if self.waits.len() >= WAITS_MAX => {
                let problem = format!("this client already waits for {WAITS_MAX} jobs");
                return Some(recipient.refuse(refusal("busy", problem)));
            }
            Effort::Wait => &self.waits,
            Effort::BulkRead | Effort::BulkChange
                if self.bulk_changes.len() >= BULK_CHANGES_MAX =>
            {
                let problem =
                    format!("this client already has {BULK_CHANGES_MAX} bulk changes open");
                return Some(recipient.refuse(refusal("busy", problem)));
            }
            Effort::BulkRead | Effort::BulkChange => &self.bulk_changes,
            Effort::Brief | Effort::LongAnswer => &self.others,
        };
        // Without an answer, a client could close its connection before its change has been made.
        let Recipient::Reply(reply_to) = recipient else {
            let problem = "the request needs a reply subject for the answer";
            return Some(recipient.refuse(invalid(problem)));
        };
        let answer = started.answer.map(|outcome| match outcome {
            Ok(json) => Answer::Reply(reply_to, json.into_bytes()),
            Err(error) => Recipient::Reply(reply_to).refuse(refusal(error.code(), error)),
        });
        open.push(answer.boxed());
        None
    }

    pub(crate) fn is_full(&self) -> bool {
        self.others.len() >= OTHERS_MAX
    }

    pub(crate) fn poll_answer(&mut self, cx: &mut Context<'_>) -> Poll<Answer> {
        for open in [&mut self.others, &mut self.waits, &mut self.bulk_changes] {
            if !open.is_empty()
                && let Poll::Ready(Some(answer)) = open.poll_next_unpin(cx)
            {
                return Poll::Ready(answer);
            }
        }
        Poll::Pending
    }
}

const BULK_CHANGES_MAX: usize = 16;
const WAITS_MAX: usize = 4_096;
const OTHERS_MAX: usize = 64;
