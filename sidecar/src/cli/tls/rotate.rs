//! `tidings tls ca rotate` and `status`. They exchange files with the node of `tidings init`, which does the work.

use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Args;
use itertools::Itertools;
use tidings_servers::join::{Issuer, Rotation, RotationRequest, Stage, Step};
use tokio::time::Instant;

use crate::cli::output;
use crate::cli::setup::place::Place;

/// Move the running cluster to a new authority; run it where `tidings init` ran
///
/// Every node gets a new certificate, and then stops trusting the old authority. No message is lost. If
/// nodes are off, the command lists them, and the rotation finishes by itself when they have returned.
/// Running the command again meanwhile continues the same rotation.
///
/// All tokens for joining end.
#[derive(Debug, Args)]
pub(crate) struct RotateArgs {
    /// Finish the rotation that is under way without the nodes that it waits for; they must join again with a new token
    #[arg(long)]
    finish: bool,
    /// Begin although the command has asked you to check something, such as a node that it has no token for
    #[arg(long, conflicts_with = "finish")]
    confirm: bool,
    #[command(flatten)]
    issuer: IssuerArgs,
}

#[derive(Debug, Args)]
pub(crate) struct IssuerArgs {
    /// The --dir of `tidings init`, or the TLS directory in it
    #[arg(long, value_name = "DIR", alias = "ca-dir")]
    dir: Option<PathBuf>,
}

impl IssuerArgs {
    fn tls_dir(&self) -> anyhow::Result<PathBuf> {
        let place = Place::find(self.dir.as_deref())?;
        let found = [&place.tls, &place.dir]
            .into_iter()
            .find(|dir| Issuer::is_in(dir));
        found.cloned().with_context(|| {
            format!(
                "{} does not hold the first node of a cluster; run this command where `tidings init` ran, as the \
                 same user and with the same --dir. If you issue certificates by hand, see \"Replace the CA\" in the manual",
                place.dir.display()
            )
        })
    }
}

pub(super) fn rotate(args: &RotateArgs) -> anyhow::Result<()> {
    let dir = args.issuer.tls_dir()?;
    let locked = Issuer::open(&dir)?;
    ensure!(
        RotationRequest::read(&dir).is_none(),
        "another `tidings tls ca rotate` is running"
    );
    let step = match (Rotation::read(&dir)?.is_under_way(), args.finish) {
        (true, true) => Step::Finish,
        (true, false) => Step::Report,
        (false, true) => bail!(
            "no rotation is under way; `tidings tls ca status` shows the last one, and without --finish a new one begins"
        ),
        (false, false) if args.confirm => Step::BeginConfirmed,
        (false, false) => Step::Begin,
    };
    let (request, _held) = RotationRequest::make(&dir, step)?;
    drop(locked);
    let rotation = watch(&dir, request)?;
    let keys = match step {
        Step::Begin | Step::BeginConfirmed => "Earlier tokens and backups are void.",
        _ => {
            "This continued an earlier rotation. If the key was stolen since that began, rotate once more."
        }
    };
    let when = match rotation.stage {
        Stage::Finished => "again",
        _ => "now, and again when the rotation is finished",
    };
    output::write_stdout(format!(
        "{}{keys} Run `tidings backup` {when}.\n",
        describe(&rotation)
    ))
}

pub(super) fn status(args: &IssuerArgs) -> anyhow::Result<()> {
    output::write_stdout(describe(&Rotation::read(&args.tls_dir()?)?))
}

/// Warns that some nodes ignore what the authority has just signed.
pub(crate) fn warn_of_unmoved_nodes(ca_dir: &Path) {
    if let Ok(rotation) = Rotation::read(ca_dir)
        && rotation.stage == Stage::Moving
        && !rotation.waiting.is_empty()
    {
        output::write_stderr(format_args!(
            "warning: this has no effect on these nodes until they have moved to the new authority: {}",
            rotation.waiting.keys().join(", ")
        ));
    }
}

/// Waits until the rotation has come as far as it can for now.
fn watch(dir: &Path, request: RotationRequest) -> anyhow::Result<Rotation> {
    let mut seen = Rotation::default();
    let mut changed_at = Instant::now();
    loop {
        let rotation = Rotation::read(dir)?;
        let mut patience = START_MAX;
        if rotation.request == request.id {
            if let Some(problem) = &rotation.problem {
                bail!("cannot replace the authority: {problem}");
            }
            if rotation.stage == Stage::Finished
                || !rotation.waiting.is_empty() && rotation.is_settled()
            {
                return Ok(rotation);
            }
            patience = STEP_MAX;
        }
        if rotation != seen {
            seen = rotation;
            changed_at = Instant::now();
        }
        ensure!(
            changed_at.elapsed() < patience,
            "the node of {} does not react; it must be running, with this version of Tidings. Start or restart \
             it, or see its log, and run this command again",
            dir.display()
        );
        sleep(POLL_INTERVAL);
    }
}

fn describe(rotation: &Rotation) -> String {
    let mut text = String::new();
    let mut say = |line: &str| text += &format!("{}\n", output::printable(line));
    say(match rotation.stage {
        Stage::Never => "The authority has not been rotated.",
        Stage::Moving => "The rotation is under way, and the old authority is still trusted.",
        Stage::Retiring => "The nodes are retiring the old authority.",
        Stage::Finished => "The last rotation is finished, and the old authority is retired.",
    });
    if !rotation.moved.is_empty() {
        say(&format!(
            "These nodes have moved with the first one: {}.",
            rotation.moved.iter().join(", ")
        ));
    }
    if !rotation.left_behind.is_empty() {
        say(&format!(
            "These were left behind: {}. Each needs `tidings join` with `tidings token --node NAME`, or the final ca.pem if you gave it \
             new files by hand.",
            rotation.left_behind.iter().join(", ")
        ));
    }
    if !rotation.waiting.is_empty() {
        say(match rotation.stage {
            Stage::Retiring | Stage::Finished => {
                "These trust it until the first node reaches them, for which it needs ca-key.pem:"
            }
            _ => "It finishes by itself after these nodes, or without them if you pass --finish:",
        });
    }
    for (node, obstacle) in &rotation.waiting {
        say(&format!("  {node} {obstacle}"));
    }
    if let Some(problem) = &rotation.problem {
        say(&format!("The last step has failed: {problem}."));
    }
    text
}

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const START_MAX: Duration = Duration::from_secs(30);
/// Longer than the issuer tries to reach a node that does not answer.
const STEP_MAX: Duration = Duration::from_secs(120);
