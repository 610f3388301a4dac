//! A process with which the sharer itself makes the handshake: the `--shared` process, or one on trial.

use std::time::Duration;

use serde_json::Value;
use tidings_servers::sharing::rpc::Rpc;
use tokio::time::Instant;

use super::health::Liveness;
use super::log::log;
use super::options::{Options, Revision};
use crate::cli::mcp::sharing::endpoint::UNVERIFIED;
use crate::cli::mcp::sharing::multiplexer::Multiplexer;
use crate::cli::mcp::sharing::process::Process;

pub(super) struct Common {
    pub(super) process: Process,
    pub(super) multiplexer: Multiplexer,
    pub(super) liveness: Liveness,
    /// How long the handshake has been waiting for its answer.
    pub(super) starting_for: Option<Duration>,
    probe_id: Option<Value>,
}

impl Common {
    pub(super) fn spawn(options: &Options, revision: Revision) -> Result<Self, String> {
        let multiplexer = match revision {
            Revision::Stateless => Multiplexer::new(),
            Revision::Handshake => Multiplexer::with_handshake(),
        };
        // A server that usually has a caller may not start without one.
        let caller = (!options.shared).then_some([UNVERIFIED, "", ""]);
        Ok(Self {
            process: Process::spawn(&options.command, caller)?,
            multiplexer,
            liveness: Liveness::default(),
            starting_for: Some(Duration::ZERO),
            probe_id: None,
        })
    }

    pub(super) fn on_server(&mut self, message: Rpc) {
        // Another thread of a blocked server may still send log messages and changes.
        if message.id.is_some() || message.is("notifications/progress") {
            self.liveness.answers_probes |= message.method.is_none() && message.id == self.probe_id;
            self.liveness.on_sign_of_life();
        }
        self.multiplexer.on_server(message);
        if self.multiplexer.is_ready() && self.starting_for.take().is_some() {
            if self.multiplexer.is_stateless() {
                log(
                    "the server speaks revision 2026-07-28; if hosts miss its changes, pass --revision 2025",
                );
            }
            // Shows whether the server answers probes at all, before a call can block it.
            self.probe();
        }
    }

    pub(super) fn on_tick(&mut self, step: Duration, open: &[Instant], now: Instant) {
        self.multiplexer.on_tick(now);
        if let Some(time) = &mut self.starting_for {
            *time += step;
        } else if self.liveness.tick(step, open, now) {
            self.probe();
        }
    }

    /// The handshake from the cache would bind a host to a blocked process, although another sharer
    /// could serve it.
    pub(super) fn holds_new_sessions(&self) -> bool {
        self.liveness.answers_probes && self.liveness.is_overdue()
    }

    /// Returns the revision that the process speaks once it is ready.
    pub(super) fn revision(&self) -> Revision {
        match self.multiplexer.is_stateless() {
            true => Revision::Stateless,
            false => Revision::Handshake,
        }
    }

    fn probe(&mut self) {
        self.multiplexer.probe();
        let probe = self.multiplexer.outbox.to_server.last();
        self.probe_id = probe.and_then(|probe| probe.id.clone());
    }
}
