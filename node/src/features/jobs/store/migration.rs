//! Opens a store that an earlier release has written. Its rows and contents stay as they are.

use redb::ReadableTable;

use super::error::Result;
use super::keys::{self, Timer};
use super::summary::{Load, Row, Summary};
use super::tables::{Tables, read};

/// Format 1 lacks the placements at the end. A zero byte encodes an empty map.
pub(super) fn read_summary(bytes: &[u8]) -> Result<Summary> {
    read(&[bytes, &[0]].concat())
}

/// For format 1, sorts the queue by submitter, gives each backoff a timer, and completes the summary.
pub(super) fn reindex(tables: &mut Tables<'_>) -> Result<()> {
    tables.queue.retain(|_, ()| false)?;
    for entry in tables.rows.iter()? {
        let row: Row = read(entry?.1.value())?;
        if tables.recent.jobs.contains_key(&row.record.id) {
            continue;
        }
        tables.summary.count_placement(&row.record, 1);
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
        tables.summary.count_placement(&row.record, 1);
    }
    Ok(())
}

/// Builds the tables that release 0.5 does not keep current, and counts the bytes again. The notes of settled
/// jobs are dropped, because these jobs may have changed since.
pub(super) fn rebuild_additions(tables: &mut Tables<'_>) -> Result<()> {
    tables.notes.retain(|_, _| false)?;
    tables.children.retain(|_, ()| false)?;
    tables.loads.retain(|_, _| false)?;
    let mut loads = [Load::default(); 2];
    let mut count = |row: &Row| {
        let totals = if row.record.status.state.has_ended() {
            &mut loads[..1]
        } else {
            &mut loads[..]
        };
        totals.iter_mut().for_each(|load| load.count(row, 1));
    };
    tables
        .recent
        .jobs
        .values()
        .flat_map(|job| &job.row)
        .for_each(&mut count);
    let mut next = Some(0);
    while let Some(from) = next.take() {
        let entries = tables.rows.range(from..)?.take(ROWS_AT_ONCE);
        let rows: Vec<Row> = entries
            .map(|entry| read(entry?.1.value()))
            .collect::<Result<_>>()?;
        for row in &rows {
            next = row.record.id.0.checked_add(1);
            if !tables.recent.jobs.contains_key(&row.record.id) {
                count(row);
                tables.count_load(row, 1);
            }
        }
    }
    [tables.summary.all, tables.summary.open] = loads;
    tables.write_loads()
}

const ROWS_AT_ONCE: usize = 1_024;
