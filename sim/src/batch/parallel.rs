use std::sync::mpsc;
use std::thread;

use parking_lot::Mutex;

/// Calls `work` for each item, on `jobs` threads. An item is taken only when a thread is free.
/// Calls `ended` on the caller's thread with each result, in any order.
pub fn run<T, R: Send>(
    jobs: usize,
    items: impl Iterator<Item = T> + Send,
    work: impl Fn(T) -> R + Sync,
    ended: impl FnMut(R),
) {
    let items = Mutex::new(items);
    let next = || items.lock().next();
    let (results, collected) = mpsc::channel();
    thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            let results = results.clone();
            let (next, work) = (&next, &work);
            scope.spawn(move || {
                while let Some(item) = next()
                    && results.send(work(item)).is_ok()
                {}
            });
        }
        drop(results);
        collected.into_iter().for_each(ended);
    });
}
