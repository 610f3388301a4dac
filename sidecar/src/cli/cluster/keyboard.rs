//! Reads single keys from the terminal.

use std::io;

use rustix::process::getpgrp;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetpgrp, tcsetattr};
use tokio::io::AsyncReadExt;

/// The terminal on standard input, which hands over each key at once until this is dropped.
pub(crate) struct Keyboard(Termios);

impl Keyboard {
    /// Returns none unless standard input is a terminal that this process may read.
    pub(crate) fn open() -> Option<Self> {
        let stdin = io::stdin();
        // A job in the background would be stopped.
        if tcgetpgrp(&stdin).is_ok_and(|foreground| foreground != getpgrp()) {
            return None;
        }
        let before = tcgetattr(&stdin).ok()?;
        let mut single_keys = before.clone();
        single_keys.local_modes -= LocalModes::ICANON | LocalModes::ECHO;
        tcsetattr(&stdin, OptionalActions::Now, &single_keys).ok()?;
        Some(Self(before))
    }

    /// Waits until the user presses this letter, or the terminal is gone.
    pub(crate) async fn pressed(&self, letter: u8) {
        let mut stdin = tokio::io::stdin();
        let is_other = |key: u8| !key.eq_ignore_ascii_case(&letter);
        while stdin.read_u8().await.is_ok_and(is_other) {}
    }
}

impl Drop for Keyboard {
    fn drop(&mut self) {
        // The terminal may be gone.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}
