use anyhow::{Context, Result};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::{DEADLINE, Metrics};

/// A node in the view of one node, the observer.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct NodeInfo {
    /// The node's name.
    pub node: String,
    /// The node's incarnation, which grows over restarts.
    pub incarnation: u64,
    /// The node's address for peers.
    pub addr: String,
    /// Whether the observer takes it for alive.
    pub live: bool,
    /// Whether it is the observer itself.
    #[serde(rename = "self")]
    pub is_self: bool,
    /// The losses between the observer and this node. `None` for the observer itself and for
    /// nodes that are gone.
    pub link: Option<PeerLosses>,
}

/// The losses between an observer and one of its peers, since the observer started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct PeerLosses {
    /// Frames to the peer that the observer dropped.
    pub dropped_frames: u64,
    /// Frames from the peer that were lost with links.
    pub lost_frames: u64,
    /// Frames to the observer that the peer reports as dropped.
    pub dropped_frames_there: u64,
    /// Frames to the peer that the peer reports as lost.
    pub lost_frames_there: u64,
    /// How often an unknown number of frames from the peer may be missing.
    pub unknown_gaps: u64,
}

/// A topic in the view of one node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct TopicInfo {
    /// The topic's scope.
    pub scope: String,
    /// The topic's name, which may be a pattern.
    pub topic: String,
    /// The number of members in the whole cluster.
    pub members: u64,
    /// The number of members on the observer.
    pub local: u64,
}

/// A member of a topic in the view of one node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct Member {
    /// The member's node.
    pub node: String,
    /// The member's id.
    pub member: String,
    /// The name that its client gave when it connected.
    pub agent: Option<String>,
}

/// Returns the path of a list's next page from the header `Link`.
fn next_page(link: &reqwest::header::HeaderValue) -> Option<String> {
    let (path, relation) = link.to_str().ok()?.strip_prefix('<')?.split_once('>')?;
    (relation == "; rel=\"next\"").then(|| path.to_owned())
}

/// An HTTP client of one node.
#[derive(Debug, Clone)]
pub struct Http {
    base: String,
    client: reqwest::Client,
}

impl Http {
    /// Creates a client for the HTTP gateway at `address`, which has the form `host:port`.
    pub fn new(address: &str) -> Result<Self> {
        let client = reqwest::Client::builder()
            .tls_certs_only([])
            .no_proxy()
            .timeout(DEADLINE)
            .build()?;
        Ok(Self {
            base: format!("http://{address}"),
            client,
        })
    }

    /// Returns the nodes in its view, sorted by name.
    pub async fn nodes(&self) -> Result<Vec<NodeInfo>> {
        self.sorted("/v1/nodes").await
    }

    /// Returns the losses between this node and a peer that it has a link to, or dials.
    pub async fn losses_with(&self, peer: &str) -> Result<PeerLosses> {
        let nodes = self.nodes().await?;
        let node = nodes.into_iter().find(|node| node.node == peer);
        let link = node.and_then(|node| node.link);
        link.with_context(|| format!("{} shows no link to {peer}", self.base))
    }

    /// Returns the names and incarnations of the live nodes, sorted.
    pub async fn live(&self) -> Result<Vec<(String, u64)>> {
        let nodes = self.nodes().await?;
        Ok(nodes
            .into_iter()
            .filter(|n| n.live)
            .map(|n| (n.node, n.incarnation))
            .collect())
    }

    /// Returns the topics in its view, sorted.
    pub async fn topics(&self) -> Result<Vec<TopicInfo>> {
        self.sorted("/v1/topics").await
    }

    /// Returns the members of a topic, sorted.
    pub async fn members(&self, topic: &str) -> Result<Vec<Member>> {
        self.sorted(&format!("/v1/topics/{topic}/members")).await
    }

    /// Returns its explanation of a topic: what this node knows, from where, and
    /// what the others see.
    pub async fn explain(&self, topic: &str) -> Result<serde_json::Value> {
        let path = format!("/v1/topics/{topic}/explain?timeout=8s");
        Ok(self.get(&path).await?.json().await?)
    }

    /// Returns its metrics.
    pub async fn metrics(&self) -> Result<Metrics> {
        Ok(Metrics::parse(&self.get("/metrics").await?.text().await?))
    }

    /// Reads the overviews for the dashboard until one has this text, and returns all that it has read.
    pub async fn overview_with(&self, text: &str) -> Result<String> {
        let mut answer = self.get("/v1/overview").await?;
        let mut read = String::new();
        while !read.contains(text) || !read.ends_with("\n\n") {
            let chunk = answer.chunk().await?.context("the overviews have ended")?;
            read.push_str(&String::from_utf8_lossy(&chunk));
        }
        Ok(read)
    }

    /// Returns the status code of a GET request.
    pub async fn status(&self, path: &str) -> Result<u16> {
        let answer = self
            .client
            .get(format!("{}{path}", self.base))
            .send()
            .await?;
        Ok(answer.status().as_u16())
    }

    async fn sorted<T: DeserializeOwned + Ord>(&self, path: &str) -> Result<Vec<T>> {
        let (mut list, mut next) = (Vec::new(), Some(path.to_owned()));
        while let Some(path) = next {
            let answer = self.get(&path).await?;
            next = answer.headers().get("link").and_then(next_page);
            let page: Vec<T> = answer
                .json()
                .await
                .with_context(|| format!("{}{path}", self.base))?;
            list.extend(page);
        }
        list.sort();
        Ok(list)
    }

    async fn get(&self, path: &str) -> Result<reqwest::Response> {
        let url = format!("{}{path}", self.base);
        Ok(self.client.get(url).send().await?.error_for_status()?)
    }
}
