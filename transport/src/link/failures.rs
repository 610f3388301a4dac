use std::collections::VecDeque;
use std::net::SocketAddr;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::mesh::DIALS_MAX;

/// When and why the dial of an address failed last, for up to 1,024 addresses. A further one replaces
/// the oldest.
#[derive(Debug, Default)]
pub(crate) struct DialFailures(Mutex<VecDeque<(SocketAddr, Instant, String)>>);

impl DialFailures {
    pub(crate) fn record(&self, addr: SocketAddr, cause: String) {
        let mut all = self.0.lock();
        all.retain(|(other, ..)| *other != addr);
        all.push_front((addr, Instant::now(), cause));
        all.truncate(DIALS_MAX);
    }

    #[allow(dead_code)]
    pub(crate) fn of(&self, addr: SocketAddr) -> Option<(Instant, String)> {
        let all = self.0.lock();
        let (_, at, cause) = all.iter().find(|(other, ..)| *other == addr)?;
        Some((*at, cause.clone()))
    }

    /// Describes the latest failure of any address.
    pub(crate) fn latest(&self) -> Option<String> {
        let all = self.0.lock();
        all.front()
            .map(|(addr, _, cause)| format!("{addr}: {cause}"))
    }
}
