//! Extractors that refuse a request with an [`Error`], so that every refusal is JSON.
//!
//! They are not generic over the state, because the compiler would prove at every use that the whole node is `Send`.

use axum::body::Bytes;
use axum::extract::{self, FromRequest, FromRequestParts, Request};
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::error::Error;
use super::state::HttpState;

/// The parameter in the path of a request.
pub(super) struct Path<T>(pub(super) T);

impl<T: DeserializeOwned + Send> FromRequestParts<HttpState> for Path<T> {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _: &HttpState) -> Result<Self, Error> {
        let path = extract::Path::from_request_parts(parts, &()).await;
        Ok(Self(path.map_err(|e| Error::bad_request(e.body_text()))?.0))
    }
}

/// The query of a request.
pub(super) struct Query<T>(pub(super) T);

impl<T: DeserializeOwned> FromRequestParts<HttpState> for Query<T> {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _: &HttpState) -> Result<Self, Error> {
        let query = extract::Query::try_from_uri(&parts.uri);
        Ok(Self(
            query.map_err(|e| Error::bad_request(e.body_text()))?.0,
        ))
    }
}

/// The JSON object in the body of a request. A byte-order mark in front of it is ignored, because
/// editors save one. An error names the field.
pub(super) struct JsonBody<T>(pub(super) T);

impl<T: DeserializeOwned> FromRequest<HttpState> for JsonBody<T> {
    type Rejection = Error;

    async fn from_request(request: Request, _: &HttpState) -> Result<Self, Error> {
        if !is_json(request.headers()) {
            let problem = "the body must be JSON, with the header `Content-Type: application/json`";
            return Err(Error::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, problem));
        }
        let body = Bytes::from_request(request, &()).await;
        let body = body.map_err(|error| Error::new(error.status(), error.body_text()))?;
        parse(&body).map(Self)
    }
}

fn is_json(headers: &HeaderMap) -> bool {
    let content_type = headers.get(CONTENT_TYPE);
    let content_type = content_type.and_then(|value| value.to_str().ok());
    let media_type = content_type.and_then(|text| text.split(';').next());
    let media_type = media_type.unwrap_or_default().trim().to_ascii_lowercase();
    let subtype = media_type.strip_prefix("application/");
    subtype.is_some_and(|subtype| subtype == "json" || subtype.ends_with("+json"))
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Error> {
    let text = match body {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [b'{', 0, ..] | [0, b'{', ..] => {
            return Err(Error::bad_request("the body is UTF-16: send it as UTF-8"));
        }
        _ => without_byte_order_mark(body),
    };
    let Ok(text) = str::from_utf8(text) else {
        return Err(Error::bad_request("the body is not UTF-8"));
    };
    let json: Value = serde_json::from_str(text)
        .map_err(|error| Error::bad_request(format!("the body is not JSON: {error}")))?;
    let refuse = |problem| Error::new(StatusCode::UNPROCESSABLE_ENTITY, problem);
    if !json.is_object() {
        return Err(refuse("the body must be an object of JSON".to_owned()));
    }
    serde_path_to_error::deserialize(json).map_err(|error| refuse(error.to_string()))
}

/// Returns a text without the mark that some editors save in front of it.
pub(super) fn without_byte_order_mark(text: &[u8]) -> &[u8] {
    text.trim_prefix(b"\xef\xbb\xbf")
}
