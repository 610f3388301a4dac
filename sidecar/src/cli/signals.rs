use std::process::ExitCode;

use anyhow::Context;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::cli::output;

/// The signals that ask the process to end.
#[derive(Debug)]
pub(crate) struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
}

/// A signal that asks the process to end, with its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stop {
    /// SIGINT, for example from Ctrl-C.
    Interrupt = 2,
    Terminate = 15,
}

impl StopSignals {
    /// Starts to listen. From now on these signals do not end the process by themselves.
    pub(crate) fn listen() -> anyhow::Result<Self> {
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
        })
    }

    pub(crate) async fn next(&mut self) -> Stop {
        tokio::select! {
            _ = self.interrupt.recv() => Stop::Interrupt,
            _ = self.terminate.recv() => Stop::Terminate,
        }
    }
}

/// Runs work that ends by itself once its token is cancelled. The first signal cancels the token.
/// The second one drops the work.
pub(crate) async fn stop_gracefully(
    work: impl AsyncFnOnce(CancellationToken) -> anyhow::Result<()>,
) -> anyhow::Result<ExitCode> {
    let (mut signals, stop) = (StopSignals::listen()?, CancellationToken::new());
    let second_signal = async {
        signals.next().await;
        stop.cancel();
        output::write_stderr(
            "finishing the messages that have arrived; a second signal ends their programs",
        );
        signals.next().await
    };
    tokio::select! {
        done = work(stop.clone()) => done.map(|()| ExitCode::SUCCESS),
        signal = second_signal => Ok(signal.exit_code()),
    }
}

/// Listens for a signal. From now on it does not end the process by itself.
pub(crate) fn listen(kind: SignalKind) -> anyhow::Result<Signal> {
    signal(kind).context("cannot listen for signals")
}

impl Stop {
    /// The exit code of a process that this signal has killed, as shells report it.
    pub(crate) fn exit_code(self) -> ExitCode {
        ExitCode::from(128 + self as u8)
    }
}
