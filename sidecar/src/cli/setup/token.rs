use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use clap::Args;
use tidings::NodeId;
use tidings::config::format_duration;
use tidings_servers::join::{Issuer, Offer, Token};

use super::addresses;
use super::place::Place;
use super::validity::VALID_MIN;
use crate::cli::output;
use crate::settings::{SettingsArgs, host_names};

/// Print a line with a new token, with which other machines join; run it where `tidings init` ran
#[derive(Debug, Args)]
pub(crate) struct TokenArgs {
    /// Admit only the node of this name, even if the name was revoked
    #[arg(long, value_name = "NAME")]
    node: Option<NodeId>,
    /// Admit this many nodes; with --ephemeral, this many at a time, and 1000 unless given
    #[arg(long, value_name = "N", default_value_t = 1, default_value_if("ephemeral", "true", "1000"), conflicts_with = "node", value_parser = clap::value_parser!(u16).range(1..))]
    nodes: u16,
    /// Admit short-lived machines, whose names become free when their certificates expire
    #[arg(long, conflicts_with_all = ["node", "cancel"])]
    ephemeral: bool,
    /// How long their certificates last; they survive an outage of this node for a third of that time
    /// [default: 1d]
    #[arg(long, value_name = "TIME", requires = "ephemeral", conflicts_with_all = ["node", "cancel"], value_parser = tidings::config::parse_duration)]
    lease: Option<Duration>,
    /// How long the token is good, such as `10m` or `2d` [default: 1h]
    #[arg(long, value_name = "TIME", value_parser = tidings::config::parse_duration)]
    valid_for: Option<Duration>,
    /// End all tokens instead; nodes that have joined stay
    #[arg(long, conflicts_with_all = ["node", "nodes", "valid_for"])]
    cancel: bool,
    /// The --dir of `tidings init`
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

/// How many nodes the token of `tidings init` admits.
pub(super) const NODES: usize = 10;
pub(super) const VALID_FOR: Duration = Duration::from_secs(3_600);
const LEASE: Duration = Duration::from_secs(86_400);

pub(crate) fn token(args: &TokenArgs) -> anyhow::Result<()> {
    let place = Place::find(args.dir.as_deref())?;
    ensure!(
        Issuer::is_in(&place.tls),
        "there is no authority in {}; run this command where `tidings init` ran, as the same user \
         and with the same --dir",
        place.tls.display()
    );
    if args.cancel {
        Issuer::open(&place.tls)?.cancel_tokens()?;
        return output::write_stdout("All tokens are cancelled.\n");
    }
    let valid_for = args.valid_for.unwrap_or(VALID_FOR);
    if args.ephemeral {
        let lease = args.lease.unwrap_or(LEASE);
        ensure!(
            lease >= VALID_MIN,
            "--lease must be at least {VALID_MIN:?}, or certificates end before their renewal"
        );
        let token =
            Issuer::open(&place.tls)?.ephemeral_token(args.nodes.into(), lease, valid_for)?;
        let nodes = format!("ephemeral nodes, up to {} at a time,", args.nodes);
        return print_line(&place, &token, &nodes, valid_for);
    }
    let count = Offer::Count(args.nodes.into());
    let offer = args.node.clone().map_or(count, Offer::Node);
    print(&place, offer, valid_for)
}

/// Makes a token for permanent nodes, and prints it.
pub(super) fn print(place: &Place, offer: Offer, valid_for: Duration) -> anyhow::Result<()> {
    let nodes = match &offer {
        Offer::Node(node) => format!("node `{node}`"),
        Offer::Count(1) => "one node".to_owned(),
        Offer::Count(count) => format!("up to {count} nodes"),
    };
    let token = Issuer::open(&place.tls)?.token(offer, valid_for)?;
    print_line(place, &token, &nodes, valid_for)
}

/// Only the line to paste goes to standard output, so that scripts can use it.
fn print_line(
    place: &Place,
    token: &Token,
    nodes: &str,
    valid_for: Duration,
) -> anyhow::Result<()> {
    let config = SettingsArgs::of_file(place.settings.clone()).load_alone()?;
    let addr = addresses::reachable(&config.node);
    // A name outlasts its address.
    let written = ["advertise", "listen"]
        .into_iter()
        .find_map(|key| Some((key, place.setting(key)?)));
    let name = written.and_then(|(key, text)| host_names::parse_named(key, &text));
    let from = match addr.ip().is_loopback() && name.is_none() {
        true => " on this machine",
        false => "",
    };
    let valid_for = format_duration(valid_for);
    output::write_stderr(format_args!(
        "This line joins {nodes}{from} within {valid_for}. Keep it secret.\n"
    ));
    let host = match name {
        Some(name) => name.host_and_port(),
        // Shells take brackets for a pattern.
        None if addr.is_ipv6() => format!("'{addr}'"),
        None => addr.to_string(),
    };
    output::write_stdout(format!("tidings join {host} --token {token}\n"))?;
    output::write_stderr("");
    Ok(())
}
