//! The totals of each identity's settled jobs, so that a start need not read the jobs.

use std::collections::BTreeMap;

use redb::ReadableTable;

use super::error::Result;
use super::summary::{Load, Row};
use super::tables::{Tables, read};
use crate::core::questions::encode;

/// An identity, which is empty for jobs without one, and whether the jobs have ended.
pub(crate) type Share<Name> = (Name, bool);

/// Returns the total that a job belongs to. A paused schedule belongs to none, because it is never evicted.
pub(crate) fn share_of(row: &Row) -> Option<Share<&str>> {
    let has_ended = row.record.status.state.has_ended();
    let identity = row.record.spec.identity().unwrap_or_default();
    (!has_ended || !row.record.id.is_schedule()).then_some((identity, has_ended))
}

impl Tables<'_> {
    pub(crate) fn loads(&mut self) -> Result<BTreeMap<Share<String>, Load>> {
        self.settle_all_but(0)?;
        self.write_loads()?;
        let loads = self.loads.iter()?.map(|entry| {
            let (share, load) = entry?;
            Ok((read(share.value())?, read(load.value())?))
        });
        loads.collect()
    }

    pub(super) fn count_load(&mut self, row: &Row, sign: i64) {
        if let Some((identity, has_ended)) = share_of(row) {
            let [jobs, bytes] = self
                .load_changes
                .entry((identity.into(), has_ended))
                .or_default();
            *jobs += sign;
            *bytes += sign * row.all_bytes() as i64;
        }
    }

    pub(super) fn write_loads(&mut self) -> Result<()> {
        for (share, [jobs, bytes]) in std::mem::take(&mut self.load_changes) {
            let key = encode(&share);
            let stored = self.loads.get(&*key)?.map(|load| read(load.value()));
            let mut load: Load = stored.transpose()?.unwrap_or_default();
            load.add(jobs, bytes);
            match load.jobs {
                0 => self.loads.remove(&*key)?,
                _ => self.loads.insert(&*key, &*encode(&load))?,
            };
        }
        Ok(())
    }
}
