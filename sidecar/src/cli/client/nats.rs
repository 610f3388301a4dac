//! A minimal NATS client for the commands that publish and subscribe.
//!
//! These commands make two promises that need it. They return only when the node has processed
//! everything, which takes an explicit PING. They print messages in order over all topics,
//! which takes one queue for all subscriptions. Applications should use a regular NATS client.

use std::net::SocketAddr;
use std::os::fd::AsFd;

use anyhow::{Context, ensure};
use clap::Args;
use serde_json::json;
use tidings::Scope;
use tidings_servers::address::{Address, Scheme};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::cli::client::connection::{ANSWER_TIMEOUT, Client, silent};
use crate::cli::client::credentials::CredentialsArgs;
use crate::cli::client::default_node;
use crate::cli::client::retry::{not_connected, temporary};
use crate::cli::client::selected::Selected;
use crate::cli::client::servers::{CLIENT_RULES, Servers};

/// The node to connect to, and the identity to use.
#[derive(Debug, Args)]
pub(crate) struct ClientArgs {
    /// The node to connect to, by the address of its client gateway: `n1:4222`, a port of this
    /// machine, or `tls://user:password@n1:4222`. Of several with commas, the first that works
    /// [default: the node of `tidings start`, usually at 127.0.0.1:4222]
    #[arg(
        long,
        value_name = "HOST:PORT",
        env = "TIDINGS_SERVER",
        default_value = "",
        hide_default_value = true,
        hide_env_values = true,
        value_parser = Servers::parse_client
    )]
    pub(super) server: Servers,
    /// The agent's name, which lists of members show
    #[arg(long, value_name = "NAME")]
    agent: Option<String>,
    /// The scope of all topics [default: the scope of the node's clients]
    #[arg(long, value_name = "SCOPE")]
    scope: Option<Scope>,
    #[command(flatten)]
    credentials: CredentialsArgs,
    /// The secret of a command that resumes its work on its next connection.
    #[arg(skip)]
    pub(super) resume_key: Option<String>,
}

impl ClientArgs {
    /// Whether the node is the one of `tidings start`.
    pub(crate) fn is_local(&self) -> anyhow::Result<bool> {
        let local = match Selected::read()? {
            Selected::Nothing => Address::parse(CLIENT_RULES.example, &CLIENT_RULES)?,
            Selected::Local(_, address) => address,
            Selected::Other(_) => return Ok(false),
        };
        Ok(self.server.single() == Some(&local))
    }

    /// Takes the address that `tidings start` has reported, unless the user has named one.
    pub(crate) fn move_to(&mut self, node: SocketAddr) {
        // The default finds the node at any of these addresses, also if it restarts at another one.
        let is_default = node == default_node::USUAL || default_node::is_personal(node);
        if !is_default && matches!(Selected::read(), Ok(Selected::Nothing)) {
            self.server = Servers::found(node);
        }
    }

    /// Connects to the first node that works.
    pub(crate) async fn connect(&self) -> anyhow::Result<Client> {
        let connect = async |server: &Address| {
            let mut client = self.connect_to(server, None).await?;
            // A full node refuses only after CONNECT.
            client.flush().await?;
            Ok(client)
        };
        self.server.first_working(connect).await
    }

    /// Connects to one node. A `tls_name` requires TLS, with a certificate for that host.
    pub(super) async fn connect_to(
        &self,
        server: &Address,
        tls_name: Option<&str>,
    ) -> anyhow::Result<Client> {
        let greeted = timeout(ANSWER_TIMEOUT, self.greet(server, tls_name)).await;
        let client = greeted.unwrap_or_else(|_| Err(silent()));
        client.with_context(|| format!("cannot connect to {server}"))
    }

    async fn greet(&self, server: &Address, tls_name: Option<&str>) -> anyhow::Result<Client> {
        let stream = TcpStream::connect((&server.host[..], server.port)).await;
        let stream = stream.map_err(|error| temporary(not_connected(error)))?;
        stream.set_nodelay(true)?;
        let socket = stream.as_fd().try_clone_to_owned()?;
        let mut client = Client::open(stream).await?;
        client.socket = Some(socket);
        let is_tls = tls_name.is_some() || server.scheme.is_some_and(Scheme::is_tls);
        let (is_required, is_offered) = (client.info.tls_required, client.info.tls_available);
        ensure!(
            !is_tls || is_required || is_offered,
            "the node does not offer TLS"
        );
        if is_tls || is_required {
            client = client.start_tls(tls_name.unwrap_or(&server.host)).await?;
        }
        let mut options = json!({
            "verbose": false, "pedantic": false, "echo": true, "headers": true, "protocol": 1,
            "no_responders": true, "tidings_receipts": true,
            "lang": "tidings", "version": env!("CARGO_PKG_VERSION"), "name": self.agent,
        });
        if let Some(key) = &self.resume_key {
            options["tidings_resume_key"] = key.as_str().into();
            client.can_resume = client.is_tidings();
        }
        if let Some(scope) = &self.scope {
            options["user"] = format!("scope={scope}").into();
        }
        client.lacks_credentials = !self.credentials.add_to(&mut options, server);
        client.introduce(&options).await?;
        Ok(client)
    }
}

#[cfg(test)]
impl ClientArgs {
    /// Returns the arguments for this node, and no others.
    pub(super) fn for_test(server: &str) -> Self {
        let Ok(server) = Servers::parse_client(server);
        Self {
            server,
            agent: None,
            scope: None,
            resume_key: None,
            credentials: CredentialsArgs::default(),
        }
    }
}
