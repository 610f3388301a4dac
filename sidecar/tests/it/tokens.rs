//! Users with signed tokens, on a node that has the roles of the manual.

mod http;
mod isolation;
mod lifetime;
mod limits;
mod refusals;

use jsonwebtoken::{EncodingKey, Header};
use serde::Deserialize;
use serde_json::{Value, json};
use tidings::config::{Net, SystemNet, Time};
use tidings::{Inbox, Node, Session, SessionOptions};
use tidings_servers::auth::{IdentitiesConfig, TokenKeysConfig, hash_token};
use tidings_servers::{Config, Sidecar};

use crate::client::Client;

pub(crate) const SECRET: &str = "the secret with which the tests sign";
const ORIGIN: &str = "https://app.example";

struct Server(Sidecar);

impl Server {
    async fn start() -> Self {
        Self::on(Node::start(tidings::Config::default(), None).await.unwrap()).await
    }

    /// Pings so rarely that the clients need not answer.
    async fn on(node: Node) -> Self {
        Self::pinging(node, Time::of_ms::<86_400_000>()).await
    }

    async fn pinging(node: Node, ping_interval: Time<10, 86_400_000>) -> Self {
        let any = "127.0.0.1:0".parse().ok();
        let mut config = Config {
            client: any,
            http: any,
            ..Config::default()
        };
        config.gateway.ping_interval = ping_interval;
        config.gateway.origins = vec![ORIGIN.into()];
        let server = Self(Sidecar::open(node, &config).await.unwrap());
        server.configure(|_| {});
        server
    }

    /// Applies the first example of the manual, with this change.
    fn configure(&self, change: impl FnOnce(&mut Value)) {
        let page = std::fs::read_to_string("../docs/operations/tokens.md").unwrap();
        let example = page
            .split("```")
            .find_map(|block| block.strip_prefix("toml"))
            .unwrap();
        let mut settings: Value =
            toml::from_str(&example.replace("secret_file", "secret")).unwrap();
        settings["token_keys"][0]["secret"] = SECRET.into();
        settings["identities"][0]["token"] = hash_token("backend").into();
        change(&mut settings);
        let access = IdentitiesConfig::deserialize(&settings).unwrap();
        let keys = TokenKeysConfig::deserialize(&settings)
            .unwrap()
            .parse(&access)
            .unwrap();
        self.0.identities().replace(&access, keys).unwrap();
    }

    /// Returns a client that listens on `_INBOX.r`, and the node's complaint, which may be empty.
    async fn try_connect(&self, token: &str) -> (Client, String) {
        let mut client = Client::connect(&self.0.client_addr().unwrap().to_string()).await;
        let options = json!({ "verbose": false, "name": "planner", "auth_token": token });
        let said = client
            .ask(&format!("CONNECT {options}\r\nSUB _INBOX.r r\r\n"))
            .await;
        (client, said.concat())
    }

    async fn connect(&self, token: &str) -> Client {
        let (client, complaint) = self.try_connect(token).await;
        assert_eq!(complaint, "");
        client
    }

    fn http(&self, route: &str) -> reqwest::RequestBuilder {
        let (method, path) = route.split_once(' ').unwrap();
        let url = format!("http://{}{path}", self.0.http_addr().unwrap());
        let client = tidings_servers::tls::client::http_builder()
            .no_proxy()
            .build()
            .unwrap();
        client
            .request(method.parse().unwrap(), url)
            .timeout(crate::DEADLINE * 60)
    }

    fn session(&self) -> (Session, Inbox) {
        self.0.node().session(SessionOptions::default()).unwrap()
    }
}

fn now() -> u64 {
    SystemNet.unix_time().as_secs()
}

/// Returns the claims of alice for ten minutes, with these changes.
fn claims(changes: Value) -> Value {
    let mut claims = json!({ "sub": "alice", "role": "chat", "exp": now() + 600 });
    claims
        .as_object_mut()
        .unwrap()
        .extend(changes.as_object().unwrap().clone());
    claims
}

pub(crate) fn token_with(changes: Value) -> String {
    let key = EncodingKey::from_secret(SECRET.as_bytes()).unwrap();
    jsonwebtoken::encode(&Header::default(), &claims(changes), &key).unwrap()
}

fn token_of(user: &str) -> String {
    token_with(json!({ "sub": user }))
}

/// Lets the tokens for ten minutes expire.
async fn skip_eleven_minutes() {
    tokio::time::pause();
    tokio::time::advance(std::time::Duration::from_secs(660)).await;
    tokio::time::resume();
}

/// Sends a request to the node, and returns the first answer.
pub(crate) async fn request(client: &mut Client, name: &str, payload: &str) -> Value {
    let bytes = payload.len();
    client
        .send(format!(
            "PUB $TIDINGS.{name} _INBOX.r {bytes}\r\n{payload}\r\n"
        ))
        .await;
    let before = client.until("MSG _INBOX.r r ").await;
    assert!(before.iter().all(|line| line == "PING"), "{before:?}");
    serde_json::from_str(&client.line().await).unwrap()
}

/// Tries an operation such as `SUB lobby` or `PUB lobby`.
async fn may(client: &mut Client, operation: &str) -> bool {
    let rest = if operation.starts_with("SUB") {
        "try\r\nUNSUB try"
    } else {
        "1\r\nx"
    };
    let said = client
        .ask(&format!("{operation} {rest}\r\n"))
        .await
        .concat();
    assert!(
        said.is_empty() || said.contains("Permissions Violation"),
        "{said}"
    );
    said.is_empty()
}
