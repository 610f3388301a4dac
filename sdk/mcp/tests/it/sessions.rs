//! Clients that speak a 2025 revision of MCP. They have a session at one replica and subscribe to
//! resources one by one.

#![allow(deprecated, reason = "these clients still do it")]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use rmcp::model::{
    ClientJsonRpcMessage, JsonRpcMessage, ResourceUpdatedNotificationParam, ServerJsonRpcMessage,
    SubscribeRequestParams, UnsubscribeRequestParams,
};
use rmcp::service::{NotificationContext, RoleClient, RoleServer, RunningService};
use rmcp::transport::async_rw::AsyncRwTransport;
use rmcp::transport::{StreamableHttpClientTransport, Transport};
use rmcp::{ClientHandler, ServiceExt};
use tidings::config::Count;
use tidings::{Config, LocalCluster, Node};
use tidings_mcp::{Notifier, NotifierOptions};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::DEADLINE;
use crate::weather::{Weather, serve};

/// A client that forwards its notifications to a channel.
struct Client(mpsc::UnboundedSender<String>);

impl ClientHandler for Client {
    async fn on_resource_updated(
        &self,
        params: ResourceUpdatedNotificationParam,
        _: NotificationContext<RoleClient>,
    ) {
        self.0.send(params.uri).unwrap();
    }
}

/// The server's end of a connection on which updates fail while `is_failing` is set. Everything
/// else, and the connection itself, goes on.
struct FailingTransport<T> {
    inner: T,
    is_failing: Arc<AtomicBool>,
}

impl<T: Transport<RoleServer, Error = std::io::Error>> Transport<RoleServer>
    for FailingTransport<T>
{
    type Error = std::io::Error;

    fn send(
        &mut self,
        message: ServerJsonRpcMessage,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send + 'static {
        let is_update = matches!(message, JsonRpcMessage::Notification(_));
        let fails = is_update && self.is_failing.swap(false, Relaxed);
        let sent = (!fails).then(|| self.inner.send(message));
        async move {
            match sent {
                Some(sent) => sent.await,
                None => Err(std::io::ErrorKind::TimedOut.into()),
            }
        }
    }

    async fn receive(&mut self) -> Option<ClientJsonRpcMessage> {
        self.inner.receive().await
    }

    async fn close(&mut self) -> Result<(), Self::Error> {
        self.inner.close().await
    }
}

struct LegacyClient {
    service: RunningService<RoleClient, Client>,
    updates: mpsc::UnboundedReceiver<String>,
}

impl LegacyClient {
    async fn to(url: &str) -> Self {
        #[expect(
            clippy::disallowed_methods,
            reason = "a test causes only a few updates"
        )]
        let (sender, updates) = mpsc::unbounded_channel();
        let transport = StreamableHttpClientTransport::from_uri(url.to_owned());
        let service = Client(sender).serve(transport).await.unwrap();
        Self { service, updates }
    }

    /// Connects to a server that runs in this process until the node stops. Its next update fails when
    /// the flag is set.
    async fn beside(node: &Node, server: Weather) -> (Self, Arc<AtomicBool>) {
        let is_failing = Arc::<AtomicBool>::default();
        let (near, far) = tokio::io::duplex(64 << 10);
        let (read, write) = tokio::io::split(far);
        let transport = FailingTransport {
            inner: AsyncRwTransport::new_server(read, write),
            is_failing: Arc::clone(&is_failing),
        };
        node.spawn(async move {
            let serving = server.serve(transport).await.unwrap();
            serving.waiting().await.unwrap();
        });
        #[expect(
            clippy::disallowed_methods,
            reason = "a test causes only a few updates"
        )]
        let (sender, updates) = mpsc::unbounded_channel();
        let service = Client(sender).serve(near).await.unwrap();
        (Self { service, updates }, is_failing)
    }

    async fn subscribe(&self, uri: &str) -> bool {
        let asked = self.service.subscribe(SubscribeRequestParams::new(uri));
        asked.await.is_ok()
    }

    async fn next_update(&mut self) -> String {
        timeout(DEADLINE, self.updates.recv())
            .await
            .unwrap()
            .unwrap()
    }
}

#[tokio::test]
async fn a_session_hears_of_changes_to_its_resources_at_every_replica() {
    let cluster = LocalCluster::start(2).await.unwrap();
    cluster.joined(DEADLINE).await.unwrap();
    let mut options = NotifierOptions::default();
    options.uris_per_listener_max = Count::of::<2>();
    let server = "weather".parse().unwrap();
    let [here, there] = [&cluster.nodes()[0], &cluster.nodes()[1]];
    let notifier = Notifier::start_with(here, server, options).await.unwrap();
    let other = Notifier::start(there, "weather".parse().unwrap())
        .await
        .unwrap();
    let weather = Weather {
        notifier: notifier.clone(),
    };
    let url = format!("http://{}/mcp", serve(weather).await.unwrap());
    let (mut first, mut second) = (LegacyClient::to(&url).await, LegacyClient::to(&url).await);
    for uri in ["weather://sf", "weather://la", "weather://la"] {
        assert!(first.subscribe(uri).await, "{uri}");
    }
    assert!(!first.subscribe("weather://ny").await);
    assert!(second.subscribe("weather://ny").await);
    for uri in ["weather://la", "weather://ny", "weather://sf"] {
        other.resource_updated(uri).unwrap();
    }
    let updates = [first.next_update().await, first.next_update().await];
    assert_eq!(updates, ["weather://la", "weather://sf"]);
    assert_eq!(second.next_update().await, "weather://ny");

    let unsubscribed = UnsubscribeRequestParams::new("weather://la");
    first.service.unsubscribe(unsubscribed).await.unwrap();
    assert!(first.subscribe("weather://ny").await);
    for uri in ["weather://la", "weather://ny"] {
        other.resource_updated(uri).unwrap();
    }
    assert_eq!(first.next_update().await, "weather://ny");

    // The notifier forgets sessions that have ended.
    first.service.cancel().await.unwrap();
    second.service.cancel().await.unwrap();
    let gone = async {
        while notifier.stats().listeners > 0 {
            other.resource_updated("weather://sf").unwrap();
            other.resource_updated("weather://ny").unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(DEADLINE, gone).await.unwrap();
    cluster.leave().await;
}

#[tokio::test]
async fn failed_update_is_sent_again_and_does_not_mix_up_clients() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let server = "weather".parse().unwrap();
    let notifier = Notifier::start(&node, server).await.unwrap();
    let weather = Weather {
        notifier: notifier.clone(),
    };
    let (mut first, is_failing) = LegacyClient::beside(&node, weather.clone()).await;
    assert!(first.subscribe("weather://sf").await);
    is_failing.store(true, Relaxed);
    notifier.resource_updated("weather://sf").unwrap();
    let failed = async {
        while is_failing.load(Relaxed) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(DEADLINE, failed).await.unwrap();

    let (mut second, _) = LegacyClient::beside(&node, weather).await;
    assert!(second.subscribe("weather://ny").await);
    assert!(first.subscribe("weather://la").await);
    for uri in ["weather://la", "weather://ny"] {
        notifier.resource_updated(uri).unwrap();
    }
    assert_eq!(second.next_update().await, "weather://ny");
    let updates = [first.next_update().await, first.next_update().await];
    assert_eq!(updates, ["weather://sf", "weather://la"]);
    node.leave().await;
}
