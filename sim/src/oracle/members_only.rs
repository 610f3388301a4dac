use crate::journal::{GroundTruth, Oracle, TraceEvent};

/// Only members receive a message. Their pattern matches its topic,
/// their membership had not ended when it was published, and they are
/// within its reach. It arrives on the topic on which it was published.
#[derive(Debug, Default)]
pub struct MembersOnly;

impl Oracle for MembersOnly {
    fn check_event(&mut self, event: &TraceEvent, truth: &GroundTruth) -> Result<(), String> {
        let TraceEvent::Delivered {
            session,
            member,
            from,
            number,
            topic,
        } = event
        else {
            return Ok(());
        };
        let err = |what: &str| {
            Err(format!(
                "stranger: session {session} received message {number} of {from}: {what}"
            ))
        };
        let Some(message) = truth.messages.get(&(*from, *number)) else {
            return err("no such message was published");
        };
        if message.topic != *topic {
            return err(&format!(
                "it was published on {}, but arrived on {topic}",
                message.topic
            ));
        }
        let receiver = &truth.sessions[*session];
        let Some(membership) = receiver.members.get(member) else {
            return err(&format!("the session has no membership {member}"));
        };
        if !membership.pattern.matches(topic) {
            return err(&format!("{} does not match {topic}", membership.pattern));
        }
        if membership.until.is_some_and(|until| until < message.step) {
            return err(&format!(
                "it was published after membership {member} had ended"
            ));
        }
        if truth.is_meant(*from, *session, message.reach) {
            Ok(())
        } else {
            err(&format!("its reach was {:?}", message.reach))
        }
    }
}
