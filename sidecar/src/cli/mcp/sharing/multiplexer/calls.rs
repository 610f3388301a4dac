//! The requests of one session that the server has not finished.

use std::collections::BTreeMap;

use serde_json::Value;
use tidings_servers::sharing::lines::LINE_BYTES_MAX;
use tidings_servers::sharing::revision::{DISCOVER, LISTEN, SUBSCRIPTION};
use tidings_servers::sharing::rpc::{INTERNAL_ERROR, REQUESTS_MAX, Rpc, TOO_MANY};

use super::input_rounds::InputRounds;
use super::opening::Server;
use super::outbox::Outbox;
use super::translation::{self, Client};

/// Refuses more than [`REQUESTS_MAX`] calls. It retains requests of up to [`LINE_BYTES_MAX`] in
/// total for further rounds of input, beyond which a call fails if it needs input.
#[derive(Debug)]
pub(super) struct Calls {
    session: u64,
    /// By the number that the server knows as their id and their progress token.
    open: BTreeMap<u64, Call>,
}

#[derive(Debug)]
pub(super) struct Call {
    pub(super) id: Value,
    pub(super) token: Value,
    method: String,
    /// Whether the host has sent it in a stateless revision.
    is_stateless: bool,
    rounds: Option<InputRounds>,
}

impl Calls {
    pub(super) fn new(session: u64) -> Self {
        Self {
            session,
            open: BTreeMap::new(),
        }
    }

    pub(super) fn get(&self, number: u64) -> Option<&Call> {
        self.open.get(&number)
    }

    /// Forgets a call that the server has cancelled.
    pub(super) fn forget(&mut self, number: u64) {
        self.open.remove(&number);
    }

    /// Forwards a request that is already in the server's revision.
    pub(super) fn begin(
        &mut self,
        request: Rpc,
        is_stateless: bool,
        server: &Server,
        outbox: &mut Outbox,
    ) {
        let id = request.id.clone().unwrap_or_default();
        if self.open.len() >= REQUESTS_MAX {
            return outbox.tell(self.session, Rpc::error(&id, INTERNAL_ERROR, TOO_MANY));
        }
        let request = request.without(&["params", "task"]);
        let is_retained = server.is_stateless && !is_stateless && self.can_retain(&request);
        let call = Call {
            id,
            token: request.get(TOKEN),
            method: request.method.clone().unwrap_or_default(),
            is_stateless,
            rounds: is_retained.then(|| InputRounds::new(request.clone())),
        };
        self.send(call, request, outbox);
    }

    fn can_retain(&self, message: &Rpc) -> bool {
        let retained = self.open.values().flat_map(|call| &call.rounds);
        retained.map(InputRounds::bytes).sum::<usize>() + message.text().len() <= LINE_BYTES_MAX
    }

    fn send(&mut self, call: Call, request: Rpc, outbox: &mut Outbox) {
        let number = outbox.next_number();
        let request = match call.token {
            Value::Null => request.without(TOKEN),
            _ => request.with(TOKEN, number),
        };
        outbox.to_server.push(request.with_id(number));
        self.open.insert(number, call);
    }

    pub(super) fn on_response(
        &mut self,
        number: u64,
        response: Rpc,
        client: &Client,
        server: &Server,
        outbox: &mut Outbox,
    ) {
        let Some(call) = self.open.remove(&number) else {
            return;
        };
        let mut needs_input = false;
        let response = match (call.is_stateless, server.is_stateless, call.method.as_str()) {
            (true, true, DISCOVER) => translation::restrict(response),
            (true, true, LISTEN) => response.with(&["result", "_meta", SUBSCRIPTION], &call.id),
            (true, false, method) => translation::upgrade_response(response, method, &server.info),
            (false, true, method) => response.change_result(|result| {
                needs_input = result.get("resultType") == "input_required";
                translation::downgrade_result(result, method);
            }),
            _ => response,
        };
        if needs_input {
            return self.ask_host(number, call, &response, client, outbox);
        }
        let response = match call.is_stateless {
            true => translation::upgrade_error(response),
            false => response,
        };
        outbox.tell(self.session, response.with_id(call.id));
    }

    fn ask_host(
        &mut self,
        number: u64,
        mut call: Call,
        response: &Rpc,
        client: &Client,
        outbox: &mut Outbox,
    ) {
        let asked = match &mut call.rounds {
            Some(rounds) if self.can_retain(response) => {
                rounds.ask(response, self.session, client, outbox)
            }
            _ => Err(TOO_LARGE.into()),
        };
        self.open.insert(number, call);
        if let Err(reason) = asked {
            self.fail(number, &reason, outbox);
        }
    }

    /// Takes the host's response to a question of the server.
    pub(super) fn on_answer(&mut self, response: &Rpc, outbox: &mut Outbox) {
        let fits = self.can_retain(response);
        let mut calls = self.open.iter_mut();
        match calls
            .find_map(|(number, call)| Some((*number, call.rounds.as_mut()?.on_answer(response)?)))
        {
            Some((number, Err(reason))) => self.fail(number, &reason, outbox),
            Some((number, _)) if !fits => self.fail(number, TOO_LARGE, outbox),
            _ => self.resume(outbox),
        }
    }

    /// Begins the next round of each call that has all its input.
    pub(super) fn resume(&mut self, outbox: &mut Outbox) {
        let calls = self.open.iter_mut();
        let due = calls
            .filter_map(|(number, call)| Some((*number, call.rounds.as_mut()?.next_request()?)));
        for (number, request) in due.collect::<Vec<_>>() {
            if let Some(call) = self.open.remove(&number) {
                self.send(call, request, outbox);
            }
        }
    }

    fn fail(&mut self, number: u64, reason: &str, outbox: &mut Outbox) {
        if let Some(call) = self.open.remove(&number) {
            if let Some(rounds) = call.rounds {
                rounds.end(self.session, outbox);
            }
            outbox.tell(self.session, Rpc::error(&call.id, INTERNAL_ERROR, reason));
        }
    }

    pub(super) fn cancel(&mut self, is_cancelled: impl Fn(&Call) -> bool, outbox: &mut Outbox) {
        for (number, call) in self.open.extract_if(.., |_, call| is_cancelled(call)) {
            outbox.cancel(number);
            if let Some(rounds) = call.rounds {
                rounds.end(self.session, outbox);
            }
        }
    }
}

pub(super) const TOKEN: &[&str] = &["params", "_meta", "progressToken"];
const TOO_LARGE: &str =
    "the server needs more input, but the open requests of this session exceed 64 MiB";
