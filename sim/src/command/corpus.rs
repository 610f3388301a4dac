use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context, bail};
use tidings_sim::batch::parallel;
use tidings_sim::batch::runner::{RunReport, Runner};
use tidings_sim::plan::Plan;

use crate::command::one;
use crate::report;

/// Run every scenario of a directory, each twice: the promises, and what once failed.
#[derive(Debug, clap::Args)]
pub(crate) struct Corpus {
    /// The directory with the scenarios.
    #[arg(long, default_value = "sim/scenarios")]
    dir: PathBuf,
    /// Run each scenario only once, without checking that it is repeatable.
    #[arg(long)]
    once: bool,
    /// The number of parallel runs; the default is the number of processors.
    #[arg(long, default_value_t = processors())]
    jobs: usize,
}

impl Corpus {
    pub(crate) fn run(self) -> anyhow::Result<bool> {
        let options = [
            ("dir", self.dir.display().to_string()),
            ("once", self.once.to_string()),
            ("jobs", self.jobs.to_string()),
        ];
        report::begin("corpus", &options);
        let listed = fs::read_dir(&self.dir).with_context(|| self.dir.display().to_string())?;
        let mut paths: Vec<PathBuf> = listed
            .map(|entry| Ok(entry?.path()))
            .collect::<anyhow::Result<_>>()?;
        paths.retain(|path| {
            path.extension()
                .is_some_and(|extension| extension == "toml")
        });
        paths.sort();
        if paths.is_empty() {
            bail!("no scenarios in {}", self.dir.display());
        }
        let (mut hash, mut failed, mut cpu) = (0_u64, 0, Duration::ZERO);
        let runner = one::runner(false)?;
        let run = |path| (path, self.run_scenario(&runner, path));
        let scenarios = paths.iter().map(PathBuf::as_path);
        parallel::run(self.jobs, scenarios, run, |(path, result)| {
            let name = path.file_stem().unwrap_or_default().to_string_lossy();
            let seconds = result.as_ref().map_or(0.0, |ran| ran.cpu.as_secs_f64());
            let violation = match result {
                Ok(ran) => {
                    cpu += ran.cpu;
                    // Runs end in any order, and a sum does not depend on it.
                    hash = hash.wrapping_add(ran.outcome.hash);
                    ran.outcome.violation
                }
                Err(error) => Some(format!("{error:#}")),
            };
            match violation {
                None => println!("ok     {name} ({seconds:.1} s)"),
                Some(violation) => {
                    failed += 1;
                    println!("FAILED {name}: {violation}");
                }
            }
        });
        println!(
            "{} scenarios, {failed} failed; {:.1} s of CPU",
            paths.len(),
            cpu.as_secs_f64()
        );
        report::end(hash, &format!("corpus --dir {}", self.dir.display()));
        Ok(failed == 0)
    }

    /// Runs a scenario, and returns the report of its first run.
    fn run_scenario(&self, runner: &Runner, path: &Path) -> anyhow::Result<RunReport> {
        let plan = Plan::parse(&fs::read_to_string(path)?)?;
        let mut ran = runner.run(plan.seed, &plan, false)?;
        if !self.once && runner.run(plan.seed, &plan, false)?.outcome.hash != ran.outcome.hash {
            ran.outcome.violation = Some("determinism: two runs of the same seed differ".into());
        }
        Ok(ran)
    }
}

fn processors() -> usize {
    thread::available_parallelism().map_or(1, NonZero::get)
}
