//! Starts the peer processes of a run, and turns their reports into an outcome.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::addresses::Addresses;
use crate::certificates::node_name;
use crate::contender::Contender;
use crate::library::embedded::{JOIN_PAUSE, JOINS};
use crate::library::job::{Job, Load, Mode, Report, Role};
use crate::outcome::{Latency, Outcome};
use crate::processes::{Process, Processes, output};

/// The means to start the peers of one contender.
#[derive(Debug)]
pub(crate) struct Peers<'a> {
    pub(crate) contender: Contender,
    pub(crate) program: &'a Path,
    pub(crate) processes: &'a Processes,
    /// The directory for certificates and logs.
    pub(crate) dir: &'a Path,
}

impl Peers<'_> {
    /// Runs a load in new processes.
    pub(crate) fn run(&self, load: Load, duration: Duration) -> Result<Outcome> {
        let roles: &[Role] = match load.mode {
            Mode::InProcess => &[Role::Both],
            _ => &[Role::Receiver, Role::Sender],
        };
        let (address, mut peers) = (Addresses::free(1)?[0].peer, Vec::new());
        for (number, &role) in roles.iter().enumerate() {
            let tls_dir = self.dir.join(node_name(number));
            let log = tls_dir.with_extension("log");
            let job = Job {
                load,
                role,
                duration,
                address,
                tls_dir,
            };
            let mut peer = self.processes.start(self.command(&job)?, &log)?;
            expect(&mut peer, "listening")?;
            peers.push(peer);
        }
        // The receiver's counts are complete only after the sender has finished.
        peers.reverse();
        for peer in &mut peers {
            expect(peer, "ready")?;
        }
        let usage =
            |peers: &[Process]| peers.iter().map(Process::usage).collect::<Result<Vec<_>>>();
        let before = usage(&peers)?;
        let reports = peers.iter_mut().map(report).collect::<Result<Vec<_>>>()?;
        let mut outcome = evaluate(load, &reports);
        outcome.set_usage(&before, &usage(&peers)?);
        Ok(outcome)
    }

    fn command(&self, job: &Job) -> Result<Command> {
        let mut command = match self.contender {
            Contender::Pg => return self.erlang(job),
            Contender::Tidings => Command::new(std::env::current_exe()?),
            _ => Command::new(self.program),
        };
        command.args([self.contender.name(), &serde_json::to_string(job)?]);
        Ok(command)
    }

    fn erlang(&self, job: &Job) -> Result<Command> {
        let program = std::path::absolute(self.program)?;
        let erl = || {
            let mut command = Command::new(&program);
            // Erlang creates its secret cookie in the home directory.
            command.current_dir(self.dir).env("HOME", self.dir);
            command.arg("-noshell");
            command
        };
        if !self.dir.join("pg_peer.beam").exists() {
            fs::write(self.dir.join("pg_peer.erl"), include_str!("pg_peer.erl"))?;
            output(erl().args(["-compile", "pg_peer"]))?;
        }
        let mut command = erl();
        if job.role != Role::Both {
            // Without epmd all nodes use one port, so each needs its own address on loopback.
            let host = if job.role == Role::Receiver { 1 } else { 2 };
            command
                .args(["-name", &format!("peer@127.0.0.{host}")])
                .args(["-start_epmd", "false"])
                .args(["-erl_epmd_port", &job.address.port().to_string()])
                .args(["-kernel", "inet_dist_use_interface"])
                .arg(format!("{{127,0,0,{host}}}"));
        }
        let call = match job.role {
            Role::Receiver => format!("watch_joins({JOINS})"),
            Role::Sender => format!("join({JOINS}, {})", JOIN_PAUSE.as_millis()),
            Role::Both => format!(
                "flood({}, {}, {})",
                job.load.subscribers,
                job.load.payload_bytes,
                job.duration.as_nanos()
            ),
        };
        command.args(["-eval", &format!("pg_peer:{call}.")]);
        Ok(command)
    }
}

fn expect(peer: &mut Process, expected: &str) -> Result<()> {
    let line = peer.read_line()?;
    ensure!(
        line == expected,
        "a peer printed {line:?} instead of {expected:?}"
    );
    Ok(())
}

fn report(peer: &mut Process) -> Result<Report> {
    peer.write_line("go")?;
    let line = peer.read_line()?;
    serde_json::from_str(&line).with_context(|| format!("cannot parse the report {line:?}"))
}

fn evaluate(load: Load, reports: &[Report]) -> Outcome {
    let mut outcome = Outcome::default();
    for report in reports {
        outcome.published += report.published;
        outcome.delivered += report.delivered;
        outcome.disordered += report.disordered;
    }
    let expected = outcome.published * load.subscribers as u64;
    outcome.lost = expected.saturating_sub(outcome.delivered);
    outcome.duplicated = outcome.delivered.saturating_sub(expected);
    let started = || reports.iter().flat_map(|report| &report.started);
    let ended = || reports.iter().flat_map(|report| &report.ended);
    let between = |(start, end): (&u64, &u64)| Duration::from_nanos(end.saturating_sub(*start));
    let took = started().min().zip(ended().max()).map(between);
    outcome.set_rates(took.unwrap_or_default(), load.payload_bytes);
    if !load.mode.is_flood() {
        outcome.latency = Latency::of(started().zip(ended()).map(between).collect());
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_of_two_peers_give_losses_rates_and_latencies() {
        let sender = Report {
            published: 2,
            started: vec![0, 1_500_000_000],
            ..Report::default()
        };
        let receiver = Report {
            delivered: 18,
            ended: vec![250_000_000, 2_000_000_000],
            ..Report::default()
        };
        let load = Load {
            mode: Mode::RoundTrip,
            subscribers: 10,
            payload_bytes: 64,
        };
        let outcome = evaluate(load, &[sender, receiver]);
        assert_eq!((outcome.lost, outcome.delivered_per_second), (2, 9.0));
        let latency = outcome.latency.unwrap();
        assert_eq!((latency.p50_ms, latency.max_ms), (250.0, 500.0));
    }
}
