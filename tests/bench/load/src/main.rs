//! The benchmark: Tidings beside nats-server, zenoh and Erlang pg, and beside bare transports.
//!
//! It is not a test. Its figures depend on the machine and on other load there. Within one run the
//! contenders take turns and get the same work. docs/benchmarks.md describes the method.

mod addresses;
mod arguments;
mod certificates;
mod contender;
mod library;
mod link;
mod outcome;
mod processes;
mod programs;
mod report;
mod rows;
mod runner;
mod sockets;
#[path = "../../../src/usage.rs"]
mod usage;

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};

use crate::arguments::{Arguments, Child};
use crate::processes::Processes;
use crate::programs::Programs;
use crate::report::page::Part;
use crate::report::row_result::RowResult;
use crate::report::{markdown, page, table};
use crate::rows::Row;
use crate::runner::Runner;

#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    match &arguments.child {
        Some(Child::Relay { address }) => return sockets::relay::serve(*address),
        Some(Child::QuicRelay(args)) => return sockets::quic_relay::serve(args),
        Some(Child::Tidings { job }) => return library::embedded::serve(job),
        Some(Child::Quinn { job }) => return library::bare_quinn::serve(job),
        Some(Child::Channels { job }) => return library::channels::serve(job),
        Some(Child::Worker { node }) => return sockets::jobs::serve_worker(*node),
        None => {}
    }
    let rows = match part(&arguments) {
        Part::Traffic => rows::select_traffic(&arguments.workload)?,
        Part::Tokens => rows::select_paced(&arguments.workload)?,
        Part::Links => rows::select_links(&arguments.workload)?,
        Part::Jobs => rows::select_jobs(&arguments.workload)?,
        Part::Loopback => rows::select(&arguments.workload, arguments.goals)?,
    };
    if arguments.list {
        rows.iter().for_each(|row| println!("{}", row.name));
        return Ok(());
    }
    raise_open_files()?;
    let processes = Processes::default();
    let dir = tempfile::Builder::new().prefix("tidings-load-").tempdir()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let result = runtime.block_on(async {
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        let (mine, path) = (processes.clone(), dir.path().to_owned());
        let work = tokio::task::spawn_blocking(move || run_all(&arguments, &rows, &mine, &path));
        tokio::select! {
            result = work => result?,
            _ = interrupt.recv() => bail!("interrupted"),
            _ = terminate.recv() => bail!("terminated"),
        }
    });
    // Ends the servers after any result, even an interrupt.
    processes.close();
    runtime.shutdown_background();
    result
}

fn part(arguments: &Arguments) -> Part {
    if arguments.traffic {
        Part::Traffic
    } else if arguments.tokens {
        Part::Tokens
    } else if arguments.links {
        Part::Links
    } else if arguments.jobs {
        Part::Jobs
    } else {
        Part::Loopback
    }
}

fn run_all(arguments: &Arguments, rows: &[Row], processes: &Processes, dir: &Path) -> Result<()> {
    let part = part(arguments);
    if let Some(path) = &arguments.page {
        page::check(path, part)?;
    }
    let programs = Programs::find(arguments, rows)?;
    certificates::create(dir)?;
    let runner = Runner {
        arguments,
        programs: &programs,
        processes,
        dir,
    };
    if !arguments.json {
        print!("{}\n\n{}", table::LEGEND, table::head());
    }
    let mut results: Vec<_> = rows.iter().cloned().map(RowResult::new).collect();
    // Each round has all rows, so that a slow minute of the machine does not spoil one of them.
    for round in 0..arguments.rounds {
        for (number, result) in results.iter_mut().enumerate() {
            runner.measure(result, round, number, rows.len());
            match (round + 1 == arguments.rounds, arguments.json) {
                (true, true) => eprintln!("{}", result.row.name),
                (true, false) => print!("{}\n{}", result.row.name, result.details()),
                (false, _) => {}
            }
        }
    }
    match (arguments.json, part) {
        (true, _) => println!("{}", serde_json::to_string_pretty(&results)?),
        (false, Part::Traffic | Part::Loopback) => print!("\n{}", markdown::verdicts(&results)),
        (false, Part::Tokens) => print!("\n{}", markdown::tokens(&results)),
        (false, Part::Links) => print!("\n{}", markdown::links(&results)),
        (false, Part::Jobs) => print!("\n{}", markdown::jobs(&results)),
    }
    let failures: usize = results.iter().map(|result| result.failures).sum();
    ensure!(failures == 0, "{failures} runs failed");
    if let Some(path) = &arguments.page {
        let setup = page::setup(&programs.versions()?, arguments.rounds, arguments.seconds)?;
        page::write(path, part, &setup, &results)?;
    }
    Ok(())
}

/// Raises the limit for the idle clients. The servers inherit it.
fn raise_open_files() -> Result<()> {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        ..limit
    };
    setrlimit(Resource::Nofile, raised).context("raise the limit of open files")
}
