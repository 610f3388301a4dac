use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::watch;

use crate::{AuthorityKey, ClusterName, ForeignListError, Identity};

/// A revocation list or a policy: an authority signs it, and nodes pass the newest one on.
pub trait Document: Clone + Debug + Eq + Send + Sync + 'static {
    /// The name of this kind of document, for people.
    const KIND: &str;
    /// The name of its file, in the directories of authorities and nodes.
    const FILE: &str;

    /// Returns the key of the authority that signed it.
    fn authority(&self) -> &AuthorityKey;
    /// Returns the cluster that it is for.
    fn cluster(&self) -> &ClusterName;
    /// Returns its number, which grows with each document of its kind and authority.
    fn sequence(&self) -> u64;
    /// Returns the encoded document.
    fn as_bytes(&self) -> &[u8];
    /// Returns the documents that an identity starts with.
    fn of(identity: &Identity) -> &[Self];
}

/// The documents of one kind that a node knows: the newest of each authority that it trusts.
///
/// All clones share one state, and reads take no lock. A new document is readable before
/// [watches](Self::watch) report it.
#[derive(Debug, Clone)]
pub struct Documents<D> {
    inner: Arc<Inner<D>>,
}

#[derive(Debug)]
struct Inner<D> {
    cluster: ClusterName,
    known: ArcSwap<Newest<D>>,
    /// Its lock serialises all changes of `known`.
    changes: watch::Sender<()>,
    /// The last [`SUPERSEDED_MAX`] documents that have lost against a newer one.
    superseded: ArcSwap<Vec<D>>,
}

const SUPERSEDED_MAX: usize = 8;

/// The trusted authorities, each with its newest document if there is one.
type Newest<D> = BTreeMap<AuthorityKey, Option<D>>;

/// Reports changes of [`Documents`].
#[derive(Debug, Clone)]
pub struct DocumentWatch(watch::Receiver<()>);

/// The effect of a received document.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LearnOutcome {
    /// The document is the newest one now.
    New,
    /// The document is the newest one now, but its predecessor had the same number. Two copies of
    /// the authority are in use, and changes that only one of them made are lost.
    Conflict,
    /// This document or a newer one was known already.
    Known,
    /// This node does not trust the document's authority. Nothing has changed.
    Stranger,
}

impl<D: Document> Documents<D> {
    /// Starts with the documents in `identity`.
    pub fn new(identity: &Identity) -> Self {
        let inner = Arc::new(Inner {
            cluster: identity.cluster().clone(),
            known: ArcSwap::default(),
            changes: watch::Sender::new(()),
            superseded: ArcSwap::default(),
        });
        let documents = Self { inner };
        documents.trust(identity);
        documents
    }

    /// Stores a document if it is newer than the known one of its authority.
    ///
    /// # Errors
    /// When a trusted authority signed it for another cluster.
    pub fn learn(&self, document: &D) -> Result<LearnOutcome, ForeignListError> {
        let mut learnt = Ok(LearnOutcome::Known);
        self.update(|known| learnt = self.learn_into(known, document));
        learnt
    }

    /// Returns the newest document of each authority, in the order of their keys.
    pub fn lists(&self) -> Vec<D> {
        let known = self.inner.known.load();
        known.values().flatten().cloned().collect()
    }

    /// Returns the last few documents that were replaced, or that arrived after a newer one. An
    /// authority that was restored from a backup finds in them what its own documents lack.
    pub fn superseded(&self) -> Vec<D> {
        Vec::clone(&self.inner.superseded.load())
    }

    /// Returns whether these bytes are the newest document of an authority. It does not parse them.
    pub fn is_known(&self, bytes: &[u8]) -> bool {
        let known = self.inner.known.load();
        known
            .values()
            .flatten()
            .any(|document| document.as_bytes() == bytes)
    }

    /// Trusts the authorities of `identity` and no others.
    ///
    /// The documents of all other authorities are dropped, and those in `identity` are added. The
    /// cluster must stay the same.
    pub fn trust(&self, identity: &Identity) {
        self.update(|known| {
            let mut before = std::mem::take(known);
            for key in identity.authorities() {
                known.insert(*key, before.remove(key).flatten());
            }
            for document in D::of(identity) {
                // An identity has only documents of its own cluster, so this cannot fail.
                let _ = self.learn_into(known, document);
            }
        });
    }

    /// Returns a watch that reports every change from now on.
    pub fn watch(&self) -> DocumentWatch {
        DocumentWatch(self.inner.changes.subscribe())
    }

    fn update(&self, update: impl FnOnce(&mut Newest<D>)) {
        self.inner.changes.send_if_modified(|()| {
            let before = self.inner.known.load_full();
            let mut known = (*before).clone();
            update(&mut known);
            let is_changed = known != *before;
            if is_changed {
                self.inner.known.store(Arc::new(known));
            }
            is_changed
        });
    }

    fn learn_into(
        &self,
        known: &mut Newest<D>,
        document: &D,
    ) -> Result<LearnOutcome, ForeignListError> {
        let Some(newest) = known.get_mut(document.authority()) else {
            return Ok(LearnOutcome::Stranger);
        };
        ForeignListError::check(document.cluster(), &self.inner.cluster)?;
        if let Some(known) = newest.as_ref().filter(|known| *known != document) {
            self.remember(std::cmp::min_by_key(known, document, |rival| rank(*rival)));
        }
        let learnt = match newest {
            Some(known) if rank(document) <= rank(known) => return Ok(LearnOutcome::Known),
            Some(known) if known.sequence() == document.sequence() => LearnOutcome::Conflict,
            _ => LearnOutcome::New,
        };
        *newest = Some(document.clone());
        Ok(learnt)
    }

    fn remember(&self, superseded: &D) {
        let earlier = self
            .superseded()
            .into_iter()
            .filter(|earlier| earlier != superseded);
        let all = [superseded.clone()].into_iter().chain(earlier);
        let last = all.take(SUPERSEDED_MAX).collect();
        self.inner.superseded.store(Arc::new(last));
    }
}

impl DocumentWatch {
    /// Returns whether something has changed since the last call, or since the watch was made.
    pub fn has_changed(&mut self) -> bool {
        self.0.borrow_and_update().has_changed()
    }

    /// Waits for a change since the last call, or since the watch was made.
    ///
    /// If no further change is possible, it never returns. Cancelling the call loses nothing.
    pub async fn changed(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Orders documents from old to new. Two copies of an authority can issue the same number. Then the
/// bytes decide, so that all nodes keep the same document.
pub(crate) fn rank(document: &impl Document) -> (u64, &[u8]) {
    (document.sequence(), document.as_bytes())
}
