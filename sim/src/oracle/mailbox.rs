use std::collections::HashMap;

use crate::journal::{GroundTruth, Oracle, SessionNumber, TraceEvent};

/// No more messages wait for a subscriber than its mailbox may hold.
///
/// The oracle counts the messages that were published on the session's own node
/// while it did not read, and that it received afterwards. They went into the
/// mailbox at once. (Messages from other nodes may still have been on their way.)
#[derive(Debug, Default)]
pub struct Mailbox {
    pauses: HashMap<SessionNumber, Pause>,
}

/// A period in which a session does not read.
#[derive(Debug)]
struct Pause {
    /// The step at which it began.
    began: u64,
    /// The step at which it ended.
    ended: Option<u64>,
    /// The number of messages that were published here during the pause, and received after it.
    waited: usize,
}

impl Oracle for Mailbox {
    fn check_event(&mut self, event: &TraceEvent, truth: &GroundTruth) -> Result<(), String> {
        match event {
            TraceEvent::Reading {
                session,
                reading: false,
            } => {
                let pause = Pause {
                    began: truth.step,
                    ended: None,
                    waited: 0,
                };
                self.pauses.insert(*session, pause);
            }
            TraceEvent::Reading {
                session,
                reading: true,
            } => {
                if let Some(pause) = self.pauses.get_mut(session) {
                    pause.ended = Some(truth.step);
                }
            }
            TraceEvent::Delivered {
                session,
                from,
                number,
                ..
            } => {
                let (receiver, publisher) = (&truth.sessions[*session], &truth.sessions[*from]);
                let message = truth.messages.get(&(*from, *number));
                let (Some(pause), Some(message)) = (self.pauses.get_mut(session), message) else {
                    return Ok(());
                };
                let Some(ended) = pause.ended else {
                    return Ok(());
                };
                let in_pause = (pause.began..ended).contains(&message.step);
                let is_local = receiver.host == publisher.host;
                pause.waited += usize::from(in_pause && is_local);
                if pause.waited > receiver.mailbox_messages_max {
                    return Err(format!(
                        "mailbox: {} messages waited for session {session}, the limit is {}",
                        pause.waited, receiver.mailbox_messages_max
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
