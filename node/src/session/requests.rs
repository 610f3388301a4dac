//! Requests and answers: one question with one answer, and questions to all members of a topic.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use tidings_bounds::Time;
use tidings_membership::{MemberId, Pattern, Topic};
use tokio::time::{Instant, timeout_at};

use super::errors::BroadcastError;
use super::inbox::Inbox;
use super::{Session, SessionState};
use crate::core::broker::receipt::Receipt;
use crate::core::mailbox::delivery::{Delivery, RecvError};
use crate::core::mailbox::{Mailbox, MailboxConfig, Subscriber};
use crate::core::message::Message;
use crate::core::message::acknowledger::Acknowledger;
use crate::core::message::headers::Headers;
use crate::core::message::sender_headers::FROM_HEADER;
use crate::core::routing::inbox_locations::PREFIX;
use crate::core::routing::route::RouteChange;
use crate::features::assured::outcome::{AssuredOptions, MemberOutcome, Outcome, WaitFor};
use crate::features::kept::request::{Keep, KeepError};

/// The result of [`Session::gather`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Gathered {
    /// The first answer of each member that has answered, in the order of arrival.
    pub answers: Vec<Answer>,
    /// The answers that report a [failure](Message::responder_error). They are not among `answers`.
    pub failed: Vec<Answer>,
    /// The members that have not answered, with the outcome of the question, by node and member.
    pub silent: Vec<MemberOutcome>,
}

/// The answer of one member.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Answer {
    /// The member.
    pub member: MemberId,
    /// The answer itself.
    pub message: Arc<Message>,
}

/// Why a request has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The topic has no subscriber, as far as this node knows. A node that has just started with
    /// seeds first learns who subscribes on other nodes, which takes up to a second. The only subscriber may also
    /// have [returned the request unread](Session::return_unread).
    #[error("nobody listens on {topic}")]
    NoResponders {
        /// The topic.
        topic: Topic,
    },
    /// No answer arrived in time. A subscriber that received the request may still act on it.
    #[error("no answer on {topic} within {} ms", limit.as_millis())]
    TimedOut {
        /// The topic.
        topic: Topic,
        /// How long the session waited.
        limit: Duration,
    },
    /// The first answer reports a failure.
    #[error("the responder on {topic} has failed: {error}")]
    Failed {
        /// The topic.
        topic: Topic,
        /// The error in the responder's answer.
        error: ResponderError,
    },
    /// The request was not published.
    #[error("the request was not published")]
    Publish(#[from] BroadcastError),
}

/// A failure that an answer reports in the headers of NATS services.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}{}", code.as_ref().map_or_default(|code| format!(" (code {code})")))]
#[non_exhaustive]
pub struct ResponderError {
    /// The value of [`ERROR_HEADER`], or else the payload as text.
    pub reason: String,
    /// The value of [`ERROR_CODE_HEADER`], such as `500`.
    pub code: Option<String>,
    /// The payload of the answer, which may have details.
    pub payload: Bytes,
}

/// The header in which a responder says why it has failed.
pub const ERROR_HEADER: &str = "Nats-Service-Error";
/// The header with the code of a responder's failure.
pub const ERROR_CODE_HEADER: &str = "Nats-Service-Error-Code";

/// Where to send the answer to a message. It does not hold the message itself.
#[derive(Debug, Clone)]
pub struct Asker {
    reply_to: Option<Topic>,
    acknowledger: Option<Acknowledger>,
    member: MemberId,
}

/// Why an answer was not sent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AnswerError {
    /// The delivery is not a message, or its publisher expects no answer.
    #[error("the message does not ask for an answer")]
    NothingAsked,
    /// The answer was not published.
    #[error("the answer was not published")]
    Publish(#[from] BroadcastError),
}

/// An inbox for the answers to one question. Dropping it removes its route.
struct ReplyInbox<'a> {
    session: &'a SessionState,
    topic: Topic,
    member: MemberId,
    inbox: Inbox,
}

impl Session {
    /// Publishes a message and waits for the first answer, for at most `limit`.
    ///
    /// Every subscriber that receives the request, in a queue group or not, sees in
    /// [`reply_to`](Message::reply_to) where to send the answer. The answer may come from anybody:
    /// the subscriber may let somebody else answer, who need not be a member of the topic.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    /// use tidings::requests::RequestError;
    /// use tidings::{Config, Message, Node, SessionOptions};
    ///
    /// let node = Node::start(Config::default(), None).await?;
    /// let (asker, _inbox) = node.session(SessionOptions::default())?;
    /// let (answerer, mut questions) = node.session(SessionOptions::default())?;
    /// answerer.subscribe(&"sum".parse()?)?;
    /// tokio::spawn(async move {
    ///     while let Ok(question) = questions.recv().await {
    ///         let _ = answerer.answer(&question, "42");
    ///     }
    /// });
    /// let second = Duration::from_secs(1);
    /// let answer = asker.request(Message::new("sum".parse()?, "6 * 7"), second).await?;
    /// assert_eq!(answer.payload, "42");
    /// let nobody = asker.request(Message::new("product".parse()?, "6 7"), second).await;
    /// assert!(matches!(nobody, Err(RequestError::NoResponders { .. })));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`RequestError`]. The call returns an answer or an error by the end of `limit`.
    pub async fn request(
        &self,
        message: Message,
        limit: Duration,
    ) -> Result<Arc<Message>, RequestError> {
        let publish = |request| async {
            let receipt = self.broadcast_async(request, Default::default()).await?;
            Ok(receipt != Receipt::default())
        };
        self.request_through(message, limit, publish).await
    }

    /// Like [`request`](Self::request), but lets `publish` send the request, for example with
    /// [options](Self::broadcast_with) or from another session of the same scope. `publish` gets the
    /// message with its reply topic, and returns whether the topic has a subscriber.
    ///
    /// # Errors
    /// The error of `publish`, or a [`RequestError`].
    pub async fn request_through<E: From<RequestError>, F: Future<Output = Result<bool, E>>>(
        &self,
        message: Message,
        limit: Duration,
        publish: impl FnOnce(Message) -> F,
    ) -> Result<Arc<Message>, E> {
        let until = Instant::now() + limit;
        let topic = message.topic.clone();
        if let Some(known) = self.seek_subscriber(&topic) {
            // At the end of `limit`, nobody is known to listen.
            let _ = timeout_at(until, known).await;
        }
        let mut reply_inbox = self.open_reply_inbox();
        let request = Message {
            reply_to: Some(reply_inbox.topic.clone()),
            ..message
        };
        let error = match timeout_at(until, publish(request)).await {
            Ok(Err(error)) => return Err(error),
            Ok(Ok(false)) => RequestError::NoResponders { topic },
            Ok(Ok(true)) | Err(_) => match timeout_at(until, reply_inbox.answer()).await {
                Ok(Ok(answer)) if answer.is_unread_notice() => RequestError::NoResponders { topic },
                Ok(Ok(answer)) => match answer.responder_error() {
                    Some(error) => RequestError::Failed { topic, error },
                    None => return Ok(answer),
                },
                Ok(Err(_)) => BroadcastError::Ended.into(),
                Err(_) => RequestError::TimedOut { topic, limit },
            },
        };
        Err(error.into())
    }

    /// Asks all members of a topic and waits until each has answered, left or died, for
    /// at most `limit`. In each queue group it asks one member. The question is an
    /// [assured](Self::broadcast_assured) message, and members answer it with
    /// [`answer`](Self::answer).
    ///
    /// # Errors
    /// As [`broadcast_assured`](Self::broadcast_assured); nobody was asked then.
    pub async fn gather(
        &self,
        message: Message,
        limit: Time<1, 600_000>,
    ) -> Result<Gathered, BroadcastError> {
        let until = Instant::now() + limit.get();
        let mut reply_inbox = self.open_reply_inbox();
        let options = AssuredOptions {
            timeout: limit,
            wait_for: WaitFor::Acknowledged,
        };
        let question = Message {
            reply_to: Some(reply_inbox.topic.clone()),
            ..message
        };
        let mut assured = self.broadcast_assured(question, options)?;
        let mut answers: Vec<Answer> = Vec::new();
        let outcomes = loop {
            tokio::select! {
                outcomes = &mut assured => break outcomes.members,
                Ok(message) = reply_inbox.answer() => collect(&mut answers, message),
            }
        };
        while is_one_on_its_way(&outcomes, &answers) {
            let Ok(Ok(message)) = timeout_at(until, reply_inbox.answer()).await else {
                break;
            };
            collect(&mut answers, message);
        }
        let silent = outcomes.into_iter();
        let silent = silent.filter(|asked| !has_answered(&answers, asked.member));
        let silent = silent.collect();
        let has_failed = |answer: &Answer| answer.message.responder_error().is_some();
        let (failed, answers) = answers.into_iter().partition(has_failed);
        Ok(Gathered {
            answers,
            failed,
            silent,
        })
    }

    /// Answers a message that this session has received. The answer goes to the topic on
    /// which the publisher expects it. The message is also
    /// [acknowledged](crate::assured::Acknowledger::acknowledge) if its publisher waits for that.
    ///
    /// # Errors
    /// See [`AnswerError`]; nothing was sent then.
    pub fn answer(
        &self,
        delivery: &Delivery,
        payload: impl Into<Bytes>,
    ) -> Result<Receipt, AnswerError> {
        self.answer_with(delivery, Headers::default(), payload)
    }

    /// Like [`answer`](Self::answer), with headers.
    ///
    /// # Errors
    /// As [`answer`](Self::answer).
    pub fn answer_with(
        &self,
        delivery: &Delivery,
        headers: Headers,
        payload: impl Into<Bytes>,
    ) -> Result<Receipt, AnswerError> {
        let asker = delivery.asker().ok_or(AnswerError::NothingAsked)?;
        Ok(self.answer_to(&asker, headers, payload)?)
    }

    /// Like [`answer_with`](Self::answer_with), for an [`Asker`] that was taken from a
    /// delivery earlier.
    ///
    /// # Errors
    /// As [`broadcast`](Self::broadcast).
    pub fn answer_to(
        &self,
        asker: &Asker,
        headers: Headers,
        payload: impl Into<Bytes>,
    ) -> Result<Receipt, BroadcastError> {
        let mut receipt = Receipt::default();
        // An acknowledgement cannot carry the error, and the publisher would take it for success.
        if asker.reply_to.is_none() && reports_failure(&headers) {
            return Ok(receipt);
        }
        if let Some(reply_to) = &asker.reply_to {
            let mut answer = Message::new(reply_to.clone(), payload).with_headers(headers);
            if asker.acknowledger.is_some() {
                answer.set_answerer(asker.member);
            }
            if Keep::of(&answer)?.is_some() {
                return Err(KeepError::Audience.into());
            }
            receipt = self.broadcast(answer)?;
        }
        if let Some(acknowledger) = &asker.acknowledger {
            acknowledger.acknowledge();
        }
        Ok(receipt)
    }

    /// Fails a request that this session has received as `member` and will never read, for example because its
    /// claim has ended. The asker gets [`NoResponders`](RequestError::NoResponders) instead of waiting in vain.
    ///
    /// Nothing happens if the topic has another subscriber, which may answer.
    pub fn return_unread(&self, topic: &Topic, reply_to: Topic, member: Option<MemberId>) {
        let view = self.state.node.membership.view();
        let members = view.members(self.scope(), &topic.into());
        if members.iter().any(|other| Some(other.member) != member) {
            return;
        }
        let block = format!("{NO_RESPONDERS}{topic}\r\nTidings-Unread: true\r\n\r\n");
        // The asker's own time limit applies if the session may no longer answer.
        let _ = self
            .broadcast(Message::new(reply_to, "").with_headers(Headers::from_block(block.into())));
    }

    fn open_reply_inbox(&self) -> ReplyInbox<'_> {
        let state = &*self.state;
        let node = &*state.node;
        let number = state.reply_inboxes.fetch_add(1, Relaxed);
        let client = state.inbox.get_or_init(|| node.next_member());
        let prefix = state.access.inbox_prefix().unwrap_or(PREFIX);
        let topic = format!("{prefix}{client}.{number}");
        let topic = Topic::parse(&topic).expect("ids and numbers are tokens");
        let mailbox = Arc::new(Mailbox::new(MailboxConfig::default(), &node.budget));
        let member = node.next_member();
        let subscriber = Subscriber {
            member,
            tag: 0,
            session: state.id,
            is_private: true,
            queue: None,
            mailbox: Arc::clone(&mailbox),
            grant: None,
        };
        let change = RouteChange::AddLocal(Arc::new(subscriber));
        state.routes.change(&Pattern::from(&topic), change);
        let owner = (state.id, state.routes.scope.clone());
        ReplyInbox {
            session: state,
            topic,
            member,
            inbox: Inbox::new(
                (mailbox, Arc::default()),
                &node.broker,
                &node.features,
                owner,
                None,
            ),
        }
    }
}

fn reports_failure(headers: &Headers) -> bool {
    headers
        .get(ERROR_HEADER)
        .or(headers.get(ERROR_CODE_HEADER))
        .is_some()
}

impl Message {
    /// Returns the failure that this answer reports, if it has [`ERROR_HEADER`] or [`ERROR_CODE_HEADER`].
    pub fn responder_error(&self) -> Option<ResponderError> {
        let reason = self.headers.get(ERROR_HEADER);
        let reason = reason.filter(|reason| !reason.is_empty());
        reports_failure(&self.headers).then(|| ResponderError {
            reason: reason
                .map_or_else(|| String::from_utf8_lossy(&self.payload).into(), Into::into),
            code: self.headers.get(ERROR_CODE_HEADER).map(Into::into),
            payload: self.payload.clone(),
        })
    }

    /// Whether this is the notice that a request was [returned unread](Session::return_unread).
    #[inline]
    pub fn is_unread_notice(&self) -> bool {
        self.payload.is_empty()
            && self
                .headers
                .as_block()
                .starts_with(NO_RESPONDERS.as_bytes())
            && self.headers.get("Tidings-Unread").is_some()
    }
}

impl Delivery {
    /// Returns where to send the answer; none if the publisher expects none.
    pub fn asker(&self) -> Option<Asker> {
        let Self::Message {
            member, message, ..
        } = self
        else {
            return None;
        };
        let (reply_to, acknowledger) = (message.reply_to.clone(), self.acknowledger());
        let is_asked = reply_to.is_some() || acknowledger.is_some();
        is_asked.then_some(Asker {
            reply_to,
            acknowledger,
            member: *member,
        })
    }
}

impl ReplyInbox<'_> {
    /// Returns the next answer. Cancelling the call loses nothing.
    async fn answer(&mut self) -> Result<Arc<Message>, RecvError> {
        loop {
            if let Delivery::Message { message, .. } = self.inbox.recv().await? {
                return Ok(message);
            }
        }
    }
}

impl Drop for ReplyInbox<'_> {
    fn drop(&mut self) {
        let change = RouteChange::RemoveLocal(self.member, None);
        let pattern = Pattern::from(&self.topic);
        self.session.routes.change(&pattern, change);
    }
}

/// Adds an answer if it is the first one of its member.
fn collect(answers: &mut Vec<Answer>, message: Arc<Message>) {
    let member = message.headers.get(FROM_HEADER);
    let Some(member) = member.and_then(|id| id.parse().ok()) else {
        return;
    };
    if !has_answered(answers, member) {
        answers.push(Answer { member, message });
    }
}

/// Whether a member has acknowledged the question but its answer has not arrived. The
/// acknowledgement can overtake the answer. Answers may also come from members that
/// joined after the question was sent; they do not count here.
fn is_one_on_its_way(outcomes: &[MemberOutcome], answers: &[Answer]) -> bool {
    outcomes
        .iter()
        .any(|asked| asked.outcome == Outcome::Acknowledged && !has_answered(answers, asked.member))
}

fn has_answered(answers: &[Answer], member: MemberId) -> bool {
    answers.iter().any(|answer| answer.member == member)
}

/// The beginning of the status with which a NATS server reports that a request has no responders.
const NO_RESPONDERS: &str = "NATS/1.0 503\r\nNats-Subject: ";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_extra_answer_does_not_replace_that_of_a_member() {
        let member = |number: u8| MemberId::from_bytes([number; 16]);
        let answer = |number: u8| Answer {
            member: member(number),
            message: Arc::new(Message::new("_INBOX.a".parse().unwrap(), "")),
        };
        let outcome = |(number, outcome): (u8, Outcome)| MemberOutcome {
            member: member(number),
            node: "n".parse().unwrap(),
            agent: None,
            outcome,
        };
        let outcomes = [(1, Outcome::Acknowledged), (2, Outcome::Left)].map(outcome);
        assert!(is_one_on_its_way(&outcomes, &[]));
        assert!(is_one_on_its_way(&outcomes, &[answer(9)]));
        assert!(!is_one_on_its_way(&outcomes, &[answer(9), answer(1)]));
    }
}
