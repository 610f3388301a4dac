use std::collections::HashMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::callsite::Identifier;
use tracing::field::Field;
use tracing::{Event, Level, Metadata, warn};
use tracing_subscriber::layer::{Context, Filter};

use super::LIMITED;

/// A filter that passes a few lines a minute from each call site and counts the
/// rest. Its memory is bounded by the number of call sites in the code. Levels
/// below `info` are not limited, because a user who turns them on wants every line.
#[derive(Debug, Clone, Default)]
pub struct CallSiteLimit {
    call_sites: Arc<Mutex<HashMap<Identifier, CallSite>>>,
}

/// The lines of one call site in the present minute.
#[derive(Debug)]
struct CallSite {
    since: Instant,
    passed: u32,
    left_out: u64,
    /// The message of its first line, which identifies the call site in the report.
    example: String,
}

impl CallSiteLimit {
    /// Logs how many lines each call site has left out. Reports
    /// only minutes that are over, unless `up_to_now` is set.
    pub fn report(&self, up_to_now: bool) {
        for (count, example) in self.left_out(Instant::now(), up_to_now) {
            warn!(left_out = count, like = %example, "left out similar log lines");
        }
    }

    fn passes(&self, event: &Event<'_>, now: Instant) -> bool {
        let mut call_sites = self.call_sites.lock();
        let site = call_sites
            .entry(event.metadata().callsite())
            .or_insert_with(|| CallSite {
                since: now,
                passed: 0,
                left_out: 0,
                example: example_of(event),
            });
        if site.left_out == 0 && now.duration_since(site.since) >= MINUTE {
            (site.since, site.passed) = (now, 0);
        }
        if site.passed < LINES_MAX {
            site.passed += 1;
            return true;
        }
        site.left_out += 1;
        LIMITED.fetch_add(1, Relaxed);
        false
    }

    /// Returns how many lines each call site has left out, with an example.
    fn left_out(&self, now: Instant, up_to_now: bool) -> Vec<(u64, String)> {
        let mut call_sites = self.call_sites.lock();
        let sites = call_sites.values_mut().filter(|site| {
            let is_over = up_to_now || now.duration_since(site.since) >= MINUTE;
            is_over && site.left_out > 0
        });
        let left_out = sites.map(|site| {
            (site.since, site.passed) = (now, 0);
            (std::mem::take(&mut site.left_out), site.example.clone())
        });
        left_out.collect()
    }
}

impl<S> Filter<S> for CallSiteLimit {
    fn enabled(&self, _: &Metadata<'_>, _: &Context<'_, S>) -> bool {
        true
    }

    fn event_enabled(&self, event: &Event<'_>, _: &Context<'_, S>) -> bool {
        let metadata = event.metadata();
        let is_report = metadata.target() == module_path!();
        is_report || *metadata.level() > Level::INFO || self.passes(event, Instant::now())
    }
}

/// Returns the beginning of an event's message.
fn example_of(event: &Event<'_>) -> String {
    let mut text = String::new();
    event.record(&mut |field: &Field, value: &dyn Debug| {
        if field.name() == "message" {
            text += &format!("{value:?}");
        }
    });
    text.truncate(text.floor_char_boundary(EXAMPLE_BYTES_MAX));
    text
}

const MINUTE: Duration = Duration::from_secs(60);
/// The maximum number of lines of one call site in a minute.
const LINES_MAX: u32 = 10;
const EXAMPLE_BYTES_MAX: usize = 100;

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use tracing::{debug, info};
    use tracing_subscriber::Layer;
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    /// Runs `act` with a limited log and returns the lines.
    fn lines(limit: &CallSiteLimit, act: impl FnOnce()) -> Vec<String> {
        struct Sink(std::sync::mpsc::Sender<String>);
        impl<S: tracing::Subscriber> Layer<S> for Sink {
            fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
                self.0.send(example_of(event)).unwrap();
            }
        }
        let (sender, receiver): (_, Receiver<String>) = channel();
        let layer = Sink(sender).with_filter(limit.clone());
        let subscriber = tracing_subscriber::registry().with(layer);
        tracing::subscriber::with_default(subscriber, act);
        receiver.into_iter().collect()
    }

    #[test]
    fn repeated_log_lines_are_limited_and_counted() {
        let limit = CallSiteLimit::default();
        let told = lines(&limit, || {
            for number in 0..1000 {
                info!(number, "somebody knocks");
                debug!("in detail");
            }
            info!("something else");
        });
        let count = |text: &str| told.iter().filter(|line| *line == text).count();
        assert_eq!(count("somebody knocks"), LINES_MAX as usize);
        assert_eq!(count("something else"), 1);
        assert_eq!(count("in detail"), 1000);

        assert_eq!(
            limit.left_out(Instant::now(), false),
            [],
            "not in the minute"
        );
        let later = Instant::now() + MINUTE;
        let expected = (1000 - u64::from(LINES_MAX), "somebody knocks".to_owned());
        assert_eq!(limit.left_out(later, false), [expected]);
        assert_eq!(limit.left_out(later, true), [], "told once");
    }

    #[test]
    fn log_reports_omitted_lines() {
        let limit = CallSiteLimit::default();
        let told = lines(&limit, || {
            // There are more call sites than one may log
            // lines. The report must not be limited itself.
            macro_rules! kinds { ($($kind:literal)*) => { $((0..20).for_each(|_| info!($kind));)* } }
            kinds!("a" "b" "c" "d" "e" "f" "g" "h" "i" "j" "k" "l");
            limit.report(true);
        });
        let telling = told.iter().filter(|line| line.starts_with("left out"));
        assert_eq!(telling.count(), 12);
    }
}
