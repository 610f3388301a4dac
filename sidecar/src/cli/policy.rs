//! `tidings policy`: checks, signs and shows the rules that hold on all nodes of a cluster.

mod source;

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Context;
use clap::{Args, Subcommand};
use reqwest::Method;
use tidings::{Document, Net, SignedPolicy, SystemNet};
use tidings_sidecar::auth::Policy;
use tidings_sidecar::policy::ShownPolicy;

use crate::cli::client::http::HttpArgs;
use crate::cli::output;
use crate::cli::tls::files::{self, PUBLIC};

/// A command on the policy.
#[derive(Debug, Subcommand)]
pub(crate) enum PolicyCommand {
    /// Check a policy without signing it
    Check(SourceArgs),
    /// Sign a policy, so that it replaces all earlier ones
    ///
    /// The command writes policy.signed into the authority's directory. Copy that file into
    /// the TLS directory of any running node. The other nodes receive it from there.
    Sign(SignArgs),
    /// Print the policy of a node or of a signed file, without passwords and tokens
    Show(ShowArgs),
}

#[derive(Debug, Args)]
pub(crate) struct SourceArgs {
    /// The policy, in TOML: identities, roles, node_roles, rates and schemas
    #[arg(value_name = "FILE")]
    source: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct SignArgs {
    #[command(flatten)]
    policy: SourceArgs,
    /// The directory of the cluster's authority
    #[arg(long, value_name = "DIR", default_value = "ca")]
    ca_dir: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    /// A signed policy [default: ask the node]
    #[arg(value_name = "FILE")]
    signed: Option<PathBuf>,
    #[command(flatten)]
    http: HttpArgs,
}

impl PolicyCommand {
    pub(crate) async fn execute(self) -> anyhow::Result<()> {
        match self {
            Self::Check(args) => {
                let (policy, _) = source::read(&args.source)?;
                output::write_stdout(format!("The policy is valid: {}.\n", summary(&policy)))
            }
            Self::Sign(args) => sign(&args),
            Self::Show(args) => show(&args).await,
        }
    }
}

fn sign(args: &SignArgs) -> anyhow::Result<()> {
    let (policy, text) = source::read(&args.policy.source)?;
    let (authority, _) = files::read_authority(&args.ca_dir)?;
    let path = args.ca_dir.join(SignedPolicy::FILE);
    let before = match fs::metadata(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        _ => Some(read_signed(&path)?),
    };
    let signed = authority.sign_policy(before.as_ref(), &text, SystemNet.unix_time())?;
    let file = (SignedPolicy::FILE, signed.as_bytes(), PUBLIC);
    files::write(&args.ca_dir, &[file], true)?;
    let (path, version, cluster) = (path.display(), signed.version(), signed.cluster());
    output::write_stdout(format!(
        "{path} is version {version} of the policy of cluster `{cluster}`: {}.\n\
         Next, on any running node:  copy {path} into its --tls-dir; the other nodes receive it from there\n",
        summary(&policy)
    ))
}

async fn show(args: &ShowArgs) -> anyhow::Result<()> {
    let shown = match &args.signed {
        Some(path) => ShownPolicy::of(&read_signed(path)?).context("cannot read the policy")?,
        None => {
            let answer = args.http.one(Method::GET, &["v1", "policy"], &[], None);
            answer.await?.items.remove(0)
        }
    };
    if args.http.json {
        return output::write_stdout(serde_json::to_string(&shown)? + "\n");
    }
    let ShownPolicy {
        cluster,
        version,
        rules,
    } = shown;
    let signed = UNIX_EPOCH + Duration::from_secs(version.min(UNIX_SECONDS_MAX));
    output::write_stdout(format!(
        "# cluster {}, version {version}, signed {}\n{}",
        output::printable(&cluster),
        humantime::format_rfc3339_seconds(signed),
        toml::Table::try_from(&rules)?
    ))
}

fn read_signed(path: &Path) -> anyhow::Result<SignedPolicy> {
    let problem = || format!("cannot read {}", path.display());
    SignedPolicy::parse(&fs::read(path).with_context(problem)?).with_context(problem)
}

fn summary(policy: &Policy) -> String {
    let Policy {
        access, schemas, ..
    } = policy;
    let (identities, roles) = (access.identities.len(), access.roles.len());
    let (rates, schemas) = (access.rates.len(), schemas.len());
    format!("identities {identities}, roles {roles}, rates {rates}, schemas {schemas}")
}

/// The end of the year 9999, the last time that has a text.
const UNIX_SECONDS_MAX: u64 = 253_402_300_799;
