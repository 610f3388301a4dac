//! Users who log in with the tokens of an identity provider, or from a web page.

mod jobs;
mod key_sets;
mod pages;
mod provider;
mod revocations;
mod tokens;

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use self::provider::{Provider, Signer};
use super::process::{Node, path, text, tidings};
use crate::DEADLINE;
use crate::client::Client;
use crate::tokens::request;

const ISSUER: &str = "https://login.example/";
const ROLES: &str = "[roles.chat]\npublish = ['ask.{user}']\nsubscribe = ['news']\npublish_rate = '1/h'\n\
                     [roles.staff]\npublish = []\nsubscribe = []\n";

/// Admits a backend without credentials.
const BACKEND: &str = "[[identities]]\nname = 'backend'\nrole = 'backend'\nanonymous = true\n\
                       [roles.backend]\npublish = ['>']\nsubscribe = ['>']\nwork = ['>']\n\
                       view = 'everything'\noperate = true\n";

/// A node with both roles.
struct Site {
    node: Node,
    _directory: TempDir,
}

impl Site {
    fn start(settings: &str) -> Self {
        Self::start_in(TempDir::new().unwrap(), settings)
    }

    fn start_in(directory: TempDir, settings: &str) -> Self {
        Self::start_by(Node::start, directory, settings)
    }

    fn start_by(start: impl FnOnce(&[&str]) -> Node, directory: TempDir, settings: &str) -> Self {
        let file = path(&directory, "tidings.toml");
        // The clients of these tests answer no pings.
        let gateway = "gateway.ping_interval = '1d'\ngateway.connect_timeout = '1m'\n";
        fs::write(&file, [gateway, settings, ROLES].concat()).unwrap();
        Self {
            node: start(&["--config", &file]),
            _directory: directory,
        }
    }

    /// Returns a client that listens on `_INBOX.r`, or the node's complaint.
    async fn try_connect(&self, token: &str) -> Result<Client, String> {
        let mut client = Client::connect(&self.node.client).await;
        let options = json!({ "verbose": false, "auth_token": token });
        let said = client
            .ask(&format!("CONNECT {options}\r\nSUB _INBOX.r r\r\n"))
            .await;
        match said.concat() {
            complaint if complaint.is_empty() => Ok(client),
            complaint => Err(complaint),
        }
    }

    /// Connects, and tries again for as long as the node says that it waits for a key set.
    async fn connect(&self, token: &str) -> Result<Client, String> {
        eventually(async || match self.try_connect(token).await {
            Err(complaint) if complaint.contains("Key Set Unavailable") => None,
            outcome => Some(outcome),
        })
        .await
    }

    /// Returns the identity and the role of a token, or the node's complaint.
    async fn log_in(&self, token: &str) -> String {
        let mut client = match self.connect(token).await {
            Ok(client) => client,
            Err(complaint) => return complaint,
        };
        let answer = request(&mut client, "token", "").await;
        let parts = ["identity", "role"].map(|name| answer[name].as_str().unwrap());
        parts.join(" ")
    }

    fn http(&self, route: &str) -> reqwest::RequestBuilder {
        let (method, path) = route.split_once(' ').unwrap();
        let url = format!("http://{}{path}", self.node.http);
        let client = tidings_servers::tls::client::http_builder()
            .no_proxy()
            .build()
            .unwrap();
        client.request(method.parse().unwrap(), url)
    }
}

/// Returns an entry of `[[token_keys]]` for both roles.
fn key(settings: &str) -> String {
    format!("[[token_keys]]\nname = 'web'\nroles = ['chat', 'staff']\n{settings}\n")
}

fn key_of(provider: &Provider, issuer: &str, more: &str) -> String {
    let url = provider.url();
    key(&format!("jwks_url = '{url}'\nissuer = '{issuer}'\n{more}"))
}

async fn eventually<T>(mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    let trying = async {
        loop {
            match attempt().await {
                Some(outcome) => return outcome,
                None => sleep(Duration::from_millis(100)).await,
            }
        }
    };
    timeout(DEADLINE, trying).await.expect("it happens")
}

#[track_caller]
fn assert_has(said: &str, expected: &str) {
    assert!(said.contains(expected), "{expected:?} is not in {said:?}");
}
