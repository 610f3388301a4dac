//! Lists of nodes, topics and members, as the node's view of the cluster has them.

use axum::Json;
use axum::extract::State;
use axum::response::Response;
use serde::Deserialize;
use tidings::{MemberId, NodeId, Pattern, Scope};

use super::page;
use crate::api::{ListedMember, NodeAnswer, TopicAnswer};
use crate::common::caller::Caller;
use crate::common::pager::{self, MemberList, PageItems};
use crate::http::error::Error;
use crate::http::extract::{Path, Query};
use crate::http::state::HttpState;

pub(super) async fn nodes(
    State(state): State<HttpState>,
    caller: Caller,
) -> Result<Json<Vec<NodeAnswer>>, Error> {
    // Nodes belong to no scope. A caller that may see its own scope sees them.
    caller.readable_scope(None)?;
    Ok(Json(NodeAnswer::all(&state.node)))
}

#[derive(Debug, Deserialize)]
pub(super) struct TopicsQuery {
    scope: Option<Scope>,
    #[serde(default = "pager::page_items")]
    limit: PageItems,
    #[serde(default, deserialize_with = "page::after")]
    after: Option<(Scope, Pattern)>,
    #[serde(default)]
    described: bool,
}

pub(super) async fn topics(
    State(state): State<HttpState>,
    caller: Caller,
    Query(query): Query<TopicsQuery>,
) -> Result<Response, Error> {
    let scope = caller.readable_scopes(query.scope)?;
    let view = state.node.view();
    let build = move || {
        let after = query.after.as_ref().map(|(scope, topic)| (scope, topic));
        let count_max = query.limit.get() + 1;
        let topics = match &scope {
            _ if query.described => view.described_after(scope.as_ref(), after, count_max),
            Some(scope) => view.topics_in(scope, after.map(|(_, topic)| topic), count_max),
            None => view.topics_after(after, count_max),
        };
        let answer = |topic| TopicAnswer::new(topic, &view);
        let answers = topics.into_iter().map(answer).collect();
        page::page("/v1/topics", answers, query.limit, |last| {
            let after = ("after", format!("{}/{}", last.scope, last.topic));
            let scope = scope.map(|scope| ("scope", scope.to_string()));
            let described = query.described.then(|| ("described", "true".to_owned()));
            scope.into_iter().chain(described).chain([after]).collect()
        })
    };
    Ok(state.builder.build(build).await?)
}

#[derive(Debug, Deserialize)]
pub(super) struct MembersQuery {
    scope: Option<Scope>,
    #[serde(default = "pager::page_items")]
    limit: PageItems,
    #[serde(default, deserialize_with = "page::after")]
    after: Option<(NodeId, MemberId)>,
    #[serde(default)]
    matching: bool,
}

pub(super) async fn members(
    State(state): State<HttpState>,
    caller: Caller,
    Path(pattern): Path<Pattern>,
    Query(query): Query<MembersQuery>,
) -> Result<Response, Error> {
    let path = format!("/v1/topics/{}/members", page::encoded(pattern.as_str()));
    let list = MemberList {
        scope: caller.readable_scope(query.scope)?,
        pattern,
        is_matching: query.matching,
    };
    let view = state.node.view();
    let build = move || {
        let members = list.after(&view, query.after, query.limit.get() + 1);
        page::page(
            &path,
            members,
            query.limit,
            |ListedMember { member, .. }| {
                let scope = ("scope", list.scope.to_string());
                let matching = query.matching.then(|| ("matching", "true".to_owned()));
                let after = ("after", format!("{}/{}", member.node, member.member));
                [scope].into_iter().chain(matching).chain([after]).collect()
            },
        )
    };
    Ok(state.builder.build(build).await?)
}
