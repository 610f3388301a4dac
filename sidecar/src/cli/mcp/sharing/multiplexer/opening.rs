//! Finds out which revision a server speaks.
//!
//! A server keeps to the revision of its first request, so the preferred revision comes first. The
//! handshake follows a `server/discover` that fails or takes long, and `server/discover` follows a
//! handshake that the server does not support. A server that accepts the handshake uses it.
//!
//! The Rust SDK answers `server/discover` also for servers that report changes only after a
//! handshake. So a server that offers changes must prove that it knows `subscriptions/listen`.

use std::time::Duration;

use serde_json::{Value, json};
use tidings_servers::sharing::revision::{
    ACKNOWLEDGED, CAPABILITIES, CLIENT_INFO, DISCOVER, LAST_WITH_HANDSHAKE, LISTEN, LISTS,
    STATELESS, UNSUPPORTED_VERSION, VERSION,
};
use tidings_servers::sharing::rpc::{INVALID_PARAMS, METHOD_NOT_FOUND, Rpc};
use tokio::time::Instant;

use super::outbox::Outbox;
use super::translation;

#[derive(Debug, Default)]
pub(super) struct Opening {
    discovery: Step,
    listen: Step,
    handshake: Step,
    pub(super) prefers_stateless: bool,
    pub(super) needs_handshake: bool,
    begun_at: Option<Instant>,
}

#[derive(Debug, Default)]
enum Step {
    #[default]
    Unsent,
    Sent(u64),
    Answered(Rpc),
}

#[derive(Debug)]
pub(super) struct Server {
    pub(super) is_stateless: bool,
    /// The response that hosts get to `initialize`.
    pub(super) handshake: Rpc,
    pub(super) info: Value,
    /// The revisions that stateless hosts may name.
    pub(super) revisions: Vec<String>,
}

impl Opening {
    pub(super) fn discover(&mut self, outbox: &mut Outbox) {
        self.prefers_stateless = matches!(self.handshake, Step::Unsent);
        self.discovery = Step::Sent(outbox.ask(DISCOVER, own_params()));
    }

    pub(super) fn initialize(&mut self, outbox: &mut Outbox) {
        let params = json!({ "protocolVersion": LAST_WITH_HANDSHAKE, "capabilities": {}, "clientInfo": own_info() });
        self.handshake = Step::Sent(outbox.ask("initialize", params));
    }

    pub(super) fn on_tick(&mut self, now: Instant, outbox: &mut Outbox) {
        let waited = now - *self.begun_at.get_or_insert(now);
        if matches!(self.listen, Step::Sent(_)) {
            self.needs_handshake = waited >= LISTEN_WAIT;
        } else if matches!(
            (&self.discovery, &self.handshake),
            (Step::Sent(_), Step::Unsent)
        ) && waited >= DISCOVERY_WAIT
        {
            // The server may only be slow to start. The TypeScript SDK would then still accept the
            // handshake, unless another stateless request comes before it.
            outbox.ask("ping", own_params());
            self.initialize(outbox);
        }
    }

    /// Returns the server once its revision is known.
    pub(super) fn on_server(&mut self, message: Rpc, outbox: &mut Outbox) -> Option<Server> {
        let number = match self.listen {
            Step::Sent(number) if message.is(ACKNOWLEDGED) => {
                outbox.cancel(number);
                number
            }
            _ => message.id.as_ref()?.as_u64()?,
        };
        let step = [&mut self.discovery, &mut self.listen, &mut self.handshake]
            .into_iter()
            .find(|step| matches!(step, Step::Sent(sent) if *sent == number))?;
        *step = Step::Answered(message);
        if matches!(&self.listen, Step::Answered(answer) if answer.get(&["error", "code"]) == METHOD_NOT_FOUND)
        {
            self.needs_handshake = true;
            return None;
        }
        let revisions = self.discovered_revisions();
        let (is_stateless, handshake) = match (&self.discovery, &self.handshake) {
            (_, Step::Answered(handshake)) if handshake.raw(&["result"]).is_some() => {
                outbox
                    .to_server
                    .push(Rpc::notification("notifications/initialized", json!({})));
                (false, handshake.clone())
            }
            (Step::Sent(_), _) | (_, Step::Sent(_)) => return None,
            (Step::Answered(discovery), _) if revisions.is_some() => {
                if self.prefers_stateless
                    && matches!(self.listen, Step::Unsent)
                    && offers_changes(discovery)
                {
                    let mut params = own_params();
                    params["notifications"] = json!({});
                    self.listen = Step::Sent(outbox.ask(LISTEN, params));
                    self.begun_at = None;
                    return None;
                }
                (true, translation::handshake(discovery.clone()))
            }
            (Step::Unsent, Step::Answered(refusal)) if is_unsupported(refusal) => {
                self.discover(outbox);
                return None;
            }
            // Stateless hosts may still get along with a server that refuses both requests.
            (_, Step::Answered(refusal)) => (true, refusal.clone()),
            (_, Step::Unsent) => {
                self.initialize(outbox);
                return None;
            }
        };
        Some(Server {
            is_stateless,
            info: handshake.get(&["result", "serverInfo"]),
            handshake: translation::restrict(handshake),
            revisions: revisions
                .filter(|_| is_stateless)
                .unwrap_or_else(|| vec![STATELESS.into()]),
        })
    }

    /// Returns the server's stateless revisions, if they include the one that the multiplexer speaks.
    fn discovered_revisions(&self) -> Option<Vec<String>> {
        let Step::Answered(discovery) = &self.discovery else {
            return None;
        };
        let mut revisions: Vec<String> =
            serde_json::from_value(discovery.get(&["result", "supportedVersions"])).ok()?;
        revisions.retain(|revision| revision.as_str() >= STATELESS);
        revisions.contains(&STATELESS.into()).then_some(revisions)
    }
}

fn is_unsupported(refusal: &Rpc) -> bool {
    let code = refusal.get(&["error", "code"]);
    // A stateless server may miss `_meta` before it looks at the method.
    code == UNSUPPORTED_VERSION || code == METHOD_NOT_FOUND || code == INVALID_PARAMS
}

fn offers_changes(discovery: &Rpc) -> bool {
    let offered = discovery.get(&["result", "capabilities"]);
    offered["resources"]["subscribe"] == true
        || LISTS
            .iter()
            .any(|list| offered[list]["listChanged"] == true)
}

/// Returns the `params` of a stateless request that belongs to no caller.
pub(super) fn own_params() -> Value {
    json!({ "_meta": { VERSION: STATELESS, CAPABILITIES: {}, CLIENT_INFO: own_info() } })
}

fn own_info() -> Value {
    json!({ "name": "tidings", "version": env!("CARGO_PKG_VERSION") })
}

/// Some servers ignore the requests that they do not know.
const DISCOVERY_WAIT: Duration = Duration::from_secs(2);
const LISTEN_WAIT: Duration = Duration::from_secs(10);
