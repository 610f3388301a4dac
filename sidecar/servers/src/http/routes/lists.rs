//! The lists whose routes answer with a bare array, and name the next page in the `Link` header.
//! Released programs rely on that form. A new list answers as its operation does, and needs no code here.

use axum::http::HeaderValue;
use axum::http::header::LINK;
use axum::response::Response;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde_json::Value;

use super::operations::{Invocation, json_response};
use crate::api::{ListedMember, NodeAnswer, TopicAnswer};
use crate::http::error::Error;
use crate::http::route_table::RouteTable;
use crate::interface::route::Route;
use crate::operations::cluster::{ListMembers, ListNodes, ListTopics};
use crate::operations::context::Context;
use crate::operations::definition::{Request, parameters, parse, to_json};

pub(super) fn add_routes(table: &mut RouteTable) {
    let link = "The address of the next page, with `rel=\"next\"`. It has the value for `after`. The last \
        page has no such header. Each page shows the state at the time of its own request.";
    let route = Route::new("GET /v1/nodes", "cluster", "listNodes", "List the nodes")
        .query::<ListNodes>()
        .answers(200, "The nodes.")
        .json::<Vec<NodeAnswer>>();
    table.add(route, nodes);
    let route = Route::new("GET /v1/topics", "topics", "listTopics", "List the topics")
        .query::<ListTopics>()
        .answers(200, "One page of topics and patterns.")
        .json::<Vec<TopicAnswer>>()
        .header::<String>("Link", link);
    table.add(route, topics);
    let route = Route::new(
        "GET /v1/topics/{topic}/members",
        "topics",
        "listMembers",
        "List the members of a topic",
    )
    .query::<ListMembers>()
    .answers(200, "One page of members.")
    .json::<Vec<ListedMember>>()
    .header::<String>("Link", link);
    table.add(route, members);
}

async fn nodes(invocation: Invocation) -> Result<Response, Error> {
    let list = ListNodes {}.run(&invocation.context).await?;
    Ok(json_response(to_json(&list.nodes)))
}

/// The list can cover all scopes, so `after` is `scope/topic`.
async fn topics(invocation: Invocation) -> Result<Response, Error> {
    let mut arguments = invocation.arguments(&parameters::<ListTopics>())?;
    let after = arguments.remove("after");
    let mut request: ListTopics = parse(arguments)?;
    if let Some(Value::String(after)) = after {
        let (scope, topic) = after.split_once('/').unwrap_or_default();
        let position = scope.parse().ok().zip(topic.parse().ok());
        let problem = "after: not the last item of a previous page";
        let (scope, topic) = position.ok_or_else(|| Error::bad_request(problem))?;
        request.after_scope = Some(scope);
        request.after = Some(topic);
    }
    let mut address = format!("/v1/topics?limit={}", request.limit);
    if let Some(scope) = invocation.context.readable_scopes(request.scope.clone())? {
        address += &format!("&scope={}", encoded(scope.as_str()));
    }
    if request.described {
        address += "&described=true";
    }
    let page = request.run(&invocation.context).await?;
    let last = page.next.and(page.topics.last());
    let after = last.map(|last| format!("{}/{}", last.scope, last.topic));
    linked(&invocation.context, page.topics, &address, after).await
}

async fn members(invocation: Invocation) -> Result<Response, Error> {
    let request: ListMembers = parse(invocation.arguments(&parameters::<ListMembers>())?)?;
    let scope = invocation
        .context
        .scope_of_members(request.scope.clone(), &request.topic)?;
    let address = format!(
        "/v1/topics/{}/members?limit={}&scope={}{}",
        encoded(request.topic.as_str()),
        request.limit,
        encoded(scope.as_str()),
        if request.matching {
            "&matching=true"
        } else {
            ""
        },
    );
    let page = request.run(&invocation.context).await?;
    let after = page.next.map(|next| next.to_string());
    linked(&invocation.context, page.members, &address, after).await
}

async fn linked(
    context: &Context,
    items: impl Serialize + Send + 'static,
    address: &str,
    after: Option<String>,
) -> Result<Response, Error> {
    let json = context
        .long_answers
        .build_when_free(move || to_json(&items));
    let mut response = json_response(json.await?);
    if let Some(after) = after {
        let next = format!("<{address}&after={}>; rel=\"next\"", encoded(&after));
        let next = HeaderValue::from_str(&next).expect("an encoded address is plain text");
        response.headers_mut().insert(LINK, next);
    }
    Ok(response)
}

/// Encodes a part of an address, which may hold any characters.
pub(super) fn encoded(part: &str) -> String {
    utf8_percent_encode(part, NON_ALPHANUMERIC).to_string()
}
