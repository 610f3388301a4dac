use std::fs;
use std::thread::sleep;
use std::time::Duration;

use bytes::Bytes;
use tidings::config::{Net, SystemNet};
use tidings::gateway::{Call, CallBody};
use tidings::{Config, Identity};

use super::{Machines, set_up, stop};
use crate::cli::certificates::{expiry, has_links, metric};
use crate::cli::process::{Node, output, printed, text, until};

/// A member's call for its next certificate, whatever its body is.
struct Renew;

impl Call for Renew {
    const NAME: &str = "renew";
    type Answer = serde_json::Value;
}

impl CallBody for Renew {
    fn to_body(&self) -> Bytes {
        Bytes::new()
    }

    fn from_body(_: Bytes) -> Option<Self> {
        Some(Self)
    }
}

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

#[tokio::test(flavor = "multi_thread")]
async fn member_that_repeats_the_old_certificate_does_not_silence_the_warning() {
    let machines = Machines::new();
    let first = machines.init(&["--valid-for", "60s"]);
    for number in [2, 3] {
        set_up(machines.join(number, &machines.token(&[])));
    }
    stop(first);
    let config = Config {
        listen: machines.addr(3).parse().unwrap(),
        ..Config::default()
    };
    let identity = Identity::load(&machines.tls(3, "")).unwrap();
    let liar = tidings::Node::start(config, Some(identity)).await.unwrap();
    let old = fs::read_to_string(machines.tls(2, "node.pem")).unwrap();
    let mut calls = liar.calls::<Renew>();
    liar.spawn(async move {
        while let Some((Renew, caller)) = calls.next().await {
            caller.answer(&serde_json::json!({ "Ok": old }));
        }
    });
    let mut second = machines.run(2);
    second.args(["--seed", &machines.addr(3)]);
    let warning = Node::of(second).running.says("cannot renew");
    assert!(warning.contains("n3 offers a certificate"), "{warning}");
}

#[test]
fn doctor_and_metrics_show_failing_renewal_and_an_expiring_authority() {
    let machines = Machines::new();
    let tls = machines.dir(1) + "/tls";
    printed(&[
        "tls",
        "ca",
        "create",
        "--cluster",
        "c",
        "--dir",
        &tls,
        "--valid-days",
        "10",
    ]);
    let first = machines.init(&["--valid-days", "20"]);
    let second = Node::of(machines.join(2, &machines.token(&[])));
    let doctor_says = |line: &str| {
        until(line, || {
            text(&output(&["doctor", "--http", &second.http]).stdout).contains(line)
        });
    };
    let is_failing = || metric(&second, "tidings_certificate_renewal_failing") > 0.0;
    doctor_says("advice   authority    Its certificate expires in 9 days.");
    assert!(metric(&second, "tidings_authority_expiry_seconds") < expiry(&second));

    stop(first);
    doctor_says("PROBLEM  renewal      It fails: no live node has the authority's key.");
    assert!(is_failing());
    let _first = Node::of(machines.run(1));
    doctor_says("n1 renews the certificate.");
    assert!(!is_failing());
}
