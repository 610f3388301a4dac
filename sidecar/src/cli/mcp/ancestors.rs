//! Pairs a hook with the server of its own host. They have nothing in common but that ancestor.

use std::process::Command;
use std::{fs, iter};

/// The ancestors of this process that may be its host, the nearest first.
#[derive(Debug)]
pub(super) struct Ancestors {
    pids: Vec<u32>,
    is_host_known: bool,
}

impl Ancestors {
    /// `host` is the process id of the host, if the host has named it.
    pub(super) fn up_to(host: Option<u32>) -> Self {
        let mut pids = ancestors_of(std::process::id());
        let host = pids.iter().position(|pid| Some(*pid) == host);
        pids.truncate(host.map_or(pids.len(), |host| host + 1));
        Self {
            pids,
            is_host_known: host.is_some(),
        }
    }

    /// Returns the generations from this process and from a server to their common ancestor, or `None` if
    /// the server belongs to another host. A server that this process cannot see is the most distant.
    pub(super) fn distance_to(&self, server: Option<u32>) -> Option<(usize, usize)> {
        let of_server = server.map(ancestors_of).unwrap_or_default();
        let common = self.pids.iter().enumerate().find_map(|(generations, pid)| {
            Some((
                generations,
                of_server.iter().position(|other| other == pid)?,
            ))
        });
        common.or((!self.is_host_known || of_server.is_empty()).then_some((usize::MAX, 0)))
    }
}

fn ancestors_of(pid: u32) -> Vec<u32> {
    iter::successors(parent_of(pid), |pid| parent_of(*pid)).collect()
}

fn parent_of(pid: u32) -> Option<u32> {
    let parent = if cfg!(target_os = "linux") {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        status
            .lines()
            .find_map(|line| line.strip_prefix("PPid:"))?
            .to_owned()
    } else {
        let ps = Command::new("ps")
            .args(["-o", "ppid=", "-p", &pid.to_string()])
            .output();
        String::from_utf8(ps.ok()?.stdout).ok()?
    };
    parent.trim().parse().ok().filter(|parent| *parent != 0)
}
