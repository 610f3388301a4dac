use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use tokio::time::Instant;

/// Delays attempts to authenticate after failures.
///
/// A delay applies to one address and one identity. So a client with a wrong
/// password delays neither other identities at its address nor the same
/// identity elsewhere. All unknown names from one address share a delay.
///
/// At most [`SOURCES_MAX`] sources are remembered. A further
/// one replaces the source that failed longest ago.
#[derive(Debug, Default)]
pub(super) struct FailureBackoff {
    failed: HashMap<FailureSource, Failures>,
}

/// The source of a failure: an address and the identity it tried, or `None` for an unknown name.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct FailureSource {
    from: IpAddr,
    identity: Option<Box<str>>,
}

#[derive(Debug)]
struct Failures {
    count: u32,
    last: Instant,
    /// The earliest time of the next attempt.
    next: Instant,
}

impl FailureSource {
    pub(super) fn new(from: IpAddr, identity: Option<&str>) -> Self {
        let from = match from.to_canonical() {
            // A client usually controls its whole /64 network.
            IpAddr::V6(addr) => {
                let network = addr.to_bits() & !u128::from(u64::MAX);
                Ipv6Addr::from_bits(network).into()
            }
            addr => addr,
        };
        Self {
            from,
            identity: identity.map(Box::from),
        }
    }
}

impl FailureBackoff {
    /// Permits an attempt now, or returns the time at which to ask again.
    pub(super) fn permit(&mut self, source: &FailureSource, now: Instant) -> Result<(), Instant> {
        let Some(failed) = self.failed.get_mut(source) else {
            return Ok(());
        };
        if now < failed.next {
            return Err(failed.next);
        }
        if now.duration_since(failed.last) > MEMORY {
            self.failed.remove(source);
        } else {
            failed.next = now + failed.delay();
        }
        Ok(())
    }

    /// Records a failure.
    pub(super) fn record_failure(&mut self, source: &FailureSource, now: Instant) {
        if self.failed.len() >= SOURCES_MAX && !self.failed.contains_key(source) {
            let oldest = self.failed.iter().min_by_key(|(_, failed)| failed.last);
            if let Some(oldest) = oldest.map(|(source, _)| source.clone()) {
                self.failed.remove(&oldest);
            }
        }
        let failed = self.failed.entry(source.clone()).or_insert(Failures {
            count: 0,
            last: now,
            next: now,
        });
        failed.count = failed.count.saturating_add(1);
        failed.last = now;
        failed.next = now + failed.delay();
    }
}

impl Failures {
    fn delay(&self) -> Duration {
        let doubled = self.count.saturating_sub(1).min(16);
        DELAY_MIN.saturating_mul(1 << doubled).min(DELAY_MAX)
    }
}

/// The delay after the first failure. It doubles with each further one, up to [`DELAY_MAX`].
const DELAY_MIN: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_millis(3_200);
/// How long a failure is remembered.
const MEMORY: Duration = Duration::from_secs(60);
/// The maximum number of remembered sources.
const SOURCES_MAX: usize = 4_096;

#[cfg(test)]
mod tests {
    use super::*;

    fn source(from: &str, identity: Option<&str>) -> FailureSource {
        FailureSource::new(from.parse().unwrap(), identity)
    }

    #[test]
    fn each_failure_makes_the_next_attempt_wait_longer_up_to_a_bound() {
        let (mut backoff, start) = (FailureBackoff::default(), Instant::now());
        let failing = source("10.0.0.1", Some("a"));
        assert_eq!(backoff.permit(&failing, start), Ok(()));
        let mut now = start;
        let mut waited = Vec::new();
        for _ in 0..8 {
            backoff.record_failure(&failing, now);
            let next = backoff.permit(&failing, now).unwrap_err();
            waited.push((next - now).as_millis());
            now = next;
            assert_eq!(backoff.permit(&failing, now), Ok(()));
            let others = backoff.permit(&failing, now).unwrap_err();
            assert_eq!(
                others - now,
                next - (now - Duration::from_millis(waited[waited.len() - 1] as u64)),
                "one at a time"
            );
        }
        assert_eq!(waited, [100, 200, 400, 800, 1_600, 3_200, 3_200, 3_200]);
        for other in [
            source("10.0.0.2", Some("a")),
            source("10.0.0.1", Some("b")),
            source("10.0.0.1", None),
        ] {
            assert_eq!(backoff.permit(&other, now), Ok(()), "{other:?}");
        }
        assert_eq!(backoff.permit(&failing, now + 2 * MEMORY), Ok(()));
        assert_eq!(
            backoff.permit(&failing, now + 2 * MEMORY),
            Ok(()),
            "forgotten"
        );
    }

    #[test]
    fn an_address_is_the_same_however_it_is_written() {
        assert_eq!(source("::ffff:10.0.0.1", None), source("10.0.0.1", None));
        assert_eq!(
            source("2001:db8::1", None),
            source("2001:db8::2:3:4:5", None)
        );
        assert_ne!(source("2001:db8::1", None), source("2001:db8:0:1::1", None));
    }

    #[test]
    fn number_of_remembered_failures_is_bounded() {
        let (mut backoff, start) = (FailureBackoff::default(), Instant::now());
        let number =
            |n: usize| FailureSource::new(Ipv6Addr::from_bits((n as u128) << 64).into(), None);
        for n in 0..2 * SOURCES_MAX {
            backoff.record_failure(&number(n), start + Duration::from_nanos(n as u64));
        }
        assert_eq!(backoff.failed.len(), SOURCES_MAX);
        let now = start + Duration::from_millis(1);
        assert!(backoff.permit(&number(SOURCES_MAX - 1), now).is_ok());
        assert!(backoff.permit(&number(SOURCES_MAX), now).is_err());
    }
}
