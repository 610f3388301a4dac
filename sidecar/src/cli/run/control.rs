//! Answers the requests on a node's [control socket](super::control_socket).

use std::io::Write;

use anyhow::{Context, bail};
use tidings::Node;
use tidings::identity::{Document, Documents, LearnOutcome, RevocationList};
use tidings::policy::SignedPolicy;
use tracing::{info, warn};

use super::control_socket::{Listener, Request};
use super::reload::Reloader;
use crate::cli::archive::{self, Extent};
use crate::cli::node_files::NodeFiles;

/// Serves the socket until the node stops.
pub(super) fn start(node: &Node, files: NodeFiles, reloader: Reloader) {
    let listener = match Listener::bind(&files.data) {
        Ok(listener) => listener,
        Err(error) => {
            return warn!(%error, "cannot create a socket in the data directory, so `tidings backup` and `tidings reload` cannot reach this node");
        }
    };
    let answering = node.clone();
    node.spawn(listener.serve(move |request, output| match request {
        Request::Backup => back_up(&answering, &files, Extent::Node, output),
        Request::BackupOf(extent) => back_up(&answering, &files, extent, output),
        Request::Reload => reloader.reload(),
        Request::InstallPolicy(bytes) => {
            let policy = SignedPolicy::parse(&bytes).context("the file is not a signed policy")?;
            install(answering.policies(), &policy)
        }
        Request::InstallRevocations(bytes) => {
            let list =
                RevocationList::parse(&bytes).context("the file is not a revocation list")?;
            install(answering.revocations(), &list)
        }
    }));
}

fn back_up(
    node: &Node,
    files: &NodeFiles,
    extent: Extent,
    output: &mut dyn Write,
) -> anyhow::Result<String> {
    archive::write(files, Some(node), extent, output)
        .inspect(|_| info!("wrote a backup"))
        .inspect_err(|error| warn!("a backup has failed: {error:#}"))
}

/// The node stores the document in its data directory and forwards it, as it does with one from a peer.
fn install<D: Document>(known: Option<&Documents<D>>, document: &D) -> anyhow::Result<String> {
    let kind = D::KIND;
    let known = known.context("the node has no certificates, so it belongs to no cluster")?;
    let outcome = known.learn(document)?;
    if outcome == LearnOutcome::Stranger {
        bail!("the node does not trust the authority that has signed this {kind}");
    }
    if !known.is_known(document.as_bytes()) {
        bail!("the node has a newer {kind}, so this one has no effect");
    }
    let number = document.sequence();
    info!(kind, number, "installed a signed document");
    let warning = match outcome {
        LearnOutcome::Conflict => {
            "Another one had the same number, so two copies of the authority are in use.\n"
        }
        _ => "",
    };
    Ok(format!(
        "The node has {kind} {number}, and passes it on to its peers.\n{warning}"
    ))
}
