//! Remembers and logs the resources for which a node has refused something.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::warn;

use super::owner::Owner;
use super::resource::Resource;

/// A resource for which the node has recently refused something.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Shortage {
    /// The resource.
    pub resource: Resource,
    /// The owner that held the most of it, and that amount. None if no account of this node held any.
    pub largest: Option<(Owner, usize)>,
}

/// The latest shortage of each resource.
#[derive(Default)]
pub(super) struct Shortages(Mutex<BTreeMap<Resource, Case>>);

struct Case {
    shortage: Shortage,
    at: Instant,
    logged_at: Instant,
}

impl Shortage {
    /// Returns the name of the identity that held the most, unless that client has no identity.
    pub fn identity(&self) -> Option<&str> {
        match &self.largest {
            Some((Owner::Identity(name) | Owner::User(name), _)) if !name.is_empty() => Some(name),
            _ => None,
        }
    }

    /// Says what has happened, and who holds the most.
    pub fn problem(&self) -> String {
        let problem = format!("this node has had no room for {}", self.resource.words().1);
        match &self.largest {
            Some((owner, amount)) => format!("{problem}, and {owner} holds the most ({amount})"),
            None => problem,
        }
    }

    /// Says what to do.
    pub fn remedy(&self) -> &'static str {
        self.resource.words().2
    }
}

impl Shortages {
    pub(super) fn record(
        &self,
        resource: Resource,
        find_largest: impl FnOnce() -> Option<(Owner, usize)>,
    ) {
        let at = Instant::now();
        let mut cases = self.0.lock();
        let last = cases.get(&resource);
        if last.is_some_and(|case| at < case.at + SEARCH_INTERVAL) {
            return;
        }
        let shortage = Shortage {
            resource,
            largest: find_largest(),
        };
        let logged_at = last
            .map(|case| case.logged_at)
            .filter(|logged_at| at < *logged_at + LOG_INTERVAL);
        if logged_at.is_none() {
            warn!(
                limit = resource.name(),
                "{}: {}",
                shortage.problem(),
                shortage.remedy()
            );
        }
        let logged_at = logged_at.unwrap_or(at);
        cases.insert(
            resource,
            Case {
                shortage,
                at,
                logged_at,
            },
        );
    }

    pub(super) fn recent(&self) -> Vec<Shortage> {
        let cases = self.0.lock();
        let recent = cases.values().filter(|case| case.at.elapsed() < SHOWN_FOR);
        recent.map(|case| case.shortage.clone()).collect()
    }
}

/// The search for the largest holder reads all accounts.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(60);
const SHOWN_FOR: Duration = Duration::from_secs(300);
