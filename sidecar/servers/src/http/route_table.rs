//! Collects the routes with their descriptions, so that the OpenAPI document shows what is served.

use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::extract::Request;
use axum::handler::Handler;
use axum::http::Method;
use axum::http::header::CONTENT_TYPE;
use axum::response::Response;
use axum::routing::{MethodRouter, get, on};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use serde_json::{Map, Value};

use super::openapi;
use super::state::HttpState;
use crate::common::route::Route;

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
        self.serve(route.path, on(filter, BoxedHandler::new(handler)));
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
        let path = route.path;
        self.describe(route);
        let make = move || Bytes::from(openapi::text(&self.described));
        let document = Arc::new(LazyLock::new(make));
        let send = async move || {
            (
                [(CONTENT_TYPE, "application/json")],
                Bytes::clone(&document),
            )
        };
        self.router.route(path, get(send))
    }
}

/// A handler with its type erased. axum's generic services are compiled once for each type of handler, so
/// one type for all routes makes this crate much quicker to build.
#[derive(Clone)]
struct BoxedHandler(Arc<dyn Fn(Request, HttpState) -> BoxFuture<'static, Response> + Send + Sync>);

impl BoxedHandler {
    fn new<T>(handler: impl Handler<T, HttpState>) -> Self {
        Self(Arc::new(move |request, state| {
            handler.clone().call(request, state).boxed()
        }))
    }
}

impl Handler<(), HttpState> for BoxedHandler {
    type Future = BoxFuture<'static, Response>;

    fn call(self, request: Request, state: HttpState) -> Self::Future {
        (self.0)(request, state)
    }
}
