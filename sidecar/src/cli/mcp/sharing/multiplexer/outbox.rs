//! The messages that the multiplexer has to send.

use serde::Serialize;
use serde_json::json;
use tidings_servers::sharing::rpc::{CANCELLED, Rpc};

/// The owner of the multiplexer empties both queues after each input.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    pub(crate) to_server: Vec<Rpc>,
    pub(crate) to_callers: Vec<(u64, Rpc)>,
    last_number: u64,
}

impl Outbox {
    /// Returns a request id that has never been used, so that a late response matches nothing.
    pub(super) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Sends a request to the server, and returns its number.
    pub(super) fn ask(&mut self, method: &str, params: impl Serialize) -> u64 {
        let number = self.next_number();
        self.to_server.push(Rpc::new(
            json!({ "id": number, "method": method, "params": params }),
        ));
        number
    }

    pub(super) fn cancel(&mut self, number: u64) {
        self.to_server.push(cancellation(number));
    }

    pub(super) fn tell(&mut self, session: u64, message: Rpc) {
        self.to_callers.push((session, message));
    }
}

pub(super) fn cancellation(number: u64) -> Rpc {
    Rpc::notification(CANCELLED, json!({ "requestId": number }))
}
