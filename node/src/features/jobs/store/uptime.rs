//! The store's note of when its node was running. A store of release 0.4 has none.

use std::ops::Range;

use redb::{ReadableTable, TableDefinition};
use serde::{Deserialize, Serialize};

use super::error::Result;
use super::tables::{Tables, read};
use crate::core::questions::encode;

/// Times are milliseconds since the Unix epoch.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Uptime {
    /// The last time at which the node is known to have run.
    pub(crate) last_ms: u64,
    /// The latest comes first.
    pub(crate) outages: Vec<Range<u64>>,
}

impl Tables<'_> {
    pub(crate) fn uptime(&self) -> Result<Uptime> {
        let table = self.transaction.open_table(UPTIME)?;
        let stored = table.get(())?.map(|uptime| read(uptime.value()));
        Ok(stored.transpose()?.unwrap_or_default())
    }

    pub(crate) fn write_uptime(&mut self, uptime: &Uptime) -> Result<()> {
        let mut table = self.transaction.open_table(UPTIME)?;
        table.insert((), &*encode(uptime))?;
        Ok(())
    }
}

const UPTIME: TableDefinition<'_, (), &[u8]> = TableDefinition::new("uptime");
