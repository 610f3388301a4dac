//! Collects the routes with their descriptions, so that the OpenAPI document shows what is served.
//! A route refuses the query parameters that its description does not name.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::extract::{Query, Request};
use axum::handler::Handler;
use axum::http::header::CONTENT_TYPE;
use axum::http::{Method, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, any, get, on};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use percent_encoding::percent_decode_str;
use serde_json::{Map, Value};

use super::error::Error;
use super::openapi;
use super::state::HttpState;
use crate::interface::route::Route;

#[derive(Default)]
pub(super) struct RouteTable {
    router: Router<HttpState>,
    described: Vec<Route>,
}

impl RouteTable {
    pub(super) fn add<T>(&mut self, route: Route, handler: impl Handler<T, HttpState>) {
        let method = route.method.parse::<Method>().ok();
        let filter = method.and_then(|method| method.try_into().ok());
        let filter = filter.expect("routes have standard methods");
        self.serve(route.path, on(filter, BoxedHandler::new(&route, handler)));
        self.describe(route);
    }

    /// Like [`add`](Self::add), but the handler also gets the requests with other methods.
    pub(super) fn add_for_any_method<T>(
        &mut self,
        route: Route,
        handler: impl Handler<T, HttpState>,
    ) {
        self.serve(route.path, any(BoxedHandler::new(&route, handler)));
        self.describe(route);
    }

    /// Serves a path that one [description](Self::describe) covers together with other paths or methods.
    pub(super) fn serve(&mut self, path: &str, methods: MethodRouter<HttpState>) {
        self.router = std::mem::take(&mut self.router).route(path, methods);
    }

    pub(super) fn describe(&mut self, route: Route) {
        self.described.push(route);
    }

    /// Adds the OpenAPI document, which is made when somebody first asks for it.
    pub(super) fn into_router(mut self) -> Router<HttpState> {
        let route = Route::new(
            "GET /v1/openapi.json",
            "node",
            "getOpenApi",
            "Get this document",
        )
        .answers(200, "The OpenAPI description of the node's HTTP routes.")
        .json::<Map<String, Value>>();
        self.describe(route.clone());
        let make = move || Bytes::from(openapi::text(&self.described));
        let document = Arc::new(LazyLock::new(make));
        let send = async move || {
            (
                [(CONTENT_TYPE, "application/json")],
                Bytes::clone(&document),
            )
        };
        self.router
            .route(route.path, get(BoxedHandler::new(&route, send)))
    }
}

/// A handler with its type erased. axum's generic services are compiled once for each type of handler, so
/// one type for all routes makes this crate much quicker to build.
#[derive(Clone)]
struct BoxedHandler(Arc<dyn Fn(Request, HttpState) -> BoxFuture<'static, Response> + Send + Sync>);

impl BoxedHandler {
    fn new<T>(route: &Route, handler: impl Handler<T, HttpState>) -> Self {
        let known = (!route.is_lenient).then(|| route.query_names());
        Self(Arc::new(move |request, state| {
            if let Some(known) = &known
                && let Err(refusal) = check_query(request.uri(), known)
            {
                return ready(refusal.into_response()).boxed();
            }
            handler.clone().call(request, state).boxed()
        }))
    }
}

fn check_query(uri: &Uri, known: &BTreeSet<String>) -> Result<(), Error> {
    // The parser would replace invalid bytes, so that different keys became equal.
    percent_decode_str(uri.query().unwrap_or_default())
        .decode_utf8()
        .map_err(|_| Error::bad_request("the query is not percent-encoded UTF-8"))?;
    let Query(given) = Query::<Vec<(String, String)>>::try_from_uri(uri)
        .map_err(|error| Error::bad_request(error.body_text()))?;
    let Some((name, _)) = given.iter().find(|(name, _)| !known.contains(name)) else {
        return Ok(());
    };
    let advice = match Vec::from_iter(known.iter().map(String::as_str)).join(", ") {
        names if names.is_empty() => "this route has none".to_owned(),
        names => format!("use {names}"),
    };
    Err(Error::bad_request(format!(
        "`{name:.80}` is not a parameter; {advice}"
    )))
}

impl Handler<(), HttpState> for BoxedHandler {
    type Future = BoxFuture<'static, Response>;

    fn call(self, request: Request, state: HttpState) -> Self::Future {
        (self.0)(request, state)
    }
}
