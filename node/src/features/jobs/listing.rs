//! Merges the nodes' lists of jobs into the pages that a session may see.

use std::collections::{BTreeMap, BTreeSet};

use data_encoding::HEXLOWER_PERMISSIVE;
use futures_util::StreamExt;
use tidings_identity::NodeId;

use super::error::JobError;
use super::id::JobId;
use super::info::{JobFilter, JobInfo, JobPage};
use super::protocol::{Answer, Found, Listing, PAGE_MAX, Query, Selection};
use super::queries::{Sight, visible};
use super::router::Router;
use super::store::keys::end_of_listed_topic;

/// A range of the cluster's jobs, whoever may see them.
struct Range {
    by_key: BTreeMap<Vec<u8>, Found>,
    /// The key at which the range ends, if more jobs may follow.
    end: Option<Vec<u8>>,
}

impl Router {
    /// Reads on until the page is full or the list ends. The cursor contains a topic, so it must belong to
    /// a visible job. A short page would also reveal where the hidden jobs are. To save work, it skips the rest
    /// of a topic for which the session has no right at all.
    pub(crate) async fn list(
        &self,
        sight: &impl Sight,
        filter: JobFilter,
    ) -> Result<JobPage, JobError> {
        let after = filter.after.as_deref().map_or(Some(Vec::new()), from_hex);
        let limit = filter.limit.clamp(1, PAGE_MAX);
        let mut listing = Listing {
            scope: sight.scope().clone(),
            pattern: filter.pattern,
            state: filter.state,
            after: after.ok_or(JobError::Invalid(
                "`after` must be the `next` of an earlier page",
            ))?,
            limit,
            selection: Selection {
                serial: filter.serial,
                parent: filter.parent,
                with_payloads: filter.with_payloads,
            },
        };
        let mut page = JobPage {
            jobs: Vec::new(),
            next: None,
            unanswered: Vec::new(),
        };
        loop {
            let range = self.read_range(&listing, &mut page.unanswered).await;
            for (key, found) in range.by_key {
                let id = found.record.id;
                if let Ok(job) = visible(sight, found, id) {
                    page.jobs.push(JobInfo {
                        message: None,
                        ..job
                    });
                }
                if page.jobs.len() == limit {
                    page.next = Some(HEXLOWER_PERMISSIVE.encode(&key));
                    return Ok(page);
                }
            }
            let Some(end) = range.end.filter(|end| *end > listing.after) else {
                return Ok(page);
            };
            listing.after = match end_of_listed_topic(&end) {
                Some((topic, end_of_topic)) if !sight.counts(&topic) => end_of_topic,
                _ => end,
            };
            listing.limit = PAGE_MAX.min(2 * listing.limit);
        }
    }

    /// Asks all nodes except the `unanswered`, and adds those that do not answer.
    async fn read_range(&self, listing: &Listing, unanswered: &mut Vec<NodeId>) -> Range {
        self.get_ready().await;
        let mut nodes = self.connected();
        nodes.retain(|node| !unanswered.contains(node));
        let mut answers = self.ask_all(nodes, Query::List(listing.clone())).await;
        let mut best: BTreeMap<JobId, Found> = BTreeMap::new();
        // Every node's answer is complete up to this key.
        let mut complete_to: Option<Vec<u8>> = None;
        let mut listed_by: BTreeMap<NodeId, BTreeSet<JobId>> = BTreeMap::new();
        while let Some((node, answer)) = answers.next().await {
            let Some(Answer::Page(page, last_key)) = answer else {
                unanswered.push(node);
                continue;
            };
            complete_to = complete_to.into_iter().chain(last_key).min();
            listed_by.insert(
                node.clone(),
                page.iter().map(|found| found.record.id).collect(),
            );
            for found in page {
                let other = best.get(&found.record.id).map(|other| &other.record);
                let record = &found.record;
                // Only the owner knows the progress.
                let is_better = |other| {
                    record.outranks(other)
                        || record.status.owner.node == node && !other.outranks(record)
                };
                if other.is_none_or(is_better) {
                    best.insert(found.record.id, found);
                }
            }
        }
        if listing.state.is_some() {
            // A copy may lag, so the owner decides whether a job is in this state.
            best.retain(|id, found| {
                let listed = listed_by.get(&found.record.status.owner.node);
                listed.is_none_or(|ids| ids.contains(id))
            });
        }
        unanswered.sort();
        let by_key = best
            .into_values()
            .map(|found| (found.record.list_key(), found))
            .filter(|(key, _)| complete_to.as_ref().is_none_or(|end| key <= end));
        Range {
            by_key: by_key.collect(),
            end: complete_to,
        }
    }
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let is_short = text.len() <= 16 << 10;
    is_short.then(|| HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok())?
}
