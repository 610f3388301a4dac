use std::sync::Arc;
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tidings::Scope;
use tidings::access::Operation;
use tokio::time::timeout;

use super::error::{Error, TOKEN_REFUSED};
use super::server::Connection;
use super::state::HttpState;
use super::tokens::RequestToken;
use crate::auth::{ClientCredentials, ClientOrigin, LoginKind, NotAuthenticated};
use crate::callers::caller::Caller;

/// Authenticates the caller, and checks that it may begin the operation of the route.
impl FromRequestParts<HttpState> for Caller {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, state: &HttpState) -> Result<Self, Error> {
        let mut decoded = String::new();
        let token = parts.extensions.get::<Arc<RequestToken>>();
        let in_url = token.and_then(|token| token.from_url.as_deref());
        // The token of a configured identity never expires, so it does not belong in a URL.
        let from_url =
            in_url.filter(|token| parts.method.is_safe() && state.identities.is_signed(token));
        let claim = match (from_url, parts.headers.get(AUTHORIZATION)) {
            // The URL wins, because a browser may add a password that it has remembered.
            (Some(token), _) => ClientCredentials::Token(token),
            (None, Some(header)) => credentials(header, &mut decoded),
            (None, None) => ClientCredentials::Nothing,
        };
        let connection = parts.extensions.get::<Arc<Connection>>();
        let origin = parts.extensions.get::<ClientOrigin>();
        let (Some(connection), Some(&origin)) = (connection, origin) else {
            return Err(unauthorized());
        };
        // While the caller waits, its connection may be closed for another one.
        let admitting =
            state
                .identities
                .admit(claim, origin, LoginKind::Request, state.node.unix_time());
        let admitting = connection.wait_for_caller(timeout(ADMIT_MAX, admitting));
        let admitted = admitting
            .await
            .unwrap_or(Err(NotAuthenticated::Credentials));
        let is_bearer = matches!(claim, ClientCredentials::Token(_));
        let admitted = admitted.map_err(|error| match error {
            // A page that has no token yet sends a value such as `undefined`. Report a refused
            // token instead of asking for a password, which the page's user does not have.
            NotAuthenticated::Credentials if in_url.is_some() => {
                let problem = "`access_token` needs a GET request, and a JWT that a key of this node has signed";
                Error::new(StatusCode::UNAUTHORIZED, problem).with_code(TOKEN_REFUSED)
            }
            NotAuthenticated::Credentials if is_bearer && state.identities.has_token_keys() => {
                unauthorized().with_code(TOKEN_REFUSED)
            }
            error => error.into(),
        })?;
        if let Some((token, accepted)) = token.zip(admitted.token.clone()) {
            // A route that authenticates twice gets the same login.
            let _ = token.accepted.set(accepted);
        }
        let operation = Operation::of_route(parts.method.as_str(), parts.uri.path());
        let operation =
            operation.ok_or_else(|| Error::new(StatusCode::NOT_FOUND, "unknown path"))?;
        state.node.may_begin(&admitted.access, operation)?;
        Ok(Self {
            home: match admitted.is_open_access {
                true => Scope::default(),
                false => admitted.scope.unwrap_or_else(|| state.scope.clone()),
            },
            access: admitted.access,
            token: admitted.token,
            is_open_access: admitted.is_open_access,
            node: state.node.clone(),
            publishers: Arc::clone(&state.publishers),
            long_requests: state.watchers.clone(),
            long_answers: state.builder.clone(),
        })
    }
}

/// Reads the credentials in a header. `decoded` keeps a
/// name and its password, which the header has in base 64.
fn credentials<'a>(header: &'a HeaderValue, decoded: &'a mut String) -> ClientCredentials<'a> {
    let text = header.to_str().unwrap_or_default();
    let (scheme, credentials) = text.split_once(' ').unwrap_or_default();
    let credentials = credentials.trim();
    if scheme.eq_ignore_ascii_case("bearer") {
        return ClientCredentials::Token(credentials);
    }
    if scheme.eq_ignore_ascii_case("basic") {
        let bytes = STANDARD.decode(credentials).unwrap_or_default();
        *decoded = String::from_utf8(bytes).unwrap_or_default();
    }
    match decoded.split_once(':') {
        Some((user, password)) => ClientCredentials::Password { user, password },
        None => ClientCredentials::Unknown,
    }
}

fn unauthorized() -> Error {
    let problem = "the credentials match no identity: send a name with its password, or a token";
    Error::new(StatusCode::UNAUTHORIZED, problem)
}

impl From<NotAuthenticated> for Error {
    fn from(error: NotAuthenticated) -> Self {
        match error {
            NotAuthenticated::Credentials => unauthorized(),
            NotAuthenticated::NotAdmitted(refusal) => Self::new(StatusCode::FORBIDDEN, refusal),
            NotAuthenticated::NoPolicy | NotAuthenticated::NoKeySet => Self::unavailable(error),
            NotAuthenticated::Token(cause) => cause.into(),
        }
    }
}

/// How long authentication may take.
const ADMIT_MAX: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_caller_authenticates_by_password_or_token() {
        let check = |text: &'static str, expected: ClientCredentials<'_>| {
            let header = HeaderValue::from_static(text);
            assert_eq!(credentials(&header, &mut String::new()), expected, "{text}");
        };
        let password = ClientCredentials::Password {
            user: "Aladdin",
            password: "open:sesame",
        };
        check("Basic QWxhZGRpbjpvcGVuOnNlc2FtZQ==", password);
        check("basic QWxhZGRpbjpvcGVuOnNlc2FtZQ==", password);
        check("Bearer t0ken", ClientCredentials::Token("t0ken"));
        for unknown in [
            "",
            "Basic",
            "Basic ?",
            "Basic QWxhZGRpbg==",
            "Digest QTpi",
            "t0ken",
        ] {
            check(unknown, ClientCredentials::Unknown);
        }
    }
}
