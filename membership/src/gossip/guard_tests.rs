//! Tests of the guard together with real chitchat, as the gossip socket connects them.

mod delegation;
mod forgery;
mod forwarding;
mod honest;
mod indirect_probes;
mod malformed;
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
