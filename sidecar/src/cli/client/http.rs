use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use reqwest::header::{AUTHORIZATION, LINK};
use reqwest::{Method, RequestBuilder, Response, StatusCode, Url};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tidings_servers::address::{Address, Scheme};
use tidings_servers::api::ErrorAnswer;
use tidings_servers::mcp_json::parse_answer;
use tokio::time::timeout;

use crate::cli::client::credentials::{CredentialsArgs, MISSING_CREDENTIALS};
use crate::cli::client::events::Events;
use crate::cli::client::retry::{not_connected, temporary};
use crate::cli::client::selected::Selected;
use crate::cli::client::servers::Servers;
use crate::cli::client::tls;
use crate::cli::output;

/// The node to ask, and the output format.
#[derive(Debug, Args)]
pub(crate) struct HttpArgs {
    /// The node to ask, by the address of its HTTP listener: `n1:8222`, a port of this machine,
    /// or `https://user:password@n1`. Of several with commas, the first that works
    /// [default: the node of TIDINGS_SERVER, or else that of `tidings start`, usually at 127.0.0.1:8222]
    #[arg(
        long,
        value_name = "ADDR",
        env = "TIDINGS_HTTP_SERVER",
        hide_env_values = true,
        value_parser = Servers::parse_http
    )]
    http: Option<Servers>,
    #[command(flatten)]
    credentials: CredentialsArgs,
    /// Print the node's answer as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// A node's answer: its JSON, and the value in it.
#[derive(Debug)]
pub(crate) struct Answer<T> {
    json: String,
    pub(crate) value: T,
    /// The node that answered.
    pub(crate) node: Address,
    as_json: bool,
}

/// How long the node may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long connecting may take. A firewall may drop the attempt without an answer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(8);

impl HttpArgs {
    pub(super) fn new(http: Option<Servers>, credentials: CredentialsArgs) -> Self {
        Self {
            http,
            credentials,
            json: false,
        }
    }

    /// Whether the user has named no HTTP address.
    pub(crate) fn is_default(&self) -> bool {
        self.http.is_none()
    }

    /// Settles on one node, for the commands about the node of this machine.
    pub(crate) async fn one_node(&self) -> anyhow::Result<Self> {
        let nodes = match self.http.is_none() && Selected::read_local()?.is_none() {
            true => Selected::Nothing.http().await?,
            false => self.nodes().await?,
        };
        ensure!(
            !nodes.are_several(),
            "--http (or TIDINGS_HTTP_SERVER) names several nodes; this command needs exactly one"
        );
        Ok(Self {
            json: self.json,
            ..Self::new(Some(nodes), self.credentials.clone())
        })
    }

    /// Finds the addresses anew for each request, because a restart can change a node's HTTP port.
    async fn nodes(&self) -> anyhow::Result<Servers> {
        match &self.http {
            Some(nodes) => Ok(nodes.clone()),
            None => Selected::read()?.http().await,
        }
    }

    /// Gets a list, with all its pages. The parts of the path may contain any characters.
    pub(crate) async fn list<T: DeserializeOwned>(
        &self,
        path: &[&str],
        query: &[(&str, &str)],
    ) -> anyhow::Result<Answer<Vec<T>>> {
        let ask = async |node: &Address| {
            let mut url = url(node, path, query)?;
            let client = client(node)?;
            let (mut pages, mut items) = (Vec::new(), Vec::new());
            loop {
                let (next, text) = self.text(node, client.get(url.clone())).await?;
                let page: Vec<T> = parse(&text, &url)?;
                let is_empty = page.is_empty();
                items.extend(page);
                pages.push(text);
                match next {
                    // Stop at an empty page, even if it names a next one.
                    Some(next) if !is_empty => url = url.join(&next)?,
                    _ => break,
                }
            }
            Ok(Answer {
                json: joined(&pages),
                value: items,
                node: node.clone(),
                as_json: self.json,
            })
        };
        self.nodes().await?.first_working(ask).await
    }

    /// Sends a request whose answer is a single object.
    pub(crate) async fn one<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &[&str],
        query: &[(&str, &str)],
        body: Option<&serde_json::Value>,
    ) -> anyhow::Result<Answer<T>> {
        let ask = async |node: &Address| {
            let url = url(node, path, query)?;
            let mut request = client(node)?.request(method.clone(), url.clone());
            if let Some(body) = body {
                request = request.json(body);
            }
            let (_, text) = self.text(node, request).await?;
            Ok(Answer {
                value: parse(&text, &url)?,
                json: text.trim().to_owned(),
                node: node.clone(),
                as_json: self.json,
            })
        };
        self.nodes().await?.first_working(ask).await
    }

    /// Gets server-sent events.
    pub(crate) async fn follow(
        &self,
        path: &[&str],
        query: &[(&str, &str)],
    ) -> anyhow::Result<Events> {
        self.events(|node| Ok(client(node)?.get(url(node, path, query)?)))
            .await
    }

    /// Posts JSON, and gets server-sent events. The effect of the request must end with the events.
    pub(super) async fn post_and_follow(
        &self,
        path: &[&str],
        body: &impl Serialize,
    ) -> anyhow::Result<Events> {
        self.events(|node| Ok(client(node)?.post(url(node, path, &[])?).json(body)))
            .await
    }

    async fn events(
        &self,
        request: impl Fn(&Address) -> anyhow::Result<RequestBuilder>,
    ) -> anyhow::Result<Events> {
        let ask = async |node: &Address| {
            let answer = self.send(node, request(node)?, true);
            let answer = timeout(ANSWER_TIMEOUT, answer).await;
            let silent = |_| Err(temporary(anyhow!("the node at {node} does not answer")));
            Ok(Events::new(node.clone(), answer.unwrap_or_else(silent)?))
        };
        self.nodes().await?.first_working(ask).await
    }

    /// Whether anything still listens at the node's address.
    pub(crate) async fn is_there(&self, node: &Address) -> anyhow::Result<bool> {
        let request = client(node)?.get(url(node, &["livez"], &[])?);
        let asked = request.timeout(ANSWER_TIMEOUT).send().await;
        Ok(!asked.is_err_and(|error| error.is_connect()))
    }

    /// Sends a request. Returns the link to the next page, if any, and the answer's text.
    async fn text(
        &self,
        node: &Address,
        request: RequestBuilder,
    ) -> anyhow::Result<(Option<String>, String)> {
        let answer = self
            .send(node, request.timeout(ANSWER_TIMEOUT), false)
            .await?;
        let link = answer.headers().get(LINK);
        let next = link.and_then(|link| next_page(link.to_str().ok()?));
        let next = next.map(str::to_owned);
        let text = answer.text().await;
        Ok((next, text.map_err(|error| failure(node, error, false))?))
    }

    /// Sends a request, and returns the answer unless it is a refusal.
    async fn send(
        &self,
        node: &Address,
        request: RequestBuilder,
        is_for_events: bool,
    ) -> anyhow::Result<Response> {
        let (client, request) = self.credentials.sign(request, node).build_split();
        let request = request?;
        // A node that is asked to drain does so even if its answer gets lost.
        let is_post = request.method() == Method::POST;
        let is_repeatable = !is_post || is_for_events;
        let needs_new_node =
            (is_post && is_for_events) || request.url().path().ends_with("/v1/claims");
        let is_checkup = request.url().path().ends_with("/v1/checkup");
        let has_credentials = request.headers().contains_key(AUTHORIZATION);
        let answer = client.execute(request).await;
        let answer = answer.map_err(|error| failure(node, error, is_repeatable))?;
        let status = answer.status();
        if status.is_success() {
            return Ok(answer);
        }
        let text = answer.text().await;
        let text = text.map_err(|error| failure(node, error, is_repeatable))?;
        let reason = serde_json::from_str(&text).map(|ErrorAnswer { error }| error);
        let reason = reason.unwrap_or(text);
        let refusal = anyhow!("the node at {node} answers {status}: {reason}");
        Err(match status {
            // The node stops or is full, or a proxy does not reach it.
            StatusCode::BAD_GATEWAY
            | StatusCode::SERVICE_UNAVAILABLE
            | StatusCode::GATEWAY_TIMEOUT => temporary(refusal),
            StatusCode::UNAUTHORIZED if !has_credentials => refusal.context(MISSING_CREDENTIALS),
            StatusCode::FORBIDDEN if is_checkup => {
                refusal.context("`doctor` needs a role with `view = \"everything\"`")
            }
            StatusCode::NOT_FOUND if needs_new_node => {
                refusal.context("the node may be older than this program, and need an upgrade")
            }
            _ => refusal,
        })
    }
}

/// Makes an error name the node as the user did, and not the URL of the request.
fn failure(node: &Address, error: reqwest::Error, is_repeatable: bool) -> anyhow::Error {
    let is_temporary = (is_repeatable || error.is_connect()) && !tls::is_refusal(&error);
    let error =
        not_connected(error.without_url()).context(format!("cannot ask the node at {node}"));
    match is_temporary {
        true => temporary(error),
        false => error,
    }
}

pub(super) fn url(node: &Address, path: &[&str], query: &[(&str, &str)]) -> anyhow::Result<Url> {
    let scheme = node.scheme.unwrap_or(Scheme::Http).name();
    let (place, base) = (node.host_and_port(), &node.path);
    let problem = || format!("{node} is not the address of an HTTP listener");
    let mut url = Url::parse(&format!("{scheme}://{place}{base}")).with_context(problem)?;
    match url.path_segments_mut() {
        Ok(mut segments) => segments.pop_if_empty().extend(path),
        Err(()) => bail!(problem()),
    };
    if !query.is_empty() {
        url.query_pairs_mut().extend_pairs(query);
    }
    Ok(url)
}

pub(super) fn client(node: &Address) -> anyhow::Result<reqwest::Client> {
    let client = tidings_servers::tls::client::http_builder().no_proxy();
    let mut client = client.connect_timeout(CONNECT_TIMEOUT);
    if node.scheme.is_some_and(Scheme::is_tls) {
        client = client.tls_backend_preconfigured(tidings_servers::tls::client::config()?);
    }
    Ok(client.build()?)
}

fn parse<T: DeserializeOwned>(text: &str, url: &Url) -> anyhow::Result<T> {
    parse_answer(text).with_context(|| format!("{url} did not send the answer of a Tidings node"))
}

impl<T> Answer<T> {
    /// Prints the answer, as JSON or as `render` formats it.
    pub(crate) fn print(&self, render: impl FnOnce(&T) -> String) -> anyhow::Result<()> {
        output::write_stdout(match self.as_json {
            true => format!("{}\n", self.json),
            false => render(&self.value),
        })
    }
}

/// Extracts the address of the next page from a `Link` header.
fn next_page(link: &str) -> Option<&str> {
    let (url, relation) = link.strip_prefix('<')?.split_once('>')?;
    relation.contains("rel=\"next\"").then_some(url)
}

/// Joins the JSON arrays of several pages into one.
fn joined(pages: &[String]) -> String {
    let inner = |page: &String| {
        let inner = page.trim().strip_circumfix('[', ']')?.trim();
        (!inner.is_empty()).then(|| inner.to_owned())
    };
    let inner: Vec<_> = pages.iter().filter_map(inner).collect();
    format!("[{}]", inner.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::client::servers::HTTP_RULES;

    fn path(http: &str, path: &[&str]) -> String {
        let node = Address::parse(http, &HTTP_RULES).unwrap();
        url(&node, path, &[]).unwrap().into()
    }

    #[test]
    fn an_address_does_as_well_as_a_url() {
        for http in ["8222", "127.0.0.1", "HTTP://u:p@127.0.0.1:8222/"] {
            let nodes = path(http, &["v1", "nodes"]);
            assert_eq!(nodes, "http://127.0.0.1:8222/v1/nodes", "{http}");
        }
        assert_eq!(path("https://n1/a/", &["b"]), "https://n1/a/b");
        assert_eq!(path("[::1]:5", &["b"]), "http://[::1]:5/b");
    }

    #[test]
    fn pages_are_followed_and_make_one_list() {
        let next = next_page("</v1/topics?limit=2&after=a%2Fb>; rel=\"next\"");
        assert_eq!(next, Some("/v1/topics?limit=2&after=a%2Fb"));
        assert_eq!(next_page("</x>; rel=\"prev\""), None);
        assert_eq!(next_page("nonsense"), None);
        let pages = ["[1,[2]]", "[]", " [ 3 ]\n"].map(str::to_owned);
        assert_eq!(joined(&pages), "[1,[2],3]");
        assert_eq!(joined(&["[]".to_owned()]), "[]");
    }

    #[test]
    fn any_topic_fits_into_a_path() {
        let members = path("h:1", &["v1", "topics", "a/b?c%#.>", "members"]);
        assert_eq!(members, "http://h:1/v1/topics/a%2Fb%3Fc%25%23.%3E/members");
    }
}
