use std::time::Duration;

use anyhow::Context;
use clap::Args;
use tidings::config::{Net, SystemNet};
use tidings::identity::Validity;

pub(crate) const NO_VALIDITY: &str = "cannot compute the validity period";
/// The shortest lifetime that leaves time for renewal.
pub(super) const VALID_MIN: Duration = Duration::from_secs(20);

/// The validity period of a certificate.
#[derive(Debug, Args)]
pub(crate) struct ValidityArgs {
    /// How many days the certificate is valid
    #[arg(long, value_name = "N", default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    valid_days: u32,
    /// The same as a duration, such as `12h` or `90s`
    #[arg(long, value_name = "TIME", value_parser = tidings::config::parse_duration, conflicts_with = "valid_days")]
    valid_for: Option<Duration>,
}

impl ValidityArgs {
    /// Returns the period, which begins now by the system's clock.
    pub(crate) fn validity(&self) -> anyhow::Result<Validity> {
        Validity::starting(SystemNet.unix_time(), self.lasting()).context(NO_VALIDITY)
    }

    pub(crate) fn lasting(&self) -> Duration {
        let days = Duration::from_secs(u64::from(self.valid_days) * 86_400);
        self.valid_for.unwrap_or(days)
    }
}
