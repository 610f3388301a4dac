//! Submits a job, and waits for its result.

use anyhow::{Context, bail, ensure};
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use tidings::Message;
use tidings::jobs::{JobId, JobOptions, JobState};
use tidings_servers::JOB_OPTIONS;
use tidings_servers::api::{JobAnswer, JobReceiptAnswer, JobRunsAnswer};

use super::follow::follow;
use super::requests::{ask_about_known_job, connect, request};
use super::times::TimeArgs;
use crate::cli::client::nats::ClientArgs;
use crate::cli::client::requests::Requests;
use crate::cli::client::retry::RetryArgs;
use crate::cli::messages::publish::MessageArgs;
use crate::cli::output;

/// Submit a job, and print its id once it is stored
///
/// Standard error warns if the job is in memory only, or on fewer nodes than were asked for. If the
/// command loses its connection, it submits the job again with the same key, there or at another
/// node of the cluster. Without --key, it uses a random one.
#[derive(Debug, Args)]
pub(crate) struct SubmitArgs {
    #[command(flatten)]
    message: MessageArgs,
    /// Wait until the job has ended, as `tidings job wait` does, and print its result instead of its id
    #[arg(long)]
    wait: bool,
    /// Like --wait, but print the worker's output as it comes, and the result only if there is no
    /// output. Standard error announces each new attempt. See `tidings job work --stream`
    #[arg(long, conflicts_with = "json")]
    follow: bool,
    #[command(flatten)]
    options: OptionFlags,
    #[command(flatten)]
    times: TimeArgs,
    /// Print the receipt as JSON, or with --wait the job that has ended
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    retry: RetryArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// The header for each of the job's options whose flag is given.
#[derive(Debug)]
struct OptionFlags(Vec<Option<(&'static str, String)>>);

impl Args for OptionFlags {
    fn augment_args(command: Command) -> Command {
        command.args(JOB_OPTIONS.iter().map(|option| {
            let help = match option.default {
                Some(default) => format!("{} [default: {default}]", option.description),
                None => option.description.into(),
            };
            let flag = Arg::new(option.name)
                .long(option.name)
                .value_name(option.placeholder)
                .help(help);
            let check = |text: &str| {
                (option.set)(&mut JobOptions::default(), text).map(|()| text.to_owned())
            };
            match option.header {
                SERIAL => flag.allow_negative_numbers(true).value_parser(parse_serial),
                _ => flag.value_parser(check),
            }
        }))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for OptionFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let headers = JOB_OPTIONS
            .iter()
            .map(|option| Some((option.header, matches.get_one(option.name).cloned()?)));
        Ok(Self(headers.collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Wait until a job has ended and print its result; fail unless it is done
///
/// If the command loses its connection, it goes on waiting, there or at another node of the cluster.
#[derive(Debug, Args)]
pub(crate) struct WaitArgs {
    /// The id of the job, which may be on any node
    id: JobId,
    /// Print the worker's output as it comes, as `tidings job submit --follow` does
    #[arg(long, conflicts_with = "json")]
    follow: bool,
    /// Print the job as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    retry: RetryArgs,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) async fn submit(args: SubmitArgs) -> anyhow::Result<()> {
    let times = args.times;
    ensure!(
        !(times.is_schedule() && (args.wait || args.follow)),
        "a schedule never ends, so submit it without --wait and --follow"
    );
    let mut job = args
        .message
        .read(&[&args.options.0[..], &times.headers()?].concat())?;
    let has_key = job.headers.get(KEY).is_some();
    // The name of a schedule already makes it safe to repeat.
    let is_key_new = !has_key && !times.is_schedule();
    if is_key_new {
        let key = format!("{:032x}", rand::random::<u128>());
        job.headers = job.headers.with(KEY, &key)?;
    }
    let copies = job.headers.get(COPIES).and_then(|text| text.parse().ok());
    let copies = copies.unwrap_or(JobOptions::default().copies.get());
    let verb = if job.headers.get(SERIAL).is_some() {
        "serial"
    } else if times.is_timed() {
        "schedule"
    } else {
        "submit"
    };
    let submission = request(&format!("{verb}.{}", job.topic), job.payload)?;
    let submission = submission.with_headers(job.headers);

    let mut requests = connect(args.client, args.retry).await?;
    let mut receipt = store(&mut requests, &submission, is_key_new).await?;
    if receipt.duplicate && times.is_schedule() {
        output::write_stderr("this replaces the schedule of the same name, if it differs");
    }
    if times.is_timed() {
        receipt.runs = announce_times(&mut requests, receipt.id, &times).await;
    }
    if receipt.duplicate && has_key {
        output::write_stderr("a job with this key was submitted before; nothing new is stored");
    }
    if receipt.memory_only {
        output::write_stderr(
            "warning: the job is in memory only, because its nodes have no data directory",
        );
    }
    if receipt.copies < copies {
        output::write_stderr(
            "warning: only one node stores the job, until another can take a copy",
        );
    }
    match (args.wait || args.follow, args.json) {
        (true, _) => {
            output::write_stderr(format_args!("waiting for job {}", receipt.id));
            let job = ended(&mut requests, receipt.id, args.follow).await?;
            print_outcome(&job, args.json)
        }
        (false, true) => output::write_stdout(serde_json::to_string(&receipt)? + "\n"),
        (false, false) => output::write_stdout(format!("{}\n", receipt.id)),
    }
}

pub(super) async fn wait(args: WaitArgs) -> anyhow::Result<()> {
    let mut requests = connect(args.client, args.retry).await?;
    // A mistyped id fails here, at once.
    let get = request(&format!("get.{}", args.id), "")?;
    let mut job: JobAnswer = requests.ask_any_node(&get).await?;
    if args.follow || !job.state.has_ended() {
        job = ended(&mut requests, args.id, args.follow).await?;
    }
    print_outcome(&job, args.json)
}

/// Refuses a key that a header cannot carry unchanged.
fn parse_serial(key: &str) -> anyhow::Result<String> {
    ensure!(
        !key.is_empty() && key.trim() == key && !key.contains(char::is_control),
        "a serial key must not be empty, contain control characters, or begin or end with a space"
    );
    Ok(key.into())
}

/// Submits a job, at another node if the connection is lost. A repeated submission never says that its
/// key is new, because the first node may have stored the job.
async fn store(
    requests: &mut Requests,
    submission: &Message,
    is_key_new: bool,
) -> anyhow::Result<JobReceiptAnswer> {
    let mut first = submission.clone();
    if is_key_new {
        first.headers = first.headers.with("Tidings-Key-Is-New", "true")?;
    }
    match requests.ask(first).await {
        Ok(receipt) => return Ok(receipt),
        Err(error) => requests.reconnect(error).await?,
    }
    let repeated = requests.ask_any_node(submission).await;
    repeated.context("the first node may have stored the job, and repeating it has failed")
}

/// Says when a job is due, and returns the runs of a schedule. The job is stored, so a failure to look it up
/// must not fail the command.
async fn announce_times(
    requests: &mut Requests,
    id: JobId,
    times: &TimeArgs,
) -> Option<JobRunsAnswer> {
    let get = request(&format!("get.{id}"), "").ok()?;
    let job: JobAnswer = requests.ask(get).await.ok()?;
    let subject = if times.is_schedule() {
        "next run"
    } else {
        "job"
    };
    if let Some(due) = job.due_ms.and_then(|due_ms| times.local(due_ms)) {
        output::write_stderr(format_args!("the {subject} is due on {due}"));
    }
    let runs = job.runs.as_ref()?;
    for later in runs
        .next_ms
        .iter()
        .skip(1)
        .filter_map(|due_ms| times.local(*due_ms))
    {
        output::write_stderr(format_args!("then on {later}"));
    }
    for warning in &runs.warnings {
        output::write_stderr(format_args!("warning: {warning}"));
    }
    if job.state == JobState::Cancelled {
        output::write_stderr(format_args!(
            "the schedule stays paused; `tidings job retry {id}` resumes it"
        ));
    }
    job.runs
}

/// Waits for the end of a job that exists, and prints its output meanwhile if the caller `follows`.
async fn ended(requests: &mut Requests, id: JobId, follows: bool) -> anyhow::Result<JobAnswer> {
    if follows {
        return follow(requests, id).await;
    }
    let wait = request(&format!("wait.{id}"), "")?;
    ask_about_known_job(requests, &wait).await
}

/// Prints the result of a job that has ended, and fails unless it is done.
fn print_outcome(job: &JobAnswer, as_json: bool) -> anyhow::Result<()> {
    if as_json {
        output::write_stdout(serde_json::to_string(job)? + "\n")?;
    } else if let Some(result) = &job.result {
        output::write_payload(result.decode().context("cannot parse the node's answer")?)?;
    }
    let JobAnswer { id, attempt, .. } = job;
    match (job.state, &job.last_error) {
        (JobState::Done, _) => Ok(()),
        (JobState::Failed, Some(error)) => {
            job.traceback
                .iter()
                .flat_map(|text| text.lines())
                .for_each(output::write_stderr);
            bail!("job {id} has failed in attempt {attempt}: {error}")
        }
        (JobState::Expired, _) if job.serial.is_some() => {
            bail!("job {id} has expired while it waited for its turn or for a worker")
        }
        (JobState::Expired, _) => bail!("job {id} has expired: no worker took it in time"),
        (state, _) => bail!("job {id} is {state}"),
    }
}

const KEY: &str = "Tidings-Key";
const SERIAL: &str = "Tidings-Serial";
const COPIES: &str = "Tidings-Copies";
