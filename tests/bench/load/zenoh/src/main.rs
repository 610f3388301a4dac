//! A zenoh peer for `tidings-load`, which starts it with the contender's name and a job.

#[path = "../../src/library/driver.rs"]
mod driver;
#[path = "../../src/library/job.rs"]
mod job;

use std::io::Read;

use anyhow::{Error, Result, bail};
use serde_json::json;
use zenoh::handlers::FifoChannelHandler;
use zenoh::qos::CongestionControl;
use zenoh::sample::Sample;
use zenoh::{Config, Session, pubsub};

use crate::driver::{Header, Library, Publisher, Subscriber, drive};
use crate::job::{Job, Role};

#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

struct Zenoh {
    session: Session,
    /// Sends each message without waiting for a batch, as zenoh advises for low latency.
    express: bool,
}

fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let (protocol, job) = match (arguments.next().as_deref(), arguments.next()) {
        (Some("zenoh"), Some(job)) => ("tcp", job),
        (Some("zenoh-tls"), Some(job)) => ("tls", job),
        (Some("--version"), None) => {
            println!("zenoh {}", zenoh::GIT_VERSION);
            return Ok(());
        }
        _ => bail!("give this program to tidings-load with --zenoh"),
    };
    job::serve(&job, |job| async move {
        let session = zenoh::open(config(protocol, &job)?)
            .await
            .map_err(Error::from_boxed)?;
        let express = !job.load.mode.is_flood();
        drive(Zenoh { session, express }, &job).await
    })
}

/// Returns the defaults of a peer, without discovery and with one endpoint on loopback.
fn config(protocol: &str, job: &Job) -> Result<Config> {
    let endpoint = vec![format!("{protocol}/{}", job.address)];
    let (listen, connect) = match job.role {
        Role::Receiver => (endpoint, Vec::new()),
        _ => (Vec::new(), endpoint),
    };
    let config = json!({
        "mode": "peer",
        "listen": {"endpoints": listen},
        "connect": {"endpoints": connect},
        "scouting": {"delay": 0, "multicast": {"enabled": false}, "gossip": {"enabled": false}},
        "transport": {"link": {"tls": {
            "root_ca_certificate": job.tls_dir.join("ca.pem"),
            "listen_certificate": job.tls_dir.join("node.pem"),
            "listen_private_key": job.tls_dir.join("node-key.pem"),
            // The certificates name the nodes, and not the address of loopback.
            "verify_name_on_connect": false,
        }}},
    });
    Config::from_json5(&config.to_string()).map_err(Error::from_boxed)
}

impl Library for Zenoh {
    type Publisher = pubsub::Publisher<'static>;
    type Subscriber = pubsub::Subscriber<FifoChannelHandler<Sample>>;

    async fn publisher(&self, topic: &'static str) -> Result<Self::Publisher> {
        self.session
            .declare_publisher(topic)
            .congestion_control(CongestionControl::Block)
            .express(self.express)
            .await
            .map_err(Error::from_boxed)
    }

    async fn subscriber(&self, topic: &'static str) -> Result<Self::Subscriber> {
        self.session
            .declare_subscriber(topic)
            .await
            .map_err(Error::from_boxed)
    }
}

impl Publisher for pubsub::Publisher<'static> {
    async fn publish(&self, payload: Vec<u8>) -> Result<()> {
        self.put(payload).await.map_err(Error::from_boxed)
    }
}

impl Subscriber for pubsub::Subscriber<FifoChannelHandler<Sample>> {
    async fn receive(&mut self) -> Result<Header> {
        let sample = self.recv_async().await.map_err(Error::from_boxed)?;
        let mut header = Header::default();
        sample.payload().reader().read_exact(&mut header)?;
        Ok(header)
    }
}
