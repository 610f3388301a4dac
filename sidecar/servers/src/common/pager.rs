//! Pages of long lists, for every way to ask for them: by message, over HTTP and by MCP.

use tidings::config::Count;
use tidings::view::View;
use tidings::{MemberId, NodeId, Pattern, Scope};

use crate::api::ListedMember;

/// How many items a page may have.
pub(crate) type PageItems = Count<1, 10_000>;

/// The default of [`PageItems`].
pub(crate) fn page_items() -> PageItems {
    Count::of::<1_000>()
}

/// Selects the members of a list.
#[derive(Debug)]
pub(crate) struct MemberList {
    pub(crate) scope: Scope,
    pub(crate) pattern: Pattern,
    /// Whether the list has all members whose subscriptions overlap the pattern, with their topics.
    pub(crate) is_matching: bool,
}

impl MemberList {
    /// Returns up to `count_max` members after the end of the previous page, sorted by node and id.
    pub(crate) fn after(
        &self,
        view: &View,
        after: Option<(NodeId, MemberId)>,
        count_max: usize,
    ) -> Vec<ListedMember> {
        let after = after.as_ref().map(|(node, member)| (node, *member));
        let found: Vec<_> = if self.is_matching {
            let found = view.members_matching_after(&self.scope, &self.pattern, after, count_max);
            let found = found.into_iter();
            found.map(|(topic, member)| (Some(topic), member)).collect()
        } else {
            let mut members = view.members(&self.scope, &self.pattern);
            members.retain(|one| Some((&one.node, one.member)) > after);
            members.sort_unstable_by(|a, b| (&a.node, a.member).cmp(&(&b.node, b.member)));
            let members = members.into_iter().take(count_max);
            members.map(|member| (None, member)).collect()
        };
        let listed = found.into_iter().map(|(topic, member)| ListedMember {
            member: member.into(),
            topic,
        });
        listed.collect()
    }

    /// Returns the number of members on all pages.
    pub(crate) fn total(&self, view: &View) -> usize {
        match self.is_matching || self.pattern.is_literal() {
            true => view.count_matching(&self.scope, &self.pattern),
            false => view.topic(&self.scope, &self.pattern).members,
        }
    }
}

/// Shortens a list to one page. Returns the page's last item if there is a next page, so callers
/// pass at least one item more than the page holds, if they have it.
pub(crate) fn cut<T>(items: &mut Vec<T>, items_max: usize) -> Option<&T> {
    let is_last = items.len() <= items_max;
    items.truncate(items_max);
    items.last().filter(|_| !is_last)
}
