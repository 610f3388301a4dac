use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// Builds answers that take long in a large cluster. It uses threads of the
/// blocking pool, so the threads that serve clients and links stay free.
///
/// It builds only [`BUILDING_MAX`] at a time, to leave processor time for the node. Callers
/// over HTTP wait for up to [`WAIT_MAX`] and are then refused with [`LongAnswerError::Busy`].
/// Clients of the gateway wait for as long as it takes, each with a few requests at most.
#[derive(Debug, Clone)]
pub(crate) struct LongAnswerPool(Arc<Semaphore>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LongAnswerError {
    /// No slot became free in time.
    #[error("too many requests for long answers at a time")]
    Busy,
    #[error("the node is stopping")]
    Stopped,
}

impl LongAnswerPool {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Semaphore::new(BUILDING_MAX)))
    }

    /// Builds an answer as soon as a slot is free. Fails if that takes longer than [`WAIT_MAX`].
    pub(crate) async fn build<T: Send + 'static>(
        &self,
        answer: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, LongAnswerError> {
        run(self.acquire().await?, answer).await
    }

    /// Waits for a slot, for up to [`WAIT_MAX`]. Keep the permit while you build the answer.
    pub(crate) async fn acquire(&self) -> Result<OwnedSemaphorePermit, LongAnswerError> {
        let slot = timeout(WAIT_MAX, Arc::clone(&self.0).acquire_owned()).await;
        slot.map_err(|_| LongAnswerError::Busy)?.map_err(stopped)
    }

    /// Builds an answer as soon as a slot is free, however long that takes.
    pub(crate) async fn build_when_free<T: Send + 'static>(
        &self,
        answer: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, LongAnswerError> {
        let slot = Arc::clone(&self.0).acquire_owned().await;
        run(slot.map_err(stopped)?, answer).await
    }
}

async fn run<T: Send + 'static>(
    slot: OwnedSemaphorePermit,
    answer: impl FnOnce() -> T + Send + 'static,
) -> Result<T, LongAnswerError> {
    // The work keeps its slot even if the caller has gone, because it still uses a thread.
    let (built, building) = oneshot::channel();
    // The box lets all types of answers share one compiled copy of tokio's task.
    spawn_blocking::<Box<dyn FnOnce() + Send>, ()>(Box::new(move || {
        let answer = answer();
        drop(slot);
        let _ = built.send(answer);
    }));
    building.await.map_err(stopped)
}

fn stopped<E>(_: E) -> LongAnswerError {
    LongAnswerError::Stopped
}

/// How many answers are built at a time.
const BUILDING_MAX: usize = 2;
/// How long a caller waits for a slot.
const WAIT_MAX: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_few_answers_are_built_at_a_time_and_the_others_wait_a_bounded_time() {
        let pool = LongAnswerPool::new();
        let (finish, finished) = channel::<()>();
        let finished = Arc::new(parking_lot::Mutex::new(finished));
        let under_way: Vec<_> = (0..BUILDING_MAX)
            .map(|_| {
                let (pool, finished) = (pool.clone(), Arc::clone(&finished));
                let build = async move {
                    let wait = move || finished.lock().recv().is_ok();
                    pool.build(wait).await
                };
                Box::pin(build)
            })
            .collect();
        let mut under_way = futures::future::join_all(under_way);
        assert!(futures::poll!(&mut under_way).is_pending());
        let mut refused = Box::pin(pool.build(|| ()));
        assert!(futures::poll!(&mut refused).is_pending());
        // Threads at work keep the clock from advancing by itself.
        tokio::time::advance(2 * WAIT_MAX).await;
        assert_eq!(refused.await, Err(LongAnswerError::Busy));

        (0..BUILDING_MAX).for_each(|_| finish.send(()).unwrap());
        assert!(
            under_way
                .await
                .into_iter()
                .all(|built| matches!(built, Ok(true)))
        );
        assert!(pool.build(|| ()).await.is_ok());
    }
}
