use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use tidings::NodeId;
use tidings_servers::join::Issuer;
use tidings_servers::tls::files::{self, PRIVATE, PUBLIC, REVOKED};

use crate::cli::output;
use crate::cli::setup::validity::ValidityArgs;

/// Certify a node: create a directory with ca.pem, node.pem and node-key.pem for it
#[derive(Debug, Args)]
pub(crate) struct CertCreateArgs {
    /// The node's name, unique in its cluster
    #[arg(long, value_name = "NAME")]
    node: NodeId,
    /// The directory of the cluster's authority
    #[arg(long, value_name = "DIR", default_value = "ca")]
    ca_dir: PathBuf,
    /// The directory for the node's files [default: the node's name]
    #[arg(long, value_name = "DIR", visible_alias = "out")]
    dir: Option<PathBuf>,
    #[command(flatten)]
    validity: ValidityArgs,
    /// Overwrite existing files
    #[arg(long)]
    force: bool,
}

pub(crate) fn cert_create(args: &CertCreateArgs) -> anyhow::Result<()> {
    let (authority, revoked) = files::read_authority(&args.ca_dir)?;
    // A certificate that is valid from before the revocation would itself be revoked.
    let revoked_at = revoked
        .as_ref()
        .and_then(|list| list.revoked_at(&args.node));
    let validity = args
        .validity
        .validity()
        .and_then(|validity| match revoked_at {
            Some(at) => validity.beginning_after(at),
            None => Ok(validity),
        })
        .context("cannot compute the validity period")?;
    let certificate = authority.issue(&args.node, validity)?;
    let (node, key) = (&certificate.certificate_pem, &certificate.key_pem);
    let mut files = vec![
        ("ca.pem", authority.certificate_pem().as_bytes(), PUBLIC),
        ("node.pem", node.as_bytes(), PUBLIC),
        ("node-key.pem", key.as_bytes(), PRIVATE),
    ];
    // So the new node refuses revoked nodes from the start.
    files.extend(
        revoked
            .iter()
            .map(|list| (REVOKED, list.as_bytes(), PUBLIC)),
    );
    let dir = args.dir.as_deref().unwrap_or(args.node.as_str().as_ref());
    files::write(dir, &files, args.force)?;
    if Issuer::is_in(&args.ca_dir) {
        Issuer::open(&args.ca_dir)?.reserve(&args.node, validity)?;
    }
    let (dir, node, cluster) = (dir.display(), &args.node, authority.cluster());
    output::write_stdout(format!(
        "The certificate of node `{node}` of cluster `{cluster}` is in {dir}.\n\
         Next, on its machine:  tidings run --tls-dir {dir} --advertise ADDR:7946 --seed HOST:7946\n"
    ))
}
