//! The calls that a server written with rmcp delegates to its notifier, and progress reports for its
//! tools. They translate between the SDK and the notifier. They never decide which changes a client
//! gets, and never publish one.

mod legacy_subscriptions;
mod progress;

use std::collections::HashSet;
use std::fmt::Display;

use rmcp::ErrorData;
use rmcp::model::SubscriptionFilter;
use rmcp::service::{SubscriptionContext, SubscriptionSendError, SubscriptionSink};
use tokio::time::Instant;

use crate::notifier::{Listener, Promise};
use crate::{Change, Notifier, Uri};

pub use progress::with_progress;

impl Notifier {
    /// Returns the part of a filter that the notifier can serve.
    ///
    /// Return it, or less, from the server's `accepted_subscription_filter`. The client misses no
    /// change after this call if it [listens](Self::listen) later. URIs that are too long are left
    /// out, and so are URIs beyond
    /// [`uris_per_listener_max`](crate::NotifierOptions::uris_per_listener_max).
    pub fn accept(&self, asked: &SubscriptionFilter) -> SubscriptionFilter {
        if let Some(task) = tokio::task::try_id() {
            self.replica.promised.lock().add(task, Instant::now());
        }
        let mut accepted = asked.clone();
        if let Some(uris) = &mut accepted.resource_subscriptions {
            let mut seen = HashSet::new();
            uris.retain(|uri| Uri::parse(uri).is_ok() && seen.insert(uri.clone()));
            uris.truncate(self.replica.uris_per_listener_max);
        }
        accepted
    }

    /// Notifies a client of changes until it disconnects or the notifier is closed. Call it from
    /// the server's `listen`.
    ///
    /// # Errors
    /// When the limit for clients or for memory is reached.
    pub async fn listen(&self, context: SubscriptionContext) -> Result<(), ErrorData> {
        let task = tokio::task::try_id();
        let since = task.and_then(|task| self.replica.promised.lock().take(task));
        let listener = self.listener(accepted_changes(context.accepted()), since.map(Promise));
        let mut listener = listener.map_err(internal)?;
        tokio::select! {
            () = context.cancelled() => {}
            _ = notify(&mut listener, context.sink()) => {}
        }
        Ok(())
    }
}

fn internal(error: impl Display) -> ErrorData {
    ErrorData::internal_error(error.to_string(), None)
}

/// Sends changes as fast as the client reads them, until the notifier is closed or the stream ends.
async fn notify(
    listener: &mut Listener,
    sink: &SubscriptionSink,
) -> Result<(), SubscriptionSendError> {
    while let Some(change) = listener.next().await {
        match &change {
            Change::Tools => sink.notify_tool_list_changed().await?,
            Change::Prompts => sink.notify_prompt_list_changed().await?,
            Change::Resources => sink.notify_resource_list_changed().await?,
            Change::Resource(uri) => sink.notify_resource_updated(uri.as_str()).await?,
        }
    }
    Ok(())
}

fn accepted_changes(accepted: &SubscriptionFilter) -> impl Iterator<Item = Change> {
    let lists = [
        (accepted.tools_list_changed, Change::Tools),
        (accepted.prompts_list_changed, Change::Prompts),
        (accepted.resources_list_changed, Change::Resources),
    ];
    let lists = lists.into_iter();
    let lists = lists.filter_map(|(asked, change)| (asked == Some(true)).then_some(change));
    let uris = accepted.resource_subscriptions.iter().flatten();
    let uris = uris.filter_map(|uri| Uri::parse(uri).ok());
    lists.chain(uris.map(Change::Resource))
}
