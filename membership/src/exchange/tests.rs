//! Tests of exchanges, and of the guard that checks their messages.

mod catching_up;
mod delegation;
mod departures;
mod forgery;
mod forwarding;
mod honest;
mod indirect_probes;
mod malformed;
mod pages;
mod random;

/// Runs a test with a paused clock.
fn run_paused(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();
    runtime.block_on(test);
}
