//! Copies the jobs that can still be read from a damaged store into a new one.
//!
//! It needs only the rows, the contents and the journal, and builds all indexes anew. It never writes
//! to the damaged file. The new store is another holder, so other nodes take over the jobs that it lacks.

mod pages;
mod salvage;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use bytes::Bytes;
use tidings_identity::NodeId;

use self::pages::Link;
use self::salvage::{Remains, Salvage};
use super::error::{Result, StoreError};
use super::journal::replay;
use super::space::Space;
use super::summary::Row;
use super::tables::Tables;
use super::{FILE, SERIAL_FORMAT, Store, contents, read_summary};
use crate::core::atomic_file::sync_directory;
use crate::core::disk::{Directory, Disk, DiskFile, SystemFile, open_when_free};
use crate::core::questions::decode;
use crate::features::jobs::id::JobId;
use crate::features::jobs::info::JobState;
use crate::features::jobs::record::Content;

/// The result of [`repair_store`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoreRepair {
    /// The number of jobs in the new store.
    pub saved: u64,
    /// How many of them come from pages that may be outdated. Such a job may have ended, or may have
    /// been deleted or replaced, since its page was written.
    pub outdated: u64,
    /// The jobs of which only a part could be read. They are not in the new store.
    pub lost: BTreeSet<JobId>,
    /// Whether the damage may hide further jobs, or the latest changes of saved ones.
    pub has_gaps: bool,
    /// The new name of the damaged file.
    pub original: PathBuf,
}

/// Why a store was not repaired. Its file is then unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreRepairError {
    /// The directory has no store.
    #[error("{0} does not exist; name the data directory of the node")]
    Missing(PathBuf),
    /// The file is locked.
    #[error(
        "a node or another repair is using the store; a node closes a store that it finds damaged"
    )]
    InUse,
    /// A file cannot be read or written.
    #[error("cannot repair the store")]
    Io(#[from] io::Error),
}

/// Replaces the store of jobs in a data directory with a new one that has all jobs that can still be
/// read. It keeps the original file under another name, and blocks until it has finished.
///
/// A node that has found its store damaged may keep running, and opens the new store by itself.
///
/// # Errors
/// If there is no store, a node has it open, or the disk lacks the space for a second one.
pub fn repair_store(data_dir: &Path) -> std::result::Result<StoreRepair, StoreRepairError> {
    let directory = Directory(data_dir.into());
    let path = data_dir.join(FILE);
    if !path.try_exists()? {
        return Err(StoreRepairError::Missing(path));
    }
    let damaged = open_when_free(&directory, FILE).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => StoreRepairError::InUse,
        _ => error.into(),
    })?;
    let new_path = data_dir.join(NEW_FILE);
    let repair = rebuild(&*damaged, directory.open(NEW_FILE)?)
        .map_err(io::Error::other)
        .and_then(|repair| {
            let original = replace(&path, &new_path)?;
            Ok(StoreRepair { original, ..repair })
        });
    if repair.is_err() {
        let _ = fs::remove_file(new_path);
    }
    let _ = sync_directory(&directory.0);
    Ok(repair?)
}

/// Counts the unfinished jobs in a data directory. Returns none if it has no store that can be read.
///
/// It reads only a few pages and takes no lock, so it does not disturb a node that runs there.
pub fn count_unfinished(data_dir: &Path) -> Option<u64> {
    let file = fs::File::open(data_dir.join(FILE)).map(SystemFile);
    let stored = Salvage::new(&file.ok()?).only_value("summary")?;
    let (summary, _) = read_summary(&stored).ok()?;
    Some(summary.open.jobs)
}

/// Returns the new name of the old file. `path` exists all the time, because a node would otherwise
/// begin an empty store.
fn replace(path: &Path, new_path: &Path) -> io::Result<PathBuf> {
    // An administrator may repair the store of a service that runs as another user.
    #[cfg(unix)]
    {
        use std::os::unix::fs::{MetadataExt, chown};
        let owner = fs::metadata(path)?.uid();
        if let Err(error) = chown(new_path, Some(owner), None)
            && error.kind() != io::ErrorKind::PermissionDenied
        {
            return Err(error);
        }
    }
    let mut names = (1..u32::MAX).map(|number| path.with_extension(format!("damaged-{number}")));
    let original = names
        .find(|name| !name.exists())
        .ok_or(io::ErrorKind::AlreadyExists)?;
    if fs::hard_link(path, &original).is_err() {
        fs::copy(path, &original)?;
        fs::File::open(&original)?.sync_all()?;
    }
    fs::rename(new_path, path)?;
    Ok(original)
}

fn rebuild(damaged: &dyn DiskFile, new: Box<dyn DiskFile>) -> Result<StoreRepair> {
    let mut salvage = Salvage::new(damaged);
    if let Some([format, ..]) = salvage.only_value("summary").as_deref()
        && *format > SERIAL_FORMAT
    {
        return Err(StoreError::Format(*format));
    }
    let [rows, contents, journal, chains] =
        ["rows", "contents", "recent", "chains"].map(|name| salvage.table(name));
    let strays = match rows.gaps.is_empty() && contents.gaps.is_empty() {
        true => Vec::new(),
        false => salvage.search()?,
    };
    let mut recent = BTreeMap::new();
    for (key, entries) in journal
        .leaves
        .iter()
        .flat_map(|leaf| salvage.entries(*leaf))
    {
        // The entries before one that cannot be decoded still count.
        let _ = replay(key, &entries, &mut recent);
    }
    let mut rescue = Rescue::new(salvage, &contents, &chains, &strays);
    rescue.repair.has_gaps =
        rescue.salvage.may_be_outdated || !rows.gaps.is_empty() || !journal.gaps.is_empty();

    new.resize(0)?;
    // The node puts in its own name when it opens the store.
    let node = NodeId::parse("repaired").expect("the name is valid");
    let mut store = Store::open_in(Space::new(new, None)?, true, &node)?;
    let mut tables = store.tables()?;
    let recent_ids: BTreeSet<_> = recent.keys().copied().collect();
    for job in recent.into_values() {
        if let Some(row) = job.row {
            rescue.save(&mut tables, row, job.content, false)?;
        }
    }
    for (leaves, is_stray) in [(&rows.leaves, false), (&strays, true)] {
        for leaf in leaves {
            for (key, value) in rescue.salvage.entries(*leaf) {
                let is_replaced = journal.gaps.is_empty() && recent_ids.contains(&JobId(key));
                if !is_replaced
                    && (!is_stray || rows.may_lack(key))
                    && let Some(row) = decode::<Row>(&value).filter(|row| row.record.id.0 == key)
                {
                    rescue.save(&mut tables, row, None, is_stray)?;
                }
            }
            tables.settle_excess()?;
        }
    }
    let repair = rescue.finish(&tables)?;
    tables.settle_all_but(0)?;
    tables.close()?;
    store.commit()?;
    Ok(repair)
}

/// Joins rows with their contents, and counts the results.
struct Rescue<'a> {
    salvage: Salvage<'a>,
    /// The leaves that have contents, and whether each is a *stray*, which only the search has found.
    leaves: Vec<(Link, bool)>,
    /// The ids in these leaves, each with the index of its leaf.
    places: BTreeSet<(u128, usize)>,
    /// The leaf that was read last. Rows come in the order of their ids, as contents do.
    cached: Option<(Link, BTreeMap<u128, Vec<u8>>)>,
    chains: BTreeMap<u128, Vec<u8>>,
    outdated: BTreeSet<JobId>,
    repair: StoreRepair,
}

impl<'a> Rescue<'a> {
    fn new(
        mut salvage: Salvage<'a>,
        contents: &Remains,
        chains: &Remains,
        strays: &[Link],
    ) -> Self {
        let current = contents.leaves.iter().map(|leaf| (*leaf, false));
        let leaves: Vec<_> = current
            .chain(strays.iter().map(|leaf| (*leaf, true)))
            .collect();
        let mut places = BTreeSet::new();
        for (index, (leaf, is_stray)) in leaves.iter().enumerate() {
            for (key, value) in salvage.entries(*leaf) {
                if !is_stray || contents.may_lack(key) && contents::decode(&value).is_ok() {
                    places.insert((key, index));
                }
            }
        }
        Self {
            chains: chains
                .leaves
                .iter()
                .flat_map(|leaf| salvage.entries(*leaf))
                .collect(),
            salvage,
            leaves,
            places,
            cached: None,
            outdated: BTreeSet::new(),
            repair: StoreRepair::default(),
        }
    }

    /// Stores a job, unless its content is lost or the new store has a later form of the job.
    fn save(
        &mut self,
        tables: &mut Tables<'_>,
        mut row: Row,
        content: Option<Content>,
        is_stray: bool,
    ) -> Result<()> {
        let id = row.record.id;
        let old = tables.row(id)?;
        if old
            .as_ref()
            .is_some_and(|old| !row.record.status.outranks(&old.record.status))
        {
            return Ok(());
        }
        let content = content.zip(Some(false)).or_else(|| self.content(&row));
        let Some((mut content, is_content_stray)) = content else {
            self.repair.lost.insert(id);
            return Ok(());
        };
        if let Content::Task(task) = &mut content {
            task.seal = task.seal.take().and_then(|mut seal| {
                seal.chain = Bytes::copy_from_slice(self.chains.get(&decode(&seal.chain)?)?);
                Some(seal)
            });
        }
        if is_stray || is_content_stray {
            self.outdated.insert(id);
        }
        tables.summary.last_order = tables.summary.last_order.max(row.record.status.order);
        tables.write_content(&mut row, content)?;
        tables.write(old.as_ref(), Some(&row))
    }

    /// Returns a content of the kind and the size that the row expects, and whether it is a stray.
    fn content(&mut self, row: &Row) -> Option<(Content, bool)> {
        let id = row.record.id.0;
        self.places
            .range((id, 0)..=(id, usize::MAX))
            .find_map(|(_, index)| {
                let (leaf, is_stray) = self.leaves[*index];
                self.cached.take_if(|(cached, _)| *cached != leaf);
                let (_, entries) = self
                    .cached
                    .get_or_insert_with(|| (leaf, self.salvage.entries(leaf)));
                let content = contents::decode(entries.get(&id)?).ok()?;
                let is_done = row.record.status.state == JobState::Done;
                let fits = matches!(content, Content::Result(_)) == is_done
                    && Row::bytes_with(&row.record, content.bytes()) == row.bytes;
                fits.then_some((content, is_stray))
            })
    }

    fn finish(mut self, tables: &Tables<'_>) -> Result<StoreRepair> {
        let with_content = self.places.iter().map(|(id, _)| JobId(*id));
        for id in with_content.chain(std::mem::take(&mut self.repair.lost)) {
            if tables.row(id)?.is_none() {
                self.repair.lost.insert(id);
            }
        }
        Ok(StoreRepair {
            saved: tables.summary.all.jobs,
            outdated: self.outdated.len() as u64,
            ..self.repair
        })
    }
}

const NEW_FILE: &str = "jobs.repairing";
