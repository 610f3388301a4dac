//! The format of a backup: a tar archive in one zstd frame, whose checksum reveals any damage.
//!
//! It has `backup.json`, `tidings.toml`, and the folders `tls`, `data` and `files`. The last one has the
//! [files that the settings name](named_files). A backup of a cluster also has the folder `peers`, with
//! [the store of jobs of each peer](peer_stores).

pub(crate) mod members;
pub(crate) mod named_files;
pub(crate) mod peer_stores;

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Seek, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};
use tidings::config::{Net, SystemNet};
use tidings::identity::RevocationList;
use tidings::policy::SignedPolicy;
use tidings::view::NodeRun;
use tidings::{Node, NodeId};
use tidings_servers::tls::files::{self, CA_KEY, PRIVATE};

use self::peer_stores::PeerStore;
use crate::cli::node_files::{LASTING_DATA, NodeFiles, is_data, known_peers};
use crate::settings::file::{read_text, read_toml};

pub(crate) const SETTINGS: &str = "tidings.toml";
pub(crate) const TLS: &str = "tls";
pub(crate) const DATA: &str = "data";
pub(crate) const NAMED: &str = "files";
pub(crate) const PEER_STORES: &str = "peers";
const MANIFEST: &str = "backup.json";

/// The first entry of an archive.
#[derive(Serialize, Deserialize)]
pub(crate) struct Manifest {
    format: u32,
    pub(crate) unix_ms: u64,
    /// The name in [`NAMED`] of each file that the settings name, by its path as it is written there.
    pub(crate) named_files: BTreeMap<String, String>,
    /// In a backup of a cluster, the node that has taken it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cluster_node: Option<NodeId>,
}

/// The nodes whose jobs a backup has.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Extent {
    Node,
    Cluster,
    /// The nodes of the cluster that can send their jobs now.
    Reachable,
}

/// A file other than data, which is small enough for memory.
struct SmallFile {
    name: String,
    mode: u32,
    content: Vec<u8>,
}

pub(crate) fn compress<W: Write>(to: W) -> io::Result<zstd::Encoder<'static, W>> {
    let mut encoder = zstd::Encoder::new(to, 1)?;
    encoder.include_checksum(true)?;
    Ok(encoder)
}

/// Writes the archive without compression, and returns the list of its contents, for people. Without a
/// running `node`, the caller must have locked the data directory.
pub(crate) fn write(
    files: &NodeFiles,
    node: Option<&Node>,
    extent: Extent,
    to: &mut dyn Write,
) -> anyhow::Result<String> {
    node.map(peer_stores::check).transpose()?;
    let cluster_node = node.filter(|_| extent != Extent::Node);
    let found = cluster_node.map(|node| find_peers(files, node, extent));
    let (peers, missing) = found.transpose()?.unwrap_or_default();
    let mut manifest = Manifest {
        format: cluster_node.map_or(FORMAT, |_| CLUSTER_FORMAT),
        cluster_node: cluster_node.map(|node| node.name().clone()),
        unix_ms: SystemNet.unix_time().as_millis() as u64,
        named_files: BTreeMap::new(),
    };
    let mut small_files = read_settings(files, &mut manifest)?;
    if let Some(dir) = &files.tls {
        small_files.extend(read_tls(dir)?);
    }
    let mut archive = tar::Builder::new(to);
    let mut append = |name: &str, mode, bytes, content: &mut dyn Read| {
        let mut header = tar::Header::new_gnu();
        header.set_mode(mode);
        header.set_size(bytes);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(manifest.unix_ms / 1_000);
        let appended = archive.append_data(&mut header, name, content);
        appended.with_context(|| format!("cannot copy {name}"))
    };
    let json = serde_json::to_vec(&manifest)?;
    append(MANIFEST, PRIVATE, json.len() as u64, &mut &json[..])?;
    for file in &small_files {
        let bytes = file.content.len() as u64;
        append(&file.name, file.mode, bytes, &mut &file.content[..])?;
    }
    if let Some(node) = node {
        for mut file in node.backup_files(LASTING_DATA)? {
            let name = format!("{DATA}/{}", file.name());
            append(&name, PRIVATE, file.size(), &mut file)?;
        }
    } else {
        for name in LASTING_DATA {
            let path = files.data.join(name);
            let mut file = match File::open(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                file => file.with_context(|| format!("cannot read {}", path.display()))?,
            };
            let bytes = file.metadata()?.len();
            append(&format!("{DATA}/{name}"), PRIVATE, bytes, &mut file)?;
        }
    }
    let mut contents = describe(files);
    if let Some(node) = cluster_node {
        for peer in &peers {
            let mut store = PeerStore::open(node, peer)?;
            if store.bytes > 0 {
                append(
                    &format!("{PEER_STORES}/{}", peer.node),
                    PRIVATE,
                    store.bytes,
                    &mut store,
                )?;
            }
        }
        contents += &format!(". Nodes whose jobs it has: {}", peers.len() + 1);
        if !missing.is_empty() {
            contents += &format!(". It may lack jobs, because {}", missing.join(", and "));
        }
        if files.tls.is_some() && !has_authority(files) {
            contents += ". It lacks the key of the cluster's authority, which is on the first node unless you keep it offline";
        }
    }
    archive.finish()?;
    Ok(contents)
}

/// Returns the peers that can send their jobs, and the reasons why others cannot.
fn find_peers(
    files: &NodeFiles,
    node: &Node,
    extent: Extent,
) -> anyhow::Result<(Vec<NodeRun>, Vec<String>)> {
    let (peers, mut missing) = peer_stores::survey(node);
    let forgotten = members::forgotten(files, node).into_iter();
    missing.extend(forgotten.map(|name| format!("{name} is down")));
    if peers.is_empty() && missing.is_empty() && !known_peers(&files.data).is_empty() {
        missing.push("the node has had peers, but reaches none".into());
    }
    ensure!(
        missing.is_empty() || extent == Extent::Reachable,
        "it could lack jobs, because {}; revoke the nodes that are gone for good, or add --allow-missing to take it anyway",
        missing.join(", and ")
    );
    Ok((peers, missing))
}

fn has_authority(files: &NodeFiles) -> bool {
    files.tls.iter().any(|dir| dir.join(CA_KEY).exists())
}

fn describe(files: &NodeFiles) -> String {
    let contents = match (&files.settings, &files.tls) {
        (Some(_), Some(_)) => "settings, certificates and data",
        (Some(_), None) => "settings and data",
        (None, Some(_)) => "certificates and data, but no settings",
        (None, None) => "data, but no settings or certificates",
    };
    match has_authority(files) {
        true => format!("{contents}. It also has the key of the cluster's authority"),
        false => contents.to_owned(),
    }
}

/// Returns the settings and the files that they name, and lists the latter in the manifest.
fn read_settings(files: &NodeFiles, manifest: &mut Manifest) -> anyhow::Result<Vec<SmallFile>> {
    let Some(path) = &files.settings else {
        return Ok(Vec::new());
    };
    // A node could not start from invalid settings, so they must not replace a good backup.
    read_toml(path)?;
    let text = read_text(path)?;
    let mut read = Vec::new();
    for (index, named) in named_files::find(&text).into_iter().enumerate() {
        let source = named.resolve(path, &files.working_dir);
        let file_name = source.file_name().unwrap_or_default().to_string_lossy();
        let name = format!("{index}-{file_name}");
        read.push(SmallFile::read(format!("{NAMED}/{name}"), &source)?);
        manifest.named_files.insert(named.path, name);
    }
    read.push(SmallFile {
        name: SETTINGS.into(),
        mode: PRIVATE,
        content: text.into(),
    });
    Ok(read)
}

fn read_tls(dir: &Path) -> anyhow::Result<Vec<SmallFile>> {
    // The authority changes several files under this lock. A read-only mount may have no locks.
    let _lock = files::lock(dir);
    let mut read = Vec::new();
    for entry in fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        // The TLS directory may also be the data directory, so skip the files that are only data.
        let is_only_data =
            is_data(&name) && ![RevocationList::FILE, SignedPolicy::FILE].contains(&name.as_str());
        if entry.path().is_file() && !name.starts_with('.') && !is_only_data {
            read.push(SmallFile::read(format!("{TLS}/{name}"), &entry.path())?);
        }
    }
    Ok(read)
}

impl SmallFile {
    fn read(name: String, path: &Path) -> anyhow::Result<Self> {
        let read = || {
            let metadata = fs::metadata(path)?;
            ensure!(
                metadata.len() <= SMALL_BYTES_MAX,
                "it is too large for a certificate or a key; move it away"
            );
            let content = fs::read(path)?;
            ensure!(
                !is_cut_off(&name, &content),
                "the certificate or key is incomplete"
            );
            Ok(Self {
                name,
                mode: metadata.permissions().mode() & 0o777,
                content,
            })
        };
        read().with_context(|| format!("cannot read {}", path.display()))
    }
}

fn is_cut_off(name: &str, content: &[u8]) -> bool {
    let text = String::from_utf8_lossy(content);
    let is_empty_pem = text.is_empty() && Path::new(name).extension() == Some("pem".as_ref());
    is_empty_pem || text.matches("-----BEGIN").count() > text.matches("-----END").count()
}

/// Unpacks a backup into a directory. After an error, the caller must discard the directory's files.
pub(crate) fn unpack(backup: impl Read, dir: &Path) -> anyhow::Result<Manifest> {
    let mut archive = tar::Archive::new(zstd::Decoder::new(backup)?);
    let mut entries = archive.entries().context(DAMAGED)?;
    let first = entries.next().context(DAMAGED)?.context(DAMAGED)?;
    ensure!(*first.path_bytes() == *MANIFEST.as_bytes(), DAMAGED);
    let manifest: Manifest = serde_json::from_reader(first).context(DAMAGED)?;
    ensure!(
        [FORMAT, CLUSTER_FORMAT].contains(&manifest.format),
        "a later version has written the backup; upgrade this program"
    );
    for entry in entries {
        let mut entry = entry.context(DAMAGED)?;
        let name = entry.path().ok().and_then(|name| allowed_name(&name));
        let name = name.filter(|_| entry.header().entry_type().is_file());
        let path = dir.join(name.context(DAMAGED)?);
        let mode = entry.header().mode().context(DAMAGED)? & 0o777;
        let mut folder = DirBuilder::new();
        let folder = folder.recursive(true).mode(0o700);
        folder.create(path.with_file_name(""))?;
        let mut options = File::options();
        let file = options.write(true).create_new(true).mode(mode).open(path)?;
        copy_sparsely(&mut entry, file)?;
    }
    // The checksum follows the end of the archive.
    io::copy(&mut archive.into_inner(), &mut io::sink()).context(DAMAGED)?;
    Ok(manifest)
}

/// Returns the name if a backup may have it, so that no entry lands outside the directory.
fn allowed_name(name: &Path) -> Option<PathBuf> {
    let is_allowed = match name.components().collect::<Vec<_>>()[..] {
        [Component::Normal(file)] => file == SETTINGS,
        [Component::Normal(folder), Component::Normal(_)] => [TLS, DATA, NAMED, PEER_STORES]
            .iter()
            .any(|allowed| folder == *allowed),
        _ => false,
    };
    is_allowed.then(|| name.into())
}

/// Leaves holes for zeros, because up to half of a store of jobs has never been written.
fn copy_sparsely(from: &mut impl Read, mut to: File) -> anyhow::Result<()> {
    let zeros = vec![0; BLOCK_BYTES];
    let mut block = Vec::with_capacity(BLOCK_BYTES);
    loop {
        block.clear();
        let read = from.take(BLOCK_BYTES as u64).read_to_end(&mut block);
        match read.context(DAMAGED)? {
            0 => break,
            _ if block == zeros => to.seek_relative(BLOCK_BYTES as i64)?,
            _ => to.write_all(&block)?,
        }
    }
    let bytes = to.stream_position()?;
    to.set_len(bytes)?;
    Ok(to.sync_all()?)
}

const FORMAT: u32 = 1;
/// Earlier releases refuse this number, and so cannot restore only a part of the jobs.
const CLUSTER_FORMAT: u32 = 2;
const DAMAGED: &str = "the file is damaged or cut off, or is not from `tidings backup`";
const SMALL_BYTES_MAX: u64 = 64 << 20;
const BLOCK_BYTES: usize = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_cannot_leave_the_directory() {
        for name in ["/etc/x", "../x", "tls/../../x", "tls/..", "tls/a/b", "x"] {
            assert_eq!(allowed_name(name.as_ref()), None, "{name}");
        }
        assert!(allowed_name("tls/ca.pem".as_ref()).is_some());
    }
}
