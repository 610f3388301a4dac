//! Keeps the key sets (JWKS) of identity providers current.
//!
//! Only the settings and the policy name URLs. One task fetches each URL, and pauses for
//! [`FETCH_PAUSE`] after each attempt, so tokens can bring a fetch forward but cannot cause more. After
//! a failed fetch, the previous keys stay in force. The data directory has them for the next run, which
//! uses them until its first fetch succeeds.

use std::collections::HashMap;
use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use reqwest::Url;
use reqwest::redirect::Policy;
use tidings::Node;
use tokio::sync::{Notify, watch};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::verifying_key::{self, ParsedKeys, VerifyingKey};
use crate::log::with_cause;
use crate::tls;
use crate::tls::files::{self, PRIVATE};

/// The keys of one entry of `[[token_keys]]`. They change only if they come from a URL.
#[derive(Debug, Default)]
pub(super) struct KeySet {
    state: watch::Sender<State>,
    wanted: Notify,
}

#[derive(Debug, Clone, Default)]
pub(super) struct State {
    pub(super) keys: ParsedKeys,
    /// When the last finished fetch began.
    pub(super) attempted_at: Option<Instant>,
    /// Why that fetch has failed.
    pub(super) problem: Option<String>,
}

/// The sets that the keys in force name by URL. They outlast a change of the rules.
#[derive(Debug, Default)]
pub(super) struct RemoteSets {
    by_url: Mutex<HashMap<Url, RemoteSet>>,
    added: Notify,
}

#[derive(Debug, Default)]
struct RemoteSet {
    set: Arc<KeySet>,
    has_task: bool,
    removed: CancellationToken,
}

/// The file with the last set that a URL has returned.
struct StoredSet {
    directory: Option<PathBuf>,
    name: String,
    writing: Option<JoinHandle<()>>,
}

impl KeySet {
    pub(super) fn new(keys: ParsedKeys) -> Self {
        let set = Self::default();
        set.state.send_modify(|state| state.keys = keys);
        set
    }

    pub(super) fn keys(&self) -> Arc<[VerifyingKey]> {
        Arc::clone(&self.state.borrow().keys.usable)
    }

    pub(super) fn status(&self) -> State {
        self.state.borrow().clone()
    }

    pub(super) fn has(&self, key_name: Option<&str>) -> bool {
        self.state.borrow().has(key_name)
    }

    /// Requests a fetch, and waits up to [`WAIT_MAX`] until the fetch finishes or the named key
    /// arrives. Returns false if it is still unknown whether the provider has the key.
    pub(super) async fn seek(&self, key_name: Option<&str>) -> bool {
        let asked_at = Some(Instant::now());
        self.wanted.notify_one();
        let mut states = self.state.subscribe();
        let settled = states.wait_for(|state| state.has(key_name) || state.attempted_at > asked_at);
        matches!(timeout(WAIT_MAX, settled).await, Ok(Ok(state)) if state.problem.is_none())
    }

    async fn follow(
        &self,
        url: &Url,
        mut stored: StoredSet,
        on_change: impl Fn() + Clone + Send + 'static,
    ) {
        if let Some(keys) = stored.load().await {
            self.state.send_modify(|state| state.keys = keys);
        }
        loop {
            let attempted_at = Some(Instant::now());
            let known = self.status().keys;
            let (keys, problem) = match fetch(url).await {
                Ok((keys, json)) => {
                    stored.save(json);
                    (keys, None)
                }
                Err(error) => {
                    warn!(%url, "cannot fetch a key set, so its known keys stay in force: {error:#}");
                    (known.clone(), Some(format!("{error:#}")))
                }
            };
            let has_failed = problem.is_some();
            let has_changed = keys.usable != known.usable;
            if !keys.unreadable.is_empty() && keys.unreadable != known.unreadable {
                warn!(%url, keys = ?keys.unreadable, "cannot read some keys of a key set, so their tokens are refused");
            }
            if keys.usable.is_empty() && !has_failed {
                warn!(%url, "a key set has no public key for signatures, so it admits nobody");
            } else if has_changed {
                info!(%url, keys = keys.usable.len(), "a key set has changed");
            }
            self.state.send_replace(State {
                keys,
                attempted_at,
                problem,
            });
            if has_changed {
                // The callback may end many logins, which takes time. The blocking task fails only
                // when the process ends.
                let _ = spawn_blocking(on_change.clone()).await;
            }
            sleep(FETCH_PAUSE).await;
            if !has_failed {
                let _ = timeout(REFRESH_INTERVAL - FETCH_PAUSE, self.wanted.notified()).await;
            }
        }
    }
}

impl StoredSet {
    fn new(node: &Node, url: &Url) -> Self {
        let hash = digest(&SHA256, url.as_str().as_bytes());
        let hash = URL_SAFE_NO_PAD.encode(&hash.as_ref()[..18]);
        Self {
            directory: node.config().data_dir.clone(),
            name: format!("key-set-{hash}.json"),
            writing: None,
        }
    }

    /// A damaged file counts as a missing one, and the next successful fetch replaces it.
    async fn load(&self) -> Option<ParsedKeys> {
        let path = self.directory.as_ref()?.join(&self.name);
        let reading = timeout(WAIT_MAX, spawn_blocking(|| fs::read(path)));
        verifying_key::parse_set(&reading.await.ok()?.ok()?.ok()?).ok()
    }

    /// Writes in the background, so that a disk that hangs delays no rotation and takes only one thread.
    fn save(&mut self, json: Vec<u8>) {
        let is_idle = self.writing.as_ref().is_none_or(JoinHandle::is_finished);
        let Some(directory) = self.directory.clone().filter(|_| is_idle) else {
            return;
        };
        let name = self.name.clone();
        self.writing = Some(spawn_blocking(move || {
            if fs::read(directory.join(&name)).is_ok_and(|stored| stored == json) {
                return;
            }
            if let Err(error) = files::write(&directory, &[(&name, &json, PRIVATE)], true) {
                warn!("cannot store a key set: {}", with_cause(&error));
            }
        }));
    }
}

impl State {
    fn has(&self, key_name: Option<&str>) -> bool {
        key_name.is_some()
            && self
                .keys
                .usable
                .iter()
                .any(|key| key.name.as_deref() == key_name)
    }
}

impl RemoteSets {
    /// Replaces each given set with the shared set that is fetched from its URL, and stops fetching
    /// all other URLs.
    pub(super) fn attach<'a>(&self, sets: impl Iterator<Item = (&'a Url, &'a mut Arc<KeySet>)>) {
        let mut by_url = self.by_url.lock();
        let mut unused = std::mem::take(&mut *by_url);
        for (url, set) in sets {
            let remote = by_url
                .entry(url.clone())
                .or_insert_with(|| unused.remove(url).unwrap_or_default());
            *set = Arc::clone(&remote.set);
        }
        unused.values().for_each(|remote| remote.removed.cancel());
        self.added.notify_one();
    }

    /// Starts one fetching task for each URL, including URLs that are added later. Calling this
    /// again starts no duplicate tasks.
    pub(super) async fn follow(&self, node: &Node, on_change: impl Fn() + Clone + Send + 'static) {
        loop {
            for (url, remote) in self.by_url.lock().iter_mut() {
                if std::mem::replace(&mut remote.has_task, true) {
                    continue;
                }
                let url = url.clone();
                let set = Arc::clone(&remote.set);
                let removed = remote.removed.clone();
                let on_change = on_change.clone();
                let stored = StoredSet::new(node, &url);
                node.spawn(async move {
                    let following = set.follow(&url, stored, on_change);
                    removed.run_until_cancelled(following).await;
                });
            }
            self.added.notified().await;
        }
    }
}

pub(super) fn parse_url(text: &str) -> Result<Url, &'static str> {
    let url = Url::parse(text).ok();
    let url = url.filter(|url| matches!(url.scheme(), "http" | "https"));
    url.filter(|url| url.username().is_empty() && url.password().is_none())
        .ok_or("`jwks_url` must begin with https://, and must have no user name or password")
}

pub(super) fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Returns the keys, and the JSON that has them.
async fn fetch(url: &Url) -> anyhow::Result<(ParsedKeys, Vec<u8>)> {
    let mut client = tls::client::http_builder()
        // A redirect could lead to plain HTTP, or to a service inside the node's network.
        .redirect(Policy::none())
        .user_agent(concat!("tidings/", env!("CARGO_PKG_VERSION")))
        .timeout(FETCH_MAX);
    if is_loopback(url) {
        client = client.no_proxy();
    }
    if url.scheme() == "https" {
        client = client.tls_backend_preconfigured(spawn_blocking(tls::client::config).await??);
    }
    // Checkups show the error, and the URL may have a secret in its query.
    let answer = client.build()?.get(url.clone()).send().await;
    let mut answer = answer.map_err(reqwest::Error::without_url)?;
    let status = answer.status();
    ensure!(status.is_success(), "the provider answers {status}");
    let mut body = Vec::new();
    while let Some(chunk) = answer.chunk().await.map_err(reqwest::Error::without_url)? {
        body.extend(chunk);
        ensure!(body.len() <= BYTES_MAX, "it is larger than 256 KiB");
    }
    let keys = verifying_key::parse_set(&body).map_err(anyhow::Error::msg)?;
    Ok((keys, body))
}

const FETCH_PAUSE: Duration = Duration::from_secs(10);
/// How long a key that the provider has withdrawn may stay in force.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
const FETCH_MAX: Duration = Duration::from_secs(10);
/// Shorter than the 5 s that a login may take, so that the client learns the cause.
const WAIT_MAX: Duration = Duration::from_secs(3);
const BYTES_MAX: usize = 256 << 10;
