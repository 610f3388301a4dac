//! Jobs through the library. The simulator covers their faults in depth.

mod debugging;
mod managing;
mod output;
mod rules;
mod space;
mod storing;
mod working;

use tidings::jobs::{Job, JobError, JobId, JobInfo, JobOptions, JobReceipt, Worker};
use tidings::{Message, Node, Session};
use tokio::time::timeout;

use crate::DEADLINE;
use crate::support::open_session;

fn session(node: &Node) -> Session {
    open_session(node).0
}

async fn in_time<T>(future: impl Future<Output = T>) -> T {
    timeout(DEADLINE, future).await.unwrap()
}

async fn try_submit(
    session: &Session,
    topic: &str,
    payload: impl Into<Vec<u8>>,
    options: &JobOptions,
) -> Result<JobReceipt, JobError> {
    let message = Message::new(topic.parse().unwrap(), payload.into());
    in_time(session.submit(message, options)).await
}

async fn submit(session: &Session, topic: &str, payload: &str) -> JobId {
    let receipt = try_submit(session, topic, payload, &JobOptions::default()).await;
    receipt.unwrap().id
}

fn work(session: &Session, pattern: &str, slots: usize) -> Worker {
    session.work(&pattern.parse().unwrap(), slots).unwrap()
}

async fn take(worker: &mut Worker) -> Job {
    in_time(worker.next()).await.unwrap()
}

async fn get(session: &Session, id: JobId) -> JobInfo {
    in_time(session.jobs().get(id)).await.unwrap()
}

async fn ended(session: &Session, id: JobId) -> JobInfo {
    in_time(session.jobs().wait(id)).await.unwrap()
}
