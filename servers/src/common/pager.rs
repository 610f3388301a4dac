//! Pages of long lists, for every way to ask for them: by message, over HTTP and by MCP.

use tidings::config::Count;
use tidings::{Member, MemberId, NodeId};

/// How many items a page may have.
pub(crate) type PageItems = Count<1, 10_000>;

/// The default of [`PageItems`].
pub(crate) fn page_items() -> PageItems {
    Count::of::<1_000>()
}

/// Sorts members by node and id, and returns those after the end of the previous page.
pub(crate) fn members_after(
    mut members: Vec<Member>,
    after: Option<(NodeId, MemberId)>,
) -> Vec<Member> {
    if let Some((node, member)) = after {
        members.retain(|one| (&one.node, one.member) > (&node, member));
    }
    members.sort_unstable_by(|a, b| (&a.node, a.member).cmp(&(&b.node, b.member)));
    members
}

/// Shortens a list to one page. Returns the page's last item if there is a next page, so callers
/// pass at least one item more than the page holds, if they have it.
pub(crate) fn cut<T>(items: &mut Vec<T>, items_max: usize) -> Option<&T> {
    let is_last = items.len() <= items_max;
    items.truncate(items_max);
    items.last().filter(|_| !is_last)
}
