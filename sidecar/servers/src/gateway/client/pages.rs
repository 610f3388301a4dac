//! Pages of long lists, which clients request by message.

use std::collections::HashSet;
use std::sync::Arc;

use anyhow::anyhow;
use serde::Deserialize;
use serde_json::{Value, json};
use tidings::agents::AgentFilter;
use tidings::view::View;
use tidings::{MemberId, NodeId, Pattern, Scope};

use crate::api::TopicAnswer;
use crate::common::pager::{self, MemberList, PageItems};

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

/// The payload of a request for members, which has one option more.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "struct Part")]
struct MembersRequest {
    #[serde(default = "pager::page_items")]
    limit: PageItems,
    after: Option<MemberPosition>,
    #[serde(default)]
    matching: bool,
}

/// The position of a member in the sorted list.
#[derive(Debug, Deserialize)]
#[serde(expecting = "struct Member")]
struct MemberPosition {
    node: NodeId,
    member: MemberId,
}

/// Returns a function that builds a page of a topic's members, sorted by node and member. The
/// page marks those that are `of_client`.
pub(super) fn members(
    view: Arc<View>,
    scope: Scope,
    pattern: Pattern,
    payload: &[u8],
    of_client: HashSet<MemberId>,
) -> anyhow::Result<impl FnOnce() -> Value + Send + use<>> {
    let request: MembersRequest = read(payload)?;
    let list = MemberList {
        scope,
        pattern,
        is_matching: request.matching,
    };
    Ok(move || {
        let after = request.after.map(|last| (last.node, last.member));
        let mut members = list.after(&view, after, request.limit.get() + 1);
        let last = pager::cut(&mut members, request.limit.get()).map(|last| &last.member);
        let next = last.map(|last| json!({ "node": last.node, "member": last.member }));
        let members = members.iter().map(|listed| {
            let mut json = json!(listed);
            if of_client.contains(&listed.member.member) {
                json["self"] = json!(true);
            }
            json
        });
        json!({ "members": members.collect::<Value>(), "next": next })
    })
}

/// Returns the filter for a page of a scope's agents.
pub(super) fn agents(scope: Scope, payload: &[u8]) -> anyhow::Result<AgentFilter> {
    let PageRequest { limit, after } = read(payload)?;
    Ok(AgentFilter {
        scope: Some(scope),
        after,
        limit: limit.get(),
    })
}

/// Returns a function that builds a page of a scope's topics, sorted.
pub(super) fn topics(
    view: Arc<View>,
    scope: Scope,
    payload: &[u8],
) -> anyhow::Result<impl FnOnce() -> Value + Send + use<>> {
    let PageRequest { limit, after } = read::<PageRequest<Pattern>>(payload)?;
    Ok(move || {
        let mut topics = view.topics_in(&scope, after.as_ref(), limit.get() + 1);
        let next = pager::cut(&mut topics, limit.get()).map(|last| last.pattern.clone());
        let answer = |topic| TopicAnswer::new(topic, &view);
        let topics: Vec<_> = topics.into_iter().map(answer).collect();
        json!({ "topics": topics, "next": next })
    })
}

fn read<'a, R: Deserialize<'a>>(payload: &'a [u8]) -> anyhow::Result<R> {
    let payload = if payload.is_empty() { b"{}" } else { payload };
    let part = serde_json::from_slice(payload);
    part.map_err(|error| anyhow!("invalid request for a part of a list: {error}"))
}
