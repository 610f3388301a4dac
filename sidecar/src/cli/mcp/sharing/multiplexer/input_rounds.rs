//! Collects the input that a stateless server needs from a host with a handshake.
//!
//! Such a server puts its questions into the result of a request, and expects that request again
//! with the answers. The host expects each question as a request of the server.

use std::collections::BTreeMap;

use serde_json::json;
use tidings_servers::sharing::rpc::{Fields, Rpc};

use super::outbox::{Outbox, cancellation};
use super::translation::Client;

/// A call fails beyond [`ROUNDS_MAX`] rounds, or [`QUESTIONS_MAX`] questions in one round.
#[derive(Debug)]
pub(super) struct InputRounds {
    /// The request to send next, with the answers so far.
    request: Rpc,
    /// The server's keys of the open questions, by the id that the host knows.
    questions: BTreeMap<u64, String>,
    count: usize,
    is_at_server: bool,
}

impl InputRounds {
    pub(super) fn new(request: Rpc) -> Self {
        Self {
            request,
            questions: BTreeMap::new(),
            count: 0,
            is_at_server: true,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.request.text().len()
    }

    /// Sends the questions of a response to the host.
    pub(super) fn ask(
        &mut self,
        response: &Rpc,
        session: u64,
        client: &Client,
        outbox: &mut Outbox,
    ) -> Result<(), String> {
        let result = Fields::parse(response.raw(&["result"]).unwrap_or_default());
        let questions = Fields::parse(result.text("inputRequests"));
        self.count += 1;
        self.is_at_server = false;
        if self.count > ROUNDS_MAX || questions.keys().len() > QUESTIONS_MAX {
            return Err("the server asks for input too often".into());
        }
        let request = self.request.clone().without(&["params", "inputResponses"]);
        self.request = match result.raw("requestState") {
            Some(state) => request.with(STATE, state),
            None => request.without(STATE),
        };
        for key in questions.keys() {
            let question = Fields::parse(questions.text(key));
            let method = question.get("method");
            if !method.as_str().is_some_and(|method| client.answers(method)) {
                return Err(format!(
                    "the server needs {method}, which is not available from this host"
                ));
            }
            let number = outbox.next_number();
            let mut params = Fields::parse(question.text("params"));
            if params.get("mode") == "url" {
                // Only revision 2025-11-25 requires this field.
                params.set("elicitationId", number.to_string());
            }
            let request = Rpc::new(json!({ "id": number, "method": method }));
            outbox.tell(session, request.with(&["params"], params));
            self.questions.insert(number, key.clone());
        }
        Ok(())
    }

    /// Takes a response of the host. Returns `None` if it answers none of these questions.
    pub(super) fn on_answer(&mut self, response: &Rpc) -> Option<Result<(), String>> {
        let key = self.questions.remove(&response.id.as_ref()?.as_u64()?)?;
        let Some(answer) = Fields::parse(response.text()).remove("result") else {
            let reason = response.get(&["error", "message"]);
            return Some(Err(format!(
                "the host did not give the input that the server needs: {reason}"
            )));
        };
        let path = &["params", "inputResponses"];
        let mut answers = Fields::parse(self.request.raw(path).unwrap_or_default());
        answers.set(&key, answer);
        self.request = self.request.clone().with(path, answers);
        Some(Ok(()))
    }

    /// Returns the request for the server, once in each round, when all questions are answered.
    pub(super) fn next_request(&mut self) -> Option<Rpc> {
        (!self.is_at_server && self.questions.is_empty()).then(|| {
            self.is_at_server = true;
            self.request.clone()
        })
    }

    /// Withdraws the open questions.
    pub(super) fn end(self, session: u64, outbox: &mut Outbox) {
        for number in self.questions.into_keys() {
            outbox.tell(session, cancellation(number));
        }
    }
}

const STATE: &[&str] = &["params", "requestState"];
const ROUNDS_MAX: usize = 32;
const QUESTIONS_MAX: usize = 64;
