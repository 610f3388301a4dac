use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;
use reqwest::Method;
use tidings_servers::api::{DrainJobs, DrainProgress, DrainStreams};
use tokio::time::{sleep, timeout};

use crate::cli::client::events::Events;
use crate::cli::client::http::HttpArgs;
use crate::cli::output;

/// Send the clients and jobs of the node on this machine to other nodes, then end the node
///
/// The node tells its clients where else they can connect. They have
/// `gateway.lame_duck_grace` to move by themselves. The node then closes the
/// remaining clients over `gateway.lame_duck_duration`, each after it has
/// received its pending messages. Busy workers, and writers and readers of streams, have both times to
/// finish. Meanwhile the node hands over the jobs that it stores. Then it leaves. SIGUSR2 does the same.
#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// Show the progress, and return only when the node has ended. Fail if jobs remain that no other
    /// node has
    #[arg(long)]
    wait: bool,
    /// Stop waiting after this time
    #[arg(long, value_name = "TIME", default_value = "10m", requires = "wait", value_parser = tidings::config::parse_duration)]
    timeout: Duration,
    #[command(flatten)]
    http: HttpArgs,
}

/// Asks the node to drain, and waits for its end if the user wants that.
pub(crate) async fn drain(args: &DrainArgs) -> anyhow::Result<()> {
    let http = args.http.one_node().await?;
    // An idle node ends at once, so the events must be open before the drain begins.
    let events = match args.wait {
        true => Some(http.follow(&["v1", "drain", "events"], &[]).await?),
        false => None,
    };
    let answer = http
        .one::<DrainProgress>(Method::POST, &["v1", "drain"], &[], None)
        .await?;
    answer.print(|drain| format!("{} is draining; clients: {}\n", drain.node, drain.clients))?;
    let Some(events) = events else {
        return Ok(());
    };
    let end = async {
        let (jobs, cut) = show_progress(events).await?;
        for warning in jobs.warning().into_iter().chain(cut.warning()) {
            output::write_stderr(format_args!("warning: {warning}"));
        }
        while http.is_there(&answer.node).await? {
            sleep(CHECK_INTERVAL).await;
        }
        match jobs.problem() {
            Some(problem) => bail!("the node has stopped, but {problem}"),
            None => Ok(()),
        }
    };
    let Ok(ended) = timeout(args.timeout, end).await else {
        let wait = tidings::config::format_duration(args.timeout);
        bail!("the node still answers after {wait}");
    };
    ended
}

/// Prints each change of the progress, and returns the final figures.
async fn show_progress(mut events: Events) -> anyhow::Result<(DrainJobs, DrainStreams)> {
    const UNKNOWN: &str = "the node has not said whether it has handed over its jobs; \
                           read its log, and keep its data directory";
    let mut shown = (0, 0, 0, DrainStreams::default());
    loop {
        let event = events.next().await.context(UNKNOWN)?;
        let progress: DrainProgress = serde_json::from_str(&event).context(UNKNOWN)?;
        let jobs = progress.jobs.context(UNKNOWN)?;
        if progress.ended {
            return Ok((jobs, progress.streams));
        }
        let figures = (
            progress.clients,
            jobs.running,
            jobs.pending,
            progress.streams,
        );
        if std::mem::replace(&mut shown, figures) != figures {
            let (clients, running, pending, streams) = figures;
            let streams = streams
                .summary()
                .map_or(String::new(), |text| format!(", {text}"));
            output::write_stderr(format_args!(
                "clients: {clients}, jobs running: {running}, jobs to hand over: {pending}{streams}"
            ));
        }
    }
}

/// The interval between checks whether the node has ended.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
