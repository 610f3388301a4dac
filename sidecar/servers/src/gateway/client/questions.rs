//! Keeps other clients from posing as the node on the reply subject of a question to all members.
//!
//! The asker takes a message without `Tidings-From` for the node's list of outcomes. But a member
//! may know the reply subject, and publish there.

use std::collections::{HashSet, VecDeque};
use std::hash::BuildHasher;

use tidings::requests::FROM_HEADER;
use tidings::{Headers, Message, Sender, Session, Topic};

use super::user_inboxes;

/// The hashed reply subjects of a client's newest [`QUESTIONS_MAX`] questions. They outlive the list of
/// outcomes, because the client still waits for late answers.
#[derive(Default)]
pub(super) struct Questions {
    hashes: HashSet<u64>,
    oldest_first: VecDeque<u64>,
}

impl Questions {
    pub(super) fn add(&mut self, reply_to: &Topic, session: &Session) {
        let hash = self.hash(reply_to, session);
        if self.hashes.insert(hash) {
            self.oldest_first.push_back(hash);
        }
        if self.oldest_first.len() > QUESTIONS_MAX
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.hashes.remove(&oldest);
        }
    }

    /// Returns the headers with `Tidings-From: unverified` if a message on such a subject is neither a
    /// member's answer nor from the node.
    pub(super) fn mark_stranger(&self, message: &Message, session: &Session) -> Option<Headers> {
        if !self.hashes.contains(&self.hash(&message.topic, session))
            || message.headers.get(FROM_HEADER).is_some()
            || session.has_published(message)
        {
            return None;
        }
        // This drops malformed lines, which could hide the header from a client.
        let headers = message.headers.with_sender(message.sender());
        headers.with(FROM_HEADER, Sender::UNVERIFIED).ok()
    }

    /// The client cannot tell the two names of its inbox apart, so both have the same hash.
    fn hash(&self, topic: &Topic, session: &Session) -> u64 {
        self.hashes
            .hasher()
            .hash_one(user_inboxes::unmap(session, topic))
    }
}

const QUESTIONS_MAX: usize = 4_096;
