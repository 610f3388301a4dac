//! Renews the certificate of a member over its links.
//!
//! The link names the member, and the call has its present certificate. The issuer always
//! answers with a new certificate. The member keeps it once it lasts twice as long as the present
//! one. So only the issuer needs to know the lifetime, and a member learns early when renewal fails.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use bytes::Bytes;
use tidings::config::{Net, SystemNet};
use tidings::gateway::{Call, CallBody};
use tidings::view::NodeSummary;
use tidings::{Identity, Node, NodeId};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::issuer::Issuer;
use super::messages::Refusal;
use crate::api::RenewalAnswer;
use crate::tls::files::{self, CA, FileError, NODE, NODE_KEY, PUBLIC};
use crate::tls::status::Renewer;

/// Marks a TLS directory, so that its node renews its certificate.
///
/// # Errors
/// When the file cannot be written.
pub fn enable_renewal(tls_dir: &Path) -> Result<(), FileError> {
    let text = b"While this file exists, the node renews node.pem by itself.\n";
    files::write(tls_dir, &[(MARKER, text, PUBLIC)], true)
}

pub(super) fn is_enabled(tls_dir: &Path) -> bool {
    tls_dir.join(MARKER).exists()
}

/// A member's call for its next certificate. The body is the present one, as PEM.
struct Renew(Bytes);

impl Call for Renew {
    const NAME: &str = "renew";
    const BYTES_MAX: usize = 64 << 10;
    type Answer = Result<String, Refusal>;
}

impl CallBody for Renew {
    fn to_body(&self) -> Bytes {
        self.0.clone()
    }

    fn from_body(bytes: Bytes) -> Option<Self> {
        Some(Self(bytes))
    }
}

/// Answers the calls of members, one at a time.
pub(super) async fn answer(node: Node, dir: PathBuf) {
    let mut calls = node.calls();
    while let Some((Renew(present), caller)) = calls.next().await {
        let answer = issue(&node, &dir, caller.node.clone(), present).await;
        caller.answer(&answer);
    }
}

async fn issue(node: &Node, dir: &Path, member: NodeId, present: Bytes) -> Result<String, Refusal> {
    Issuer::run(node, dir, move |issuer| issuer.renew(&member, &present)).await
}

/// Replaces the certificate's file in time. The node reads it as it reads any changed file.
pub(super) async fn keep_renewed(node: Node, dir: PathBuf, renewer: Arc<Renewer>) {
    let mut issuer = None;
    let mut failures = 0_u32;
    let mut delay_max = FIRST_DELAY;
    while let Some(validity) = node.certificate() {
        let delay = (time_left(validity.not_after()) / 8).min(delay_max);
        sleep(DELAY_MIN).await;
        let _ = timeout(delay.saturating_sub(DELAY_MIN), renewer.wanted.notified()).await;
        let renewed = renew(&node, &dir, &mut issuer).await;
        failures = if renewed.is_err() { failures + 1 } else { 0 };
        // A machine that has just woken fails once, because its links are not back yet.
        if let (Err(error), 2) = (&renewed, failures) {
            warn!("cannot renew the node's certificate, trying again later: {error:#}");
        }
        delay_max = match failures {
            0 => DELAY_MAX,
            1 => FIRST_DELAY,
            _ => RETRY_DELAY,
        };
        let is_on = !matches!(renewed, Ok(false));
        renewer.result.send_replace(is_on.then(|| RenewalAnswer {
            issuer: issuer.clone(),
            problem: renewed.as_ref().err().map(shortened),
        }));
    }
}

/// Asks the nodes in turn, beginning with the last `issuer`, until one has a later certificate. Returns
/// false if renewal is off.
async fn renew(node: &Node, dir: &Path, issuer: &mut Option<NodeId>) -> anyhow::Result<bool> {
    let owned = dir.to_owned();
    let Some(present) = spawn_blocking(move || Present::read(&owned)).await?? else {
        return Ok(false);
    };
    let mut nodes = node.nodes();
    nodes.retain(|asked| asked.live && (present.is_issuer || !asked.is_self));
    nodes.sort_by_key(|asked| (Some(&asked.run.node) != issuer.as_ref(), !asked.is_self));
    let mut problem = anyhow!("no live node has the authority's key");
    for asked in nodes {
        let Some(answer) = ask(node, dir, &asked, present.certificate.clone()).await else {
            continue;
        };
        let checked = answer.map_err(Into::into).and_then(|certificate| {
            let not_after = present.check(&present.ca, &certificate)?;
            anyhow::Ok((certificate, not_after))
        });
        match checked {
            Ok((certificate, not_after)) if not_after > present.not_after => {
                *issuer = Some(asked.run.node);
                if time_left(not_after) / 2 >= time_left(present.not_after) {
                    store(dir, present.certificate, certificate).await?;
                    let expires_unix = not_after.as_secs();
                    info!(expires_unix, "renewed the node's certificate");
                }
                return Ok(true);
            }
            // Every member can repeat an old certificate or invent a refusal, so ask the others too.
            Ok(_) => {
                let name = asked.run.node;
                // The true issuer also answers so after the operator has shortened the lifetime.
                issuer.get_or_insert_with(|| name.clone());
                problem =
                    anyhow!("{name} offers a certificate that ends no later than the present one");
            }
            Err(error) => problem = error,
        }
    }
    if present.is_issuer {
        // Members only hear that the issuer is unavailable, but its own operator needs the cause.
        let dir = dir.to_owned();
        spawn_blocking(move || Issuer::open(&dir)).await??;
    }
    Err(problem)
}

/// Returns the answer of a node, or none if it is no issuer.
async fn ask(
    node: &Node,
    dir: &Path,
    asked: &NodeSummary,
    present: Bytes,
) -> Option<Result<String, Refusal>> {
    if asked.is_self {
        return Some(issue(node, dir, node.name().clone(), present).await);
    }
    let call = Renew(present);
    let answer = node.call(
        &asked.run.node,
        asked.run.incarnation,
        &call,
        Duration::ZERO,
    );
    timeout(ANSWER_MAX, answer).await.ok()?.ok()
}

/// Replaces the `present` certificate, unless a rotation has brought one of a newer authority meanwhile.
async fn store(dir: &Path, present: Bytes, certificate: String) -> anyhow::Result<()> {
    let dir = dir.to_owned();
    let write = move || {
        // Renewal must also work on a file system without locks.
        let _lock = files::lock(&dir);
        if fs::read(dir.join(NODE))? == present {
            files::write(&dir, &[(NODE, certificate.as_bytes(), PUBLIC)], true)?;
        }
        Ok(())
    };
    spawn_blocking(write).await?
}

pub(super) fn shortened(problem: &anyhow::Error) -> String {
    format!("{problem:#}")
        .chars()
        .take(PROBLEM_CHARS_MAX)
        .collect()
}

/// The content of the node's TLS directory.
pub(super) struct Present {
    pub(super) ca: String,
    key: String,
    pub(super) certificate: Bytes,
    node: NodeId,
    not_after: Duration,
    is_issuer: bool,
}

impl Present {
    /// Returns none if the node does not renew its certificate.
    pub(super) fn read(dir: &Path) -> anyhow::Result<Option<Self>> {
        if !is_enabled(dir) {
            return Ok(None);
        }
        let identity = Identity::load_despite_damage(dir)?;
        Ok(Some(Self {
            ca: fs::read_to_string(dir.join(CA))?,
            key: fs::read_to_string(dir.join(NODE_KEY))?,
            certificate: fs::read(dir.join(NODE))?.into(),
            node: identity.name().clone(),
            not_after: identity.validity().not_after(),
            is_issuer: Issuer::is_in(dir),
        }))
    }

    /// Returns the end of a certificate, if an authority in `ca` has issued it for this name and key.
    pub(super) fn check(&self, ca: &str, certificate: &str) -> anyhow::Result<Duration> {
        let identity = Identity::from_pem(ca, certificate, &self.key)?;
        let (trust, now) = (identity.trust()?, SystemNet.unix_time());
        trust.check(&identity.chain(), now)?;
        let name = identity.name();
        ensure!(*name == self.node, "the certificate is for node {name}");
        Ok(identity.validity().not_after())
    }
}

fn time_left(not_after: Duration) -> Duration {
    not_after.saturating_sub(SystemNet.unix_time())
}

/// The name of the file that turns renewal on.
const MARKER: &str = "renew";
/// The longest time from the start to the first call, so that short runs renew too, and from a first
/// failure to the next call.
const FIRST_DELAY: Duration = Duration::from_secs(30);
const DELAY_MIN: Duration = Duration::from_secs(1);
const DELAY_MAX: Duration = Duration::from_secs(3_600);
/// The longest time after further failures, so that an alert ends soon after its cause.
const RETRY_DELAY: Duration = Duration::from_secs(300);
/// A problem may quote the answer of a peer.
const PROBLEM_CHARS_MAX: usize = 200;
/// How long one node may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(5);
