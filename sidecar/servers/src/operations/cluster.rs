//! The operations that list the cluster's nodes, agents, topics, members and claims.
//!
//! A long list takes `limit` and `after`, and its answer has the items and `next`. The HTTP routes
//! that answer with a bare array instead are in `http/routes/lists.rs`.

use std::collections::HashSet;

use derive_more::Display;
use schemars::JsonSchema;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};
use tidings::agents::{AgentFilter, AgentId, AgentPage};
use tidings::claims::ClaimPage;
use tidings::config::Count;
use tidings::view::View;
use tidings::{MemberId, NodeId, Pattern, Scope, Topic};

use super::context::{Context, OperationError};
use super::definition::{Definition, Effort, Request};
use super::payload;
use crate::api::{AgentPageAnswer, ListedMember, NodeAnswer, TopicAnswer};
use crate::interface::route::Route;

pub(super) fn definitions() -> Vec<Definition> {
    let agents = Route::new("GET /v1/agents", "cluster", "listAgents", "List the agents");
    let claims = Route::new("GET /v1/claims", "claims", "listClaims", "List the claims");
    vec![
        Definition::of::<ListNodes>().subject("nodes", payload::ignored),
        Definition::of::<ListAgents>()
            .subject("agents", payload::json)
            .route(agents),
        Definition::of::<ListTopics>().subject("topics", payload::json),
        Definition::of::<ListMembers>().subject("members.{topic}", payload::json),
        Definition::of::<ListClaims>()
            .subject("claims", payload::json)
            .route(claims),
    ]
}

/// How many items a page may have.
pub(crate) type PageItems = Count<1, 10_000>;

pub(super) fn page_items() -> PageItems {
    Count::of::<1_000>()
}

/// Shortens a list to one page. Returns the page's last item if there is a next page, so callers
/// pass at least one item more than the page holds, if they have it.
pub(crate) fn cut_page<T>(items: &mut Vec<T>, items_max: usize) -> Option<&T> {
    let is_last = items.len() <= items_max;
    items.truncate(items_max);
    items.last().filter(|_| !is_last)
}

/// Lists all nodes that this node knows, including those that are down. The list has no pages.
#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct ListNodes {}

/// The nodes of the cluster.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct NodeList {
    pub(crate) nodes: Vec<NodeAnswer>,
}

impl Request for ListNodes {
    type Output = NodeList;
    type Answer = NodeList;

    async fn run(self, context: &Context) -> Result<Self::Output, OperationError> {
        // Nodes belong to no scope. A caller that may see its own scope sees them.
        context.readable_scope(None)?;
        Ok(NodeList {
            nodes: NodeAnswer::all(&context.node),
        })
    }
}

/// Lists the connections, inboxes and workers on all live nodes, with or without subscriptions. The
/// node asks the other nodes, and waits 2 s for each answer. Over HTTP, a caller that may see everything
/// and names no scope gets all scopes.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ListAgents {
    /// The scope, if it is not your own.
    scope: Option<Scope>,
    /// The maximum number of agents to return.
    #[serde(default = "page_items")]
    limit: PageItems,
    /// The `next` of the previous answer, to continue the list.
    after: Option<AgentId>,
}

impl Request for ListAgents {
    type Output = AgentPage;
    type Answer = AgentPageAnswer;

    fn effort(&self) -> Effort {
        Effort::LongAnswer
    }

    async fn run(self, context: &Context) -> Result<Self::Output, OperationError> {
        let filter = AgentFilter {
            scope: context.readable_scopes(self.scope)?,
            after: self.after,
            limit: self.limit.get(),
        };
        Ok(context.node.agents(filter).await)
    }
}

/// Lists the topics and patterns that have members. Over HTTP, a caller that may see everything and
/// names no scope gets all scopes.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ListTopics {
    /// The scope, if it is not your own.
    pub(crate) scope: Option<Scope>,
    /// Lists the topics that have a description instead, with or without members.
    #[serde(default)]
    pub(crate) described: bool,
    /// The maximum number of topics to return.
    #[serde(default = "page_items")]
    pub(crate) limit: PageItems,
    /// The `next` of the previous answer, to continue the list.
    #[schemars(with = "Option<String>")]
    pub(crate) after: Option<Pattern>,
    /// The scope of `after`, in a list of all scopes.
    #[serde(skip)]
    pub(crate) after_scope: Option<Scope>,
}

/// A page of topics, sorted by name.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct TopicPage {
    pub(crate) topics: Vec<TopicAnswer>,
    /// The `after` of the next page, unless this is the last one.
    pub(crate) next: Option<Pattern>,
}

impl Request for ListTopics {
    type Output = TopicPage;
    type Answer = TopicPage;

    fn effort(&self) -> Effort {
        Effort::LongAnswer
    }

    async fn run(self, context: &Context) -> Result<Self::Output, OperationError> {
        let scope = context.readable_scopes(self.scope)?;
        let view = context.node.view();
        let page = move || {
            let after_scope = self.after_scope.as_ref().or(scope.as_ref());
            let after = after_scope.zip(self.after.as_ref());
            let count_max = self.limit.get() + 1;
            let mut topics = match &scope {
                _ if self.described => view.described_after(scope.as_ref(), after, count_max),
                Some(scope) => view.topics_in(scope, self.after.as_ref(), count_max),
                None => view.topics_after(after, count_max),
            };
            let answer = |topic| TopicAnswer::new(topic, &view);
            TopicPage {
                next: cut_page(&mut topics, self.limit.get()).map(|last| last.pattern.clone()),
                topics: topics.into_iter().map(answer).collect(),
            }
        };
        Ok(context.long_answers.build(page).await?)
    }
}

/// Lists the claimed topics of one scope in the whole cluster, with their holders and standbys.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ListClaims {
    /// Lists only the claims of this topic or pattern.
    topic: Option<Pattern>,
    /// The scope, if it is not your own.
    scope: Option<Scope>,
    /// The maximum number of claims to return.
    #[serde(default = "page_items")]
    limit: PageItems,
    /// The `next` of the previous answer, to continue the list.
    #[schemars(with = "Option<String>")]
    after: Option<Topic>,
}

impl Request for ListClaims {
    type Output = ClaimPage;
    type Answer = ClaimPage;

    fn effort(&self) -> Effort {
        Effort::LongAnswer
    }

    async fn run(self, context: &Context) -> Result<Self::Output, OperationError> {
        let scope = context.readable_scope(self.scope)?;
        let node = context.node.clone();
        let limit = self.limit.get();
        let page = move || node.claims(&scope, self.topic.as_ref(), self.after.as_ref(), limit);
        Ok(context.long_answers.build(page).await?)
    }
}

/// Lists the subscriptions of a topic in the whole cluster.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ListMembers {
    /// A topic, to list everybody that receives its messages. Or a pattern,
    /// to list only those that subscribed to exactly this pattern, unless you set `matching`.
    pub(crate) topic: Pattern,
    /// The scope, if it is not your own.
    pub(crate) scope: Option<Scope>,
    /// Whether to list everybody that receives the messages of any topic that the pattern matches,
    /// each with its topic.
    #[serde(default)]
    pub(crate) matching: bool,
    /// The maximum number of members to return.
    #[serde(default = "page_items")]
    pub(crate) limit: PageItems,
    /// The `next` of the previous answer, to continue the list.
    #[serde(default, deserialize_with = "text_or_object")]
    #[schemars(with = "Option<String>")]
    pub(crate) after: Option<MemberPosition>,
    /// Whether to count the members on all pages, which can take longer than the page itself.
    #[serde(skip)]
    pub(crate) wants_total: bool,
}

/// A page of members, sorted by node and id.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct MemberPage {
    pub(crate) members: Vec<MarkedMember>,
    /// The `after` of the next page, unless this is the last one.
    pub(crate) next: Option<MemberPosition>,
    #[serde(skip)]
    pub(crate) total: Option<usize>,
}

/// A member in a page.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct MarkedMember {
    #[serde(flatten)]
    pub(crate) listed: ListedMember,
    /// Set if the member is a subscription of the NATS client that has asked.
    #[serde(rename = "self", skip_serializing_if = "std::ops::Not::not")]
    is_own: bool,
}

/// The position of a member in the sorted list. As text, it is `node/member`.
#[derive(Debug, Serialize, Deserialize, JsonSchema, Display)]
#[display("{node}/{member}")]
pub(crate) struct MemberPosition {
    node: NodeId,
    member: MemberId,
}

impl Request for ListMembers {
    type Output = MemberPage;
    type Answer = MemberPage;

    fn effort(&self) -> Effort {
        Effort::LongAnswer
    }

    async fn run(self, context: &Context) -> Result<Self::Output, OperationError> {
        let scope = context.scope_of_members(self.scope.clone(), &self.topic)?;
        let view = context.node.view();
        let own_members = context.own_members.clone();
        let page = move || self.page(&view, &scope, &own_members);
        Ok(context.long_answers.build(page).await?)
    }
}

impl ListMembers {
    fn page(&self, view: &View, scope: &Scope, own_members: &HashSet<MemberId>) -> MemberPage {
        let after = self.after.as_ref().map(|last| (&last.node, last.member));
        let count_max = self.limit.get() + 1;
        let mut found: Vec<_> = if self.matching {
            let found = view.members_matching_after(scope, &self.topic, after, count_max);
            let found = found.into_iter();
            found.map(|(topic, member)| (Some(topic), member)).collect()
        } else {
            let mut members = view.members(scope, &self.topic);
            members.retain(|one| Some((&one.node, one.member)) > after);
            members.sort_unstable_by(|a, b| (&a.node, a.member).cmp(&(&b.node, b.member)));
            let members = members.into_iter().take(count_max);
            members.map(|member| (None, member)).collect()
        };
        let next = cut_page(&mut found, self.limit.get()).map(|(_, last)| MemberPosition {
            node: last.node.clone(),
            member: last.member,
        });
        let members = found.into_iter().map(|(topic, member)| MarkedMember {
            is_own: own_members.contains(&member.member),
            listed: ListedMember { member, topic },
        });
        let total = || match self.matching || self.topic.is_literal() {
            true => view.count_matching(scope, &self.topic),
            false => view.topic(scope, &self.topic).members,
        };
        MemberPage {
            members: members.collect(),
            next,
            total: self.wants_total.then(total),
        }
    }
}

fn text_or_object<'de, D: Deserializer<'de>>(input: D) -> Result<Option<MemberPosition>, D::Error> {
    let mut position = Value::deserialize(input)?;
    if let Some((node, member)) = position.as_str().and_then(|text| text.split_once('/')) {
        position = json!({ "node": node, "member": member });
    }
    Option::deserialize(position)
        .map_err(|_| D::Error::custom("this is not the `next` of a previous answer"))
}
