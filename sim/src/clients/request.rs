use std::sync::Arc;
use std::time::Duration;

use tidings::errors::BroadcastError;
use tidings::requests::{FROM_HEADER, Gathered, RequestError};
use tidings::{Delivery, Inbox, MemberId, Message, Node, Pattern, Session, Topic};
use tokio::time::{Instant, timeout};

use crate::clients::{server, session};
use crate::journal::{Journal, SessionNumber, TraceEvent};
use crate::plan::event::{RequestKind, RequestResult};

/// A request that a client sends from a host, in a session of its own.
#[derive(Debug)]
pub struct Request {
    /// The node.
    pub node: Node,
    /// The node's host.
    pub host: usize,
    /// The topic.
    pub topic: Topic,
    /// The longest wait for replies.
    pub limit: Duration,
    /// The way to send it.
    pub asking: RequestKind,
    /// The journal that records the result.
    pub journal: Journal,
}

/// The request's number and the replying member, as a reply names them.
type ReplyContent = (u64, MemberId);

impl Request {
    /// Sends the request, waits for its result, and ends the session.
    pub async fn ask(self) {
        let asker = (self.host, ASKING);
        // The node is leaving.
        let Ok((number, session, inbox)) = server::open(&self.node, asker, &self.journal) else {
            return;
        };
        match self.asking {
            RequestKind::Request => self.request(number, &session).await,
            RequestKind::Inbox => self.by_inbox(number, &session, inbox).await,
            RequestKind::Gather => self.gather(number, &session).await,
        }
        session::end(number, session, "it has asked", &self.journal);
    }

    async fn request(&self, number: SessionNumber, session: &Session) {
        let (question, message, began) = self.begin(number);
        let (ending, answer) = match session.request(message, self.limit).await {
            Ok(answer) => (RequestResult::Answered, self.read(question, &answer)),
            Err(RequestError::NoResponders { .. }) => (RequestResult::NoResponders, None),
            Err(RequestError::TimedOut { .. }) => (RequestResult::Unanswered, None),
            Err(RequestError::Publish(error)) => (self.refused(&error), None),
            Err(error) => return self.journal.record_violation(format!("questions: {error}")),
        };
        self.replied(question, ending, answer, began);
    }

    /// Sends the request as clients of the gateway do:
    /// they have subscribed to their reply inboxes before.
    async fn by_inbox(&self, number: SessionNumber, session: &Session, mut inbox: Inbox) {
        let prefix = format!("_INBOX.{number}");
        let pattern: Pattern = format!("{prefix}.*").parse().expect("it is a pattern");
        // The node is leaving.
        if session.subscribe(&pattern).is_err() {
            return;
        }
        let (question, mut message, began) = self.begin(number);
        message.reply_to = Some(format!("{prefix}.0").parse().expect("it is a topic"));
        let (ending, answer) = match session.broadcast(message) {
            Err(error) => (self.refused(&error), None),
            Ok(_) => match timeout(self.limit, inbox.recv()).await {
                Ok(Ok(Delivery::Message { message, .. })) => {
                    (RequestResult::Answered, self.read(question, &message))
                }
                Ok(Ok(_)) => (RequestResult::Unanswered, None),
                Ok(Err(_)) => (RequestResult::Refused, None),
                Err(_) => (RequestResult::Unanswered, None),
            },
        };
        self.replied(question, ending, answer, began);
    }

    async fn gather(&self, number: SessionNumber, session: &Session) {
        let limit = self.limit.try_into();
        let limit = limit.expect("a plan has times that can be");
        let view = self.node.view();
        let held = view.held_members(&server::scope(), &(&self.topic).into());
        let (question, message, began) = self.begin(number);
        let Gathered {
            answers, silent, ..
        } = match session.gather(message, limit).await {
            Ok(gathered) => gathered,
            Err(error) => return self.replied(question, self.refused(&error), None, began),
        };
        let mut read = Vec::new();
        for answer in &answers {
            let said = self.read(question, &answer.message);
            let by_header = answer.message.headers.get(FROM_HEADER);
            let by_header = by_header.and_then(|id| id.parse().ok());
            let member = said.map(|(_, member)| member);
            if member != Some(answer.member) || by_header != member {
                return self.journal.record_violation(format!(
                    "questions: the answer of {member:?} to question {question} is reported as one of {}",
                    answer.member
                ));
            }
            read.extend(said);
        }
        // The oracle knows only the members that the view has shown.
        let silent = silent
            .iter()
            .filter(|report| held.iter().all(|held| held.member != report.member))
            .map(|report| (report.member, report.outcome))
            .collect();
        self.journal.record(TraceEvent::Gathered {
            question,
            answers: read,
            silent,
            took_ms: began.elapsed().as_millis() as u64,
        });
    }

    /// Records the request. The caller must publish the message before anything else happens.
    fn begin(&self, session: SessionNumber) -> (u64, Message, Instant) {
        let question = self
            .journal
            .truth(|truth| truth.request_topics.len() as u64);
        let members = self.node.members(&server::scope(), &(&self.topic).into());
        self.journal.record(TraceEvent::Asked {
            session,
            topic: self.topic.clone(),
            asking: self.asking,
            shown: members.iter().map(|member| member.member).collect(),
            limit_ms: self.limit.as_millis() as u64,
        });
        let text = server::question_via(question, None);
        (
            question,
            Message::new(self.topic.clone(), text),
            Instant::now(),
        )
    }

    fn read(&self, question: u64, answer: &Arc<Message>) -> Option<ReplyContent> {
        let text = String::from_utf8_lossy(&answer.payload);
        let said = server::read_answer(&text);
        if said.is_none() {
            let text = format!("questions: question {question} got the invalid answer {text:?}");
            self.journal.record_violation(text);
        }
        said
    }

    /// The limits on open and waiting messages are no violation, nor is a node that leaves.
    fn refused(&self, error: &BroadcastError) -> RequestResult {
        let is_bounded = matches!(
            error,
            BroadcastError::Ended | BroadcastError::TooManyAssured { .. } | BroadcastError::NoRoom
        );
        if !is_bounded {
            let text = format!("questions: host {} refuses a question: {error}", self.host);
            self.journal.record_violation(text);
        }
        RequestResult::Refused
    }

    fn replied(
        &self,
        question: u64,
        ending: RequestResult,
        answer: Option<ReplyContent>,
        began: Instant,
    ) {
        self.journal.record(TraceEvent::Replied {
            question,
            ending,
            answer,
            took_ms: began.elapsed().as_millis() as u64,
        });
    }
}

/// The agent number that all requesters share.
const ASKING: usize = 10_000;
