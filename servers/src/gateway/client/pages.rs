//! Pages of long lists, which clients request by message.

use std::sync::Arc;

use anyhow::anyhow;
use serde::Deserialize;
use serde_json::{Value, json};
use tidings::view::View;
use tidings::{MemberId, NodeId, Pattern, Scope};

use crate::api::{MemberAnswer, TopicAnswer};
use crate::common::pager::{self, PageItems};

/// The payload of a request for a list. An empty payload stands for the defaults.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "struct Part")]
#[serde(bound(deserialize = "A: Deserialize<'de>"))]
struct PageRequest<A> {
    /// The maximum number of items.
    #[serde(default = "pager::page_items")]
    limit: PageItems,
    /// The last item of the page before, as its `next` gives it.
    after: Option<A>,
}

/// The position of a member in the sorted list.
#[derive(Debug, Deserialize)]
#[serde(expecting = "struct Member")]
struct MemberPosition {
    node: NodeId,
    member: MemberId,
}

/// Returns a function that builds a page of a topic's members, sorted by node and member.
pub(super) fn members(
    view: Arc<View>,
    scope: Scope,
    pattern: Pattern,
    payload: &[u8],
) -> anyhow::Result<impl FnOnce() -> Value + Send + use<>> {
    let PageRequest { limit, after } = read::<MemberPosition>(payload)?;
    Ok(move || {
        let after = after.map(|MemberPosition { node, member }| (node, member));
        let mut members = pager::members_after(view.members(&scope, &pattern), after);
        let next = pager::cut(&mut members, limit.get());
        let next = next.map(|last| json!({ "node": last.node, "member": last.member }));
        let members: Vec<_> = members.into_iter().map(MemberAnswer::from).collect();
        json!({ "members": members, "next": next })
    })
}

/// Returns a function that builds a page of a scope's topics, sorted.
pub(super) fn topics(
    view: Arc<View>,
    scope: Scope,
    payload: &[u8],
) -> anyhow::Result<impl FnOnce() -> Value + Send + use<>> {
    let PageRequest { limit, after } = read::<Pattern>(payload)?;
    Ok(move || {
        let mut topics = view.topics_in(&scope, after.as_ref(), limit.get() + 1);
        let next = pager::cut(&mut topics, limit.get()).map(|last| last.pattern.clone());
        let answer = |topic| TopicAnswer::new(topic, &view);
        let topics: Vec<_> = topics.into_iter().map(answer).collect();
        json!({ "topics": topics, "next": next })
    })
}

fn read<'a, A: Deserialize<'a>>(payload: &'a [u8]) -> anyhow::Result<PageRequest<A>> {
    let payload = if payload.is_empty() { b"{}" } else { payload };
    let part = serde_json::from_slice(payload);
    part.map_err(|error| anyhow!("invalid request for a part of a list: {error}"))
}
