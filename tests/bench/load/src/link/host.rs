//! A network namespace, and a way to open sockets and start processes in it.

use std::fs::File;
use std::os::fd::AsFd;
use std::process::{self, Command};
use std::thread;

use anyhow::{Context, Result};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::processes::output;

/// A network namespace. It has no name, so the kernel removes it with its last user.
#[derive(Debug)]
pub(crate) struct Host {
    namespace: File,
}

impl Host {
    /// Creates a host that has only loopback.
    pub(crate) fn create() -> Result<Self> {
        let name = format!("tidings-load-{}", process::id());
        ip(&format!("netns add {name}"))
            .context("cannot make a network namespace; run as root, or use scripts/bench links")?;
        let namespace = File::open(format!("/run/netns/{name}"));
        ip(&format!("netns delete {name}"))?;
        let host = Self {
            namespace: namespace?,
        };
        host.run(|| ip("link set lo up"))?;
        Ok(host)
    }

    /// Runs `work` on this host. The sockets, devices and processes that it creates stay there.
    pub(crate) fn run<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let enter_and_work = || {
            move_into_link_name_space(self.namespace.as_fd(), Some(LinkNameSpaceType::Network))
                .context("enter a network namespace")?;
            work()
        };
        // A namespace applies to one thread, so the caller's thread stays where it is.
        thread::scope(|scope| scope.spawn(enter_and_work).join()).expect("work on a host panicked")
    }
}

/// Runs `ip` in the namespace of the calling thread.
pub(super) fn ip(arguments: &str) -> Result<()> {
    output(Command::new("ip").args(arguments.split(' '))).map(drop)
}
