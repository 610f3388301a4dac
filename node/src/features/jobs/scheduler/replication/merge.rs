//! Merges the records and tombstones of other holders into this store.

use crate::features::jobs::info::{JobState, StopReason};
use crate::features::jobs::protocol::{Copied, JobCopy, Order};
use crate::features::jobs::record::{Content, HOLDERS_MAX, Holder, Record, Tombstone};
use crate::features::jobs::scheduler::holders;
use crate::features::jobs::scheduler::ledger::Ledger;
use crate::features::jobs::scheduler::retention::limits::Limits;
use crate::features::jobs::store::error::Result;
use crate::features::jobs::store::summary::Row;

pub(super) fn store_copy(
    ledger: &mut Ledger<'_>,
    limits: &mut Limits,
    from: &Holder,
    copy: JobCopy,
) -> Result<Copied> {
    let JobCopy {
        mut record,
        content,
        ..
    } = copy;
    let id = record.id;
    let is_done = record.status.state == JobState::Done;
    let content = content.filter(|content| is_done == matches!(content, Content::Result(_)));
    if !record.is_bounded()
        || !ledger.tables.summary.has_room_for(&record)
        || is_done && content.is_none()
    {
        return Ok(Copied::NoRoom);
    }
    if let Some(deletion) = ledger.deletion(id)?.filter(|one| one.covers(&record)) {
        ledger.effects.commits = true;
        ledger.owe_tombstone(from, deletion)?;
    }
    let tombstone = ledger.tables.tombstones.get(from.store, id)?;
    if tombstone.is_some_and(|tombstone| tombstone.covers(&record)) {
        return Ok(Copied::Stored);
    }
    let old = ledger.tables.row(id)?;
    // Only a schedule ever gets another task.
    let content = content.filter(|_| old.is_none() || is_done || id.is_schedule());
    if let Some(Content::Task(task)) = &content {
        ledger.sealer.verify(&from.node, id, &mut record.spec, task);
    }
    match (old, content) {
        (Some(old), content) => merge(ledger, from, old, record, content)?,
        (None, None) => return Ok(Copied::LacksContent),
        (None, Some(content)) => {
            if !limits.has_room_for_copy(ledger, Row::bytes_with(&record, content.bytes()))? {
                return Ok(Copied::NoRoom);
            }
            insert(ledger, from, record, content)?;
        }
    }
    holders::review(ledger, ledger.tables.indexed_row(id)?)?;
    Ok(Copied::Stored)
}

fn insert(ledger: &mut Ledger<'_>, from: &Holder, record: Record, content: Content) -> Result<()> {
    let status = &record.status;
    // The owner may not know of a copy that a leaving holder has made. Neither do absent holders, which
    // the leaving one can no longer tell. A leaving holder passes an ended job on only after it has
    // given up on the other holders, so they may not know that the job has ended.
    let is_from_leaver = !ledger.peers.is_staying(from);
    for holder in status.holders.iter().filter(|holder| *holder != from) {
        let may_lag = status.state.has_ended() || !ledger.peers.is_present(holder);
        if *holder == status.owner || is_from_leaver && may_lag {
            ledger.owe(holder, record.id, false)?;
        }
    }
    let is_owned = status.owner == ledger.me;
    let mut row = Row::new(record, is_owned);
    ledger.tables.write_content(&mut row, content)?;
    ledger.save(None, row)
}

/// Keeps the status that outranks the other, and the holders of both.
fn merge(
    ledger: &mut Ledger<'_>,
    from: &Holder,
    old: Row,
    record: Record,
    content: Option<Content>,
) -> Result<()> {
    let Record {
        id,
        spec,
        status: theirs,
    } = record;
    let ours = &old.record.status;
    let mut new = old.clone();
    let is_outranked = theirs.outranks(ours);
    // The other node took over without knowing of a later attempt here, which must not be wasted.
    let takes_back = is_outranked && old.is_owned && ours.is_ahead_of(&theirs);
    if takes_back {
        new.record.status.term = theirs.term.saturating_add(1);
    } else if is_outranked {
        new.is_owned = theirs.owner == ledger.me;
        new.record.status = theirs.clone();
        if let Some(content) = content {
            if content.task().is_some() {
                new.record.spec = spec;
            }
            ledger.tables.write_content(&mut new, content)?;
        }
    }
    let holders = &mut new.record.status.holders;
    // An owner that has dropped a holder must not get it back from the others.
    let is_update = is_outranked && (&ours.owner, ours.term) == (from, theirs.term);
    for holder in ours
        .holders
        .iter()
        .chain(&theirs.holders)
        .filter(|_| !is_update)
    {
        if holders.len() < HOLDERS_MAX && !holders.contains(holder) && !ledger.is_replaced(holder) {
            holders.push(holder.clone());
        }
    }
    let status = &new.record.status;
    if ours.outranks(&theirs) && status.holders.contains(from) {
        ledger.owe(from, id, false)?;
    }
    if new == old {
        return Ok(());
    }
    if new.is_owned {
        return ledger.decide(Some(old), new);
    }
    // Nobody takes over a finished job. So if its owner is replaced, a holder that has missed the end would run it again.
    if is_outranked && status.state.has_ended() {
        for holder in &status.holders {
            if ![from, &status.owner].contains(&holder) {
                ledger.owe(holder, id, false)?;
            }
        }
    }
    // The owner keeps all holders current, so it has to know them.
    if status.holders.len() > theirs.holders.len() && status.holders.contains(&status.owner) {
        ledger.owe(&status.owner, id, false)?;
    }
    ledger.save(Some(old), new)
}

/// Forgets a job that another holder has forgotten. A result stays for its time, unless it is deleted.
pub(super) fn apply_tombstone(ledger: &mut Ledger<'_>, tombstone: Tombstone) -> Result<()> {
    match ledger
        .tables
        .row(tombstone.id)?
        .filter(|row| tombstone.covers(&row.record))
    {
        Some(row) if tombstone.is_deletion || row.record.status.state != JobState::Done => {
            if let Some(node) = row
                .record
                .status
                .running_on()
                .filter(|_| tombstone.is_deletion && row.is_owned)
            {
                ledger.send(node, Order::Stop(tombstone.id, StopReason::Cancelled));
            }
            ledger.bury(row, tombstone)
        }
        _ => Ok(()),
    }
}
