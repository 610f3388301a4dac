//! Authorities and identities for the tests of this crate.

use std::time::Duration;

use crate::{Authority, Identity, Validity};

pub(crate) const NOW: Duration = Duration::from_secs(1_800_000_000);
pub(crate) const HOUR: Duration = Duration::from_secs(3_600);

pub(crate) fn validity() -> Validity {
    Validity::starting(NOW, HOUR).unwrap()
}

pub(crate) fn authority(cluster: &str) -> Authority {
    Authority::create(&cluster.parse().unwrap(), validity()).unwrap()
}

/// Issues an identity from the first authority. The identity trusts all of them.
pub(crate) fn identity(authorities: &[&Authority]) -> Identity {
    let node = authorities[0]
        .issue(&"n1".parse().unwrap(), validity())
        .unwrap();
    let pems = authorities.iter().map(|one| one.certificate_pem());
    let ca: String = pems.collect();
    Identity::from_pem(&ca, &node.certificate_pem, &node.key_pem).unwrap()
}
