//! Joins the stores of several nodes into one, so that a single node can restore a whole cluster.
//!
//! The new store is another holder, and owns every job. The records still name their former holders, so they merge
//! with the copies of any holder that returns.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use tidings_identity::NodeId;

use super::error::Result;
use super::search::Sweep;
use super::space::Space;
use super::summary::Row;
use super::tables::{Tables, Timer};
use super::{FILE, Store};
use crate::core::disk::{Directory, Disk, SystemFile};
use crate::features::jobs::record::{Content, Record, Tombstone};
use crate::features::jobs::status::{HOLDERS_MAX, Holder};

/// Creates the store of jobs for a node in a data directory that has none, from copies of the stores of a cluster. Each
/// job gets its latest state. This call blocks, and may write to the copies.
///
/// # Errors
/// If a copy is damaged, or the new store cannot be written. The caller must then discard the new store.
pub fn merge_stores(data_dir: &Path, node: &NodeId, copies: &[PathBuf]) -> io::Result<()> {
    let open = |file| Store::open_in(Space::new(file, None)?, true, node);
    let mut merged = open(Directory(data_dir.into()).open(FILE)?).map_err(io::Error::other)?;
    for path in copies {
        let file = SystemFile(File::options().read(true).write(true).open(path)?);
        let added = open(Box::new(file)).and_then(|mut copy| add(&mut merged, &mut copy));
        let name = path.file_name().unwrap_or_default().display();
        added.map_err(|error| {
            io::Error::other(format!("cannot copy the jobs of {name}: {error}"))
        })?;
    }
    take_over(&mut merged).map_err(io::Error::other)
}

fn add(merged: &mut Store, copy: &mut Store) -> Result<()> {
    let mut from = copy.tables()?;
    let mut to = merged.tables()?;
    // The time until the restore then counts as an outage, which no TTL includes.
    let uptime = from.uptime()?;
    if uptime.last_ms > to.uptime()?.last_ms {
        to.write_uptime(&uptime)?;
    }
    for owed in from.tombstones.newest(usize::MAX)? {
        to.tombstones
            .add(owed.store, owed.tombstone, owed.created_ms)?;
        if let Some(row) = to
            .row(owed.tombstone.id)?
            .filter(|row| is_buried(&row.record, owed.tombstone))
        {
            to.write(Some(&row), None)?;
            to.settle_excess()?;
        }
    }
    to.close()?;
    let mut sweep = Sweep::all();
    while !sweep.is_complete() {
        let mut to = merged.tables()?;
        for row in sweep.next(&mut from, BATCH)? {
            let content = from.content(row.record.id)?;
            add_job(&mut to, row, content)?;
            to.settle_excess()?;
        }
        to.settle_all_but(0)?;
        to.close()?;
        merged.commit()?;
    }
    Ok(())
}

fn add_job(to: &mut Tables<'_>, mut row: Row, mut content: Content) -> Result<()> {
    let id = row.record.id;
    if to
        .tombstones
        .latest(id)?
        .is_some_and(|tombstone| is_buried(&row.record, tombstone))
    {
        return Ok(());
    }
    let old = to.row(id)?;
    if let Some(old) = &old {
        let mut other = to.content(id)?;
        let is_same_job = old.record.generation() == row.record.generation()
            && old.record.spec == row.record.spec;
        if !row.record.outranks(&old.record) {
            row = old.clone();
            std::mem::swap(&mut content, &mut other);
        }
        // The submitter's node stores its task without the seal, and no other node can make that seal again.
        if let (Content::Task(task), Content::Task(other)) = (&mut content, other)
            && is_same_job
            && (&task.headers, &task.payload) == (&other.headers, &other.payload)
        {
            task.seal = task.seal.take().or(other.seal);
        }
        to.write(Some(old), None)?;
    }
    to.summary.last_order = to.summary.last_order.max(row.record.status.order);
    to.write_content(&mut row, content)?;
    to.write(None, Some(&row))
}

/// Whether another holder has deleted the job, or has seen it end and forgotten it.
fn is_buried(record: &Record, tombstone: Tombstone) -> bool {
    tombstone.covers(record) && (tombstone.is_deletion || !record.status.state.has_ended())
}

/// Makes the store the owner of its jobs, which would otherwise wait for their former owners.
fn take_over(store: &mut Store) -> Result<()> {
    let me = Holder {
        node: store.summary.node.clone(),
        store: store.summary.store,
        is_on_disk: true,
    };
    let mut sweep = Sweep::all();
    while !sweep.is_complete() {
        let mut tables = store.tables()?;
        for old in sweep.next(&mut tables, BATCH)? {
            let mut new = old.clone();
            new.is_owned = true;
            let status = &mut new.record.status;
            status.term = status.term.saturating_add(1);
            status.owner = me.clone();
            status.holders.retain(|holder| holder.node != me.node);
            status.holders.insert(0, me.clone());
            status.holders.truncate(HOLDERS_MAX);
            new.due_ms = match new.timer() {
                Timer::Start | Timer::Due => 0,
                Timer::Expiry => new.record.status.expires_ms,
                Timer::Purge => old.due_ms,
            };
            tables.write(Some(&old), Some(&new))?;
        }
        tables.settle_all_but(0)?;
        tables.close()?;
        store.commit()?;
    }
    Ok(())
}

/// The number of jobs in one commit.
const BATCH: usize = 4_096;
