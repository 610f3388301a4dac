use std::fs;
use std::thread::sleep;
use std::time::Duration;

use tidings::{Identity, Net, SystemNet};

use super::{Machines, set_up};
use crate::cli::certificates::{expiry, has_links};
use crate::cli::process::Node;

fn not_after(machines: &Machines, number: u16) -> Duration {
    let identity = Identity::load(&machines.tls(number, "")).unwrap();
    identity.validity().not_after()
}

#[test]
fn members_outlive_their_first_certificates_unless_revoked_or_away() {
    let machines = Machines::new();
    let first = machines.init(&["--valid-for", "30s"]);
    let join = |number| machines.join(number, &machines.token(&[]));
    let [second, _revoked] = [2, 3].map(|number| Node::of(join(number)));
    set_up(join(4));
    has_links(&first, 2);
    machines.revoke("n3");
    let of_revoked = fs::read(machines.tls(3, "node.pem")).unwrap();

    let end = not_after(&machines, 4) + Duration::from_secs(2);
    sleep(end.saturating_sub(SystemNet.unix_time()));
    for node in [&first, &second] {
        node.running.has_said("renewed the node's certificate");
        has_links(node, 1);
        assert!(expiry(node) > end.as_secs_f64());
    }
    assert_eq!(fs::read(machines.tls(3, "node.pem")).unwrap(), of_revoked);

    // The node that was away has an expired certificate, and a token gives it a new one.
    has_links(&Node::of(join(4)), 2);
}
