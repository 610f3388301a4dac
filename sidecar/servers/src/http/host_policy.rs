use std::net::IpAddr;

use axum::http::header::{ACCEPT_LANGUAGE, AUTHORIZATION, HOST, ORIGIN};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, Request, StatusCode, Uri};
use tidings::access::Operation;
use tracing::warn;

use super::config::HttpConfig;
use super::error::{Error, TOKEN_REFUSED};
use crate::auth::Identities;
use crate::callers::web_origin::{WebOrigin, has_host, host_form, is_from};

/// The host names under which the node answers.
///
/// A foreign web page can read the node's answers if it makes its own host name resolve to the node
/// (DNS rebinding). So the node answers browsers only under names
/// that no stranger controls. It answers pages of other sites only if the settings name their
/// origins. Such a page may change something only with a signed token. The node's own page may change jobs.
#[derive(Debug, Clone)]
pub(super) struct HostPolicy {
    /// The names that no stranger controls, besides `localhost` and IP addresses.
    names: Vec<String>,
    is_loopback: bool,
    /// Whether programs are checked like browsers. On loopback they always are.
    is_strict: bool,
    /// The origins of the pages that may read.
    readers: Vec<String>,
    identities: Identities,
}

impl HostPolicy {
    /// Creates the check for a listener on this address.
    pub(super) fn new(listener: Option<IpAddr>, config: &HttpConfig, readers: Vec<String>) -> Self {
        Self {
            names: config.http_hosts.clone(),
            is_loopback: listener.is_none_or(|addr| addr.to_canonical().is_loopback()),
            is_strict: config.http_strict_hosts,
            readers,
            identities: config.identities.clone(),
        }
    }

    /// Returns the origin of the page that has sent a request, if it may read the answer.
    pub(super) fn reader<B>(&self, request: &Request<B>) -> Option<HeaderValue> {
        let origin = request.headers().get(ORIGIN)?;
        let is_reader = is_from(request.headers(), &self.readers, &self.identities);
        is_reader.then(|| origin.clone())
    }

    /// Whether a page that may read has sent the request, and has a signed token for any change.
    fn is_allowed_page<B>(&self, request: &Request<B>) -> bool {
        // Unlike a password, a browser never adds such a token by itself. The route verifies it.
        let is_signed = |token| self.identities.is_signed(token);
        self.reader(request).is_some()
            && (request.method().is_safe() || bearer(request.headers()).is_some_and(is_signed))
    }

    /// Refuses a page's request with status 403, or with 401 if only its token is the cause.
    fn refuse_page<B>(&self, request: &Request<B>, problem: &str) -> Error {
        let has_token = bearer(request.headers()).is_some();
        if has_token && self.admits_users() && self.reader(request).is_some() {
            let problem = "a web page needs a JWT that a key of this node has signed";
            return Error::new(StatusCode::UNAUTHORIZED, problem).with_code(TOKEN_REFUSED);
        }
        Error::new(StatusCode::FORBIDDEN, problem)
    }

    pub(super) fn admits_users(&self) -> bool {
        self.identities.has_token_keys()
    }

    /// Checks whether a request may be answered.
    pub(super) fn check<B>(&self, request: &Request<B>) -> Result<(), Error> {
        let mut sites = request.headers().get_all("sec-fetch-site").iter();
        // The gateway decides which pages its clients may connect from.
        let is_client = request.uri().path() == CLIENTS_PATH;
        let is_welcome = is_client || is_link_to_the_page(request) || self.is_allowed_page(request);
        if !is_welcome && sites.any(|site| site == "cross-site") {
            let problem = "pages of other sites may not send requests to this node; `gateway.origins` lets them read";
            return Err(self.refuse_page(request, problem));
        }
        let below_mcp = request.uri().path().strip_prefix(MCP_PATH);
        let is_mcp = below_mcp.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
        let is_change = !request.method().is_safe() && is_of_a_page(request.headers(), is_mcp);
        if is_change && is_job_button(request) {
            // A foreign page is of the node's origin if its own name resolves to the node. It has no
            // credentials, though.
            if self.unknown_host(request).is_some() && !self.identities.requires_credentials() {
                let problem = "the dashboard may change jobs only if `http_hosts` lists its host name, or the node requires credentials";
                return Err(Error::new(StatusCode::FORBIDDEN, problem));
            }
        } else if is_change && !self.is_allowed_page(request) {
            let problem = "web pages may not change anything on this node";
            return Err(self.refuse_page(request, problem));
        }
        let unknown = self.unknown_host(request);
        let is_checked = || self.is_loopback || !self.is_safe_on_a_network(request);
        let Some(host) = unknown.filter(|_| is_checked()) else {
            return Ok(());
        };
        let problem = format!(
            "this node does not answer to the host name {host:?}; if that is your name for the node or for \
             its proxy, add it to `http_hosts`, where `*` needs identities"
        );
        // Log the reason, because browsers do not tell a page why its WebSocket was refused. The
        // log limits repeated lines.
        warn!("refused a request with status 421: {problem}");
        Err(Error::new(StatusCode::MISDIRECTED_REQUEST, problem))
    }

    /// Whether a request for an unlisted name cannot give a foreign page any data. On a network, programs
    /// use all kinds of names for a node.
    fn is_safe_on_a_network<B>(&self, request: &Request<B>) -> bool {
        let is_private =
            |host: Option<Authority>| host.is_some_and(|host| is_private_name(host.host()));
        let operation = Operation::of_route(request.method().as_str(), request.uri().path());
        self.identities.requires_credentials()
            || operation.is_some_and(|operation| operation.is_public)
            || self.is_allowed_page(request)
            || hosts(request.uri(), request.headers()).all(is_private)
            || !self.is_strict && !may_be_a_browser(request.headers())
    }

    /// Returns a host in the request that a stranger may control, cut to the length of a valid name.
    fn unknown_host<B>(&self, request: &Request<B>) -> Option<String> {
        let is_known = |host: &str| {
            host == "localhost"
                || host.parse::<IpAddr>().is_ok()
                || has_host(&self.names, host, &self.identities)
        };
        let mut names = hosts(request.uri(), request.headers())
            .map(|host| host.map(|host| host_form(host.host())));
        let unknown = names.find(|name| !name.as_deref().is_some_and(is_known))?;
        Some(unknown.unwrap_or_default().chars().take(253).collect())
    }
}

/// The path at which clients of the gateway connect.
pub(super) const CLIENTS_PATH: &str = "/nats";

/// The path of the MCP server.
pub(super) const MCP_PATH: &str = "/mcp";

/// The path of the node's own page.
pub(super) const PAGE_PATH: &str = "/";

/// The header that the node's own page adds to its changes.
pub(super) const PAGE_HEADER: &str = "tidings-page";

/// Returns the bearer token of a request, which may be empty.
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let header = headers.get(AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = header.split_once(' ').unwrap_or((header, ""));
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Whether a user follows a link to the node's page. The linking site cannot read the answer.
fn is_link_to_the_page<B>(request: &Request<B>) -> bool {
    let destination = request.headers().get("sec-fetch-dest");
    request.uri().path() == PAGE_PATH && destination.is_some_and(|to| to == "document")
}

/// Whether a page of the node's own origin runs, cancels, retries or deletes jobs.
///
/// Browsers omit `Sec-Fetch-Site` over plain HTTP to another machine, so the proof is the header
/// [`PAGE_HEADER`]. A page of another origin can add it only with the node's permission, which the
/// node never gives.
fn is_job_button<B>(request: &Request<B>) -> bool {
    let job_path = request.uri().path().strip_prefix("/v1/jobs/");
    let mut sites = request.headers().get_all("sec-fetch-site").iter();
    let action = job_path.and_then(|path| path.rsplit('/').next());
    matches!(action, Some("run" | "cancel" | "retry" | "delete"))
        && request.headers().contains_key(PAGE_HEADER)
        && sites.all(|site| site == "same-origin")
}

/// Whether a web page of any site sent the request.
///
/// Programs that speak MCP may also name this machine as their origin. A page of this machine
/// differs from them: browsers add `Sec-Fetch-Site`, and ask for permission before such a request.
fn is_of_a_page(headers: &HeaderMap, is_mcp: bool) -> bool {
    let mut sites = headers.get_all("sec-fetch-site").iter();
    let mut origins = headers.get_all(ORIGIN).iter();
    let is_foreign = |origin: &HeaderValue| !(is_mcp && is_local(origin));
    origins.any(is_foreign) || sites.any(|site| site != "none")
}

/// Whether a request has the marks of a browser. A page can change `Accept-Language`, but cannot omit it.
fn may_be_a_browser(headers: &HeaderMap) -> bool {
    // Node.js sends the language too. Browsers send both of these headers or neither, and no page can set them.
    let is_node_js =
        headers.contains_key("sec-fetch-mode") && !headers.contains_key("sec-fetch-site");
    headers.contains_key(ACCEPT_LANGUAGE) && !is_node_js
}

/// Whether nobody can register this name in the public DNS.
fn is_private_name(host: &str) -> bool {
    const SUFFIXES: [&str; 6] = [
        ".localhost",
        ".local",
        ".internal",
        ".home.arpa",
        ".lan",
        ".svc",
    ];
    let host = host_form(host);
    !host.contains('.') || SUFFIXES.iter().any(|suffix| host.ends_with(suffix))
}

fn is_local(origin: &HeaderValue) -> bool {
    let origin = origin.to_str().ok().and_then(WebOrigin::parse);
    origin.is_some_and(|origin| origin.is_local())
}

/// Returns all hosts that a request names. An invalid one is `None`.
fn hosts<'a>(uri: &'a Uri, headers: &'a HeaderMap) -> impl Iterator<Item = Option<Authority>> {
    let from_uri = uri.authority().cloned().map(Some);
    let from_headers = headers.get_all(HOST).iter();
    from_uri
        .into_iter()
        .chain(from_headers.map(|host| host.to_str().ok()?.parse().ok()))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use axum::response::IntoResponse;

    use super::*;

    fn policy(listener: Ipv4Addr, names: &[&str]) -> HostPolicy {
        let config = HttpConfig {
            http_hosts: names.iter().map(|&name| name.to_owned()).collect(),
            ..HttpConfig::default()
        };
        HostPolicy::new(Some(listener.into()), &config, Vec::new())
    }

    fn status(hosts: &HostPolicy, uri: &str, headers: &[(&str, &str)]) -> u16 {
        let mut request = Request::builder().uri(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        match hosts.check(&request.body(()).unwrap()) {
            Ok(()) => 200,
            Err(error) => error.into_response().status().as_u16(),
        }
    }

    #[test]
    fn loopback_listener_answers_only_to_local_host_names() {
        let hosts = policy(Ipv4Addr::LOCALHOST, &["node.internal"]);
        for host in [
            "localhost",
            "LOCALHOST:8222",
            "127.0.0.1:8222",
            "10.1.2.3",
            "[::1]:8222",
            "node.internal:80",
            "NODE.internal.:8222",
            "localhost.",
            "127.0.0.1.:80",
        ] {
            assert_eq!(status(&hosts, "/", &[("host", host)]), 200, "{host}");
        }
        for host in [
            "evil.example",
            "localhost.evil.example",
            "127.0.0.1.evil.example",
            "a b",
            "",
        ] {
            assert_eq!(status(&hosts, "/", &[("host", host)]), 421, "{host}");
        }
        assert_eq!(
            status(&hosts, "http://evil.example/", &[("host", "localhost")]),
            421
        );
        let both = [("host", "localhost"), ("host", "evil.example")];
        assert_eq!(status(&hosts, "/", &both), 421);
        assert_eq!(status(&hosts, "/", &[]), 200, "no browser leaves it out");
    }

    #[test]
    fn websocket_clients_may_use_any_origin_but_only_known_host_names() {
        let hosts = policy(Ipv4Addr::LOCALHOST, &[]);
        let from = |host| [("host", host), ("sec-fetch-site", "cross-site")];
        assert_eq!(status(&hosts, CLIENTS_PATH, &from("localhost")), 200);
        assert_eq!(status(&hosts, CLIENTS_PATH, &from("evil.example")), 421);
        assert_eq!(status(&hosts, "/v1/nodes", &from("localhost")), 403);
    }

    #[test]
    fn programs_of_this_machine_speak_mcp_and_no_page_does() {
        let hosts = policy(Ipv4Addr::LOCALHOST, &[]);
        let post = |path: &str, origin: &str, site: Option<&str>| {
            let request = Request::post(path).header("host", "localhost:8222");
            let request = match site {
                Some(site) => request.header("sec-fetch-site", site),
                None => request,
            };
            let request = request.header("origin", origin).body(()).unwrap();
            hosts.check(&request).is_ok()
        };
        for origin in [
            "http://localhost:8222",
            "http://127.0.0.1",
            "http://[::1]:1",
            "HTTP://LOCALHOST.:80",
        ] {
            assert!(post(MCP_PATH, origin, None), "{origin}");
            assert!(!post("/v1/topics/a", origin, None), "{origin}");
            for site in ["same-origin", "same-site", "cross-site"] {
                assert!(!post(MCP_PATH, origin, Some(site)), "{origin} {site}");
            }
        }
        for origin in [
            "http://evil.example",
            "http://localhost.evil.example",
            "http://127.0.0.1.evil.example",
            "null",
            "localhost",
            "",
        ] {
            assert!(!post(MCP_PATH, origin, None), "{origin}");
        }
    }

    #[test]
    fn only_the_nodes_own_page_may_cancel_and_retry_jobs() {
        let hosts = policy(Ipv4Addr::new(10, 0, 0, 1), &["node.internal"]);
        let post = |path: &str, host: &str, headers: &[(&str, &str)]| {
            let mut request = Request::post(path).header("host", host);
            for (name, value) in headers {
                request = request.header(*name, *value);
            }
            let request = request.header("origin", format!("http://{host}"));
            hosts.check(&request.body(()).unwrap()).is_ok()
        };
        let page = [(PAGE_HEADER, "1")];
        assert!(post("/v1/jobs/7/cancel", "10.0.0.1", &page));
        assert!(post("/v1/jobs/7/retry", "node.internal", &page));
        assert!(!post("/v1/jobs/7/cancel", "10.0.0.1", &[]));
        assert!(!post("/v1/jobs/7/cancel", "evil.example", &page));
        assert!(post("/v1/jobs/delete", "10.0.0.1", &page));
        assert!(!post("/v1/jobs/delete", "10.0.0.1", &[]));
        assert!(!post("/v1/topics/cancel", "10.0.0.1", &page));
        let sibling = [page[0], ("sec-fetch-site", "same-site")];
        assert!(!post("/v1/jobs/7/cancel", "10.0.0.1", &sibling));
    }

    #[test]
    fn other_sites_may_link_to_the_page_and_to_nothing_else() {
        let hosts = policy(Ipv4Addr::LOCALHOST, &[]);
        let into = |place| [("sec-fetch-site", "cross-site"), ("sec-fetch-dest", place)];
        assert_eq!(status(&hosts, "/", &into("document")), 200);
        assert_eq!(status(&hosts, "/", &into("iframe")), 403);
        assert_eq!(status(&hosts, "/v1/nodes", &into("document")), 403);
    }

    #[test]
    fn public_listener_refuses_a_name_that_a_foreign_page_could_have() {
        let mut hosts = policy(Ipv4Addr::UNSPECIFIED, &["node.example"]);
        let browser = |host| [("host", host), ("accept-language", "")];
        let node_js = [
            ("host", "evil.example"),
            ("accept-language", "*"),
            ("sec-fetch-mode", "cors"),
        ];
        for (is_strict, for_programs) in [(false, 200), (true, 421)] {
            hosts.is_strict = is_strict;
            for host in ["node.example", "tidings:8222", "a.b.svc.cluster.local."] {
                assert_eq!(status(&hosts, "/v1/jobs", &browser(host)), 200, "{host}");
            }
            for host in ["evil.example", "a.local.evil.example"] {
                assert_eq!(status(&hosts, "/readyz", &browser(host)), 200, "{host}");
                assert_eq!(status(&hosts, "/v1/jobs", &browser(host)), 421, "{host}");
                assert_eq!(status(&hosts, "/v1/jobs", &[("host", host)]), for_programs);
            }
            assert_eq!(status(&hosts, "/v1/jobs", &node_js), for_programs);
        }
    }

    #[test]
    fn public_listener_refuses_other_sites() {
        let hosts = policy(Ipv4Addr::new(10, 0, 0, 1), &[]);
        for (site, expected) in [("cross-site", 403), ("same-origin", 200), ("none", 200)] {
            assert_eq!(status(&hosts, "/", &[("sec-fetch-site", site)]), expected);
        }
    }
}
