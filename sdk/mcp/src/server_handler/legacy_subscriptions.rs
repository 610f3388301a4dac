//! The calls that a server written with rmcp delegates for clients that speak a
//! 2025 revision of MCP.

use std::time::Duration;

use rmcp::model::ResourceUpdatedNotificationParam;
use rmcp::service::{Peer, RequestContext};
use rmcp::{ErrorData, RoleServer};
use tokio::time::sleep;

use super::internal;
use crate::notifier::Listener;
use crate::sdk_clients::LegacySession;
use crate::{Change, Notifier, Uri};

impl Notifier {
    /// Notifies a client when this resource changes at any replica, as long as its session
    /// is open at this one.
    ///
    /// Call it from the server's `subscribe`. The client misses no change after it returns.
    ///
    /// # Errors
    /// When the URI is empty or too long, the client has no session, it subscribes to too many
    /// resources, or there is no room for it.
    pub fn subscribe(
        &self,
        uri: &str,
        context: &RequestContext<RoleServer>,
    ) -> Result<(), ErrorData> {
        let invalid = |why: String| ErrorData::invalid_params(why, None);
        let uri = Uri::parse(uri).map_err(|error| invalid(error.to_string()))?;
        let info = context.peer.peer_info();
        let info = info.ok_or_else(|| {
            invalid("the client has no session, and cannot subscribe without one".into())
        })?;
        let uris_max = self.replica.uris_per_listener_max;
        let mut sessions = self.replica.sessions.lock();
        sessions
            .open
            .retain(|session| !session.peer.is_transport_closed());
        while sessions.tasks.try_join_next().is_some() {}
        if let Some(session) = sessions.find(&info) {
            let change = Change::Resource(uri);
            let mut hub = self.replica.state.hub.lock();
            let uris = hub
                .add(session.listener, change.clone())
                .map_err(internal)?;
            if uris > uris_max {
                hub.remove(session.listener, &change);
                let why = format!("a client can subscribe to at most {uris_max} resources");
                return Err(invalid(why));
            }
            return Ok(());
        }
        let listener = self.listener([Change::Resource(uri)], Some(self.promise()));
        let listener = listener.map_err(internal)?;
        sessions.open.push(LegacySession {
            info,
            peer: context.peer.clone(),
            listener: listener.id,
        });
        sessions.tasks.spawn(notify(listener, context.peer.clone()));
        Ok(())
    }

    /// Ends a subscription. Call it from the server's `unsubscribe`. Without a
    /// subscription it does nothing.
    pub fn unsubscribe(&self, uri: &str, context: &RequestContext<RoleServer>) {
        let (Ok(uri), Some(info)) = (Uri::parse(uri), context.peer.peer_info()) else {
            return;
        };
        if let Some(session) = self.replica.sessions.lock().find(&info) {
            let mut hub = self.replica.state.hub.lock();
            hub.remove(session.listener, &Change::Resource(uri));
        }
    }
}

/// Notifies a client of changes until its session ends or the notifier is closed.
async fn notify(mut listener: Listener, peer: Peer<RoleServer>) {
    while !peer.is_transport_closed() {
        let change = tokio::select! {
            change = listener.next() => change,
            () = sleep(SESSION_CHECK_INTERVAL) => continue,
        };
        let Some(Change::Resource(uri)) = change else {
            return;
        };
        let params = ResourceUpdatedNotificationParam::new(uri.as_str());
        // The session outlasts a failed update, so its listener must, too. Otherwise another
        // client could reuse the listener's id, and would get this client's next subscription.
        while peer.notify_resource_updated(params.clone()).await.is_err() {
            if peer.is_transport_closed() {
                return;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// How long to wait before a failed update is sent again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often to check whether a session has ended if its resources do not change.
const SESSION_CHECK_INTERVAL: Duration = Duration::from_secs(10);
