//! Lets a node start with a damaged policy or damaged schemas, and replaces them from its peers.
//!
//! The node never serves by weaker rules meanwhile: it publishes nothing. It does not start without
//! its revocations, because the peer that offers a list could be a revoked one.

use std::sync::Arc;

use tidings_identity::Policies;
use tidings_transport::Transport;
use tracing::info;

use super::last_values::succession::catch_up;
use crate::session::Sessions;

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
    sessions.apply_descriptions();
    // Makes the node store them.
    values.schemas_repaired.notify_one();
    info!("recovered the cluster's schemas");
}
