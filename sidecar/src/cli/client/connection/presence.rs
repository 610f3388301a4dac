//! The requests in which a client sets its own metadata, and watches other members.

use tidings::history::Start;
use tidings::{Metadata, Pattern, QueueGroup};

use super::Client;

impl Client {
    /// [Subscribes](Self::subscribe) as a member that has this metadata from its first moment.
    /// With a `start`, it follows the history.
    pub(crate) async fn subscribe_with(
        &mut self,
        pattern: &Pattern,
        queue: Option<&QueueGroup>,
        metadata: &Metadata,
        start: Option<&Start>,
    ) -> anyhow::Result<()> {
        const HEADERS: &str = "NATS/1.0\r\nTidings-Subscription: next\r\n\r\n";
        let subject = start.map_or_else(
            || pattern.to_string(),
            |start| format!("$TIDINGS.from.{start}.{pattern}"),
        );
        if metadata.is_empty() {
            return self.subscribe_to_subject(&subject, queue).await;
        }
        let json = metadata.as_json();
        let sizes = format!("{} {}", HEADERS.len(), HEADERS.len() + json.len());
        self.write(format!(
            "HPUB $TIDINGS.presence.{pattern} {sizes}\r\n{HEADERS}{json}\r\n"
        ))
        .await?;
        self.subscribe_to_subject(&subject, queue).await
    }

    /// Asks the node to send the members of the matching topics to the inbox, and then their changes.
    pub(crate) async fn watch(&mut self, pattern: &Pattern) -> anyhow::Result<()> {
        let inbox = self.inbox().await?;
        self.write(format!("PUB $TIDINGS.watch.{pattern} {inbox} 0\r\n\r\n"))
            .await
    }

    /// Sets the metadata of all this client's subscriptions to this topic or
    /// pattern. The change is done once the connection is [flushed](Self::flush).
    pub(crate) async fn update(
        &mut self,
        pattern: &Pattern,
        metadata: &Metadata,
    ) -> anyhow::Result<()> {
        let json = metadata.as_json();
        let bytes = json.len();
        self.write(format!(
            "PUB $TIDINGS.presence.{pattern} {bytes}\r\n{json}\r\n"
        ))
        .await
    }
}
