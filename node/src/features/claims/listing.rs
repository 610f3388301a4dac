//! Lists the holders and standbys that a view shows.

use serde::{Deserialize, Serialize};
use tidings_membership::{Pattern, Scope, Topic, View};

use super::ticket::{Claimant, LINE_PREFIX, Name, Ticket};
use super::wait::ClaimWait;

/// A claimed topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema))]
pub struct ClaimInfo {
    /// The topic.
    pub topic: Topic,
    /// Its holder, unless all claimants wait.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holder: Option<Claimant>,
    /// The first 16 standbys, in the order in which they follow.
    pub standbys: Vec<Claimant>,
    /// The number of all standbys.
    pub standby_count: usize,
    /// Why the standbys wait although there is no holder. It appears after about a second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait: Option<ClaimWait>,
}

/// A page of claims, sorted by topic.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema))]
pub struct ClaimPage {
    /// The claims. A page can be short, or even empty, although more follow.
    pub claims: Vec<ClaimInfo>,
    /// The `after` for the next page; none if this is the last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<Topic>,
}

pub(crate) fn list(
    view: &View,
    scope: &Scope,
    pattern: Option<&Pattern>,
    after: Option<&Topic>,
    limit: usize,
) -> ClaimPage {
    let literal = pattern.and_then(|pattern| pattern.as_str().split(['*', '>']).next());
    let prefix = [LINE_PREFIX, literal.unwrap_or_default()].concat();
    let after = after.map(|topic| [LINE_PREFIX, topic.as_str()].concat());
    let lines = view.topics_from(
        scope,
        after.as_ref().map_or(&prefix, |after| after.max(&prefix)),
        SEARCHED_MAX,
    );
    let mut page = ClaimPage::default();
    for line in lines.iter().map(|line| &line.pattern) {
        if !line.as_str().starts_with(&prefix) {
            return ClaimPage { next: None, ..page };
        }
        if page.claims.len() >= limit.max(1) {
            return page;
        }
        let Some(Name { topic, .. }) = Name::of_line(scope.clone(), line) else {
            continue;
        };
        if after.as_deref() != Some(line.as_str())
            && pattern.is_none_or(|pattern| pattern.matches(&topic))
        {
            page.claims
                .extend(describe(view, scope, line, topic.clone()));
        }
        page.next = Some(topic);
    }
    page.next.take_if(|_| lines.len() < SEARCHED_MAX);
    page
}

pub(super) fn describe(
    view: &View,
    scope: &Scope,
    line: &Pattern,
    topic: Topic,
) -> Option<ClaimInfo> {
    let members = view.members(scope, line).into_iter();
    let mut tickets: Vec<_> = members.filter_map(Ticket::read).collect();
    tickets.sort_unstable_by_key(Ticket::rank);
    let standbys = tickets.iter().filter(|ticket| ticket.terms.fence.is_none());
    Some(ClaimInfo {
        topic,
        holder: Some(tickets.first()?.claimant()).filter(|first| first.fence.is_some()),
        wait: tickets.first()?.terms.wait,
        standby_count: standbys.clone().count(),
        standbys: standbys.take(STANDBYS_MAX).map(Ticket::claimant).collect(),
    })
}

/// A search of so many topics takes about a millisecond.
const SEARCHED_MAX: usize = 2_000;
const STANDBYS_MAX: usize = 16;
