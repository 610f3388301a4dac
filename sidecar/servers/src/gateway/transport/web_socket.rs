use axum::http::header::{CONNECTION, ORIGIN, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY};
use axum::http::{HeaderValue, Request, Response, StatusCode};
use bytes::Bytes;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::either::Either;
use tracing::{debug, warn};
use tungstenite::handshake::derive_accept_key;
use tungstenite::handshake::server::create_response_with_body;

use super::peer::Peer;
use super::stream::TcpConnection;
use super::tls::Tls;
use crate::callers::web_origin::is_from;
use crate::gateway::config::GatewayConfig;
use crate::gateway::protocol::output::Output;

/// A connection that has completed the WebSocket handshake.
#[derive(Debug)]
pub(crate) struct WebSocket {
    pub(crate) connection: TcpConnection,
    /// Bytes after the handshake that were read together with it.
    pub(crate) early: Bytes,
}

/// An accepted request to switch to WebSocket.
#[derive(Debug)]
pub(crate) struct Upgrade {
    /// The response for the client.
    pub(crate) response: Response<()>,
    /// The connection, available once the response is sent.
    pub(crate) connection: OnUpgrade,
}

impl WebSocket {
    pub(crate) fn plain(stream: TcpStream, early: Bytes) -> Self {
        Self {
            connection: Either::Left(stream),
            early,
        }
    }

    /// Returns the TCP connection below TLS.
    pub(crate) fn tcp(&self) -> &TcpStream {
        match &self.connection {
            Either::Left(stream) => stream,
            Either::Right(stream) => stream.get_ref().0,
        }
    }
}

impl Upgrade {
    /// Accepts a request that comes from an allowed origin, or not from a web page. An error has
    /// the status of the response and says what is wrong.
    pub(crate) fn new<B>(
        request: &mut Request<B>,
        config: &GatewayConfig,
    ) -> Result<Self, (StatusCode, &'static str)> {
        if !is_from(request.headers(), &config.origins, &config.identities) {
            let problem = "pages of this origin may not connect; `gateway.origins` lists those that may, and `*` there needs identities";
            // Log the reason, because browsers do not tell a page why its WebSocket was refused.
            let origin = request.headers().get(ORIGIN).map(HeaderValue::to_str);
            let origin = origin.and_then(Result::ok).unwrap_or_default();
            warn!("refused a WebSocket from {origin:.300}: {problem}");
            return Err((StatusCode::FORBIDDEN, problem));
        }

        let problem = "this path serves only WebSocket version 13";
        let response = response_to(request).ok_or((StatusCode::BAD_REQUEST, problem))?;
        Ok(Self {
            response,
            connection: hyper::upgrade::on(request),
        })
    }
}

/// Answers a handshake whose key may have any length, as the keys of handwritten clients do. tungstenite accepts only
/// 16 bytes, so it checks the request with a placeholder, and we derive the answer from the real key.
fn response_to<B>(request: &mut Request<B>) -> Option<Response<()>> {
    let valid = HeaderValue::from_static("AAAAAAAAAAAAAAAAAAAAAA==");
    let key = request.headers_mut().insert(SEC_WEBSOCKET_KEY, valid)?;
    let mut response = create_response_with_body(request, || ()).ok()?;
    let accept = derive_accept_key(key.as_bytes()).try_into().ok()?;
    response.headers_mut().insert(SEC_WEBSOCKET_ACCEPT, accept);
    Some(response)
}

/// Does the handshakes of TLS, if it is served, and of WebSocket, under any path.
/// Returns `None` if one fails.
pub(crate) async fn accept(
    config: &GatewayConfig,
    tls: Option<&Tls>,
    stream: TcpStream,
    peer: &mut Peer,
) -> Option<WebSocket> {
    let port = stream.local_addr().ok()?.port();
    let connection: TcpConnection = match tls {
        None => Either::Left(stream),
        Some(tls) => tls.secure(stream, &mut Output::default(), peer).await?,
    };
    let granted = Mutex::new(None);
    let service = service_fn(async |mut request: Request<Incoming>| {
        let upgrade = Upgrade::new(&mut request, config);
        Ok::<_, !>(match upgrade {
            Ok(upgrade) => {
                let origin = peer.origin.of_request(&request, port);
                *granted.lock() = Some((upgrade.connection, origin));
                upgrade.response.map(|()| String::new())
            }
            Err((status, problem)) => {
                let mut response = Response::new(format!("{problem}\n"));
                *response.status_mut() = status;
                let close = HeaderValue::from_static("close");
                response.headers_mut().insert(CONNECTION, close);
                response
            }
        })
    });
    let serving = http1::Builder::new()
        .timer(TokioTimer::new())
        .max_buf_size(REQUEST_BYTES_MAX)
        .serve_connection(TokioIo::new(connection), service)
        .with_upgrades();
    match timeout(config.connect_timeout.get(), serving).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => debug!(%error, "a WebSocket request failed"),
        Err(_) => debug!("a WebSocket request timed out"),
    }
    let (upgrading, origin) = granted.into_inner()?;
    peer.origin = origin;
    let upgraded: Upgraded = upgrading.await.ok()?;
    let parts = upgraded.downcast::<TokioIo<TcpConnection>>().ok()?;
    Some(WebSocket {
        connection: parts.io.into_inner(),
        early: parts.read_buf,
    })
}

/// The maximum size of a request's head, in bytes.
const REQUEST_BYTES_MAX: usize = 16 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    fn upgrade(
        headers: &[(&'static str, &'static str)],
    ) -> Result<Upgrade, (StatusCode, &'static str)> {
        let mut request = Request::builder().uri("/nats");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let config = GatewayConfig {
            origins: vec!["https://app.example".to_owned()],
            ..GatewayConfig::default()
        };
        Upgrade::new(&mut request.body(()).unwrap(), &config)
    }

    const HANDSHAKE: [(&str, &str); 4] = [
        ("connection", "keep-alive, Upgrade"),
        ("upgrade", "websocket"),
        ("sec-websocket-version", "13"),
        ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
    ];

    #[test]
    fn a_handshake_is_answered_as_the_standard_says_and_offers_nothing_else() {
        let mut headers = HANDSHAKE.to_vec();
        headers.push(("sec-websocket-extensions", "permessage-deflate"));
        headers.push(("sec-websocket-protocol", "nats"));
        let response = upgrade(&headers).unwrap().response;
        assert_eq!(response.status(), 101);
        let accept = &response.headers()["sec-websocket-accept"];
        assert_eq!(accept, "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
        assert_eq!(response.headers().len(), 3, "{response:?}");
    }

    #[test]
    fn key_may_have_any_length() {
        let mut headers = HANDSHAKE;
        headers[3].1 = "SGVsbG8sIHdvcmxkIQ==";
        let response = upgrade(&headers).unwrap().response;
        let accept = &response.headers()["sec-websocket-accept"];
        assert_eq!(accept, "qGEgH3En71di5rrssAZTmtRTyFk=");
    }

    #[test]
    fn malformed_handshake_is_refused() {
        for missing in 0..HANDSHAKE.len() {
            let mut headers = HANDSHAKE.to_vec();
            headers.remove(missing);
            assert_eq!(upgrade(&headers).unwrap_err().0, 400);
        }
    }

    #[test]
    fn a_page_connects_only_from_an_origin_that_was_named() {
        let from = |origins: &[&'static str]| {
            let mut headers = HANDSHAKE.to_vec();
            headers.extend(origins.iter().map(|origin| ("origin", *origin)));
            upgrade(&headers).map_or_else(|(status, _)| status.as_u16(), |_| 101)
        };
        assert_eq!(from(&[]), 101);
        assert_eq!(from(&["https://APP.example"]), 101);
        for refused in [
            "https://evil.example",
            "http://app.example",
            "https://app.example:444",
            "https://app.example.evil.example",
            "null",
            "",
        ] {
            assert_eq!(from(&[refused]), 403, "{refused}");
        }
        assert_eq!(from(&["https://app.example", "https://evil.example"]), 403);
    }
}
