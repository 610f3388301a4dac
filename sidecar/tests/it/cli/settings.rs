use std::fs;

use super::process::{Node, Running, complaint, own_ip, path, printed, text, tidings};
use super::terminal::Terminal;

#[test]
fn config_check_prints_the_settings_or_the_invalid_one() {
    let directory = tempfile::tempdir().unwrap();
    let config = path(&directory, "tidings.toml");
    fs::write(&config, "name = 'n1'\ngossip.interval = '300ms'").unwrap();
    let arguments = ["config", "check", "--config", &config, "--http", "none"];
    let output = tidings(&arguments)
        .env("TIDINGS_GOSSIP__INTERVAL", "500ms")
        .output()
        .unwrap();
    let result: toml::Table = text(&output.stdout).parse().unwrap();
    assert_eq!(result["gossip"]["interval"].as_str(), Some("500ms"));
    assert_eq!(result["name"].as_str(), Some("n1"));
    assert_eq!(result["http"].as_str(), Some("none"));

    fs::write(&config, "gossip.interval = '1us'").unwrap();
    let told = complaint(tidings(&["config", "check", "--config", &config]));
    assert!(
        told.starts_with(&format!("error: in {config}: gossip.interval: ")),
        "{told}"
    );
    let mut command = tidings(&["config", "check"]);
    command.env("TIDINGS_LISTEN", "here");
    let told = complaint(command);
    assert!(
        told.starts_with("error: in environment variable TIDINGS_LISTEN: listen: "),
        "{told}"
    );
    let told = complaint(tidings(&["run", "--listen", "here"]));
    assert!(
        told.starts_with("error: in flag --listen: listen: "),
        "{told}"
    );
}

#[test]
fn the_version_names_the_program() {
    let expected = format!("tidings {}\n", env!("CARGO_PKG_VERSION"));
    assert_eq!(printed(&["--version"]), expected);
}

#[test]
fn empty_variables_count_as_not_set() {
    let node = Node::start_as(
        |mut command| {
            for name in ["TIDINGS_CONFIG", "TIDINGS_LOG", "TIDINGS_NAME"] {
                command.env(name, "");
            }
            command
        },
        &[],
    );
    let mut command = tidings(&["nodes", "--json", "--http", &node.http]);
    let names = [
        "TIDINGS_LOG_FORMAT",
        "TIDINGS_SERVER",
        "TIDINGS_HTTP_SERVER",
        "TIDINGS_USER",
    ];
    for name in names {
        command.env(name, "");
    }
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
}

#[test]
fn a_node_logs_with_the_level_that_was_meant() {
    let mut command = tidings(&[
        "run",
        "--client",
        "none",
        "--http",
        "none",
        "--data-dir=none",
    ]);
    command.env("TIDINGS_LOG", "warning");
    command.env("TIDINGS_COLOUR", "blue");
    Running::start(command).says("matches no setting");
    let mut mistyped = tidings(&["run"]);
    mistyped.env("TIDINGS_LOG", "loud");
    let told = complaint(mistyped);
    assert!(told.contains("\"loud\" is not a level"), "{told}");
}

/// Returns what the program writes to a terminal.
fn shown_in_terminal(arguments: &[&str], no_color: &str) -> String {
    let (terminal, other_side) = Terminal::open();
    let mut command = tidings(arguments);
    command.env("TERM", "xterm").env("NO_COLOR", no_color);
    // It causes a line in the log.
    command.env("TIDINGS_COLOUR", "blue");
    command.stderr(other_side).status().unwrap();
    // The command holds the other side open.
    drop(command);
    terminal.rest()
}

#[test]
fn no_color_turns_colors_off() {
    let colors = "\u{1b}[";
    // The second command ends because no machine has this address.
    for arguments in [
        ["config", "chekc"].as_slice(),
        &[
            "run",
            "--client",
            "none",
            "--http",
            "192.0.2.1:1",
            "--data-dir=none",
        ],
    ] {
        let colored = shown_in_terminal(arguments, "");
        assert!(colored.contains(colors), "{colored}");
        let plain = shown_in_terminal(arguments, "1");
        assert!(!plain.is_empty() && !plain.contains(colors), "{plain}");
    }
}

#[test]
fn variables_may_keep_the_quotes_of_an_environment_file() {
    let directory = tempfile::tempdir().unwrap();
    let config = path(&directory, "tidings.toml");
    fs::write(&config, "name = 'quoted'").unwrap();
    let mut check = tidings(&["config", "check"]);
    check.env("TIDINGS_CONFIG", format!("'{config}'"));
    let checked = check
        .env("TIDINGS_LOG_FORMAT", "\"json\"")
        .output()
        .unwrap();
    let problem = text(&checked.stderr);
    assert!(text(&checked.stdout).contains("quoted"), "{problem}");
}

#[test]
fn sizes_may_have_units() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(
        &file,
        "jobs.bytes_max = '2GiB'\nroles.a.payload_bytes_max = '4 kB'",
    )
    .unwrap();
    let shown = printed(&["config", "check", "--config", file.path().to_str().unwrap()]);
    assert!(shown.contains("bytes_max = 2147483648"), "{shown}");
}

#[test]
fn join_reads_the_variable_of_the_proxy_setting() {
    let dir = tempfile::tempdir().unwrap();
    let issuer = format!("{}:27946", own_ip());
    let line = printed(&[
        "init",
        "--no-start",
        "--listen",
        &issuer,
        "--dir",
        &path(&dir, "a"),
    ]);
    let token = line
        .split_whitespace()
        .find(|word| word.starts_with("join1_"))
        .unwrap();
    let mut join = tidings(&["join", &issuer, "--no-start", "--token", token]);
    join.args(["--dir", &path(&dir, "b")])
        .env("TIDINGS_LINKS__PROXY", "ftp://");
    assert!(complaint(join).contains(": --proxy:"));
}

#[test]
fn numbers_and_durations_mean_the_same_in_every_table_and_flag() {
    let directory = tempfile::tempdir().unwrap();
    let config = path(&directory, "tidings.toml");
    let check = ["config", "check", "--config", &config];
    let settings = "gossip.interval = 'PT1S'\n\
        [identities]\nname = 'guest'\nrole = 'few'\nanonymous = 'true'\n\
        [roles.few]\nsessions_max = '1_000'\nsubscriptions_max = '7'\noperate = 'no'\n\
        allow_responses = { max = '3', expires = 'PT1M' }";
    fs::write(&config, settings).unwrap();
    let result: toml::Table = printed(&check).parse().unwrap();
    assert_eq!(result["gossip"]["interval"].as_str(), Some("1s"));

    fs::write(&config, "links.hold = '5M'").unwrap();
    for arguments in [&check[..], &["request", "a", "", "--timeout", "5M"]] {
        let told = text(&tidings(arguments).output().unwrap().stderr);
        assert!(told.contains("the M in 5M is ambiguous"), "{told}");
    }
}
