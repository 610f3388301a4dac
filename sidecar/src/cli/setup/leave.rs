use std::fs;
use std::io::ErrorKind;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use clap::Args;
use rustix::process::Signal;
use tidings::Identity;
use tidings::config::{CLUSTER_RECORD, Net, SystemNet};
use tidings_servers::join::Issuer;
use tidings_servers::tls::files::{self, CA_KEY, NODE};

use super::control;
use super::moving;
use super::place::{FORMER_PREFIX, Place, create_private_dir, is_same_path};
use crate::cli::node_files::{INCARNATION, JOBS, PEERS};
use crate::cli::output;
use crate::cli::run::background::Background;
use crate::cli::run::process_file;
use crate::settings::{SETTINGS, SettingsArgs};

/// Take this machine out of its cluster, so that `init`, `join` and `start` work as on a new one
///
/// The node hands its jobs to its peers and stops, and a service is disabled. The settings,
/// certificates and data then move to DIR/left-TIME; nothing is deleted. The command also works if
/// the cluster is gone, and can be repeated after an interruption.
#[derive(Debug, Args)]
pub(crate) struct LeaveArgs {
    /// Leave even if no peer has taken the jobs, or if other nodes depend on this node's authority
    #[arg(long)]
    force: bool,
    /// The --dir of `tidings init` or `tidings join`
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

pub(crate) fn leave(args: &LeaveArgs) -> anyhow::Result<()> {
    let place = Place::find(args.dir.as_deref())?;
    let is_resumed = place.leaving().try_exists();
    let is_resumed = is_resumed.with_context(|| format!("cannot read {}", place.dir.display()))?;
    if !is_resumed && !is_set_up(&place)? {
        ensure!(
            args.dir.is_some() || !place.bypasses_configured_service(),
            "the node of this machine is a service; run this command as root"
        );
        if let Some(usual) = Place::of_usual_node().filter(|_| args.dir.is_none()) {
            let command = usual.command("leave");
            ensure!(
                !is_set_up(&usual)?,
                "your node is in another directory; run `{command}`"
            );
        }
        return output::write_stdout(format!(
            "{} holds no node of a cluster, so nothing has changed.\n",
            place.dir.display()
        ));
    }
    if let Ok(identity) = Identity::load_despite_damage(&place.tls) {
        place.check_outside_data(&identity)?;
    }
    let is_forced = args.force || is_resumed;
    let force = place.command("leave --force");
    let data = place.data_dir();
    let has_peers = fs::metadata(data.join(PEERS)).is_ok_and(|file| file.len() > 0);
    ensure!(
        is_forced || !(has_peers && Issuer::is_in(&place.tls)),
        "this is the cluster's first node: without it no machine can join, and the certificates of \
         the others expire. If you have moved its authority, or the cluster ends, run `{force}`"
    );

    control::disable_service(&place)?;
    if place.is_running() {
        output::write_stderr("Draining the node.");
    }
    control::stop(&place, Signal::USR2)?;
    // Agents start a node when they need one, and the lock makes them wait.
    let background = Background::in_dir(&place.dir);
    let _lock = background.log_path().exists().then(|| background.lock());
    ensure!(
        !place.is_running(),
        "something has started the node again; stop that program, and repeat this command"
    );
    // A node that got its data directory from a flag or a variable shows only by its port.
    ensure!(
        is_forced || data.join(INCARNATION).exists() || !is_port_taken(&place),
        "the node's port is in use, so it may run with another data directory than {}; stop it with \
         `tidings drain --wait`, or run `{force}` if another program has the port",
        data.display()
    );
    if !is_forced && let Some(problem) = remaining_jobs(&data) {
        bail!(
            "the node is stopped, but {problem}. To hand the jobs over, start it with `{}`, and \
             repeat this command while another node is up. To set them aside instead, run `{force}`",
            place.start_command()
        );
    }
    let former = set_aside(&place);
    report(
        &former
            .context("the machine is not reset yet; remove the cause and repeat this command")?,
    )
}

/// Whether `init` or `join` has left anything here. Other programs also have directories named `tls`.
fn is_set_up(place: &Place) -> anyhow::Result<bool> {
    if let Some(tls) = place.setting("tls_dir") {
        ensure!(
            is_same_path(&place.dir.join(&tls), &place.tls),
            "{} uses the certificates in {tls}, which `tidings init` and `tidings join` have not put \
             there; run `tidings drain --wait`, and move the node's files away yourself",
            place.settings.display()
        );
        return Ok(true);
    }
    Ok(place.data_dir().join(CLUSTER_RECORD).exists()
        || Issuer::is_in(&place.tls)
        || files::read_keys(&place.tls).is_ok()
        || Identity::load_despite_damage(&place.tls).is_ok())
}

fn is_port_taken(place: &Place) -> bool {
    let config = SettingsArgs::of_file(place.settings.clone()).load_alone();
    let bound = config.map(|config| UdpSocket::bind(config.node.listen));
    matches!(bound, Ok(Err(error)) if error.kind() == ErrorKind::AddrInUse)
}

/// Says why a stopped node may have the only copy of unfinished jobs, if it may.
fn remaining_jobs(data: &Path) -> Option<String> {
    match process_file::last_end(data).map(|jobs| jobs.remaining) {
        Some(0) => None,
        Some(1) => Some("no other node has taken 1 unfinished job".into()),
        Some(count) => Some(format!("no other node has taken {count} unfinished jobs")),
        None if data.join(JOBS).exists() => Some("it may not have handed over its jobs".into()),
        None => None,
    }
}

/// Returns the directory that has the files now. The certificate goes first, so that no node starts
/// with a part of its data. The settings go last, because they name the data directory.
fn set_aside(place: &Place) -> anyhow::Result<PathBuf> {
    let leaving = place.leaving();
    create_private_dir(&leaving)?;
    // Once the settings have gone, any data belongs to a node that `tidings start` has started since.
    if place.settings.exists() || !leaving.join(SETTINGS).exists() {
        moving::move_selected(&place.tls, &leaving.join("tls"), |name| name == NODE)?;
        moving::move_selected(&place.tls, &leaving.join("tls"), |_| true)?;
        moving::move_data(&place.data_dir(), &leaving.join("data"))?;
    }
    if place.settings.exists() {
        moving::move_file(&place.settings, &leaving.join(SETTINGS))
            .with_context(|| format!("cannot move {}", place.settings.display()))?;
    }
    let now = jiff::Timestamp::UNIX_EPOCH + SystemNet.unix_time();
    let time = now.strftime("%Y%m%d-%H%M%S%.3f");
    let former = place.dir.join(format!("{FORMER_PREFIX}{time}"));
    fs::rename(&leaving, &former).with_context(|| format!("cannot create {}", former.display()))?;
    Ok(former)
}

fn report(former: &Path) -> anyhow::Result<()> {
    let (tls, data) = (former.join("tls"), former.join("data"));
    let mut text = format!(
        "This machine has left its cluster. Its settings, certificates and data are now in {}.\n",
        former.display()
    );
    let results = || process_file::last_end(&data)?.warning();
    if let Some(problem) = remaining_jobs(&data).or_else(results) {
        text += &format!("Keep that directory if you need the node's jobs: {problem}.\n");
    }
    if tls.join(CA_KEY).exists() {
        text +=
            "That directory has the authority's key. Keep it for as long as the cluster exists.\n";
    } else if let Ok(identity) = Identity::load_despite_damage(&tls) {
        text += &format!(
            "To return, paste a line of `tidings token`. To shut the node out for good, run \
             `tidings tls revoke --node {}` on the first node (after `init --dir DIR`, add \
             `--ca-dir DIR/tls`), unless this machine was a copy of a node that stays.\n",
            identity.name()
        );
    }
    output::write_stdout(text)
}
