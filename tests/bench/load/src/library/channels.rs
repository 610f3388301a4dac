//! The floor within a process: a tokio channel for each subscriber, without routes or accounting.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use anyhow::{Context, Result};
use parking_lot::Mutex;
use tidings::config::MailboxConfig;
use tokio::sync::mpsc::{Receiver, Sender, channel};

use crate::library::driver::{Header, Library, Publisher, Subscriber, drive};
use crate::library::job;

type Payload = Arc<Vec<u8>>;
type Subscribers = Vec<Sender<Payload>>;

/// The subscribers of each topic.
#[derive(Clone, Default)]
struct Channels(Arc<Mutex<HashMap<&'static str, Subscribers>>>);

struct FanOut {
    channels: Channels,
    topic: &'static str,
    /// The driver subscribes before it publishes, so one lookup is enough.
    subscribers: OnceLock<Subscribers>,
}

/// Runs the peer process.
pub(crate) fn serve(job: &str) -> Result<()> {
    job::serve(
        job,
        |job| async move { drive(Channels::default(), &job).await },
    )
}

impl Library for Channels {
    type Publisher = FanOut;
    type Subscriber = Receiver<Payload>;

    async fn publisher(&self, topic: &'static str) -> Result<FanOut> {
        Ok(FanOut {
            channels: self.clone(),
            topic,
            subscribers: OnceLock::new(),
        })
    }

    async fn subscriber(&self, topic: &'static str) -> Result<Self::Subscriber> {
        let (sender, receiver) = channel(MailboxConfig::default().messages_max.get());
        self.0.lock().entry(topic).or_default().push(sender);
        Ok(receiver)
    }
}

impl Publisher for FanOut {
    async fn publish(&self, payload: Vec<u8>) -> Result<()> {
        let payload = Arc::new(payload);
        let look_up = || self.channels.0.lock()[self.topic].clone();
        for subscriber in self.subscribers.get_or_init(look_up) {
            subscriber.send(Arc::clone(&payload)).await?;
        }
        Ok(())
    }
}

impl Subscriber for Receiver<Payload> {
    async fn receive(&mut self) -> Result<Header> {
        let payload = self.recv().await.context("the publisher has ended")?;
        payload
            .first_chunk()
            .copied()
            .context("a payload is too short")
    }
}
