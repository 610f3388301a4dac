//! Tells a client the outcome of the writes of its kept messages.

use tidings::Message;

use super::Client;
use super::kept_writes::Ended;
use crate::gateway::protocol::refusal::Refusal;

impl Client {
    /// Confirms a kept message, or reports that it is not stored.
    pub(in crate::gateway) fn finish_write(&mut self, (write, outcome): Ended) {
        match outcome {
            Ok(receipt) => {
                if let Some(reply_to) = write.reply_to {
                    let json = serde_json::to_vec(&receipt);
                    let json = json.expect("numbers always serialise");
                    self.answer_directly(&Message::new(reply_to, json));
                }
                if write.owes_ok {
                    self.out.extend_from_slice(b"+OK\r\n");
                }
            }
            Err(error) => {
                let refusal = Refusal::of_broadcast(&write.subject, &error.into());
                let reply_to = write.reply_to.filter(|_| self.refusals.is_some());
                self.send_refusal(refusal, reply_to);
            }
        }
    }

    /// Confirms all kept messages, before the node closes the connection.
    pub(in crate::gateway) async fn finish_writes(&mut self) {
        while self.kept_writes.len() > 0 {
            let ended = self.kept_writes.next().await;
            self.finish_write(*ended);
        }
    }
}
