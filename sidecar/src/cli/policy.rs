//! `tidings policy`: checks, signs and shows the rules that hold on all nodes of a cluster.

mod source;

use std::fs;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use reqwest::Method;
use tidings::config::{Net, SystemNet};
use tidings::gateway::format_timestamp;
use tidings::identity::Document;
use tidings::policy::SignedPolicy;
use tidings_servers::join::Issuer;
use tidings_servers::policy::ShownPolicy;
use tidings_servers::tls::files::{self, PRIVATE, PUBLIC};

use self::source::Source;
use crate::cli::client::http::HttpArgs;
use crate::cli::run::control_socket::Request;
use crate::cli::setup::place::default_ca_dir;
use crate::cli::tls::rotate::warn_of_unmoved_nodes;
use crate::cli::{admin, output};
use crate::settings::pasted::is_invisible;

/// A command on the policy.
#[derive(Debug, Subcommand)]
pub(crate) enum PolicyCommand {
    /// Check a policy without signing it
    Check(SourceArgs),
    /// Sign a policy, so that it replaces all earlier ones
    ///
    /// The command writes policy.signed into the authority's directory. Copy that file into
    /// the TLS directory of any running node. The other nodes receive it from there.
    /// The node of `tidings init` reads it without a copy.
    Sign(SignArgs),
    /// Give a signed policy to the running node on this machine, which passes it on to the others
    ///
    /// Use it if the node's TLS directory is read-only, as on Kubernetes.
    Install(admin::InstallArgs),
    /// Print the policy of a node or of a signed file, without passwords and tokens
    Show(ShowArgs),
}

#[derive(Debug, Args)]
pub(crate) struct SourceArgs {
    /// The policy, in TOML: identities, roles, node_roles, rates, schemas and token_keys
    #[arg(value_name = "FILE")]
    source: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct SignArgs {
    #[command(flatten)]
    policy: SourceArgs,
    /// The directory of the cluster's authority
    /// [default: ca, or if that does not exist, the one that `tidings init` has made]
    #[arg(long, value_name = "DIR")]
    ca_dir: Option<PathBuf>,
    /// Sign the policy even if it is empty. Nodes without identities of their own then admit only their own user and root
    #[arg(long)]
    allow_empty: bool,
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
                let (policy, _) = args.read()?;
                if policy.is_empty() {
                    output::write_stderr(format_args!(
                        "warning: the policy is empty, so signing it needs --allow-empty"
                    ));
                }
                output::write_stdout(format!("The policy is valid: {}.\n", summary(&policy)))
            }
            Self::Sign(args) => sign(&args),
            Self::Install(args) => admin::install(&args, Request::InstallPolicy),
            Self::Show(args) => show(&args).await,
        }
    }
}

impl SourceArgs {
    /// Returns the policy and the text to sign, and prints the warnings about it.
    fn read(&self) -> anyhow::Result<(Source, String)> {
        let (source, text) = source::read(&self.source)?;
        let access = &source.policy.access;
        for warning in access.warnings(&source.keys.parse(access)?) {
            output::write_stderr(format_args!("warning: {warning}"));
        }
        if let Some(char) = text.chars().find(|char| is_invisible(*char)) {
            output::write_stderr(format_args!(
                "warning: the policy has the invisible character {}, so a topic or name may not match",
                char.escape_unicode()
            ));
        }
        Ok((source, text))
    }
}

fn sign(args: &SignArgs) -> anyhow::Result<()> {
    let (policy, text) = args.policy.read()?;
    // A failed export leaves an empty file.
    ensure!(
        args.allow_empty || !policy.is_empty(),
        "the policy in {} is empty, so it would remove all identities and rules; \
         if you want that, add --allow-empty",
        args.policy.source.display()
    );
    let ca_dir = args.ca_dir.clone().unwrap_or_else(default_ca_dir);
    // Locking fails if the directory is missing. Reading it then gives the clearer error.
    let _lock = files::lock(&ca_dir);
    let authority = files::read_keys(&ca_dir)?;
    let path = ca_dir.join(SignedPolicy::FILE);
    // The version is the time of signing, so a damaged file can be replaced.
    let before = read_signed(&path).ok();
    let signed = authority.sign_policy(before.as_ref(), &text, SystemNet.unix_time())?;
    let has_secret = policy
        .keys
        .token_keys
        .iter()
        .any(|key| key.secret.is_some());
    let mode = if has_secret { PRIVATE } else { PUBLIC };
    let file = (SignedPolicy::FILE, signed.as_bytes(), mode);
    files::write(&ca_dir, &[file], true)?;
    if before.as_ref().is_some_and(has_identities) && !has_identities(&signed) {
        output::write_stderr(
            "warning: this policy removes all identities, so nodes without their own admit only their own user and root; \
             to undo that, sign the previous file again",
        );
    }
    warn_of_unmoved_nodes(&ca_dir);
    if has_secret {
        // A node that runs from this directory must read the file, also if root has signed it.
        let _ = lchown(&path, Some(fs::metadata(&ca_dir)?.uid()), None);
    }
    let (path, version, cluster) = (path.display(), signed.version(), signed.cluster());
    let next = match Issuer::is_in(&ca_dir) {
        true => format!(
            "If a node runs from {}, it passes the policy on within seconds. Otherwise copy {path} \
             into the --tls-dir of a running node.",
            ca_dir.display()
        ),
        false => format!(
            "Next, on any running node:  copy {path} into its --tls-dir; the other nodes receive it from there"
        ),
    };
    output::write_stdout(format!(
        "{path} is version {version} of the policy of cluster `{cluster}`: {}.\n{next}\n",
        summary(&policy)
    ))
}

fn has_identities(signed: &SignedPolicy) -> bool {
    ShownPolicy::of(signed).is_ok_and(|shown| !shown.rules.access.identities.is_empty())
}

async fn show(args: &ShowArgs) -> anyhow::Result<()> {
    let shown = match &args.signed {
        Some(path) => ShownPolicy::of(&read_signed(path)?).context("cannot read the policy")?,
        None => {
            let answer = args.http.one(Method::GET, &["v1", "policy"], &[], None);
            answer.await?.value
        }
    };
    if args.http.json {
        return output::write_stdout(serde_json::to_string(&shown)? + "\n");
    }
    let ShownPolicy {
        cluster,
        version,
        rules,
        token_keys,
        ..
    } = shown;
    let mut rules = toml::Table::try_from(&rules)?;
    if !token_keys.is_empty() {
        rules.insert("token_keys".into(), toml::Value::try_from(token_keys)?);
    }
    let signed = UNIX_EPOCH + Duration::from_secs(version.min(UNIX_SECONDS_MAX));
    output::write_stdout(format!(
        "# cluster {}, version {version}, signed {}\n{rules}",
        output::printable(&cluster),
        format_timestamp(signed, 0),
    ))
}

fn read_signed(path: &Path) -> anyhow::Result<SignedPolicy> {
    let problem = || format!("cannot read {}", path.display());
    SignedPolicy::parse(&fs::read(path).with_context(problem)?).with_context(problem)
}

fn summary(Source { policy, keys }: &Source) -> String {
    let access = &policy.access;
    let (identities, roles) = (access.identities.len(), access.roles.len());
    let (rates, schemas) = (access.rates.len(), policy.schemas.len());
    let keys = match keys.token_keys.len() {
        0 => String::new(),
        count => format!(", token keys {count}"),
    };
    format!("identities {identities}, roles {roles}, rates {rates}, schemas {schemas}{keys}")
}

/// The end of the year 9999, the latest time that RFC 3339 can express.
const UNIX_SECONDS_MAX: u64 = 253_402_300_799;
