use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use rmcp::service::SubscriptionSink;
use tidings::Session;
use tidings::access::Denied;
use tidings::view::Watch;
use tokio::time::{Instant, sleep_until};

use super::ResourceUri;
use super::followed::FollowedResource;
use crate::callers::caller::Caller;
use crate::callers::long_requests::LongRequestSlot;
use crate::callers::long_requests::TooManyLongRequests;
use crate::mcp::shared::Shared;

/// A client that listens to resources.
///
/// Nothing is queued for it. The next changes are computed when the client has taken the last
/// notification. Each changed resource is then reported once, however often it has changed.
/// A client listens to at most `mcp.resources_per_listener_max` resources. It is told which
/// ones were accepted. Without a place for a long request, it is refused.
pub(crate) struct ResourceListener {
    shared: Arc<Shared>,
    caller: Caller,
    /// Resources that show a part of the view. Empty
    /// while another thread looks for their changes.
    viewed: Vec<(String, ResourceUri, Watch)>,
    /// Last messages and streams.
    followed: Vec<(String, FollowedResource)>,
    /// The session that follows the streams, if there are any.
    session: Option<Session>,
    look_at: Instant,
    _place: LongRequestSlot,
}

impl ResourceListener {
    /// Begins to listen to these resources. Leaves out those that the caller
    /// may not see, and those beyond the limits. No later change is missed.
    pub(crate) fn new(
        shared: &Arc<Shared>,
        caller: &Caller,
        uris: &[String],
    ) -> Result<Self, TooManyLongRequests> {
        let mut listening = Self {
            shared: Arc::clone(shared),
            caller: caller.clone(),
            viewed: Vec::new(),
            followed: Vec::new(),
            session: None,
            look_at: Instant::now(),
            _place: caller.long_request_slot()?,
        };
        let uris: BTreeSet<_> = uris.iter().collect();
        let max = shared.config.resources_per_listener_max.get();
        for uri in uris.into_iter().take(max) {
            listening.add(uri);
        }
        Ok(listening)
    }

    fn add(&mut self, uri: &str) -> Option<()> {
        let (shared, caller, uri) = (&self.shared, &self.caller, uri.to_owned());
        let named = ResourceUri::parse(&uri)?;
        match &named {
            ResourceUri::LastMessage(topic) => {
                let scope = caller.publish_scope(None).ok()?;
                let last = shared.inboxes.last_message(caller, &scope, topic).ok()?;
                let followed = FollowedResource::last_message(last);
                self.followed.push((uri, followed));
            }
            ResourceUri::Stream(id, from) => {
                if self.session.is_none() {
                    let scope = caller.publish_scope(None).ok()?;
                    let (session, _) = caller.open_session(scope).ok()?;
                    self.session = Some(session);
                }
                let following = self.session.as_ref()?.follow(id, *from).ok()?;
                // A notification does not carry the chunks, so they must not count as read.
                let following = following.confirming_manually();
                let followed = FollowedResource::Stream(Some(Box::new(following)));
                self.followed.push((uri, followed));
            }
            viewed => {
                let scope = caller.readable_scope(None).ok()?;
                let (_, watch) = shared.node.watch_only(viewed.watched(&scope)?);
                self.viewed.push((uri, named, watch));
            }
        }
        Some(())
    }

    /// The URIs of the resources that are listened to.
    pub(crate) fn uris(&self) -> Vec<String> {
        let viewed = self.viewed.iter().map(|(uri, ..)| uri);
        let followed = self.followed.iter().map(|(uri, _)| uri);
        viewed.chain(followed).cloned().collect()
    }

    /// Sends notifications as fast as the client takes them. Returns
    /// when no more changes can come or the client has gone.
    pub(crate) async fn notify(mut self, sink: &SubscriptionSink) -> Result<(), Denied> {
        loop {
            sleep_until(self.look_at).await;
            let Some(changed) = self.changed().await else {
                return Ok(());
            };
            self.look_at = Instant::now() + PACE;
            // The caller's permissions may have changed.
            if !self.viewed.is_empty() {
                self.caller.readable_scope(None)?;
            }
            for uri in changed {
                if sink.notify_resource_updated(uri).await.is_err() {
                    return Ok(());
                }
            }
        }
    }

    /// Waits until something may have changed, and returns the URIs of the
    /// resources that have. Returns `None` if no more changes can come.
    async fn changed(&mut self) -> Option<BTreeSet<String>> {
        let viewed = self.viewed.first_mut();
        let view = async {
            match viewed {
                Some((.., watch)) => watch.changed().await,
                None => pending().await,
            }
        };
        let followed = self.followed.iter_mut();
        let followed = followed.map(|(uri, followed)| async move {
            followed.changed().await?;
            Some(uri.clone())
        });
        let mut followed = FuturesUnordered::from_iter(followed);
        let uri = tokio::select! {
            is_running = view => is_running.then_some(None)?,
            Some(uri) = followed.next() => Some(uri?),
        };
        drop(followed);
        let mut changed = BTreeSet::from_iter(uri);
        for (uri, followed) in &mut self.followed {
            if let Some(has_more) = followed.changed().now_or_never() {
                has_more?;
                changed.insert(uri.clone());
            }
        }
        if self.viewed.is_empty() {
            return Some(changed);
        }
        let mut viewed = std::mem::take(&mut self.viewed);
        let look = move || {
            let mut changed = Vec::new();
            for (uri, named, watch) in &mut viewed {
                let events = watch.try_next();
                if events.iter().any(|event| named.is_changed_by(event)) {
                    changed.push(uri.clone());
                }
            }
            (viewed, changed)
        };
        let (viewed, seen) = self.caller.long_answers.build_when_free(look).await.ok()?;
        self.viewed = viewed;
        changed.extend(seen);
        Some(changed)
    }
}

/// The minimum time between two looks for changes.
const PACE: Duration = Duration::from_millis(20);
