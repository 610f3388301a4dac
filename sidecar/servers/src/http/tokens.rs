//! Signed tokens over HTTP: takes them out of URLs, and ends a response when its token no longer counts.
//!
//! This wraps all routes, so no handler needs to know about expiry.

use std::sync::Arc;

use axum::body::{Body, HttpBody};
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{HeaderValue, Request, StatusCode};
use axum::response::{IntoResponse, Response};
use futures::StreamExt;
use futures::stream::unfold;
use itertools::Itertools;
use percent_encoding::percent_decode_str;
use serde_json::json;
use tidings::Node;
use tokio::sync::SetOnce;
use tokio::time::sleep;

use super::error::{Error, TOKEN_REFUSED};
use crate::auth::{AcceptedToken, CHECK_INTERVAL, TokenError};
use crate::callers::name_hint::name_hint;

/// The signed token of a request, if it has one.
#[derive(Default)]
pub(super) struct RequestToken {
    pub(super) from_url: Option<String>,
    /// Set when the caller is authenticated.
    pub(super) accepted: SetOnce<AcceptedToken>,
}

impl RequestToken {
    /// Moves the token from the URL into the request's extensions, so that no link, error or log can repeat it.
    pub(super) fn attach<B>(request: &mut Request<B>) -> Arc<Self> {
        let token = Arc::new(Self {
            from_url: take_from_url(request),
            ..Self::default()
        });
        request.extensions_mut().insert(Arc::clone(&token));
        token
    }

    /// Waits for the response, and lets neither the wait nor the body outlast the token.
    pub(super) async fn limit(
        &self,
        node: &Node,
        answering: impl Future<Output = Response>,
    ) -> Response {
        let ending = async { ended(self.accepted.wait().await, node).await };
        let mut response = tokio::select! {
            biased;
            response = answering => response,
            cause = ending => return Error::from(cause).into_response(),
        };
        let Some(token) = self.accepted.get() else {
            return response;
        };
        // The handler may have failed because the end of the login has closed its session.
        if let Some(cause) = token
            .login
            .ended()
            .filter(|_| !response.status().is_success())
        {
            return Error::from(cause).into_response();
        }
        if let Some(denial) = response.extensions_mut().remove::<Error>()
            && let Some(hint) = name_hint(&token.login.access)
        {
            response = denial.with_hint(&hint).into_response();
        }
        // Without an `Authorization` header, a proxy would take the response for a public one.
        let headers = response.headers_mut();
        headers
            .entry(CACHE_CONTROL)
            .or_insert(HeaderValue::from_static("no-store"));
        match response.body().size_hint().exact() {
            Some(_) => response,
            None => limit_body(response, token.clone(), node.clone()),
        }
    }
}

fn take_from_url<B>(request: &mut Request<B>) -> Option<String> {
    const PARAMETER: &str = "access_token=";
    let parameters = request.uri().query()?.split('&');
    let token = parameters
        .clone()
        .find_map(|pair| pair.strip_prefix(PARAMETER))?;
    let token = percent_decode_str(token).decode_utf8_lossy().into_owned();
    let mut others = parameters.filter(|pair| !pair.starts_with(PARAMETER));
    let url = format!("{}?{}", request.uri().path(), others.join("&"));
    *request.uri_mut() = url.parse().ok()?;
    Some(token)
}

/// Ends server-sent events with a last event. Any other body breaks off, so that it cannot look complete.
fn limit_body(response: Response, token: AcceptedToken, node: Node) -> Response {
    let kind = response.headers().get(CONTENT_TYPE);
    let has_events = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/event-stream"));
    response.map(|body| {
        let state = Some((body.into_data_stream(), token, node));
        Body::from_stream(unfold(state, move |state| async move {
            let (mut body, token, node) = state?;
            let cause = tokio::select! {
                cause = ended(&token, &node) => cause,
                next = body.next() => match token.problem(node.unix_time()) {
                    Some(cause) => cause,
                    None => return Some((next?, Some((body, token, node)))),
                },
            };
            let data = json!({ "error": cause.to_string() });
            let last = match has_events {
                true => Ok(format!("event: unauthorized\ndata: {data}\n\n").into()),
                false => Err(axum::Error::new(cause)),
            };
            Some((last, None))
        }))
    })
}

async fn ended(token: &AcceptedToken, node: &Node) -> TokenError {
    loop {
        sleep(CHECK_INTERVAL).await;
        if let Some(cause) = token.problem(node.unix_time()) {
            return cause;
        }
    }
}

impl From<TokenError> for Error {
    fn from(cause: TokenError) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, cause).with_code(TOKEN_REFUSED)
    }
}
