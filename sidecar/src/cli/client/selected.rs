//! Lets `TIDINGS_SERVER` select the node for the commands that do not use its client port.

use std::net::{IpAddr, SocketAddr};

use anyhow::Context;
use tidings_servers::address::{Address, Scheme, unquoted};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::connection::{ANSWER_TIMEOUT, silent};
use super::default_node;
use super::greeting::{Greeting, on_host};
use super::retry::{not_connected, temporary};
use super::servers::{CLIENT_RULES, Servers};
use crate::cli::output;
use crate::cli::run::background::Background;
use crate::cli::state_dir::StateDir;

/// The nodes that the variable names.
#[derive(Debug)]
pub(crate) enum Selected {
    Nothing,
    /// One node on this machine, with the address as the user has written it.
    Local(SocketAddr, Address),
    /// Several nodes, or one on another machine.
    Other(Servers),
}

impl Selected {
    pub(crate) fn read() -> anyhow::Result<Self> {
        let text = std::env::var(VARIABLE).unwrap_or_default();
        let text = unquoted(&text);
        if text.is_empty() {
            return Ok(Self::Nothing);
        }
        if let [address] = &Address::parse_list(text, &CLIENT_RULES).context(VARIABLE)?[..]
            && let Ok(addr) = Address::parse_ip(&address.host_and_port(), &CLIENT_RULES)
            && addr.ip().is_loopback()
        {
            return Ok(Self::Local(addr, address.clone()));
        }
        let Ok(servers) = Servers::parse_client(text);
        Ok(Self::Other(servers))
    }

    /// Reads the variable for a command that acts only on a node of this machine.
    pub(crate) fn read_local() -> anyhow::Result<Option<SocketAddr>> {
        Ok(match Self::read()? {
            Self::Nothing => None,
            Self::Local(addr, _) => Some(addr),
            Self::Other(_) => {
                output::write_stderr(format_args!(
                    "warning: ignoring {VARIABLE}, because this command is about one node on this machine"
                ));
                None
            }
        })
    }

    /// Returns the HTTP address of the first node that answers. Falls back to the usual address if
    /// that node names none.
    pub(super) async fn http(&self) -> anyhow::Result<Servers> {
        let found = match self {
            Self::Nothing => {
                let client = default_node::personal_in_use().unwrap_or(default_node::USUAL);
                return Ok(http_in_files(client).map_or_else(Servers::usual_http, Servers::found));
            }
            Self::Local(addr, address) => match http_in_files(*addr) {
                Some(http) => Some(self.at(http)),
                None => ask_for_http(address).await?,
            },
            Self::Other(servers) => servers.first_working(ask_for_http).await?,
        };
        Ok(found.unwrap_or_else(|| {
            output::write_stderr(format_args!(
                "warning: the node of {VARIABLE} names no HTTP address that this command can use, so it \
                 asks the usual node of this machine; set TIDINGS_HTTP_SERVER"
            ));
            Servers::usual_http()
        }))
    }

    /// Adds the credentials in the variable to the HTTP address of the local node.
    pub(super) fn at(&self, http: SocketAddr) -> Servers {
        match self {
            Self::Local(_, address) => Servers::one(http, address.credentials.clone()),
            _ => Servers::found(http),
        }
    }
}

/// Returns the HTTP address of the user's own node in the background.
fn http_in_files(client: SocketAddr) -> Option<SocketAddr> {
    let state = StateDir::for_client(client).ok()?;
    let dirs = [state.of_further_node(client), state.path];
    let mut running = dirs
        .iter()
        .filter_map(|dir| Background::in_dir(dir).running());
    let (_, listeners) = running.find(|(_, listeners)| listeners.serve(client))?;
    let http = listeners.http?;
    on_host(http, client.ip()).or(Some(http))
}

async fn ask_for_http(node: &Address) -> anyhow::Result<Option<Servers>> {
    let greeted = greet(node).await;
    let (host, greeting) = greeted.with_context(|| format!("cannot connect to {node}"))?;
    let Greeting::Node(info) = greeting else {
        return Ok(None);
    };
    // The HTTP listener has no TLS, so credentials would cross the network unencrypted.
    let is_tls = info.tls_required || node.scheme.is_some_and(Scheme::is_tls);
    let http = info.http.filter(|_| !is_tls || host.is_loopback());
    let http = http.and_then(|http| on_host(http, host));
    Ok(http.map(|http| Servers::one(http, node.credentials.clone())))
}

async fn greet(node: &Address) -> anyhow::Result<(IpAddr, Greeting)> {
    let stream = timeout(
        ANSWER_TIMEOUT,
        TcpStream::connect((&node.host[..], node.port)),
    )
    .await;
    let stream = stream.map_err(|_| silent())?;
    let stream = stream.map_err(|error| temporary(not_connected(error)))?;
    let host = stream.peer_addr().map_err(temporary)?.ip();
    match Greeting::read(stream, ANSWER_TIMEOUT).await {
        Greeting::Closed | Greeting::Silent => Err(silent()),
        greeting => Ok((host, greeting)),
    }
}

pub(crate) const VARIABLE: &str = "TIDINGS_SERVER";
