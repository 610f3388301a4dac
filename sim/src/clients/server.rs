use std::sync::{Arc, Weak};

use tidings::errors::{BroadcastError, OpenError, RecvError, SubscribeError};
use tidings::requests::AnswerError;
use tidings::{
    Delivery, Inbox, MemberId, Message, Node, Pattern, QueueGroup, Scope, Session, SessionOptions,
    SubscribeOptions, Topic,
};

use crate::clients::session;
use crate::journal::{Journal, SessionNumber, TraceEvent};
use crate::task_group::TaskGroup;

/// A session on a host that answers the requests it receives, or forwards them.
#[derive(Debug)]
pub struct Server {
    number: SessionNumber,
    session: Arc<Session>,
    members: Vec<MemberId>,
    journal: Journal,
}

impl Server {
    /// Opens a session on this node. It answers until the host's incarnation ends.
    pub fn open(
        node: &Node,
        (host, server): (usize, usize),
        passes_to: Option<Topic>,
        tasks: &TaskGroup,
        journal: &Journal,
    ) -> Result<Self, OpenError> {
        let (number, session, inbox) = open(node, (host, server), journal)?;
        let session = Arc::new(session);
        let working = Working {
            number,
            // A weak reference, so that the session ends with the server.
            session: Arc::downgrade(&session),
            passes_to,
            journal: journal.clone(),
        };
        tasks.spawn(working.run(inbox));
        Ok(Self {
            number,
            session,
            members: Vec::new(),
            journal: journal.clone(),
        })
    }

    /// Adds a membership.
    pub fn subscribe(
        &mut self,
        pattern: &Pattern,
        queue: Option<QueueGroup>,
    ) -> Result<(), SubscribeError> {
        let options = SubscribeOptions {
            queue: queue.clone(),
            ..SubscribeOptions::default()
        };
        let member = self.session.subscribe_with(pattern, options)?;
        self.members.push(member);
        self.journal.record(TraceEvent::Subscribed {
            session: self.number,
            member,
            pattern: pattern.clone(),
            queue,
        });
        Ok(())
    }

    /// Ends its memberships. It still answers the requests in its mailbox.
    pub fn unsubscribe(&mut self) {
        for member in self.members.drain(..) {
            if self.session.unsubscribe(member).is_ok() {
                let session = self.number;
                self.journal
                    .record(TraceEvent::Unsubscribed { session, member });
            }
        }
    }

    /// Ends its session.
    pub fn die(self) {
        drop(self.session);
        session::record_end(self.number, "it died", &self.journal);
    }
}

/// The task of a server, which handles requests.
struct Working {
    number: SessionNumber,
    session: Weak<Session>,
    passes_to: Option<Topic>,
    journal: Journal,
}

impl Working {
    async fn run(self, mut inbox: Inbox) {
        loop {
            match inbox.recv().await {
                Ok(delivery) => self.received(&delivery),
                // The server ended the session itself, and has recorded that.
                Err(RecvError::Ended) => return,
                Err(closed) => {
                    let reason = closed.to_string();
                    return session::record_end(self.number, &reason, &self.journal);
                }
            }
        }
    }

    fn received(&self, delivery: &Delivery) {
        let Delivery::Message {
            member, message, ..
        } = delivery
        else {
            let text = format!("questions: session {} missed questions", self.number);
            return self.journal.record_violation(text);
        };
        let text = String::from_utf8_lossy(&message.payload);
        let Some((question, via)) = read_question(&text) else {
            let text = format!(
                "questions: session {} received the invalid question {text:?}",
                self.number
            );
            return self.journal.record_violation(text);
        };
        // The server's session has ended, so it answers nothing any more.
        let Some(session) = self.session.upgrade() else {
            return;
        };
        self.journal.record(TraceEvent::Questioned {
            question,
            via,
            session: self.number,
            member: *member,
            topic: message.topic.clone(),
            answers: self.passes_to.is_none(),
        });
        let done = match &self.passes_to {
            None => session
                .answer(delivery, format!("answer {question} {member}"))
                .map(|_| ()),
            Some(topic) => {
                let mut passed = Message::new(topic.clone(), question_via(question, Some(*member)));
                passed.reply_to = message.reply_to.clone();
                let passed = session.broadcast(passed);
                passed.map(|_| ()).map_err(AnswerError::from)
            }
        };
        match done {
            // The node is leaving, or has no room.
            Ok(()) | Err(AnswerError::Publish(BroadcastError::Ended | BroadcastError::NoRoom)) => {}
            Err(error) => self.journal.record_violation(format!(
                "questions: session {} does not answer question {question}: {error}",
                self.number
            )),
        }
    }
}

/// Opens a session in the scope of requests.
pub(super) fn open(
    node: &Node,
    place: (usize, usize),
    journal: &Journal,
) -> Result<(SessionNumber, Session, Inbox), OpenError> {
    let options = SessionOptions {
        scope: scope(),
        ..SessionOptions::default()
    };
    session::open(node, place, options, journal)
}

/// Returns the scope of requests. No agent uses it, so none receives a request.
pub(crate) fn scope() -> Scope {
    Scope::parse("questions").expect("it is the name of a scope")
}

/// Returns the payload of a request, with the member that forwards it, if any.
pub(crate) fn question_via(question: u64, via: Option<MemberId>) -> String {
    match via {
        Some(via) => format!("question {question} {via}"),
        None => format!("question {question}"),
    }
}

/// Parses a reply: the request's number, and the replying member.
pub(crate) fn read_answer(text: &str) -> Option<(u64, MemberId)> {
    let (question, member) = text.strip_prefix("answer ")?.split_once(' ')?;
    Some((question.parse().ok()?, member.parse().ok()?))
}

fn read_question(text: &str) -> Option<(u64, Option<MemberId>)> {
    let text = text.strip_prefix("question ")?;
    match text.split_once(' ') {
        Some((question, via)) => Some((question.parse().ok()?, Some(via.parse().ok()?))),
        None => Some((text.parse().ok()?, None)),
    }
}
