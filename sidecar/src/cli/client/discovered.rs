//! The nodes that a client learns of from its node, and moves to when that one fails.

use std::net::IpAddr;

use rand::seq::IndexedRandom;
use tidings_servers::address::Address;

use crate::cli::client::connection::Client;
use crate::cli::client::servers::CLIENT_RULES;

/// The last list of other nodes. One INFO line bounds its length.
#[derive(Debug, Default)]
pub(super) struct Discovered {
    servers: Vec<Address>,
    /// The certified host of the node that sent the list. `None` if it came without TLS.
    tls_name: Option<String>,
}

impl Discovered {
    /// Takes the nodes that `server` has named, if any. They get its scheme and credentials.
    pub(super) fn learn(&mut self, server: &Address, client: &Client) {
        let named = client.info().connect_urls.iter().filter_map(|url| {
            let Address { host, port, .. } = Address::parse(url, &CLIENT_RULES).ok()?;
            Some(Address {
                host,
                port,
                ..server.clone()
            })
        });
        let servers: Vec<_> = named.filter(|named| named != server).collect();
        if !servers.is_empty() {
            let tls_name = client.tls_name().map(str::to_owned);
            *self = Self { servers, tls_name };
        }
    }

    /// Chooses a node at random. If the list came over TLS, that node must use TLS too, with a
    /// certificate for the returned host.
    pub(super) fn choose(&self) -> Option<(Address, Option<String>)> {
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
