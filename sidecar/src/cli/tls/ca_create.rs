use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use tidings::identity::{Authority, ClusterName};
use tidings_servers::tls::files::{self, PRIVATE, PUBLIC, REVOKED};

use crate::cli::output;
use crate::cli::setup::validity::ValidityArgs;

/// Create the authority of a cluster: ca.pem, and the secret ca-key.pem, which certifies its nodes
#[derive(Debug, Args)]
pub(crate) struct CaCreateArgs {
    /// The directory for its files
    #[arg(long, value_name = "DIR", default_value = "ca")]
    dir: PathBuf,
    /// The cluster's name
    #[arg(long, value_name = "NAME", default_value = "tidings")]
    cluster: ClusterName,
    #[command(flatten)]
    validity: ValidityArgs,
    /// Overwrite existing files; nodes certified by the old authority can then no longer join
    #[arg(long)]
    force: bool,
}

pub(crate) fn ca_create(args: &CaCreateArgs) -> anyhow::Result<()> {
    let validity = args
        .validity
        .validity()
        .context("cannot compute the validity period")?;
    if let Err(error) = args.cluster.check_linkable() {
        output::write_stderr(format_args!(
            "warning: only a lone node can use this name: {error}"
        ));
    }
    let authority = Authority::create(&args.cluster, validity)?;
    let (certificate, key) = (authority.certificate_pem(), authority.key_pem());
    let files = [
        ("ca.pem", certificate.as_bytes(), PUBLIC),
        ("ca-key.pem", key.as_bytes(), PRIVATE),
    ];
    files::write(&args.dir, &files, args.force)?;
    // The nodes of the new authority ignore the revocations of the old one.
    let list = args.dir.join(REVOKED);
    files::remove(&list).with_context(|| format!("cannot remove {}", list.display()))?;
    let (dir, cluster) = (args.dir.display(), &args.cluster);
    output::write_stdout(format!(
        "The authority of cluster `{cluster}` is in {dir}. Keep ca-key.pem away from the nodes.\n\
         Next, for each node:  tidings tls cert create --ca-dir {dir} --node NAME\n"
    ))
}
