//! A peer that embeds a Tidings node with the default configuration.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result};
use tidings::view::Event;
use tidings::{Config, Delivery, Identity, Inbox, Message, Node, Session, SessionOptions, Topic};
use tokio::time::sleep;

use crate::library::driver::{Header, Library, Publisher, Subscriber, drive};
use crate::library::job::{self, Job, Mode, Report, Role, now};

/// The number of joins in a run, each of another topic.
pub(crate) const JOINS: usize = 100;
/// The pause before each join. At this rate, Tidings gathers the changes.
pub(crate) const JOIN_PAUSE: Duration = Duration::from_millis(20);
/// How long new nodes take to reach their steady state.
const SETTLE: Duration = Duration::from_secs(4);

/// Runs the peer process.
pub(crate) fn serve(job: &str) -> Result<()> {
    job::serve(job, |job| async move {
        let node = start(&job).await?;
        match (job.load.mode, job.role) {
            (Mode::Join, Role::Receiver) => watch_joins(node).await,
            (Mode::Join, _) => join(node).await,
            _ => drive(node, &job).await,
        }
    })
}

async fn start(job: &Job) -> Result<Node> {
    let (listen, seeds) = match job.role {
        Role::Both => return Ok(Node::start(Config::default(), None).await?),
        Role::Receiver => (job.address, Vec::new()),
        Role::Sender => ((Ipv4Addr::LOCALHOST, 0).into(), vec![job.address.into()]),
    };
    let config = Config {
        listen,
        seeds,
        ..Config::default()
    };
    Ok(Node::start(config, Some(Identity::load(&job.tls_dir)?)).await?)
}

async fn join(node: Node) -> Result<()> {
    let (session, _inbox) = node.session(SessionOptions::default())?;
    job::listening();
    sleep(SETTLE).await;
    job::ready().await?;
    let mut report = Report::default();
    for number in 0..JOINS {
        let topic = format!("topic.{number}").parse()?;
        sleep(JOIN_PAUSE).await;
        report.started.push(now());
        session.subscribe(&topic)?;
        report.published += 1;
    }
    job::finish(&report).await
}

async fn watch_joins(node: Node) -> Result<()> {
    let (_, mut watch) = node.watch();
    job::listening();
    let mut report = Report::default();
    let watching = async {
        while report.ended.len() < JOINS {
            for event in watch.next().await.context("the node has stopped")? {
                if matches!(event, Event::Joined { .. }) {
                    report.ended.push(now());
                    report.delivered += 1;
                }
            }
        }
        Ok(())
    };
    tokio::try_join!(watching, job::ready())?;
    job::finish(&report).await
}

impl Library for Node {
    type Publisher = (Session, Topic);
    type Subscriber = (Session, Inbox);

    async fn publisher(&self, topic: &'static str) -> Result<Self::Publisher> {
        let (session, _) = self.session(SessionOptions::default())?;
        Ok((session, topic.parse()?))
    }

    async fn subscriber(&self, topic: &'static str) -> Result<Self::Subscriber> {
        let (session, inbox) = self.session(SessionOptions::default())?;
        session.subscribe(&topic.parse()?)?;
        Ok((session, inbox))
    }
}

impl Publisher for (Session, Topic) {
    async fn publish(&self, payload: Vec<u8>) -> Result<()> {
        let (session, topic) = self;
        let receipt = session.broadcast(Message::new(topic.clone(), payload))?;
        if receipt.must_wait() {
            session.room().await;
        }
        Ok(())
    }
}

impl Subscriber for (Session, Inbox) {
    async fn receive(&mut self) -> Result<Header> {
        let (_, inbox) = self;
        loop {
            if let Delivery::Message { message, .. } = inbox.recv().await? {
                return message
                    .payload
                    .first_chunk()
                    .copied()
                    .context("a payload is too short");
            }
        }
    }
}
