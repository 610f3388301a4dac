//! Lets a node start with a damaged policy or damaged schemas, and replaces them from its peers.
//!
//! The node never serves by weaker rules meanwhile: it publishes nothing. It does not start without
//! its revocations, because the peer that offers a list could be a revoked one.

use std::path::Path;
use std::sync::Arc;

use tidings_identity::{Identity, IdentityError, Policies, RevocationList};
use tidings_transport::Transport;
use tracing::{info, warn};

use super::data_dir;
use super::data_dir::SchemasError;
use super::error::StartError;
use super::last_values::succession::catch_up;
use crate::session::Sessions;

/// Adds the stored revocations and the stored policy to an identity. Also returns whether the
/// newest policy may be lost.
pub(super) fn load_documents(
    data_dir: Option<&Path>,
    identity: Identity,
) -> Result<(Identity, bool), StartError> {
    let given_lists = identity.revoked().len();
    let given_policies = identity.policies().len();
    let mut identity = data_dir::load_revocations(data_dir, identity)?;
    let mut is_policy_lost = false;
    match data_dir.map_or(Ok(()), |dir| identity.add_policy_in(dir)) {
        Ok(()) => {}
        Err(error @ IdentityError::Foreign { .. }) => return Err(StartError::Policy(error)),
        Err(error) => {
            warn!(%error, "{POLICY_LOST}");
            is_policy_lost = true;
        }
    }
    for (file, error) in identity.take_damaged() {
        let is_policy = file != RevocationList::FILE;
        let has_copy = match is_policy {
            true => identity.policies().len() > given_policies,
            false => identity.revoked().len() > given_lists,
        };
        if matches!(error, IdentityError::Foreign { .. }) || !(has_copy || is_policy) {
            return Err(StartError::Identity(error));
        } else if has_copy {
            warn!(%error, "using the copy in the data directory in place of a damaged file");
        } else {
            warn!(%error, "{POLICY_LOST}");
            is_policy_lost = true;
        }
    }
    Ok((identity, is_policy_lost))
}

/// Warns of damaged schemas.
pub(super) fn report_schemas(error: &SchemasError) {
    let error: &dyn std::error::Error = error;
    warn!(
        error,
        "this node publishes nothing until a peer has sent its schemas"
    );
}

/// Replaces the lost rules, and then lets the node publish.
pub(super) async fn recover(sessions: Arc<Sessions>, transport: Transport, are_schemas_lost: bool) {
    if !sessions.has_policy.is_cancelled() {
        recover_policy(&sessions, transport.policies()).await;
    }
    if are_schemas_lost {
        recover_schemas(&sessions, &transport).await;
    }
    sessions.features.schemas.set_incomplete(false);
    sessions.has_policy.cancel();
}

/// Waits until the node has the newest policy again: that of a peer, or one that is new.
async fn recover_policy(sessions: &Sessions, policies: &Policies) {
    let (mut changes, at_start) = (policies.watch(), policies.newest());
    let mut views = sessions.membership.views();
    loop {
        // A peer sends its policy before its first gossip.
        let has_peer = views.borrow_and_update().has_live_peer();
        let newest = policies.newest();
        if newest.is_some() && (has_peer || newest != at_start) {
            sessions.apply_policy();
            return info!("recovered the cluster's policy");
        }
        tokio::select! {
            () = changes.changed() => {}
            Ok(()) = views.changed() => {}
        }
    }
}

/// Waits until a peer has sent its schemas, and applies them.
async fn recover_schemas(sessions: &Sessions, transport: &Transport) {
    while !catch_up(sessions, transport).await {}
    let values = &sessions.features.last_values;
    values.show_schemas(&sessions.membership);
    sessions
        .features
        .schemas
        .follow(&sessions.membership.view());
    // Makes the node store them.
    values.schemas_repaired.notify_one();
    info!("recovered the cluster's schemas");
}

const POLICY_LOST: &str = "this node serves no clients until a peer has sent the cluster's policy; \
                           if it has no peers, remove or replace the file and restart it";
