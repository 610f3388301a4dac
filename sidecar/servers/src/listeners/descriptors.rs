//! The process's limit of open files, and how it is shared. Sockets count as files.
//!
//! The client gateway and the HTTP server each get a share of the limit. The rest is for
//! the node. If clients took all descriptors, none would be left for links to other nodes.

use std::io;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises the soft limit of open files to the hard limit, and returns the new limit.
///
/// # Errors
/// If the system refuses. The limit stays as it was.
pub fn raise() -> io::Result<usize> {
    let limit = getrlimit(Resource::Nofile);
    // macOS reports no hard limit, but refuses a soft one without bound.
    let bounded = limit.current.map(|current| current.max(MACOS_OPEN_MAX));
    let raised = Rlimit {
        current: limit.maximum.or(bounded),
        ..limit
    };
    setrlimit(Resource::Nofile, raised)?;
    Ok(open_files_max())
}

/// The maximum number of files that the process may have open.
pub fn open_files_max() -> usize {
    let limit = getrlimit(Resource::Nofile).current;
    limit.map_or(usize::MAX, |limit| {
        usize::try_from(limit).unwrap_or(usize::MAX)
    })
}

/// How many connections a client gateway serves at a time:
/// `wanted`, but at most three quarters of the open files.
pub fn client_slots(wanted: usize) -> usize {
    share(open_files_max(), 6, wanted)
}

/// How many connections the HTTP server serves at a time:
/// `wanted`, but at most an eighth of the open files.
pub(crate) fn http_slots(wanted: usize) -> usize {
    share(open_files_max(), 1, wanted)
}

fn share(open_files_max: usize, eighths: usize, wanted: usize) -> usize {
    wanted
        .min((open_files_max / 8).saturating_mul(eighths))
        .max(1)
}

const MACOS_OPEN_MAX: u64 = 10_240;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_share_file_descriptors_with_the_node() {
        let (clients, http) = (share(256, 6, 10_000), share(256, 1, 64));
        assert_eq!((clients, http), (192, 32));
        assert!(clients + http <= 256 - 32);
        assert_eq!(share(1 << 20, 6, 10_000), 10_000);
        assert_eq!(share(usize::MAX, 6, 10_000), 10_000);
        assert_eq!(share(4, 1, 64), 1, "a listener serves somebody");
    }
}
