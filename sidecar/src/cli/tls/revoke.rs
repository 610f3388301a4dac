use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use tidings::NodeId;
use tidings::config::{Net, SystemNet};
use tidings_servers::join::Issuer;
use tidings_servers::tls::files::{self, PUBLIC, REVOKED};

use crate::cli::output;
use crate::cli::setup::place::default_ca_dir;

/// Revoke a node: all certificates issued for it until now become invalid
///
/// The command adds the node to revoked.list in the authority's directory. Copy that file
/// into the TLS directory of any running node. The other nodes receive it from there.
/// The node of `tidings init` reads it without a copy.
#[derive(Debug, Args)]
pub(crate) struct RevokeArgs {
    /// The node's name
    #[arg(long, value_name = "NAME")]
    node: NodeId,
    /// The directory of the cluster's authority
    /// [default: ca, or if that does not exist, the one that `tidings init` has made]
    #[arg(long, value_name = "DIR")]
    ca_dir: Option<PathBuf>,
}

pub(crate) fn revoke(args: &RevokeArgs) -> anyhow::Result<()> {
    let ca_dir = args.ca_dir.clone().unwrap_or_else(default_ca_dir);
    // Without the directory, the next line has the better message.
    let _lock = files::lock(&ca_dir);
    let (authority, revoked) = files::read_authority(&ca_dir)?;
    let list = authority
        .revoke(revoked.as_ref(), &args.node, SystemNet.unix_time())
        .with_context(|| format!("cannot revoke {}", args.node))?;
    let file = (REVOKED, list.as_bytes(), PUBLIC);
    files::write(&ca_dir, &[file], true)?;
    let (node, cluster, dir) = (&args.node, authority.cluster(), ca_dir.display());
    let (number, nodes) = (list.sequence(), list.entries().count());
    let next = match Issuer::is_in(&ca_dir) {
        true => format!(
            "The node that runs from {dir} passes the list on within seconds.\n\
             To allow the name again:  tidings token --node {node}"
        ),
        false => format!(
            "Next, on any running node:  copy {dir}/{REVOKED} into its --tls-dir; the other nodes \
             receive it from there\n\
             To allow the name again:  tidings tls cert create --ca-dir {dir} --node {node}"
        ),
    };
    output::write_stdout(format!(
        "Node `{node}` of cluster `{cluster}` is revoked, with all certificates issued for it until now.\n\
         {dir}/{REVOKED} has number {number} and lists all revoked nodes: {nodes}.\n\
         {next}\n"
    ))
}
