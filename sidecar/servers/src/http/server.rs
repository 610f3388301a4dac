use std::collections::BTreeMap;
use std::error::Error as _;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::http::header::CONNECTION;
use axum::http::{Method, Request, Response, StatusCode};
use axum::response::IntoResponse;
use futures::FutureExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use tidings::Node;
use tokio::net::TcpStream;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{sleep, timeout};
use tokio_util::task::task_tracker::TaskTrackerToken;
use tracing::{debug, info};

use super::browsers;
use super::error::Error;
use super::host_policy::HostPolicy;
use super::stall_timeout::StallTimeout;
use super::tokens::RequestToken;
use crate::auth::ClientOrigin;
use crate::drains::stream_drain::StreamDrain;
use crate::listeners::acceptor::Acceptor;

/// Serves the routes of `app` on all connections until the node stops.
///
/// There are `http_connections_max` slots, but at most one for eight files that the process may
/// open. No caller can keep others out. When all slots are taken, a new connection gets the slot of
/// the oldest one without a request that is being answered. An answer that [lives
/// long](LongLivedResponse) counts as being answered until its end.
pub(super) async fn run(node: Node, mut acceptor: Acceptor, app: Router, host_policy: HostPolicy) {
    let server = Arc::new(Server {
        node: node.clone(),
        app,
        host_policy,
        connections: Mutex::default(),
    });
    let refusals = Arc::new(Semaphore::new(CONCURRENT_REFUSALS_MAX));
    let mut number = 0;
    loop {
        let (stream, peer, slot) = acceptor.next().await;
        let slot = match slot {
            Some(slot) => Some(slot),
            None if server.end_oldest_idle() => {
                timeout(END_MAX, acceptor.slot()).await.ok().flatten()
            }
            None => None,
        };
        let Some(slot) = slot else {
            info!(%peer, "refused an HTTP connection: too many connections");
            let refusal = Arc::clone(&server).refuse(stream, peer);
            match Arc::clone(&refusals).try_acquire_owned() {
                Ok(permit) if !acceptor.is_out_of_files() => {
                    node.spawn(refusal.map(|()| drop(permit)));
                }
                _ => refusal.await,
            }
            continue;
        };
        number += 1;
        let connection = Arc::new(Connection::default());
        let shared = Arc::clone(&connection);
        server.connections.lock().insert(number, shared);
        let server = Arc::clone(&server);
        node.spawn(async move {
            server.serve(&server.app, stream, peer, &connection).await;
            server.connections.lock().remove(&number);
            drop(slot);
        });
    }
}

struct Server {
    node: Node,
    app: Router,
    host_policy: HostPolicy,
    /// The open connections, oldest first.
    connections: Mutex<BTreeMap<u64, Arc<Connection>>>,
}

/// The state of a connection that its server and the handlers of its requests share.
#[derive(Debug, Default)]
pub(super) struct Connection {
    /// Whether a request is being answered.
    is_answering: AtomicBool,
    /// Whether the present answer lasts as long as the caller wants.
    is_long_lived: AtomicBool,
    is_closed_by_caller: AtomicBool,
    is_lost: AtomicBool,
    demands_acknowledgements: Arc<AtomicBool>,
    /// Notified when another connection needs the slot.
    end: Notify,
    delays_drain: OnceLock<TaskTrackerToken>,
}

/// Marks an answer that has no end of its own. Its connection may exceed `AGE_MAX`.
#[derive(Debug, Clone, Copy)]
pub(super) struct LongLivedResponse;

impl Connection {
    /// Waits for the caller. No request counts as being answered
    /// meanwhile, so the connection may be closed for another one.
    pub(super) async fn wait_for_caller<T>(&self, caller: impl Future<Output = T>) -> T {
        self.is_answering.store(false, Relaxed);
        let done = caller.await;
        self.is_answering.store(true, Relaxed);
        done
    }

    /// Lets the answer take as long as it needs, and the connection exceed `AGE_MAX`.
    pub(super) fn keep_open(self: Arc<Self>) -> ConnectionGuard {
        self.is_long_lived.store(true, Relaxed);
        ConnectionGuard(self)
    }

    /// Makes a drain wait until the socket has taken the whole answer, which must close the connection.
    pub(super) fn delay_drain(&self, streams: &StreamDrain) {
        self.delays_drain.get_or_init(|| streams.track_connection());
    }

    /// Whether the caller has ended the connection. This is known before an unfinished answer is dropped.
    pub(super) fn is_closed_by_caller(&self) -> bool {
        self.is_closed_by_caller.load(Relaxed)
    }

    /// Ends the connection once the caller's machine has acknowledged nothing for [`STALL_MAX`]. Server-sent
    /// events have no pings that a caller answers, so only this reveals that its network is gone.
    pub(super) fn demand_acknowledgements(&self) {
        self.demands_acknowledgements.store(true, Relaxed);
    }

    /// Whether the connection has failed because the caller is stalled or unreachable. This is also
    /// known before an unfinished answer is dropped.
    pub(super) fn is_lost(&self) -> bool {
        self.is_lost.load(Relaxed)
    }

    /// Waits for this time, and then for the end of an answer that lives long.
    async fn expired_after(&self, time: Duration) {
        sleep(time).await;
        while self.is_long_lived.load(Relaxed) {
            sleep(AGE_CHECK).await;
        }
    }
}

/// Lets a connection exceed `AGE_MAX` until this is dropped. The body of an answer that [lives
/// long](LongLivedResponse) may hold it. After the drop, the connection is an ordinary one again.
#[derive(Debug)]
pub(super) struct ConnectionGuard(Arc<Connection>);

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.0.is_long_lived.store(false, Relaxed);
        self.0.is_answering.store(false, Relaxed);
    }
}

impl Server {
    /// Answers one request with status 503. It must read the request, because an `EventSource` needs another
    /// answer.
    async fn refuse(self: Arc<Self>, stream: TcpStream, peer: SocketAddr) {
        let refusal = async || {
            (
                [(CONNECTION, "close")],
                Error::unavailable("too many connections"),
            )
        };
        let app = Router::new().fallback(refusal);
        let _ = timeout(REFUSAL_MAX, self.serve(&app, stream, peer, &Arc::default())).await;
    }

    async fn serve(
        &self,
        app: &Router,
        stream: TcpStream,
        peer: SocketAddr,
        connection: &Arc<Connection>,
    ) {
        let origin = ClientOrigin::of_tcp(&stream, peer);
        let port = stream.local_addr().map_or(0, |local| local.port());
        let app = TowerToHyperService::new(app.clone());
        let service = service_fn(async |mut request: Request<Incoming>| {
            let reader = self.host_policy.reader(&request);
            if let Err(refusal) = self.host_policy.check(&request) {
                let mut answer = refusal.into_response();
                if let Some(origin) = reader {
                    browsers::share_with(origin, &mut answer);
                }
                return Ok::<Response<_>, !>(answer);
            }
            let wants_events = browsers::wants_events(&request);
            let token = RequestToken::attach(&mut request);
            let origin = origin.of_request(&request, port);
            let extensions = request.extensions_mut();
            extensions.insert(Arc::clone(connection));
            extensions.insert(origin);
            connection.is_answering.store(true, Relaxed);
            let mut answer = match reader.is_some() && request.method() == Method::OPTIONS {
                true => browsers::preflight(request.headers(), self.host_policy.admits_users()),
                false => {
                    let answering = app.call(request).map(|Ok(answer)| answer);
                    token.limit(&self.node, answering).await
                }
            };
            if wants_events && answer.status() == StatusCode::SERVICE_UNAVAILABLE {
                answer = browsers::try_later();
            }
            if let Some(origin) = reader {
                browsers::share_with(origin, &mut answer);
            }
            let is_long_lived = answer.extensions().get::<LongLivedResponse>().is_some();
            if is_long_lived {
                browsers::unbuffered(&mut answer);
            }
            connection.is_long_lived.store(is_long_lived, Relaxed);
            connection.is_answering.store(is_long_lived, Relaxed);
            Ok(answer)
        });
        let stream = StallTimeout::new(
            stream,
            STALL_MAX,
            Arc::clone(&connection.demands_acknowledgements),
        );
        let serving = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEADERS_MAX)
            .max_buf_size(BUFFER_BYTES_MAX)
            .serve_connection(TokioIo::new(stream), service)
            .with_upgrades();
        let mut serving = pin!(serving);
        let served = tokio::select! {
            served = serving.as_mut() => served,
            () = connection.end.notified() => return debug!("closed a connection to make room"),
            () = connection.expired_after(AGE_MAX) => {
                serving.as_mut().graceful_shutdown();
                tokio::select! {
                    served = serving.as_mut() => served,
                    // The last request may begin to live long only now, after its body.
                    () = connection.expired_after(ANSWER_MAX) => {
                        return debug!("an HTTP caller did not read its answer");
                    }
                }
            }
        };
        if let Err(error) = served {
            let is_closed = is_close(&error);
            connection.is_closed_by_caller.store(is_closed, Relaxed);
            connection.is_lost.store(!is_closed, Relaxed);
            debug!(%error, "an HTTP connection failed");
        }
    }

    /// Ends the oldest connection on which no request is
    /// being answered. Returns false if there is none.
    fn end_oldest_idle(&self) -> bool {
        let mut connections = self.connections.lock();
        let mut idle = connections.extract_if(.., |_, one| !one.is_answering.load(Relaxed));
        let oldest = idle.next();
        if let Some((_, oldest)) = &oldest {
            oldest.end.notify_one();
        }
        oldest.is_some()
    }
}

/// Tells a caller that has closed its connection from one that is stalled or unreachable.
fn is_close(error: &hyper::Error) -> bool {
    let cause = error.source().and_then(|cause| cause.downcast_ref());
    let kind = cause.map(io::Error::kind);
    error.is_incomplete_message()
        || matches!(
            kind,
            Some(ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)
        )
}

/// How long a caller may take for the head of a request, and pause between two requests.
const HEADERS_MAX: Duration = Duration::from_secs(10);
/// The maximum age of a connection. After it, the present answer is the last one.
const AGE_MAX: Duration = Duration::from_secs(60);
/// How often an older connection is checked for the end of a lasting answer.
const AGE_CHECK: Duration = Duration::from_secs(5);
/// How long the last answer may take, unless it lives long.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(30);
/// How long a connection may take to end when its slot is needed.
const END_MAX: Duration = Duration::from_secs(1);
/// How long a connection without a slot has for its request. After that, it is closed without an answer.
const REFUSAL_MAX: Duration = Duration::from_millis(100);
/// How many connections are refused in the background. A further one delays the next accept.
const CONCURRENT_REFUSALS_MAX: usize = 16;
/// How long a caller may read nothing of what is written to it.
const STALL_MAX: Duration = Duration::from_secs(30);
/// The maximum size of a request's head, in bytes.
const BUFFER_BYTES_MAX: usize = 32 << 10;
