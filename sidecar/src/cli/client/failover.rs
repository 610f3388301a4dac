//! Finds a node for a command that outlives its connections: one of the user's, or another one that
//! the last node has named.

use std::net::IpAddr;

use rand::seq::IndexedRandom;
use tidings_servers::address::Address;
use tracing::debug;

use crate::cli::client::connection::Client;
use crate::cli::client::nats::ClientArgs;
use crate::cli::client::retry::{Retry, RetryArgs, is_temporary};
use crate::cli::client::servers::CLIENT_RULES;

/// The nodes that a command can connect to, and the pace of its attempts.
#[derive(Debug)]
pub(crate) struct Failover {
    args: ClientArgs,
    /// The addresses that the last node has named. They are tried after the user's.
    others: Discovered,
    retry: Retry,
}

impl Failover {
    pub(crate) fn new(args: ClientArgs, retry: RetryArgs) -> Self {
        Self {
            args,
            others: Discovered::default(),
            retry: Retry::new(retry),
        }
    }

    /// Like [`new`](Self::new), for a command that resumes its work on each new connection.
    pub(crate) fn resuming(mut args: ClientArgs, retry: RetryArgs) -> Self {
        args.resume_key = (!retry.exit_with_node).then(new_resume_key);
        Self::new(args, retry)
    }

    /// Tries the nodes until `prepare` succeeds on a connection, or fails for good.
    pub(crate) async fn connect<T>(
        &mut self,
        prepare: impl AsyncFn(&mut Client) -> anyhow::Result<T>,
    ) -> anyhow::Result<(Address, Client, T)> {
        loop {
            self.retry.pause().await;
            match self.connect_once(&prepare).await {
                Ok(connected) => {
                    self.retry.succeeded();
                    return Ok(connected);
                }
                Err(error) => self.retry.failed(error)?,
            }
        }
    }

    /// Tries the user's servers, then one of those that a node has named.
    pub(crate) async fn connect_once<T>(
        &mut self,
        prepare: impl AsyncFn(&mut Client) -> anyhow::Result<T>,
    ) -> anyhow::Result<(Address, Client, T)> {
        let (args, others) = (&self.args, &mut self.others);
        let open = async |server: &Address, tls_name: Option<&str>, others: &mut Discovered| {
            let mut client = args.connect_to(server, tls_name).await?;
            // A node that is full names others before it refuses.
            others.learn(server, &client);
            let prepared = prepare(&mut client).await?;
            anyhow::Ok((server.clone(), client, prepared))
        };
        let open_given = async |server: &Address| open(server, None, others).await;
        let error = match args.server.first_working(open_given).await {
            Err(error) if is_temporary(&error) => error,
            result => return result,
        };
        let Some((other, tls_name)) = others.choose() else {
            return Err(error);
        };
        // The user has not chosen this node, so its refusal does not matter.
        let opening = async {
            args.server.check_user_of(&other).await?;
            open(&other, tls_name.as_deref(), others).await
        };
        opening.await.map_err(|refusal| {
            debug!("{refusal:#}");
            error
        })
    }

    /// Records that the command closes a connection that works.
    pub(crate) fn leave(&mut self, server: &Address, client: &Client) {
        self.others.learn(server, client);
    }

    /// Records that a connection has failed. Returns the error if no other connection can help.
    pub(crate) fn lose(
        &mut self,
        server: &Address,
        client: &Client,
        error: anyhow::Error,
    ) -> anyhow::Result<()> {
        if !is_temporary(&error) {
            return Err(error);
        }
        self.others.learn(server, client);
        let what = format!("the connection to {server} is lost");
        self.retry.failed(error.context(what))
    }
}

pub(crate) fn new_resume_key() -> String {
    format!("{:032x}", rand::random::<u128>())
}

/// The other nodes that the last node has named, for failover. One INFO line bounds their number.
#[derive(Debug, Default)]
struct Discovered {
    servers: Vec<Address>,
    /// The certified host of the node that sent the list. `None` if it came without TLS.
    tls_name: Option<String>,
}

impl Discovered {
    /// Takes the nodes that `server` has named, if any. They get its scheme and credentials.
    fn learn(&mut self, server: &Address, client: &Client) {
        let named = client.info.connect_urls.iter().filter_map(|url| {
            let Address { host, port, .. } = Address::parse(url, &CLIENT_RULES).ok()?;
            Some(Address {
                host,
                port,
                ..server.clone()
            })
        });
        let servers: Vec<_> = named.filter(|named| named != server).collect();
        if !servers.is_empty() {
            let tls_name = client.tls_name.clone();
            *self = Self { servers, tls_name };
        }
    }

    /// Chooses a node at random. If the list came over TLS, that node must use TLS too, with a
    /// certificate for the returned host.
    fn choose(&self) -> Option<(Address, Option<String>)> {
        let server = self.servers.choose(&mut rand::rng())?;
        let is_ip = |host: &str| host.parse::<IpAddr>().is_ok();
        // Nodes name each other by IP address, which few certificates contain.
        let tls_name = match &self.tls_name {
            Some(name) if is_ip(&server.host) && !is_ip(name) => Some(name),
            Some(_) => Some(&server.host),
            None => None,
        };
        Some((server.clone(), tls_name.cloned()))
    }
}
