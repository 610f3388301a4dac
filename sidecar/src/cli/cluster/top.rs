use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;

use anyhow::Context;
use clap::Args;
use rustix::process::getpgrp;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetpgrp, tcsetattr};
use tidings::Scope;
use tidings_servers::api::{LinkOverview, NodeMetrics, OverviewAnswer, TopicRate};
use tokio::io::AsyncReadExt;

use crate::cli::client::http::HttpArgs;
use crate::cli::client::retry::Retry;
use crate::cli::cluster::nodes::format_round_trip;
use crate::cli::output::{self, or_dash, table};
use crate::cli::signals::StopSignals;

/// Show the busiest topics and links of the cluster
///
/// On a terminal the tables are renewed every second, until `q` or Ctrl-C. Into a pipe or a file,
/// and with --json, the command measures for a second, prints once and ends. Rates are means over
/// up to five seconds. LOST and GAPS count since the start of the node in FROM.
#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    /// The number of rows in each table
    #[arg(long, short = 'n', value_name = "N", default_value_t = 8)]
    limit: usize,
    /// Show only the topics of this scope [default: all that you may see]
    #[arg(long, value_name = "SCOPE")]
    scope: Option<Scope>,
    /// Print once and end, also on a terminal
    #[arg(long)]
    once: bool,
    /// Print every second, also into a pipe or with --json
    #[arg(long, conflicts_with = "once")]
    follow: bool,
    #[command(flatten)]
    http: HttpArgs,
}

pub(crate) async fn top(args: &TopArgs) -> anyhow::Result<ExitCode> {
    let done = |()| ExitCode::SUCCESS;
    let Some(keyboard) = args.redraws().then(Keyboard::open).flatten() else {
        return follow(args).await.map(done);
    };
    // A signal must not end the process before the keyboard has restored the terminal.
    let mut signals = StopSignals::listen()?;
    tokio::select! {
        followed = follow(args) => followed.map(done),
        () = keyboard.pressed(b'q') => Ok(ExitCode::SUCCESS),
        signal = signals.next() => Ok(signal.exit_code()),
    }
}

async fn follow(args: &TopArgs) -> anyhow::Result<()> {
    let mut retry = Retry::default();
    loop {
        retry.pause().await;
        match show(args, &mut retry).await {
            Err(error) if args.repeats() => retry.failed(error)?,
            done => return done,
        }
    }
}

impl TopArgs {
    fn redraws(&self) -> bool {
        let is_dumb = std::env::var_os("TERM").is_some_and(|name| name == "dumb");
        io::stdout().is_terminal() && !is_dumb && !self.once && !self.http.json
    }

    fn repeats(&self) -> bool {
        self.follow || self.redraws()
    }
}

/// Connects, and prints overviews until the connection ends.
async fn show(args: &TopArgs, retry: &mut Retry) -> anyhow::Result<()> {
    let scope = args.scope.as_ref().map(|scope| ("scope", scope.as_str()));
    let path = ["v1", "overview"];
    let mut events = args.http.follow(&path, scope.as_slice()).await?;
    loop {
        let json = events.next().await?;
        retry.succeeded();
        let overview: OverviewAnswer =
            serde_json::from_str(&json).context("cannot read the node's overview")?;
        if !overview.has_rates {
            continue;
        }
        if args.http.json {
            output::write_stdout(json + "\n")?;
        } else if args.redraws() {
            redraw(&render(overview, args.limit)).context("cannot write to the terminal")?;
        } else {
            let separator = if args.follow { "\n" } else { "" };
            output::write_stdout(render(overview, args.limit) + separator)?;
        }
        if !args.repeats() {
            return Ok(());
        }
    }
}

/// Replaces the screen's content without flicker. The terminal cuts long lines off meanwhile.
fn redraw(text: &str) -> io::Result<()> {
    const HOME_WITHOUT_WRAP: &str = "\x1b[H\x1b[?7l";
    const CLEAR_REST_AND_WRAP: &str = "\x1b[J\x1b[?7h";
    let lines = output::printable(text).replace('\n', "\x1b[K\n");
    let screen = [HOME_WITHOUT_WRAP, &lines, CLEAR_REST_AND_WRAP].concat();
    let mut stdout = io::stdout().lock();
    stdout.write_all(screen.as_bytes())?;
    stdout.flush()
}

fn render(mut overview: OverviewAnswer, limit: usize) -> String {
    let summary = summary(&overview);
    let sent = |link: &LinkOverview| link.sent_per_s.unwrap_or_default();
    overview.links.sort_by(|a, b| {
        let down_first = a.round_trip_us.is_some().cmp(&b.round_trip_us.is_some());
        down_first.then(sent(b).total_cmp(&sent(a)))
    });
    overview.links.truncate(limit);
    overview.topics.truncate(limit);
    let topics = table(&TOPIC_HEADINGS, &overview.topics, topic_cells);
    let links = table(&LINK_HEADINGS, &overview.links, link_cells);
    format!("{summary}\n\n{topics}\n{links}")
}

fn summary(overview: &OverviewAnswer) -> String {
    let nodes = &overview.nodes;
    let up = || nodes.iter().filter(|node| node.state.is_up());
    let (cluster, count, all) = (&overview.cluster, up().count(), nodes.len());
    let mut text = format!("{cluster}: {count} of {all} nodes up");
    let silent = up().filter(|node| !node.reported).count();
    if silent > 0 {
        text += &format!(" ({silent} without a report)");
    }
    let metrics: Vec<_> = up().filter_map(|node| node.metrics.as_ref()).collect();
    if !metrics.is_empty() {
        let sum = |of: fn(&NodeMetrics) -> f64| metrics.iter().map(|one| of(one)).sum::<f64>();
        let published = sum(|node| node.published_per_s);
        let delivered = sum(|node| node.delivered_per_s);
        text += &format!(", {published:.1} published/s, {delivered:.1} delivered/s");
    }
    text
}

fn topic_cells(rate: &TopicRate) -> Vec<String> {
    vec![
        format!("{:.1}", rate.messages_per_s),
        format!("{:.0}", rate.bytes_per_s),
        rate.scope.to_string(),
        rate.topic.to_string(),
    ]
}

fn link_cells(link: &LinkOverview) -> Vec<String> {
    vec![
        or_dash(link.sent_per_s.map(|rate| format!("{rate:.1}"))),
        link.from.to_string(),
        link.to.to_string(),
        link.round_trip_us.map_or("down".into(), format_round_trip),
        format!("{} B", link.queued_bytes),
        link.lost.to_string(),
        link.gaps.to_string(),
    ]
}

/// The topic comes last, because it may be longer than a line.
const TOPIC_HEADINGS: [&str; 4] = ["MESSAGES/S", "BYTES/S", "SCOPE", "TOPIC"];
const LINK_HEADINGS: [&str; 7] = [
    "MESSAGES/S",
    "FROM",
    "TO",
    "ROUND TRIP",
    "WAITING",
    "LOST",
    "GAPS",
];

/// The terminal on standard input, set to report each key at once. Dropping it restores the mode.
struct Keyboard(Termios);

impl Keyboard {
    /// Returns none unless standard input is a terminal that this process may read.
    fn open() -> Option<Self> {
        let stdin = io::stdin();
        // A job in the background would be stopped.
        if tcgetpgrp(&stdin).is_ok_and(|foreground| foreground != getpgrp()) {
            return None;
        }
        let before = tcgetattr(&stdin).ok()?;
        let mut single_keys = before.clone();
        single_keys.local_modes -= LocalModes::ICANON | LocalModes::ECHO;
        tcsetattr(&stdin, OptionalActions::Now, &single_keys).ok()?;
        Some(Self(before))
    }

    /// Waits until the user presses this letter, or the terminal is gone.
    async fn pressed(&self, letter: u8) {
        let mut stdin = tokio::io::stdin();
        let is_other = |key: u8| !key.eq_ignore_ascii_case(&letter);
        while stdin.read_u8().await.is_ok_and(is_other) {}
    }
}

impl Drop for Keyboard {
    fn drop(&mut self) {
        // The terminal may be gone.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}
