//! Serves each [operation](crate::operations) that has a route.

use std::sync::Arc;

use axum::Extension;
use axum::body::{Body, to_bytes};
use axum::extract::FromRequestParts;
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use serde_json::{Map, Value};
use tidings::jobs::JobError;
use tokio::sync::oneshot;

use crate::callers::caller::Caller;
use crate::http::error::Error;
use crate::http::extract::{Path, Query};
use crate::http::route_table::RouteTable;
use crate::http::server::Connection;
use crate::http::state::HttpState;
use crate::operations::DEFINITIONS;
use crate::operations::context::Context;
use crate::operations::definition::{Arguments, Definition, Effort, Started};

/// An authenticated request for an operation, whose parameters are still texts.
pub(super) struct Invocation {
    pub(super) context: Context,
    path: Vec<(String, String)>,
    query: Vec<(String, String)>,
}

pub(super) fn add_routes(table: &mut RouteTable) {
    for definition in DEFINITIONS.iter() {
        if let Some(route) = definition.route.clone() {
            table.add(route, move |connection, invocation, body| {
                serve(definition, connection, invocation, body)
            });
        }
    }
}

async fn serve(
    definition: &Definition,
    Extension(connection): Extension<Arc<Connection>>,
    invocation: Invocation,
    body: Body,
) -> Result<Response, Error> {
    if definition.is_strict {
        let problem = "this request takes no body; put its parameters into the URL";
        to_bytes(body, 0)
            .await
            .map_err(|_| Error::bad_request(problem))?;
    } else {
        // An unread body ends the connection. hyper says so in the answer only if it knows in time.
        drop(body);
    }
    let arguments = invocation.arguments(&definition.parameters)?;
    let node = invocation.context.node.clone();
    let Started { effort, answer } = definition.start(arguments, invocation.context)?;
    let takes_long = !matches!(effort, Effort::Brief | Effort::LongAnswer);
    let _open = takes_long.then(|| connection.keep_open());
    let json = if effort == Effort::BulkChange {
        // The change has a task of its own, so that it goes on if the caller or a proxy gives up.
        let (sender, answered) = oneshot::channel();
        node.spawn(async move { _ = sender.send(answer.await) });
        answered.await.map_err(|_| JobError::Ended)??
    } else {
        answer.await?
    };
    Ok(json_response(json))
}

pub(super) fn json_response(json: String) -> Response {
    ([(CONTENT_TYPE, "application/json")], json).into_response()
}

impl FromRequestParts<HttpState> for Invocation {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, state: &HttpState) -> Result<Self, Error> {
        let caller = Caller::from_request_parts(parts, state).await?;
        let mut context = Context::of_caller(&caller);
        context.spans_scopes = true;
        Ok(Self {
            context,
            path: Path::from_request_parts(parts, state).await?.0,
            query: Query::from_request_parts(parts, state).await?.0,
        })
    }
}

impl Invocation {
    /// Converts the parameters by these schemas. The route table has refused unknown ones.
    pub(super) fn arguments(&self, schemas: &Map<String, Value>) -> Result<Arguments, Error> {
        let mut arguments = Arguments::new();
        for (name, text) in self.path.iter().chain(&self.query) {
            if arguments
                .insert(name.clone(), typed(text, &schemas[name]))
                .is_some()
            {
                return Err(Error::bad_request(format!(
                    "{name}: give this parameter only once"
                )));
            }
        }
        Ok(arguments)
    }
}

/// Converts a text to the type of its schema. If that fails, the request's parser names the problem.
fn typed(text: &str, schema: &Value) -> Value {
    // An optional parameter has a list of types, which ends with null.
    let value = match schema["type"].as_str().or(schema["type"][0].as_str()) {
        Some("integer") => text.parse::<u64>().ok().map(Value::from),
        Some("boolean") => text.parse::<bool>().ok().map(Value::from),
        _ => None,
    };
    value.unwrap_or_else(|| text.into())
}
