//! Settings and policies as people save, paste and export them.

use std::fs;

use rustix::process::Signal;

use super::certificates::Ca;
use super::process::{Node, complaint, output, path, printed, text, tidings};

const ROLE: &str = "[roles.all]\nwork = '>'\n";
const IDENTITY: &str = "[[identities]]\nname = 'a'\nrole = 'all'\nanonymous = true\n";

#[test]
fn empty_policy_needs_a_flag_and_dropping_all_identities_warns() {
    let ca = Ca::create();
    let source = ca.at("policy.toml");
    let sign = ["policy", "sign", &source, "--ca-dir", &ca.at("ca")];
    let signed = || fs::read(ca.file("ca", "policy.signed")).ok();
    let is_refused = |policy: &str| {
        let before = signed();
        fs::write(&source, policy).unwrap();
        assert!(complaint(tidings(&sign)).contains("--allow-empty"));
        assert_eq!(signed(), before);
    };
    for policy in ["", "\u{feff}# exported\r\n", "identities = []", "```\n```"] {
        is_refused(policy);
    }
    assert!(text(&output(&["policy", "check", &source]).stderr).contains("is empty"));
    for policy in [ROLE, &[ROLE, IDENTITY].concat()] {
        fs::write(&source, policy).unwrap();
        printed(&sign);
    }
    fs::write(&source, ROLE).unwrap();
    assert!(text(&output(&sign).stderr).contains("warning: this policy removes all identities"));
    is_refused("");
    printed(&[&sign[..], &["--allow-empty"]].concat());
}

#[test]
fn reload_that_removes_all_identities_warns() {
    let dir = tempfile::tempdir().unwrap();
    let file = path(&dir, "tidings.toml");
    fs::write(&file, [ROLE, IDENTITY].concat()).unwrap();
    let node = Node::start(&["--config", &file]);
    fs::write(&file, "").unwrap();
    node.running.signal(Signal::HUP);
    assert!(node.running.says("removed all identities").contains("WARN"));
}

#[test]
fn pasted_text_is_understood_or_refused_with_its_cause() {
    let dir = tempfile::tempdir().unwrap();
    let file = path(&dir, "pasted.toml");
    let settings = &["config", "check", "--config", &file][..];
    let policy = &["policy", "check", &file][..];
    for (command, content, is_valid, expected) in [
        (settings, "\n```toml\nname = 'n7'\n```\n\n", true, "\"n7\""),
        (settings, "```toml\nname = n7\n```", false, "line 2"),
        (settings, "```toml\nname = 'n7'", false, "Markdown"),
        (settings, "Try:\n```\nname = 'n7'\n```", false, "Markdown"),
        (
            settings,
            "jobs.bytes_max = '1.5\u{a0}GB'",
            true,
            "1500000000",
        ),
        (settings, "links.lanes = '4\u{200b}'", false, "\\u{200b}"),
        (settings, "cluster = 'tidings.'", false, "end with a dot"),
        (policy, "~~~\n[roles.r]\n~~~", true, "roles 1"),
        (
            policy,
            "roles.r.payload_bytes_max = '1.5\u{a0}MB'",
            true,
            "roles 1",
        ),
        (
            policy,
            "roles.r.payload_bytes_max = '1,5 MB'",
            false,
            "not a size",
        ),
        (
            policy,
            "roles.r.publish.deny = ['\u{200b}a']",
            true,
            "\\u{200b}",
        ),
        (policy, "node_roles = ['r\u{a0}']", false, "\\u{a0}"),
    ] {
        fs::write(&file, content).unwrap();
        let output = output(command);
        let said = text(&output.stdout) + &text(&output.stderr);
        assert_eq!(output.status.success(), is_valid, "{content}: {said}");
        assert!(said.contains(expected), "{content}: {said}");
    }
    let mut check = tidings(&["config", "check"]);
    check.env("TIDINGS_JOBS__BYTES_MAX", "1.5\u{202f}GB");
    assert!(text(&check.output().unwrap().stdout).contains("1500000000"));
    check.args(["--cluster", "tidings."]);
    assert!(complaint(check).contains("end with a dot"));
}
