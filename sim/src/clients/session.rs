//! Opens and ends the sessions of all clients, and records that.

use tidings::config::Overflow;
use tidings::errors::OpenError;
use tidings::{Inbox, Node, Session, SessionOptions};

use crate::journal::{Journal, SessionNumber, TraceEvent};
use crate::name;

/// Opens a session on the node of this host, for the client with this number.
pub(super) fn open(
    node: &Node,
    (host, agent): (usize, usize),
    options: SessionOptions,
    journal: &Journal,
) -> Result<(SessionNumber, Session, Inbox), OpenError> {
    let scope = options.scope.clone();
    let mailbox_messages_max = options.mailbox.messages_max.get();
    let drops_oldest = options.mailbox.overflow == Overflow::DropOldest;
    let (session, inbox) = node.session(options)?;
    let number = journal.truth(|truth| truth.sessions.len());
    journal.record(TraceEvent::Opened {
        session: number,
        host,
        agent,
        scope,
        mailbox_messages_max,
        drops_oldest,
    });
    Ok((number, session, inbox))
}

/// Ends a session that has done its task, unless its node has ended it before.
pub(super) fn end(number: SessionNumber, session: Session, reason: &str, journal: &Journal) {
    let is_open = journal.truth(|truth| truth.sessions[number].open);
    drop(session);
    if is_open {
        record_end(number, reason, journal);
    }
}

/// Records that a session has ended.
pub(super) fn record_end(session: SessionNumber, reason: &str, journal: &Journal) {
    journal.record(TraceEvent::Ended {
        session,
        reason: reason.into(),
        cut_off: false,
    });
}

/// Opens a session in the scope that the ground truth leaves out.
pub(super) fn open_unrecorded(node: &Node) -> Option<(Session, Inbox)> {
    let options = SessionOptions {
        scope: name::replica_scope(),
        ..SessionOptions::default()
    };
    node.session(options).ok()
}
