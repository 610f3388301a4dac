//! `tidings restore`. It unpacks and checks the whole backup before it moves any file into place, and
//! holds the lock of the data directory meanwhile. So no node starts with a part of a backup.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, lchown};
use std::path::{self, Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, bail, ensure};
use clap::Args;
use tidings::backup::{HISTORY_IS_INCOMPLETE, merge_stores, prepare_restored};
use tidings::config::{Net, SystemNet};
use tidings::gateway::{format_timestamp, sync_directory};
use tidings::jobs::count_unfinished;
use tidings_servers::join::{Issuer, any_answers_over_udp};
use tidings_servers::tls::files;

use crate::cli::admin::open_input;
use crate::cli::archive::{self, DATA, Manifest, NAMED, PEER_STORES, SETTINGS, TLS, named_files};
use crate::cli::node_files::{JOBS, LOCK, STAGING, known_peers};
use crate::cli::output;
use crate::cli::run::run_lock;
use crate::cli::setup::place::{Place, create_dir, create_private_dir, shell_word};
use crate::cli::setup::{moving, settings_file};

/// Recreate a node on this machine from a file of `tidings backup`
///
/// The command overwrites nothing, and does not start the node. The original node must never run again.
///
/// If a peer of the node still runs, the backup's jobs are left out, because the cluster has their present state.
/// If none answers, they are restored.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// The backup, or `-` for standard input
    file: PathBuf,
    /// The directory for the node's settings, certificates and data [default: that of `tidings init`]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Restore only the data, into this directory, for a node that still has its settings and certificates
    #[arg(long, value_name = "DIR", conflicts_with = "dir")]
    data_dir: Option<PathBuf>,
    /// Leave out the jobs and schedules, because the node's peers have taken them over
    #[arg(long)]
    no_jobs: bool,
    /// Restore the jobs and schedules, because the cluster has lost them. Those that have finished or were deleted since the
    /// backup may run again
    #[arg(long, conflicts_with = "no_jobs")]
    with_jobs: bool,
}

/// The directory in which a backup is unpacked. It is removed with this value.
struct Staging(PathBuf);

const PEER_WAIT_MAX: Duration = Duration::from_secs(3);

pub(crate) async fn restore(args: &RestoreArgs) -> anyhow::Result<()> {
    let backup = open_input(&args.file)?;
    let (place, data) = match &args.data_dir {
        Some(dir) => (None, path::absolute(dir).context("--data-dir")?),
        None => {
            let place = Place::find(args.dir.as_deref())?;
            let data = place.dir.join(DATA);
            (Some(place), data)
        }
    };
    let in_use = || format!("a node is running in {}", data.display());
    ensure!(!run_lock::is_held(&data), in_use());
    check_unused(place.as_ref(), &data)?;
    let owner = Owner::of(place.as_ref(), &data);
    owner.create_dir(&data)?;
    let _lock = run_lock::hold(&data)?.with_context(in_use)?;
    check_unused(place.as_ref(), &data)?;

    let staging = Staging::create(&data)?;
    let manifest = archive::unpack(backup, &staging.0).context("nothing is restored")?;
    let staged_data = staging.0.join(DATA);
    let peers = known_peers(&staged_data);
    // There may be no certificates with which to ask the peers.
    let has_survivors = !args.with_jobs && any_answers_over_udp(&peers, PEER_WAIT_MAX).await;
    if args.no_jobs || has_survivors {
        files::remove(&staged_data.join(JOBS))?;
    } else {
        merge_peer_stores(&staging, &manifest).context("nothing is restored")?;
    }
    let backed_up = Duration::from_millis(manifest.unix_ms);
    let now = SystemNet.unix_time();
    prepare_restored(&staged_data, backed_up, now)?;
    if has_survivors {
        files::remove(&staged_data.join(HISTORY_IS_INCOMPLETE))?;
    }
    if now < backed_up {
        output::write_stderr(
            "warning: this machine's clock is earlier than the backup, so fencing numbers may repeat; \
             set the clock before you start the node",
        );
    }
    owner.move_files(&staged_data, &data)?;
    owner.give(&data.join(LOCK));
    let start = match &place {
        Some(place) => restore_place(place, &staging, &manifest, owner)?,
        None => format!("tidings run --data-dir {} …", shell_word(&data)),
    };
    report(&data, backed_up, &start, has_survivors && !args.no_jobs)
}

/// Adds the jobs of the other nodes to the node's own, if the backup is of a cluster.
fn merge_peer_stores(staging: &Staging, manifest: &Manifest) -> anyhow::Result<()> {
    let dir = staging.0.join(PEER_STORES);
    let Some(node) = manifest.cluster_node.as_ref().filter(|_| dir.exists()) else {
        return Ok(());
    };
    let data = staging.0.join(DATA);
    if data.join(JOBS).exists() {
        fs::rename(data.join(JOBS), dir.join(node.as_str()))?;
    }
    let stores = fs::read_dir(&dir)?.map(|entry| Ok(entry?.path()));
    merge_stores(&data, node, &stores.collect::<io::Result<Vec<_>>>()?)?;
    Ok(fs::set_permissions(
        data.join(JOBS),
        Permissions::from_mode(files::PRIVATE),
    )?)
}

fn check_unused(place: Option<&Place>, data: &Path) -> anyhow::Result<()> {
    let mut dirs = vec![data.to_owned()];
    if let Some(place) = place {
        ensure!(
            !place.settings.exists(),
            "{} exists; move it away, choose another --dir, or restore only the data with --data-dir",
            place.settings.display()
        );
        dirs.extend([place.tls.clone(), place.dir.join(NAMED)]);
    }
    for dir in dirs.iter().filter(|dir| dir.exists()) {
        for entry in fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))? {
            // A new volume has `lost+found`, and a failed restore leaves the lock file and the
            // staging directory behind.
            let name = entry?.file_name();
            if name != "lost+found" && name != LOCK && name != STAGING {
                bail!("{} is not empty; move its files away first", dir.display());
            }
        }
    }
    Ok(())
}

/// Restores all but the data, and returns the command that starts the node.
fn restore_place(
    place: &Place,
    staging: &Staging,
    manifest: &Manifest,
    owner: Owner,
) -> anyhow::Result<String> {
    let staged_tls = staging.0.join(TLS);
    let has_tls = staged_tls.exists();
    if has_tls {
        cancel_tokens(&staged_tls);
        owner.move_files(&staged_tls, &place.tls)?;
    }
    place.hand_over()?;
    let staged = staging.0.join(SETTINGS);
    if !staged.exists() {
        let dir = shell_word(&place.dir);
        return Ok(match has_tls {
            true => format!("tidings run --tls-dir {dir}/{TLS} --data-dir {dir}/{DATA} …"),
            false => place.command("start"),
        });
    }
    let mut text = fs::read_to_string(&staged)?;
    restore_named_files(&mut text, place, staging, manifest, owner)?;
    for (key, folder) in [("data_dir", DATA), ("tls_dir", TLS)] {
        let dir = place.dir.join(folder).to_string_lossy().into_owned();
        if has_tls || folder != TLS {
            settings_file::set(&mut text, key, &dir.into())?;
        }
    }
    fs::write(&staged, text)?;
    File::open(&staged)?.sync_all()?;
    match place.service {
        // The service may read its settings, but not change them.
        Some((_, group)) => {
            lchown(&staged, None, Some(group))?;
            fs::set_permissions(&staged, Permissions::from_mode(0o640))?;
        }
        None => owner.give(&staged),
    }
    let settings_dir = place.settings.with_file_name("");
    create_dir(&settings_dir, 0o755)?;
    moving::move_file(&staged, &place.settings)
        .with_context(|| format!("cannot write {}", place.settings.display()))?;
    sync_with_parent(&settings_dir);
    Ok(place.start_command())
}

/// Cancels all join tokens, because those that were used up or cancelled after the backup would
/// otherwise work again.
fn cancel_tokens(tls: &Path) {
    if !Issuer::is_in(tls) {
        return;
    }
    output::write_stderr(
        match Issuer::open(tls).and_then(|mut issuer| issuer.cancel_tokens()) {
            Ok(()) => "The earlier tokens for joining are cancelled.",
            Err(_) => {
                "warning: earlier tokens for joining may work again; run `tidings token --cancel`"
            }
        },
    );
}

/// Points the settings to the copies of the files that this machine lacks. A file that exists stays in use,
/// because another program may renew it.
fn restore_named_files(
    text: &mut String,
    place: &Place,
    staging: &Staging,
    manifest: &Manifest,
    owner: Owner,
) -> anyhow::Result<()> {
    let mut lacking = named_files::find(text);
    lacking.retain(|named| !named.resolve(&place.settings, &place.dir).exists());
    if lacking.is_empty() {
        return Ok(());
    }
    let dir = place.dir.join(NAMED);
    owner.move_files(&staging.0.join(NAMED), &dir)?;
    for named in lacking.into_iter().rev() {
        if let Some(name) = manifest.named_files.get(&named.path) {
            let copy = dir.join(name).to_string_lossy().into_owned();
            let original = &named.path;
            output::write_stderr(format_args!(
                "The settings now name {copy}, because {original} does not exist here."
            ));
            text.replace_range(named.span, &toml::Value::from(copy).to_string());
        }
    }
    Ok(())
}

fn report(
    data: &Path,
    backed_up: Duration,
    start: &str,
    has_found_peer: bool,
) -> anyhow::Result<()> {
    let time = format_timestamp(UNIX_EPOCH + backed_up, 0);
    let mut text = format!("The node is restored as it was at {time}.\n");
    if has_found_peer {
        text += "Its jobs and schedules are left out, because a peer still runs and has their present state. If the \
                 cluster has lost them too, move the restored files away, and restore again with --with-jobs.\n";
    }
    if let Some(count @ 1..) = count_unfinished(data) {
        text += &format!(
            "Unfinished jobs and schedules at that time: {count}. Those that have finished since run \
             again, unless a peer still has their results. Those that were deleted since are back.\n"
        );
    }
    text += &format!("Make sure that the original never runs again. To start the node:  {start}\n");
    output::write_stdout(text)
}

impl Staging {
    /// Creates the staging directory inside the data directory, which may be a file system of its
    /// own, so that large files can be renamed into place instead of copied.
    fn create(data: &Path) -> io::Result<Self> {
        let dir = data.join(STAGING);
        let _ = fs::remove_dir_all(&dir);
        DirBuilder::new().mode(0o700).create(&dir)?;
        Ok(Self(dir))
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// The user who gets the files if root restores them.
#[derive(Clone, Copy)]
struct Owner(Option<u32>);

impl Owner {
    /// Returns the service's user, or else the owner of the nearest directory that exists.
    fn of(place: Option<&Place>, data: &Path) -> Self {
        let of_service = place.and_then(|place| Some(place.service?.0));
        let mut existing = data.ancestors().filter_map(|dir| fs::metadata(dir).ok());
        Self(of_service.or_else(|| Some(existing.next()?.uid())))
    }

    /// Makes this user the owner of `path`. Errors are ignored, because only root may change the
    /// owner, and only root needs to.
    fn give(self, path: &Path) {
        let _ = lchown(path, self.0, None);
    }

    fn create_dir(self, dir: &Path) -> anyhow::Result<()> {
        let missing: Vec<_> = dir.ancestors().take_while(|dir| !dir.exists()).collect();
        create_private_dir(dir)?;
        for dir in missing {
            self.give(dir);
        }
        Ok(())
    }

    fn move_files(self, from: &Path, to: &Path) -> anyhow::Result<()> {
        self.create_dir(to)?;
        self.give(to);
        for entry in fs::read_dir(from)? {
            self.give(&entry?.path());
        }
        moving::move_selected(from, to, |_| true)?;
        sync_with_parent(to);
        Ok(())
    }
}

/// Also syncs the parent, because the directory may be new.
fn sync_with_parent(dir: &Path) {
    for dir in dir.ancestors().take(2) {
        let _ = sync_directory(dir);
    }
}
