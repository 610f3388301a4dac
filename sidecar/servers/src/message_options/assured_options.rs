//! The headers with which NATS clients and HTTP callers make a message assured.

use tidings::assured::{AssuredOptions, WaitFor};
use tidings::config::{Time, TimeError};
use tidings::{Audience, Headers};

/// The header that makes a message assured. Its value is the publisher's timeout.
pub(crate) const ASSURED_HEADER: &str = "Tidings-Assured";
/// The header that says what to wait for with each member.
const WAIT_FOR: &str = "Tidings-Wait-For";
/// The publisher waits for acknowledgements, and wants the answers that come with them.
const ANSWERED: &str = "answered";

pub(crate) fn collects_answers(headers: &Headers) -> bool {
    headers.get(WAIT_FOR) == Some(ANSWERED)
}

/// Reads the options of an assured message. A `timeout` replaces that of the headers. Returns a
/// readable error if they are invalid.
pub(crate) fn read(
    headers: &Headers,
    timeout: Option<Time<1, 600_000>>,
    to: &Audience,
) -> Result<AssuredOptions, String> {
    if *to != Audience::Everyone {
        return Err("an assured message always goes to all members of its topic".into());
    }
    let of_header = || headers.get(ASSURED_HEADER).unwrap_or_default().parse();
    let timeout = timeout.map_or_else(of_header, Ok);
    let timeout = timeout.map_err(|error: TimeError| format!("{ASSURED_HEADER}: {error}"))?;
    let wait_for = match headers.get(WAIT_FOR) {
        None | Some("taken") => WaitFor::Taken,
        Some("acknowledged" | ANSWERED) => WaitFor::Acknowledged,
        Some(other) => {
            return Err(format!(
                "{WAIT_FOR} must be taken, acknowledged or answered, not {other}"
            ));
        }
    };
    Ok(AssuredOptions { timeout, wait_for })
}
