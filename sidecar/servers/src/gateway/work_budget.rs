use super::protocol::op::Op;

/// The work that a connection may do at a time, before others run. It takes a few milliseconds,
/// however much input has arrived. So a client that sends without pause delays nobody.
///
/// The budget should not be smaller, because the messages that a publisher sends within one budget
/// reach its subscribers in one piece. With a quarter of the work, delivery to one to four
/// subscribers costs half as much again.
#[derive(Debug, Default)]
pub(super) struct WorkBudget {
    work: usize,
    received_bytes: usize,
    delivered_bytes: usize,
}

impl WorkBudget {
    /// Counts an operation, and the recipients of its message.
    pub(super) fn count_operation(&mut self, op: &Op<'_>, recipients: usize) {
        let work = match op {
            _ if op.changes_membership() => MEMBERSHIP_WORK,
            Op::Publish(message) => OPERATION_WORK + message.headers.map_or(0, <[u8]>::len),
            _ => OPERATION_WORK,
        };
        self.work = self.work.saturating_add(work).saturating_add(recipients);
    }

    /// Counts the further messages of a batch.
    pub(super) fn count_repeats(&mut self, messages: usize) {
        self.work = self.work.saturating_add(messages * REPEAT_WORK);
    }

    /// Counts input from the client.
    pub(super) fn count_input(&mut self, bytes: usize) {
        self.received_bytes = self.received_bytes.saturating_add(bytes);
    }

    /// Counts output for the client.
    pub(super) fn count_output(&mut self, bytes: usize) {
        self.delivered_bytes = self.delivered_bytes.saturating_add(bytes);
    }

    /// Whether other connections have to run first.
    pub(super) fn is_spent(&self) -> bool {
        self.work >= WORK_MAX
            || self.received_bytes >= RECEIVED_BYTES_MAX
            || self.delivered_bytes >= DELIVERED_BYTES_MAX
    }
}

/// The total work. Each recipient of a message counts 1, and so does each byte of its headers.
const WORK_MAX: usize = 32_768;
/// A turn ends after a thousand single messages. With longer turns, publishers outrun their
/// subscribers, and the messages leave the processor's cache before they are delivered.
const OPERATION_WORK: usize = 32;
/// SUB, UNSUB and requests to the node change the routes
/// and the view, which costs far more than a message.
const MEMBERSHIP_WORK: usize = 128;
/// A turn ends after 256 messages in batches. A thousand would make a flood of small
/// messages a quarter faster, but other clients would wait three times as long.
const REPEAT_WORK: usize = 128;
/// The total input, in bytes. Subscribers then find it in the cache of the processor.
const RECEIVED_BYTES_MAX: usize = 256 << 10;
/// The total output, in bytes.
const DELIVERED_BYTES_MAX: usize = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gateway::protocol::op::Publication;

    const UNSUBSCRIBE: Op<'_> = Op::Unsubscribe {
        sid: "1",
        max: None,
    };

    fn operations(op: &Op<'_>, recipients: usize) -> usize {
        let mut turn = WorkBudget::default();
        let mut count = 0;
        while !turn.is_spent() {
            turn.count_operation(op, recipients);
            count += 1;
        }
        count
    }

    #[test]
    fn work_budget_counts_every_kind_of_operation() {
        assert_eq!(operations(&Op::Ping, 0), 1_024);
        assert_eq!(operations(&Op::Ping, 96), 256);
        assert_eq!(operations(&Op::Ping, usize::MAX), 1, "to many is work");
        assert_eq!(operations(&UNSUBSCRIBE, 0), 256);
        let update = Op::Publish(Publication {
            subject: "$TIDINGS.presence.a",
            reply: None,
            headers: None,
            payload: b"{}",
        });
        assert_eq!(operations(&update, 0), 256);
        let event = Op::Publish(Publication {
            subject: "events",
            reply: None,
            headers: Some(b"NATS/1.0\r\nEvent-Type: result\r\n\r\n"),
            payload: b"{}",
        });
        assert_eq!(operations(&event, 0), 512, "headers are work");
        let mut turn = WorkBudget::default();
        turn.count_output(DELIVERED_BYTES_MAX);
        assert!(turn.is_spent());
    }
}
