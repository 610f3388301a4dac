//! Looking at jobs, and cancelling, retrying or deleting one.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::{Extension, Json};
use serde::Deserialize;
use tidings::config::{Count, Time};
use tidings::jobs::{JobError, JobFilter, JobId, JobInfo, JobState};
use tidings::{Pattern, Scope, Session};

use super::topic::ScopeQuery;
use crate::api::{JobDetails, JobDetailsPage, JobTopicsAnswer};
use crate::common::caller::Caller;
use crate::common::job_waits;
use crate::common::long_requests::LongRequestSlot;
use crate::http::error::Error;
use crate::http::extract::{NoBody, Path, Query};
use crate::http::server::Connection;
use crate::http::state::HttpState;

/// How long a request may wait for the end of a job.
pub(super) type WaitTime = Time<0, 600_000>;

/// Everything that a request needs to wait for the end of a job.
pub(super) struct Waiter {
    session: Session,
    wait: Duration,
    _place: LongRequestSlot,
}

#[derive(Debug, Deserialize)]
pub(super) struct ShowQuery {
    scope: Option<Scope>,
    wait: Option<WaitTime>,
}

/// Unknown parameters are refused, because a caller may expect `dry_run` to work here.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DeleteQuery {
    scope: Option<Scope>,
}

#[derive(Debug, Deserialize)]
pub(super) struct ListQuery {
    scope: Option<Scope>,
    topic: Option<Pattern>,
    state: Option<JobState>,
    after: Option<String>,
    limit: Option<Count<1, 1_000>>,
}

#[derive(Debug, Deserialize)]
pub(super) struct TopicsQuery {
    scope: Option<Scope>,
    topic: Option<Pattern>,
}

impl Waiter {
    pub(super) fn new(
        state: &HttpState,
        caller: &Caller,
        scope: &Scope,
        wait: WaitTime,
    ) -> Result<Self, Error> {
        let place = state.watchers.acquire(&caller.access)?;
        let opened = caller.open_session(scope.clone());
        Ok(Self {
            session: opened.map_err(Error::unavailable)?.0,
            wait: wait.get(),
            _place: place,
        })
    }

    pub(super) async fn wait(self, id: JobId) -> Result<JobInfo, JobError> {
        job_waits::ended_or_after(&self.session, id, self.wait).await
    }
}

pub(super) async fn show(
    State(state): State<HttpState>,
    Extension(connection): Extension<Arc<Connection>>,
    caller: Caller,
    Path(id): Path<JobId>,
    Query(ShowQuery { scope, wait }): Query<ShowQuery>,
) -> Result<Json<JobDetails>, Error> {
    let Some(wait) = wait else {
        let session = shared_session(&state, &caller, scope)?;
        return Ok(Json(session.jobs().get(id).await?.into()));
    };
    let waiter = Waiter::new(&state, &caller, &caller.publish_scope(scope)?, wait)?;
    let _open = connection.keep_open();
    Ok(Json(waiter.wait(id).await?.into()))
}

pub(super) async fn list(
    State(state): State<HttpState>,
    caller: Caller,
    Query(query): Query<ListQuery>,
) -> Result<Json<JobDetailsPage>, Error> {
    let session = shared_session(&state, &caller, query.scope)?;
    let filter = JobFilter {
        pattern: query.topic,
        state: query.state,
        after: query.after,
        limit: query.limit.map_or(JobFilter::default().limit, Count::get),
    };
    Ok(Json(session.jobs().list(filter).await?.into()))
}

pub(super) async fn topics(
    State(state): State<HttpState>,
    caller: Caller,
    Query(TopicsQuery { scope, topic }): Query<TopicsQuery>,
) -> Result<Json<JobTopicsAnswer>, Error> {
    let session = shared_session(&state, &caller, scope)?;
    Ok(Json(session.jobs().topics(topic).await?.into()))
}

pub(super) async fn cancel(
    State(state): State<HttpState>,
    caller: Caller,
    Path(id): Path<JobId>,
    Query(ScopeQuery { scope }): Query<ScopeQuery>,
) -> Result<Json<JobDetails>, Error> {
    let session = shared_session(&state, &caller, scope)?;
    Ok(Json(session.jobs().cancel(id).await?.into()))
}

pub(super) async fn retry(
    State(state): State<HttpState>,
    caller: Caller,
    Path(id): Path<JobId>,
    Query(ScopeQuery { scope }): Query<ScopeQuery>,
) -> Result<Json<JobDetails>, Error> {
    let session = shared_session(&state, &caller, scope)?;
    Ok(Json(session.jobs().retry(id).await?.into()))
}

pub(super) async fn delete(
    State(state): State<HttpState>,
    caller: Caller,
    Path(id): Path<JobId>,
    Query(DeleteQuery { scope }): Query<DeleteQuery>,
    _: NoBody,
) -> Result<Json<JobDetails>, Error> {
    let session = shared_session(&state, &caller, scope)?;
    Ok(Json(session.jobs().delete(id).await?.into()))
}

fn shared_session(
    state: &HttpState,
    caller: &Caller,
    scope: Option<Scope>,
) -> Result<Arc<Session>, Error> {
    let scope = caller.publish_scope(scope)?;
    Ok(state.publishers.session(caller, &scope)?)
}
