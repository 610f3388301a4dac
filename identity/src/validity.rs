use std::time::Duration;

use x509_parser::time::ASN1Time;

/// The period in which a certificate is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    pub(crate) not_before: ASN1Time,
    pub(crate) not_after: ASN1Time,
}

/// A validity ends after the year 9999, the last one that a certificate can express.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the certificate would expire after the year 9999: choose a shorter validity")]
pub struct ValidityError;

impl Validity {
    /// Creates a validity of length `lasting` from `unix_time` on, a time since the Unix epoch.
    ///
    /// It begins an hour earlier, so that nodes whose clocks are a little behind accept it at once.
    ///
    /// # Errors
    /// When the end is after the year 9999.
    pub fn starting(unix_time: Duration, lasting: Duration) -> Result<Self, ValidityError> {
        let end = unix_time.checked_add(lasting).ok_or(ValidityError)?;
        Self::between(unix_time.saturating_sub(CLOCK_SKEW), end)
    }

    /// Creates a validity from `not_before` until `not_after`, times since the Unix epoch.
    ///
    /// # Errors
    /// When the end is after the year 9999.
    pub fn between(not_before: Duration, not_after: Duration) -> Result<Self, ValidityError> {
        let date = |unix_time: Duration| {
            let seconds = i64::try_from(unix_time.as_secs()).ok()?;
            ASN1Time::from_timestamp(seconds).ok()
        };
        Ok(Self {
            not_before: date(not_before).ok_or(ValidityError)?,
            not_after: date(not_after).ok_or(ValidityError)?,
        })
    }

    /// Returns the period from 1970 to the end of the year 9999, which means no expiry (RFC 5280, section 4.1.2.5).
    pub(crate) fn always() -> Self {
        Self::between(Duration::ZERO, Duration::from_secs(253_402_300_799))
            .expect("both dates exist")
    }

    /// Returns the same validity, but with a beginning after `unix_time`, since the Unix epoch.
    ///
    /// A node that was revoked at `unix_time` needs such a certificate. A validity that begins
    /// later anyway does not change.
    ///
    /// # Errors
    /// When the time is after the year 9999.
    pub fn beginning_after(self, unix_time: Duration) -> Result<Self, ValidityError> {
        let next = unix_time.saturating_add(Duration::from_secs(1));
        let later = Self::between(next, next)?;
        Ok(Self {
            not_before: self.not_before.max(later.not_before),
            ..self
        })
    }

    /// Returns the beginning since the Unix epoch, in whole seconds. Times
    /// before the epoch become 0.
    pub fn not_before(&self) -> Duration {
        since_epoch(self.not_before)
    }

    /// Returns the last valid second, since the Unix epoch.
    pub fn not_after(&self) -> Duration {
        since_epoch(self.not_after)
    }

    /// Returns whether the period is over at `unix_time`, since the Unix epoch.
    pub fn is_over(&self, unix_time: Duration) -> bool {
        unix_time.as_secs() > self.not_after().as_secs()
    }
}

fn since_epoch(time: ASN1Time) -> Duration {
    Duration::from_secs(u64::try_from(time.timestamp()).unwrap_or_default())
}

/// The time by which a node's clock may be behind the clock of the machine that
/// issues certificates.
const CLOCK_SKEW: Duration = Duration::from_secs(3600);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_validity_that_cannot_be_written_is_refused() {
        let day = Duration::from_secs(86_400);
        assert!(Validity::starting(day, day).is_ok());
        assert_eq!(Validity::starting(day, 3_000_000 * day), Err(ValidityError));
        assert_eq!(Validity::starting(Duration::MAX, day), Err(ValidityError));
    }

    #[test]
    fn validity_includes_its_last_second() {
        let s = Duration::from_secs;
        let validity = Validity::between(s(10), s(20)).unwrap();
        assert_eq!(
            [validity.not_before(), validity.not_after()],
            [s(10), s(20)]
        );
        assert!(!validity.is_over(s(20)) && !validity.is_over(Duration::from_millis(20_999)));
        assert!(validity.is_over(s(21)));
    }

    #[test]
    fn new_certificate_of_a_revoked_node_begins_after_the_revocation() {
        let s = Duration::from_secs;
        let validity = Validity::starting(s(100_000), s(3600)).unwrap();
        let after = |moment| validity.beginning_after(s(moment)).unwrap().not_before();
        assert_eq!(after(99_999), s(100_000));
        assert_eq!(after(1), validity.not_before());
        assert!(validity.beginning_after(Duration::MAX).is_err());
    }
}
