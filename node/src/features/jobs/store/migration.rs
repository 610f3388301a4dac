//! Opens a store of format 1, which release 0.3 wrote. Its rows and contents stay as they are.

use redb::ReadableTable;

use super::error::Result;
use super::keys::{self, Timer};
use super::summary::{Row, Summary};
use super::tables::{Tables, read};

/// Format 1 lacks the placements at the end. A zero byte encodes an empty map.
pub(super) fn read_summary(bytes: &[u8]) -> Result<Summary> {
    read(&[bytes, &[0]].concat())
}

/// Sorts the queue by submitter, gives each backoff a timer, and completes the summary.
pub(super) fn reindex(tables: &mut Tables<'_>) -> Result<()> {
    tables.queue.retain(|_, ()| false)?;
    for entry in tables.rows.iter()? {
        let row: Row = read(entry?.1.value())?;
        if tables.recent.jobs.contains_key(&row.record.id) {
            continue;
        }
        count(tables.summary, &row);
        if let Some(key) = keys::queued(&row) {
            tables.queue.insert(&*key, ())?;
        } else if row.timer() == Timer::Due {
            tables
                .timers
                .remove((Timer::Start as u8, row.due_ms, row.record.id.0))?;
            tables.timers.insert(keys::timer(&row), ())?;
        }
    }
    for row in tables.recent.jobs.values().flat_map(|job| &job.row) {
        count(tables.summary, row);
    }
    Ok(())
}

/// Format 1 counts neither placements nor errors.
fn count(summary: &mut Summary, row: &Row) {
    summary.count_placement(&row.record, 1);
    summary.all.bytes += row.error_bytes();
    if !row.record.status.state.has_ended() {
        summary.open.bytes += row.error_bytes();
    }
}
