//! Cancelling, retrying or deleting all jobs of a pattern.

use std::sync::Arc;

use axum::extract::State;
use axum::routing::{MethodRouter, post};
use axum::{Extension, Json};
use serde::Deserialize;
use tidings::jobs::{JobAction, JobError, JobState};
use tidings::{Pattern, Scope};
use tokio::sync::oneshot;

use crate::api::JobChangesAnswer;
use crate::common::caller::Caller;
use crate::http::error::Error;
use crate::http::extract::{NoBody, Query};
use crate::http::server::Connection;
use crate::http::state::HttpState;

/// Unknown parameters are refused, because a misspelt `dry_run` or `state` would destroy jobs.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ChangeQuery {
    scope: Option<Scope>,
    topic: Pattern,
    state: Option<JobState>,
    #[serde(default)]
    dry_run: bool,
}

pub(super) fn route(action: JobAction) -> MethodRouter<HttpState> {
    post(change).layer(Extension(action))
}

async fn change(
    State(state): State<HttpState>,
    Extension(connection): Extension<Arc<Connection>>,
    Extension(action): Extension<JobAction>,
    caller: Caller,
    Query(query): Query<ChangeQuery>,
    _: NoBody,
) -> Result<Json<JobChangesAnswer>, Error> {
    let scope = caller.publish_scope(query.scope)?;
    let place = state.watchers.acquire(&caller.access)?;
    let (session, _) = caller.open_session(scope).map_err(Error::unavailable)?;
    let jobs = session.jobs();
    let _open = connection.keep_open();
    if query.dry_run {
        let counted = jobs.count_all(action, query.topic, query.state).await?;
        return Ok(Json(counted.into()));
    }
    // The change has a task of its own, so that it goes on if the caller or a proxy gives up.
    let (answer, answered) = oneshot::channel();
    state.node.spawn(async move {
        let changes = jobs.change_all(action, query.topic, query.state).await;
        drop((session, place));
        let _ = answer.send(changes);
    });
    Ok(Json(answered.await.unwrap_or(Err(JobError::Ended))?.into()))
}
