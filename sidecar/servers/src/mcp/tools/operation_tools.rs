//! The tools that translate an [operation](crate::operations). A tool takes the operation's request as
//! its arguments, and shortens the answer so that a host passes it on whole.

use std::sync::{Arc, LazyLock};

use futures::FutureExt;
use futures::future::BoxFuture;
use rmcp::model::{JsonObject, Tool, ToolAnnotations};
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tidings::claims::ClaimPage;
use tidings::config::Count;
use tidings::history::{Cursor, HistoryError, HistoryPage};

use super::tool_schema::{acts, looks, tool};
use crate::mcp::format::agents::AgentsResult;
use crate::mcp::format::arguments::NodesArguments;
use crate::mcp::format::history::{HistoryArguments, HistoryResult};
use crate::mcp::format::job_results::{JobResult, ListJobsResult};
use crate::mcp::format::parsing::parse_arguments;
use crate::mcp::format::result_size::{ITEMS_BYTES_MAX, bytes_of, count_fitting};
use crate::mcp::format::results::{MembersResult, NodesResult, TopicsResult};
use crate::mcp::format::tool_error::ToolError;
use crate::operations::cluster::{
    ListAgents, ListClaims, ListMembers, ListNodes, ListTopics, cut_page,
};
use crate::operations::context::{Context, OperationError};
use crate::operations::definition::Request;
use crate::operations::history::ReadHistory;
use crate::operations::jobs::{ChangeJob, ListJobs};

pub(super) static CLUSTER: LazyLock<Vec<OperationTool>> = LazyLock::new(|| {
    vec![
        OperationTool::new(
            "history",
            "Read earlier messages",
            "Returns what was said on a topic that has a history, by default the latest messages.",
            looks().open_world(true),
            history,
        )
        .paged(ITEMS_MAX),
        OperationTool::new(
            "agents",
            "List agents",
            "Lists the agents in the whole cluster, with their identities, their topics and metadata, and the jobs that they work on.",
            looks(),
            agents,
        )
        .paged(100),
        OperationTool::new(
            "members",
            "List subscribers",
            "Lists the subscribers of a topic, in the whole cluster.",
            looks(),
            members,
        )
        .paged(100),
        OperationTool::new(
            "topics",
            "List topics",
            "Lists the topics and patterns that have subscribers, in the whole cluster.",
            looks(),
            topics,
        )
        .paged(100),
        OperationTool::new("nodes", "List nodes", "Lists the nodes of the cluster.", looks(), nodes),
        OperationTool::new(
            "claims",
            "List claims",
            "Lists the claimed topics with their holders, in the whole cluster. The pattern file.> selects files.",
            looks(),
            claims,
        )
        .paged(100),
    ]
});

pub(super) static JOBS: LazyLock<Vec<OperationTool>> = LazyLock::new(|| {
    vec![
        OperationTool::new(
            "list_jobs",
            "List jobs",
            "Lists the jobs in the whole cluster with their states, payloads, progress and errors. Running and failed jobs come first.",
            looks(),
            list_jobs,
        )
        .paged(20),
        OperationTool::new(
            "change_job",
            "Cancel, retry, run or delete a job",
            "Cancels or deletes a job or a schedule, runs it now, or retries one that has failed, has expired or was cancelled.",
            acts().destructive(true).idempotent(false).open_world(true),
            change_job,
        ),
    ]
});

async fn history(given: HistoryArguments, context: Context) -> Result<HistoryResult, ToolError> {
    let read = async |since, last| -> Result<HistoryPage, ToolError> {
        let request = ReadHistory {
            topic: given.topic.clone(),
            scope: given.scope.clone(),
            since,
            last,
            limit: Count::try_from(given.limit).map_err(OperationError::invalid)?,
        };
        request.run(&context).await.map_err(|error| match error {
            OperationError::History(HistoryError::NoHistory(topic)) => ToolError(format!(
                "{topic} has no history, so its earlier messages are not stored. Call subscribe and receive for new ones. \
                 To store them from now on, ask your user to run: tidings history keep '{topic}'"
            )),
            error => error.into(),
        })
    };
    let is_next = |text: &str| {
        text.parse()
            .is_ok_and(|next: Cursor| next.is_for(&given.topic))
    };
    let since = match given.after.as_deref().unwrap_or_default() {
        "" => {
            // Read one extra message, to learn whether there are earlier ones.
            let mut page = read(None, Some(given.limit + 1)).await?;
            while page.has_more && page.messages.len() <= given.limit {
                let mut later = read(Some(page.cursor.to_string()), None).await?;
                later.messages.splice(..0, page.messages);
                later.has_gap |= page.has_gap;
                page = later;
            }
            return Ok(HistoryResult::latest(&page, &given.topic, given.limit));
        }
        "start" => None,
        next if is_next(next) => Some(next.to_owned()),
        _ => {
            let problem = "this is neither `start` nor the `next` of a result for the same topic";
            return Err(ToolError::argument("after", problem));
        }
    };
    Ok(HistoryResult::earliest(
        &read(since, None).await?,
        &given.topic,
    ))
}

async fn agents(request: ListAgents, context: Context) -> Result<AgentsResult, ToolError> {
    Ok(request.run(&context).await?.into())
}

async fn members(mut request: ListMembers, context: Context) -> Result<MembersResult, ToolError> {
    request.wants_total = true;
    Ok(MembersResult::from(request.run(&context).await?).shortened())
}

async fn topics(request: ListTopics, context: Context) -> Result<TopicsResult, ToolError> {
    Ok(TopicsResult::from(request.run(&context).await?).shortened())
}

async fn nodes(given: NodesArguments, context: Context) -> Result<NodesResult, ToolError> {
    let all = ListNodes {}.run(&context).await?;
    Ok(NodesResult::new(all).page(given.after.as_deref()))
}

async fn claims(request: ListClaims, context: Context) -> Result<ClaimPage, ToolError> {
    let mut page = request.run(&context).await?;
    // `next` repeats a topic.
    let topics = page.claims.iter().map(|claim| &claim.topic);
    let longest = topics.chain(&page.next).map(bytes_of).max();
    let count = count_fitting(&page.claims, ITEMS_BYTES_MAX - longest.unwrap_or(0));
    if let Some(last) = cut_page(&mut page.claims, count) {
        page.next = Some(last.topic.clone());
    }
    Ok(page)
}

async fn list_jobs(mut request: ListJobs, context: Context) -> Result<ListJobsResult, ToolError> {
    request.payloads.get_or_insert(true);
    loop {
        let page = request.clone().run(&context).await?;
        let jobs: Vec<_> = page.jobs.iter().map(JobResult::listed).collect();
        let fitting = count_fitting(&jobs, ITEMS_BYTES_MAX.saturating_sub(bytes_of(&page.next)));
        if fitting >= jobs.len() {
            return Ok(ListJobsResult {
                jobs,
                next: page.next,
                nodes_unanswered: page.unanswered.len(),
            });
        }
        // Only the library can say where a shorter page ends, so it is asked again.
        request.limit = fitting.try_into().ok();
    }
}

async fn change_job(request: ChangeJob, context: Context) -> Result<JobResult, ToolError> {
    Ok(JobResult::summary(&request.run(&context).await?))
}

/// Runs the tool of this name.
pub(super) async fn call(
    name: &str,
    mut given: JsonObject,
    context: Context,
) -> Result<Value, ToolError> {
    let mut all = CLUSTER.iter().chain(&*JOBS);
    let found = all.find(|found| found.tool.name == name);
    let found = found.ok_or_else(|| ToolError("There is no such tool.".into()))?;
    if let Some(default) = found.page_items {
        let limit = given.remove("items_max").or_else(|| given.remove("limit"));
        let limit = serde_json::from_value::<Count<1, ITEMS_MAX>>(limit.unwrap_or(default.into()));
        let limit = limit.map_err(|error| ToolError::argument("items_max", error))?;
        given.insert("limit".into(), limit.get().into());
    }
    (found.run)(given, context).await
}

pub(super) struct OperationTool {
    pub(super) tool: Tool,
    /// The default length of a page, if the tool returns pages.
    page_items: Option<usize>,
    run: Box<dyn Fn(JsonObject, Context) -> Running + Send + Sync>,
}

type Running = BoxFuture<'static, Result<Value, ToolError>>;

impl OperationTool {
    fn new<A, R, F>(
        name: &'static str,
        title: &'static str,
        description: &'static str,
        annotations: ToolAnnotations,
        run: fn(A, Context) -> F,
    ) -> Self
    where
        A: DeserializeOwned + JsonSchema + Send + 'static,
        R: Serialize + JsonSchema + 'static,
        F: Future<Output = Result<R, ToolError>> + Send + 'static,
    {
        Self {
            tool: tool::<A, R>(name, title, description, annotations),
            page_items: None,
            run: Box::new(move |given, context| {
                async move { Ok(json!(run(parse_arguments(given)?, context).await?)) }.boxed()
            }),
        }
    }

    /// Offers the request's `limit` as `items_max`, with a default and a maximum that suit models.
    fn paged(mut self, default: usize) -> Self {
        let properties = &mut Arc::make_mut(&mut self.tool.input_schema)["properties"];
        let limit = properties
            .as_object_mut()
            .and_then(|all| all.remove("limit"));
        properties["items_max"] = limit.expect("the request of a list has a limit");
        properties["items_max"]["default"] = default.into();
        properties["items_max"]["maximum"] = ITEMS_MAX.into();
        self.page_items = Some(default);
        self
    }
}

pub(super) const ITEMS_MAX: usize = 1_000;
