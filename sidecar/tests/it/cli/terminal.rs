//! The program prints more on a terminal than into a pipe.

use std::fs::File;
use std::io::Read;

use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

use super::process::{Node, Running, lines, text, tidings};

/// The side of a pseudo-terminal that the user sees.
pub(crate) struct Terminal(File);

impl Terminal {
    /// Returns a terminal, and its side for a program.
    pub(crate) fn open() -> (Self, File) {
        let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
        grantpt(&terminal).unwrap();
        unlockpt(&terminal).unwrap();
        let name = ptsname(&terminal, Vec::new()).unwrap();
        let other_side = File::options().write(true).open(name.to_str().unwrap());
        (Self(terminal.into()), other_side.unwrap())
    }

    /// Returns all that it shows until the other side is closed.
    pub(crate) fn rest(mut self) -> String {
        let mut shown = Vec::new();
        // At its end, a terminal returns an error.
        let _ = self.0.read_to_end(&mut shown);
        text(&shown)
    }
}

#[test]
fn subscriber_shows_topics_on_a_terminal_only() {
    let node = Node::start(&[]);
    let on_terminal = |arguments: &[&str]| {
        let (terminal, other_side) = Terminal::open();
        let mut command = tidings(&["sub", "--server", &node.client, "--count", "1"]);
        command.args(arguments);
        let running = Running::printing_to(other_side, command);
        running.says("subscribed");
        (running, terminal)
    };
    let with_topic = "[w.sf] sunny\\u001b[2J\r\n";
    let json = r#"{"headers":{},"payload":"sunny\u001b[2J","reply_to":null,"topic":"w.sf"}"#;
    let cases = [
        (on_terminal(&["w.*"]), with_topic),
        (on_terminal(&[">"]), with_topic),
        (on_terminal(&["w.sf", "w.la"]), with_topic),
        (on_terminal(&["w.sf"]), "sunny\\u001b[2J\r\n"),
        (on_terminal(&["w.*", "--json"]), &format!("{json}\r\n")),
    ];
    let mut piped = node.subscriber(&["--count", "1", "w.*"]);
    node.publish(&["w.sf", "sunny\u{1b}[2J"]);
    for ((running, terminal), expected) in cases {
        assert_eq!(running.end().0, Some(0));
        assert_eq!(terminal.rest(), expected);
    }
    assert_eq!(lines(piped.stdout()), ["sunny\u{1b}[2J"]);
}
