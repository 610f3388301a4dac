//! The logs of all nodes in one stream, each line with its simulated time and its host.

use std::cell::Cell;
use std::fmt;
use std::io::{IsTerminal, stderr};

use tokio::time::Instant;
use tracing::{Span, Subscriber, info_span};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::{EnvFilter, Layer};

thread_local! {
    static BEGAN: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Returns the layer that writes the logs to standard error, filtered by `RUST_LOG`.
pub fn layer<S: Subscriber + for<'a> LookupSpan<'a>>() -> impl Layer<S> {
    let spans = module_path!().parse().expect("a path is a directive");
    tracing_subscriber::fmt::layer()
        .with_timer(write_time as fn(&mut Writer<'_>) -> fmt::Result)
        .with_ansi(stderr().is_terminal())
        .with_writer(stderr)
        .with_filter(EnvFilter::from_default_env().add_directive(spans))
}

/// Sets the time from which the logs of this thread count.
pub(crate) fn count_from(began: Instant) {
    BEGAN.set(Some(began));
}

/// Returns the span for the tasks of a host.
pub(crate) fn span_of(host: usize) -> Span {
    info_span!("host", number = host)
}

fn write_time(writer: &mut Writer<'_>) -> fmt::Result {
    let elapsed = BEGAN.get().map(|began| began.elapsed());
    write!(writer, "{:>8.3}", elapsed.unwrap_or_default().as_secs_f64())
}
