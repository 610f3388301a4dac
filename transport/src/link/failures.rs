use std::collections::VecDeque;
use std::net::SocketAddr;

use parking_lot::Mutex;

use crate::mesh::DIALS_MAX;

/// Why the dial of an address failed last, for up to 1,024 addresses. A further one replaces
/// the oldest.
#[derive(Debug, Default)]
pub(crate) struct DialFailures(Mutex<VecDeque<(SocketAddr, String)>>);

impl DialFailures {
    pub(crate) fn record(&self, addr: SocketAddr, cause: String) {
        let mut all = self.0.lock();
        all.retain(|(other, ..)| *other != addr);
        all.push_front((addr, cause));
        all.truncate(DIALS_MAX);
    }

    pub(crate) fn of(&self, addr: SocketAddr) -> Option<String> {
        let all = self.0.lock();
        let (_, cause) = all.iter().find(|(other, ..)| *other == addr)?;
        Some(cause.clone())
    }
}
