//! The times in which this node was stopped or asleep. No worker could get its jobs then, so they do not
//! count towards a TTL. A clock that jumps ahead looks the same.

use tokio::time::Instant;

use crate::features::jobs::scheduler::ledger::Ledger;
use crate::features::jobs::store::error::Result;
use crate::features::jobs::store::uptime::Uptime;

#[derive(Default)]
pub(super) struct Outages {
    uptime: Uptime,
    /// The time of the last step. None if the node has started or was paused since.
    stepped_at: Option<Instant>,
    saved_ms: u64,
}

impl Outages {
    pub(super) fn load(&mut self, ledger: &Ledger<'_>) -> Result<()> {
        self.uptime = ledger.tables.uptime()?;
        Ok(())
    }

    pub(super) fn resume(&mut self) {
        self.stepped_at = None;
    }

    pub(super) fn advance(&mut self, ledger: &mut Ledger<'_>) -> Result<()> {
        let now = ledger.moment.now;
        let now_ms = ledger.time.earliest_ms;
        let Uptime { last_ms, outages } = &mut self.uptime;
        let awake_ms = self
            .stepped_at
            .replace(now)
            .map_or(0, |at| (now - at).as_millis() as u64);
        let expected_ms = std::mem::replace(last_ms, now_ms).saturating_add(awake_ms);
        // A clock that was ahead has been corrected.
        outages.retain(|outage| outage.end <= ledger.time.latest_ms.saturating_add(OUTAGE_MS_MIN));
        if ledger.tables.summary.open.jobs == 0 {
            return Ok(());
        }
        let was_out = now_ms > expected_ms.saturating_add(OUTAGE_MS_MIN);
        if was_out {
            outages.insert(0, expected_ms..now_ms);
            outages.truncate(OUTAGES_MAX);
        }
        if was_out || now_ms.abs_diff(self.saved_ms) >= SAVE_INTERVAL_MS {
            self.saved_ms = now_ms;
            ledger.tables.write_uptime(&self.uptime)?;
            ledger.effects.commits = true;
        }
        Ok(())
    }

    /// Returns for how long the node has been out since this time.
    pub(super) fn total_ms_since(&self, since_ms: u64) -> u64 {
        let outages = self.uptime.outages.iter();
        outages
            .map(|outage| outage.end.saturating_sub(outage.start.max(since_ms)))
            .sum()
    }
}

const OUTAGE_MS_MIN: u64 = 10_000;
const OUTAGES_MAX: usize = 256;
/// A restart gives the jobs that wait for a worker up to this much extra time.
const SAVE_INTERVAL_MS: u64 = 60_000;
