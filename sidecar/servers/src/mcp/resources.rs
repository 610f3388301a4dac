//! The resources: parts of the cluster that a client can read and listen to.
//!
//! This file names and reads them, and [`resource_listener`] tells a client when one has changed.
//! A resource never publishes a message.

mod followed;
pub(super) mod resource_listener;
mod stream_page;

use std::str::FromStr;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use rmcp::ErrorData;
use rmcp::model::{ErrorCode, Resource, ResourceContents, ResourceTemplate};
use tidings::access::Denied;
use tidings::errors::{OpenError, SubscribeError};
use tidings::streams::{FollowError, StreamId};
use tidings::view::{Event, WatchFilter};
use tidings::{Pattern, Scope, Topic};

use super::format::results::{
    JSON, LastMessageResult, MembersResult, NodesResult, TopicsResult, json,
};
use super::format::tool_error::InboxError;
use super::shared::Shared;
use crate::api::message::MessageResult;
use crate::callers::caller::Caller;
use crate::callers::long_requests::TooManyLongRequests;
use crate::operations::cluster::{ListMembers, ListNodes, ListTopics, PageItems};
use crate::operations::context::{Context, OperationError};
use crate::operations::definition::Request;

/// The resource that a URI names. Topics are in the caller's own scope.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ResourceUri {
    /// The nodes of the cluster.
    Nodes,
    /// The topics that have members.
    Topics,
    /// The last message on a topic.
    LastMessage(Topic),
    /// The members of a topic or pattern.
    Members(Pattern),
    /// The chunks of a stream after this many.
    Stream(StreamId, u64),
    /// The beginning of the newest stream with this name.
    NamedStream(Topic),
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error("no resource has this URI")]
    Unknown,
    #[error("denied: {0}")]
    Denied(#[from] Denied),
    #[error(transparent)]
    LastMessage(#[from] InboxError),
    #[error(transparent)]
    Follow(#[from] FollowError),
    #[error("cannot read the resource: {0}")]
    Open(#[from] OpenError),
    #[error("cannot read the resource: {0}")]
    TooMany(#[from] TooManyLongRequests),
    #[error(transparent)]
    Operation(#[from] OperationError),
}

impl ResourceUri {
    /// Parses a URI. Returns `None` if it names no resource.
    pub(super) fn parse(uri: &str) -> Option<Self> {
        let path = uri.strip_prefix("tidings://")?;
        Some(match path.split_once('/') {
            None if path == "nodes" => Self::Nodes,
            None if path == "topics" => Self::Topics,
            Some(("streams", stream)) => {
                let (id, from) = stream.split_once("?from=").unwrap_or((stream, "0"));
                Self::Stream(unescape(id)?, from.parse().ok()?)
            }
            Some(("named-streams", name)) => Self::NamedStream(unescape(name)?),
            Some(("topics", path)) => match path.strip_suffix("/members") {
                Some(pattern) => Self::Members(unescape(pattern)?),
                None => Self::LastMessage(unescape(path)?),
            },
            _ => return None,
        })
    }

    /// Reads the resource.
    pub(super) async fn read(
        self,
        shared: &Shared,
        caller: &Caller,
        uri: &str,
    ) -> Result<Vec<ResourceContents>, ReadError> {
        match self {
            Self::LastMessage(topic) => {
                let scope = caller.publish_scope(None)?;
                let followed = shared.inboxes.last_message(caller, &scope, &topic)?;
                let seen = followed.seen.borrow().clone();
                let last = LastMessageResult {
                    topic: topic.to_string(),
                    seen: seen.count,
                    last: seen.message.as_deref().map(MessageResult::new),
                };
                Ok(vec![json(&last, uri)])
            }
            Self::Stream(id, from) => {
                let scope = caller.publish_scope(None)?;
                // This can take long, because the stream's node has to answer.
                let _place = caller.long_request_slot()?;
                let (session, _) = caller.open_session(scope)?;
                Ok(stream_page::read(session.follow(&id, from)?, uri).await?)
            }
            Self::NamedStream(name) => {
                let scope = caller.publish_scope(None)?;
                let _place = caller.long_request_slot()?;
                let (session, _) = caller.open_session(scope)?;
                let found = session.find_stream(&name, None, Duration::ZERO).await?;
                Ok(stream_page::read(session.follow(&found.id, 0)?, uri).await?)
            }
            Self::Nodes => {
                let nodes = ListNodes {}.run(&Context::of_caller(caller)).await?;
                Ok(vec![json(&NodesResult::new(nodes), uri)])
            }
            Self::Topics => {
                let request = ListTopics {
                    scope: None,
                    described: false,
                    limit: PageItems::of::<ITEMS_MAX>(),
                    after: None,
                    after_scope: None,
                };
                let page = request.run(&Context::of_caller(caller)).await?;
                Ok(vec![json(&TopicsResult::from(page), uri)])
            }
            Self::Members(topic) => {
                let request = ListMembers {
                    topic,
                    scope: None,
                    matching: false,
                    limit: PageItems::of::<ITEMS_MAX>(),
                    after: None,
                    wants_total: true,
                };
                let page = request.run(&Context::of_caller(caller)).await?;
                Ok(vec![json(&MembersResult::from(page), uri)])
            }
        }
    }

    /// The part of the view to watch for changes. `None` if the resource is not part of the view.
    pub(super) fn watched(&self, scope: &Scope) -> Option<WatchFilter> {
        match self {
            Self::Nodes => Some(WatchFilter::Nodes),
            Self::Topics => Some(WatchFilter::Scope(scope.clone())),
            Self::Members(pattern) => Some(WatchFilter::Topic(scope.clone(), pattern.clone())),
            Self::LastMessage(_) | Self::Stream(..) | Self::NamedStream(_) => None,
        }
    }

    /// Whether this event, from a watch of the resource, changes its content.
    pub(super) fn is_changed_by(&self, event: &Event) -> bool {
        match (self, event) {
            (Self::Nodes, Event::NodeUp { .. } | Event::NodeDown { .. }) => true,
            (Self::Topics, Event::Joined { .. } | Event::Left { .. }) => true,
            (
                Self::Members(listed),
                Event::Joined { pattern, .. }
                | Event::Left { pattern, .. }
                | Event::Updated { pattern, .. },
            ) => listed.is_literal() || listed == pattern,
            _ => false,
        }
    }
}

fn unescape<T: FromStr>(text: &str) -> Option<T> {
    percent_decode_str(text).decode_utf8().ok()?.parse().ok()
}

impl ReadError {
    /// Converts the error to an answer. It names the URI that was asked for, if there is one.
    pub(super) fn answer(self, uri: Option<&str>) -> ErrorData {
        let data = uri.map(|uri| serde_json::json!({ "uri": uri }));
        let problem = self.to_string();
        match self {
            Self::Unknown
            | Self::Follow(FollowError::NoSuchStream { .. } | FollowError::NoSuchName { .. }) => {
                ErrorData::resource_not_found(problem, data)
            }
            Self::Denied(denied)
            | Self::LastMessage(InboxError::Subscribe(SubscribeError::Denied(denied)))
            | Self::Follow(FollowError::Denied(denied))
            | Self::Operation(OperationError::Denied(denied)) => {
                let problem = Self::Denied(denied).to_string();
                ErrorData::new(ErrorCode::INVALID_REQUEST, problem, data)
            }
            _ => ErrorData::internal_error(problem, data),
        }
    }
}

/// The resources with a fixed URI.
pub(super) fn resources() -> Vec<Resource> {
    let nodes = Resource::new("tidings://nodes", "nodes")
        .with_title("The nodes of the cluster")
        .with_mime_type(JSON);
    let topics = Resource::new("tidings://topics", "topics")
        .with_title("The topics that have subscribers")
        .with_mime_type(JSON);
    vec![nodes, topics]
}

/// The templates for resources of topics and streams.
pub(super) fn templates() -> Vec<ResourceTemplate> {
    let last = ResourceTemplate::new("tidings://topics/{topic}", "last message")
        .with_title("The last message on a topic")
        .with_description(
            "The last message on the topic that this node has received. The first read or listen subscribes the node to \
             the topic, so earlier messages are not shown. The subscription ends some minutes after the last read or listen.",
        )
        .with_mime_type(JSON);
    let members = ResourceTemplate::new("tidings://topics/{topic}/members", "members")
        .with_title("The subscribers of a topic")
        .with_mime_type(JSON);
    let stream = ResourceTemplate::new("tidings://streams/{id}{?from}", "stream")
        .with_title("The content of a stream so far")
        .with_description(
            "The output of a tool while it is being written: about 64 KiB, without the first `from` chunks. A second content \
             in JSON has `next`, the `from` of the next read, and `state`: more (read on), open (no more yet), complete, \
             failed or aborted.",
        );
    let named = ResourceTemplate::new("tidings://named-streams/{name}", "named stream")
        .with_title("The newest stream with a name")
        .with_description(
            "Like a stream. To read on or to listen, use the URI of the second content.",
        );
    vec![last, members, stream, named]
}

/// The maximum number of topics or members in a resource. The tools can list the rest.
const ITEMS_MAX: usize = 1_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resource_uri_is_parsed_or_refused() {
        let topic = || "a:b.c".parse().unwrap();
        let stream = |from| ResourceUri::Stream("n1-1-2".parse().unwrap(), from);
        for (uri, expected) in [
            ("tidings://nodes", ResourceUri::Nodes),
            ("tidings://topics", ResourceUri::Topics),
            (
                "tidings://topics/a%3Ab.c",
                ResourceUri::LastMessage(topic()),
            ),
            ("tidings://topics/a:b.c", ResourceUri::LastMessage(topic())),
            (
                "tidings://topics/a.%3E/members",
                ResourceUri::Members("a.>".parse().unwrap()),
            ),
            ("tidings://streams/n1-1-2", stream(0)),
            ("tidings://streams/n1-1-2?from=7", stream(7)),
        ] {
            assert_eq!(ResourceUri::parse(uri), Some(expected), "{uri}");
        }
        for uri in [
            "",
            "tidings://",
            "tidings://node",
            "tidings://topics/",
            "tidings://topics/a..b",
            "tidings://topics/a.*",
            "tidings://topics/%FF",
            "tidings://topics//members",
            "tidings://streams/",
            "tidings://streams/n1",
            "tidings://streams/n1-1-2?from=",
            "tidings://streams/n1-1-2?from=-1",
            "tidings://streams/n1-1-2?to=7",
            "tidings://streams/n1-1-2/members",
            "file:///etc/passwd",
        ] {
            assert_eq!(ResourceUri::parse(uri), None, "{uri}");
        }
    }
}
