//! Finds the program of each contender.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::arguments::Arguments;
use crate::contender::Contender;
use crate::processes::output;
use crate::rows::{Row, Work};

/// The contenders that take part, with their programs.
#[derive(Debug)]
pub(crate) struct Programs(BTreeMap<Contender, PathBuf>);

impl Programs {
    /// Finds the programs that these rows need. It leaves out a missing rival, and says so.
    pub(crate) fn find(arguments: &Arguments, rows: &[Row]) -> Result<Self> {
        let mut wanted: BTreeSet<_> = rows.iter().flat_map(Row::contenders).collect();
        wanted.retain(|contender| arguments.only.is_empty() || arguments.only.contains(contender));
        // Floors guide tuning, so a page does not show them.
        wanted.retain(|contender| arguments.page.is_none() || !contender.is_floor());
        let needs_server = rows.iter().any(|row| !matches!(row.work, Work::Library(_)));
        let mut programs = BTreeMap::new();
        for contender in wanted {
            let program = match contender {
                Contender::Tidings if needs_server => Some(tidings(arguments)?),
                Contender::Tidings | Contender::Relay | Contender::Quinn | Contender::Channels => {
                    Some(std::env::current_exe()?)
                }
                Contender::NatsServer | Contender::NatsServerTls => {
                    arguments.nats.clone().or_else(|| in_path("nats-server"))
                }
                Contender::Zenoh | Contender::ZenohTls => arguments.zenoh.clone(),
                Contender::Pg => arguments.erl.clone().or_else(|| in_path("erl")),
            };
            match program {
                Some(program) => _ = programs.insert(contender, program),
                None => eprintln!(
                    "{} is left out: give its path, or use scripts/bench",
                    contender.name()
                ),
            }
        }
        ensure!(!programs.is_empty(), "no contender can run these workloads");
        Ok(Self(programs))
    }

    /// Returns the program of a contender. Fails if the contender does not take part.
    pub(crate) fn of(&self, contender: Contender) -> Result<&PathBuf> {
        self.0
            .get(&contender)
            .with_context(|| format!("{} does not take part", contender.name()))
    }

    /// Asks Tidings and its rivals for their names and versions.
    pub(crate) fn versions(&self) -> Result<Vec<String>> {
        const OTP: &str =
            r#"io:put_chars(["Erlang/OTP ", erlang:system_info(otp_release)]), halt()."#;
        let ask = |(contender, program): (&Contender, &PathBuf)| {
            let arguments: &[&str] = match contender {
                Contender::Tidings | Contender::NatsServer | Contender::Zenoh => &["--version"],
                Contender::Pg => &["-noshell", "-eval", OTP],
                _ => return None,
            };
            Some(output(Command::new(program).args(arguments)))
        };
        self.0.iter().filter_map(ask).collect()
    }
}

/// Returns the given program, or builds the one of this repository.
fn tidings(arguments: &Arguments) -> Result<PathBuf> {
    if let Some(given) = &arguments.tidings {
        return Ok(given.clone());
    }
    let top = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let status = Command::new(env!("CARGO"))
        .args(["build", "--profile", "dist", "--features", "jemalloc"])
        .args(["--bin", "tidings"])
        .current_dir(&top)
        .status();
    ensure!(
        status.is_ok_and(|status| status.success()),
        "cannot build tidings; give --tidings PATH"
    );
    let target = std::env::var_os("CARGO_TARGET_DIR").map(PathBuf::from);
    let target = target.unwrap_or_else(|| top.join("target"));
    Ok(target.join("dist/tidings"))
}

fn in_path(program: &str) -> Option<PathBuf> {
    // Debian installs servers in directories that may be missing in PATH.
    let path = std::env::var_os("PATH").unwrap_or_default();
    let more = ["/usr/sbin", "/usr/local/sbin"].map(PathBuf::from);
    let mut files = std::env::split_paths(&path)
        .chain(more)
        .map(|dir| dir.join(program));
    files.find(|file| file.is_file())
}
