//! Shared by the commands on certificates: their files, and the flags for the validity period.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use tidings::{Net, SystemNet, Validity, ValidityError};
use tidings_sidecar::join::Issuer;
pub(crate) use tidings_sidecar::tls_files::{
    PRIVATE, PUBLIC, REVOKED, read_authority, read_keys, remove, write,
};

use crate::cli::setup::place::Place;

/// The validity period of a certificate.
#[derive(Debug, Args)]
pub(crate) struct ValidityArgs {
    /// How many days the certificate is valid
    #[arg(long, value_name = "N", default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    valid_days: u32,
    /// The same as a duration, such as `12h` or `90s`
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration, conflicts_with = "valid_days")]
    valid_for: Option<Duration>,
}

impl ValidityArgs {
    /// Returns the period, which begins now by the system's clock.
    pub(crate) fn validity(&self) -> Result<Validity, ValidityError> {
        Validity::starting(SystemNet.unix_time(), self.lasting())
    }

    pub(crate) fn lasting(&self) -> Duration {
        let days = Duration::from_secs(u64::from(self.valid_days) * 86_400);
        self.valid_for.unwrap_or(days)
    }
}

/// Returns `ca`, or if that does not exist, the directory of the authority of `tidings init`.
pub(crate) fn default_ca_dir() -> PathBuf {
    let here = PathBuf::from("ca");
    match Place::find(None).map(|place| place.tls) {
        Ok(of_init) if !here.exists() && Issuer::is_in(&of_init) => of_init,
        _ => here,
    }
}
