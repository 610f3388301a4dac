//! Keeps the node's schemas in step with the descriptions of topics, in memory and on disk.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tidings_membership::TopicRecord;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::node::data_dir;
use crate::session::Sessions;

/// The descriptions that outlive their nodes.
type Remembered = Vec<Arc<TopicRecord>>;

/// Applies the descriptions of an earlier run, and returns the task that follows all later ones.
/// A damaged file is replaced at the next change or repair.
pub(crate) fn follow(
    sessions: Arc<Sessions>,
    stored: &[TopicRecord],
    is_damaged: bool,
    data_dir: Option<PathBuf>,
) -> impl Future<Output = ()> + use<> {
    let values = &sessions.features.last_values;
    values.restore_schemas(stored);
    let mut shown = (!is_damaged).then(|| values.schemas.read().checksum());
    let (remembered, to_store) = watch::channel(values.show_schemas(&sessions.membership));
    sessions.apply_descriptions();
    let following = async move {
        let (values, membership) = (&sessions.features.last_values, &sessions.membership);
        let mut topics = membership.watch_topics();
        loop {
            tokio::select! {
                biased;
                () = topics.changed() => values.note_schemas(&membership.view().topic_records()),
                () = values.schemas_repaired.notified() => {}
            }
            let checksum = values.schemas.read().checksum();
            if shown.replace(checksum) != Some(checksum) {
                remembered.send_replace(values.show_schemas(membership));
            }
            sessions.apply_descriptions();
            // Bounds the work when descriptions change often.
            sleep(PAUSE).await;
        }
    };
    async move {
        tokio::join!(following, store(data_dir, to_store));
    }
}

async fn store(data_dir: Option<PathBuf>, mut remembered: watch::Receiver<Remembered>) {
    let Some(dir) = data_dir else { return };
    while remembered.changed().await.is_ok() {
        let records = remembered.borrow_and_update().clone();
        data_dir::store_schemas(&dir, records).await;
    }
}

/// The shortest time between two updates of the schemas.
const PAUSE: Duration = Duration::from_millis(10);
