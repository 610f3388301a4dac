//! The data directory: the last incarnation of the node, the revocations, the policy and the schemas.
//! A node has to know them at start, before it has a link. The directory belongs to one node of one cluster.

pub(crate) mod cluster_record;
pub(crate) mod error;
pub(super) mod lock;

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use tidings_identity::{
    Document, Documents, ForeignListError, Identity, Incarnation, Policies, RevocationList,
    RevocationListError, Revocations, SignedPolicy,
};
use tidings_membership::TopicRecord;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{error, warn};

use self::cluster_record::{CLUSTER_RECORD, ClusterRecord};
use crate::core::atomic_file::{WRITE_AGAIN, replace_data_file};
use crate::core::file_owner::{create_dirs, explain_denial};

/// The file that holds the last incarnation as text.
pub(super) const INCARNATION: &str = "incarnation";
/// The file that holds the revocation lists, one after the other.
const REVOCATIONS: &str = RevocationList::FILE;
/// The file that holds the descriptions with schemas, each as a line of JSON.
const SCHEMAS: &str = "schemas.jsonl";

/// A run of the node that begins.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Run {
    pub(crate) incarnation: Incarnation,
    /// Whether the data directory shows an earlier run.
    pub(crate) follows_another: bool,
    /// Whether the disk was too full for the incarnation.
    pub(crate) is_unrecorded: bool,
}

/// Chooses and records the incarnation of this run, greater than those of all earlier ones.
///
/// It is the wall clock in milliseconds. If the clock has stepped back, it is one more than the
/// last number in the data directory. A damaged file or a full disk is not an error: if the number
/// is too low, peers [say so](crate::Node::outdated).
pub(crate) fn begin_run(data_dir: Option<&Path>, unix_ms: u64) -> Result<Run, IncarnationError> {
    let mut run = Run {
        incarnation: unix_ms.into(),
        follows_another: false,
        is_unrecorded: false,
    };
    let Some(dir) = data_dir else { return Ok(run) };
    let path = dir.join(INCARNATION);
    match fs::read(&path) {
        Ok(bytes) => {
            run.follows_another = true;
            match String::from_utf8_lossy(&bytes).trim().parse::<u64>() {
                Ok(last) => run.incarnation = unix_ms.max(last.saturating_add(1)).into(),
                Err(_) => warn!(path = %path.display(), "replacing a file that holds no number"),
            }
        }
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {}
        Err(error) => {
            let source = explain_denial(&path, error);
            return Err(IncarnationError::Read { path, source });
        }
    }
    let text = format!("{}\n", run.incarnation);
    match write(&path, text.as_bytes()) {
        Ok(()) => {}
        Err(error) if DISK_FULL.contains(&error.kind()) => run.is_unrecorded = true,
        Err(source) => return Err(IncarnationError::Write { path, source }),
    }
    Ok(run)
}

/// Records an incarnation as soon as the disk has room for it.
pub(crate) async fn store_incarnation(data_dir: PathBuf, incarnation: Incarnation) {
    let text = format!("{incarnation}\n");
    store(&data_dir.join(INCARNATION), text.into()).await;
}

/// Stores the record of the cluster at once. Returns the task that stores its later versions, and that
/// tries again if the disk is full.
pub(super) fn store_cluster_record(
    data_dir: &Path,
    mut record: watch::Receiver<ClusterRecord>,
) -> impl Future<Output = ()> + use<> {
    let path = data_dir.join(CLUSTER_RECORD);
    let text = record.borrow().to_json();
    let is_current = fs::read_to_string(&path).is_ok_and(|stored| stored == text);
    if !is_current && write(&path, text.as_bytes()).is_err() {
        record.mark_changed();
    }
    async move {
        while record.changed().await.is_ok() {
            let text = record.borrow_and_update().to_json();
            store(&path, text.into()).await;
        }
    }
}

/// Returns the identity together with the revocations that an earlier run stored.
pub(crate) fn load_revocations(
    data_dir: Option<&Path>,
    identity: Identity,
) -> Result<Identity, RevokedError> {
    let Some(dir) = data_dir else {
        return Ok(identity);
    };
    let path = dir.join(REVOCATIONS);
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(identity),
        Err(source) => return Err(RevokedError::Read { path, source }),
    };
    match RevocationList::parse_all(&bytes) {
        Ok(lists) => identity
            .with_revoked(lists)
            .map_err(|source| RevokedError::Foreign { path, source }),
        Err(source) => Err(RevokedError::Content { path, source }),
    }
}

/// Stores the revocations whenever they change.
pub(crate) async fn store_revocations(data_dir: PathBuf, revocations: Revocations) {
    store_documents(data_dir, revocations, |all| Some(all.lists())).await;
}

/// Stores the newest policy whenever it changes.
pub(crate) async fn store_policy(data_dir: PathBuf, policies: Policies) {
    store_documents(data_dir, policies, |all| Some(vec![all.newest()?])).await;
}

async fn store_documents<D: Document>(
    data_dir: PathBuf,
    documents: Documents<D>,
    select: fn(&Documents<D>) -> Option<Vec<D>>,
) {
    let mut watch = documents.watch();
    let mut stored = Vec::new();
    loop {
        if let Some(newest) = select(&documents).filter(|newest| *newest != stored) {
            let bytes: Vec<_> = newest.iter().map(D::as_bytes).collect();
            store(&data_dir.join(D::FILE), bytes.concat().into()).await;
            stored = newest;
        }
        watch.changed().await;
    }
}

/// Returns the descriptions with schemas that an earlier run stored. If the file is damaged, returns
/// the readable ones and the error.
pub(crate) fn load_schemas(data_dir: Option<&Path>) -> (Vec<TopicRecord>, Option<SchemasError>) {
    let Some(path) = data_dir.map(|dir| dir.join(SCHEMAS)) else {
        return (Vec::new(), None);
    };
    let text = match fs::read(&path) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(error) if error.kind() == ErrorKind::NotFound => return (Vec::new(), None),
        Err(source) => return (Vec::new(), Some(SchemasError { path, source })),
    };
    let records: Vec<_> = text.lines().map(TopicRecord::from_json).collect();
    let error = records.iter().position(Option::is_none).map(|index| {
        let problem = format!("line {} is not a valid topic description", index + 1);
        let source = io::Error::new(ErrorKind::InvalidData, problem);
        SchemasError { path, source }
    });
    (records.into_iter().flatten().collect(), error)
}

pub(crate) async fn store_schemas(data_dir: &Path, records: Vec<Arc<TopicRecord>>) {
    let lines: String = records
        .iter()
        .map(|record| record.to_json() + "\n")
        .collect();
    store(&data_dir.join(SCHEMAS), lines.into()).await;
}

/// Replaces a file on a thread that may block, and tries again until that works.
pub(super) async fn store(path: &Path, bytes: Bytes) {
    loop {
        let (file, bytes) = (path.to_owned(), bytes.clone());
        let written = spawn_blocking(move || write(&file, &bytes)).await;
        let Ok(Err(error)) = written else { return };
        error!(
            path = %path.display(),
            %error,
            "cannot write the file, so this node would forget its content when it stops; trying again"
        );
        sleep(WRITE_AGAIN).await;
    }
}

fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    create_dirs(&path.with_file_name(""))?;
    // A policy may hold the secrets that sign tokens.
    let mode = if path.ends_with(SignedPolicy::FILE) {
        0o600
    } else {
        0o644
    };
    replace_data_file(path, bytes, mode).map_err(|error| explain_denial(path, error))
}

/// Why the incarnation could not be determined. The node does not start then: with a number that it
/// had before, other nodes would ignore its new state as outdated.
#[derive(Debug, thiserror::Error)]
pub enum IncarnationError {
    /// The file exists but cannot be read.
    #[error("cannot read the last incarnation from {path}")]
    Read {
        /// The file.
        path: PathBuf,
        /// The reason.
        source: io::Error,
    },
    /// The directory or the file cannot be written.
    #[error("cannot write the incarnation to {path}")]
    Write {
        /// The directory or the file.
        path: PathBuf,
        /// The reason.
        source: io::Error,
    },
    /// The file does not hold a number. Nodes replace such a file, and do not return this.
    #[error(
        "{path} does not hold a number; remove it if no node of this name ran in the last minute"
    )]
    Content {
        /// The file.
        path: PathBuf,
    },
}

/// Why the stored revocations cannot be used. The node does not start then, because it
/// would admit peers whose certificates are revoked.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RevokedError {
    /// The file exists but cannot be read.
    #[error("cannot read the revocations in {path}")]
    Read {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The file has content other than revocation lists.
    #[error("{path} does not hold revocation lists; replace it with the list of the authority")]
    Content {
        /// The file.
        path: PathBuf,
        /// The error in it.
        source: RevocationListError,
    },
    /// The lists belong to another cluster.
    #[error("{path} belongs to another cluster; remove it if the node has moved to this one")]
    Foreign {
        /// The file.
        path: PathBuf,
        /// The cluster that they belong to.
        source: ForeignListError,
    },
}

/// The stored schemas cannot be read. A node on its own does not start then, because it would let
/// messages pass unchecked. Others learn the schemas from a peer.
#[derive(Debug, thiserror::Error)]
#[error("cannot read the schemas in {path}; remove the file to learn them from peers again")]
pub struct SchemasError {
    path: PathBuf,
    source: io::Error,
}

const DISK_FULL: [ErrorKind; 2] = [ErrorKind::StorageFull, ErrorKind::QuotaExceeded];

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tidings_identity::{Authority, Validity};
    use tokio::time::timeout;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn authority(cluster: &str) -> (Authority, Identity) {
        let validity = Validity::starting(1_800_000_000 * SECOND, 3600 * SECOND).unwrap();
        let authority = Authority::create(&cluster.parse().unwrap(), validity).unwrap();
        let node = authority.issue(&"n1".parse().unwrap(), validity).unwrap();
        let ca = authority.certificate_pem();
        let identity = Identity::from_pem(ca, &node.certificate_pem, &node.key_pem).unwrap();
        (authority, identity)
    }

    #[test]
    fn incarnations_grow_also_when_the_clock_steps_back() {
        let dir = tempfile::tempdir().unwrap();
        let at = |unix_ms| {
            begin_run(Some(dir.path()), unix_ms)
                .unwrap()
                .incarnation
                .get()
        };
        assert_eq!(
            [at(1_000), at(5_000), at(4_000), at(4_000), at(9_000)],
            [1_000, 5_000, 5_001, 5_002, 9_000]
        );
    }

    #[test]
    fn damaged_incarnation_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(INCARNATION);
        for damaged in [&b""[..], b"\xff\0"] {
            fs::write(&path, damaged).unwrap();
            assert!(begin_run(Some(dir.path()), 7).unwrap().follows_another);
            assert_eq!(fs::read_to_string(&path).unwrap(), "7\n");
        }
    }

    #[tokio::test]
    async fn revocations_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().to_owned();
        let (authority, identity) = authority("c");
        let revocations = Revocations::new(&identity);
        let list = authority
            .revoke(None, &"n2".parse().unwrap(), 9 * SECOND)
            .unwrap();
        let learnt = async {
            revocations.learn(&list).unwrap();
            while !path.join(REVOCATIONS).exists() {
                sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::select! {
            () = store_revocations(path.clone(), revocations.clone()) => {}
            written = timeout(60 * SECOND, learnt) => written.unwrap(),
        }
        let again = load_revocations(Some(&path), identity).unwrap();
        assert_eq!(again.revoked(), [list]);
    }

    #[test]
    fn an_unusable_revocation_file_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let load = |cluster| load_revocations(Some(dir.path()), authority(cluster).1);
        assert_eq!(load("c").unwrap().revoked(), []);
        fs::write(dir.path().join(REVOCATIONS), "x").unwrap();
        let told = load("c").unwrap_err().to_string();
        assert!(told.contains("revoked.list does not hold"), "{told}");
        let list = authority("c")
            .0
            .revoke(None, &"n2".parse().unwrap(), SECOND);
        fs::write(dir.path().join(REVOCATIONS), list.unwrap().as_bytes()).unwrap();
        let told = load("other").unwrap_err().to_string();
        assert!(told.contains("belongs to another cluster"), "{told}");
    }
}
