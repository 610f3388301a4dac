use std::net::SocketAddr;

use anyhow::{Context, anyhow};
use tidings_servers::address::{Address, AddressRules, Credentials, Scheme};

use crate::cli::client::default_node;
use crate::cli::client::retry::is_temporary;

/// The addresses of one or more nodes, in the order in which they are tried.
///
/// An invalid value is reported only when it is used. If the parser
/// refused it, clap would print the value together with its password.
#[derive(Debug, Clone)]
pub(crate) struct Servers {
    list: Result<Vec<Server>, String>,
    /// Whether the user has named no node. The command then [avoids](default_node) the nodes of other users.
    is_default: bool,
}

/// One item of the list.
#[derive(Debug, Clone)]
struct Server {
    address: Address,
    /// Another port of the host, tried only if nothing listens at the address.
    proxy: Option<Address>,
}

/// How the address of a client gateway is read.
pub(super) const CLIENT_RULES: AddressRules = AddressRules {
    schemes: &[Scheme::Nats, Scheme::Tls],
    host: Some("127.0.0.1"),
    port: Some(4222),
    is_server: true,
    example: "127.0.0.1:4222",
};

/// How the address of an HTTP listener is read.
pub(super) const HTTP_RULES: AddressRules = AddressRules {
    schemes: &[Scheme::Http, Scheme::Https],
    port: Some(8222),
    example: "127.0.0.1:8222",
    ..CLIENT_RULES
};

impl Servers {
    /// Parses the value of `--server`.
    pub(super) fn parse_client(text: &str) -> Result<Self, !> {
        let source = "--server (or TIDINGS_SERVER)";
        Ok(Self::parse(text, &CLIENT_RULES, source))
    }

    /// Parses the value of `--http`. A host without a port means
    /// the node's usual port, or else that of a proxy in front of it.
    pub(super) fn parse_http(text: &str) -> Result<Self, !> {
        let parse = |rules| Self::parse(text, rules, "--http (or TIDINGS_HTTP_SERVER)").list;
        let proxy_rules = AddressRules {
            port: Some(80),
            ..HTTP_RULES
        };
        let servers = parse(&HTTP_RULES).and_then(|nodes| {
            let pairs = nodes.into_iter().zip(parse(&proxy_rules)?);
            let servers = pairs.map(|(Server { address, .. }, proxy)| Server {
                proxy: Some(proxy.address).filter(|proxy| *proxy != address),
                address,
            });
            Ok(servers.collect())
        });
        Ok(Self {
            list: servers,
            is_default: text.trim().is_empty(),
        })
    }

    pub(super) fn usual_http() -> Self {
        let Ok(usual) = Self::parse_http("");
        usual
    }

    pub(super) fn one(addr: SocketAddr, credentials: Option<Credentials>) -> Self {
        let address = Address {
            scheme: None,
            credentials,
            host: addr.ip().to_string(),
            port: addr.port(),
            path: String::new(),
        };
        let server = Server {
            address,
            proxy: None,
        };
        Self {
            list: Ok(vec![server]),
            is_default: false,
        }
    }

    /// Returns an address that the command has found by itself.
    pub(super) fn found(addr: SocketAddr) -> Self {
        Self {
            is_default: true,
            ..Self::one(addr, None)
        }
    }

    fn parse(text: &str, rules: &AddressRules, source: &str) -> Self {
        // An empty variable counts as not set.
        let is_default = text.trim().is_empty();
        let text = if is_default {
            rules.example
        } else {
            text.trim()
        };
        let parsed = Address::parse_list(text, rules);
        let server = |address| Server {
            address,
            proxy: None,
        };
        let servers = parsed.map(|addresses| addresses.into_iter().map(server).collect());
        Self {
            list: servers.map_err(|error| format!("{source}: {error}")),
            is_default,
        }
    }

    /// Returns the address if the list has exactly one.
    pub(super) fn single(&self) -> Option<&Address> {
        match self.list.as_deref() {
            Ok([server]) => Some(&server.address),
            _ => None,
        }
    }

    /// Whether the list names more than one node.
    pub(super) fn are_several(&self) -> bool {
        self.list.as_ref().is_ok_and(|servers| servers.len() > 1)
    }

    /// Fails if another user of this machine listens at the address, unless the user has named the nodes.
    pub(super) async fn check_user_of(&self, server: &Address) -> anyhow::Result<()> {
        match socket_addr(server).filter(|addr| self.is_default && addr.ip().is_loopback()) {
            Some(addr) => default_node::check(addr).await,
            None => Ok(()),
        }
    }

    /// Calls `attempt` with each address until it succeeds, or fails for good.
    /// If all attempts fail, returns the first error.
    pub(super) async fn first_working<T>(
        &self,
        mut attempt: impl AsyncFnMut(&Address) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let is_usual =
            self.is_default && self.single().and_then(socket_addr) == Some(default_node::USUAL);
        let personal = is_usual.then(default_node::personal_in_use).flatten();
        let personal = personal.map(Self::found);
        let list = &personal.as_ref().unwrap_or(self).list;
        let servers = list.as_ref().map_err(|error| anyhow!("{error}"))?;
        let mut first = None;
        for Server { address, proxy } in servers {
            let mut next = Some(address);
            while let Some(server) = next {
                let attempted = match self.check_user_of(server).await {
                    Ok(()) => attempt(server).await,
                    Err(error) => Err(error),
                };
                match attempted {
                    Err(error) if is_temporary(&error) => {
                        next = proxy
                            .as_ref()
                            .filter(|proxy| *proxy != server && is_closed(&error));
                        first.get_or_insert(error);
                    }
                    result => return result,
                }
            }
        }
        Err(first.context("there is no address to connect to")?)
    }
}

fn socket_addr(server: &Address) -> Option<SocketAddr> {
    server.host_and_port().parse().ok()
}

/// Whether an HTTP request found no listener.
fn is_closed(error: &anyhow::Error) -> bool {
    let mut causes = error.chain().filter_map(|cause| cause.downcast_ref());
    causes.any(reqwest::Error::is_connect)
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;
    use crate::cli::client::retry::temporary;

    #[test]
    fn a_number_is_a_port_of_this_machine_and_nothing_is_the_usual_address() {
        let first = |Ok(servers): Result<Servers, !>| match servers.list {
            Ok(servers) => servers[0].address.to_string(),
            Err(error) => error,
        };
        assert_eq!(first(Servers::parse_http("28222")), "127.0.0.1:28222");
        assert_eq!(first(Servers::parse_http(" ")), "127.0.0.1:8222");
        assert_eq!(first(Servers::parse_client("28222")), "127.0.0.1:28222");
        assert_eq!(first(Servers::parse_client("")), "127.0.0.1:4222");
        let refused = first(Servers::parse_client("http://n1"));
        assert!(
            refused.starts_with("--server (or TIDINGS_SERVER): "),
            "{refused}"
        );
    }

    #[tokio::test]
    async fn addresses_are_tried_until_one_works_or_refuses() {
        let Ok(servers) = Servers::parse_client("n1,n2,n3");
        let mut tried = Vec::new();
        let mut attempt = async |server: &Address| {
            tried.push(server.host.clone());
            match &server.host[..] {
                "n1" => Err(temporary(anyhow!("gone"))),
                _ => Err::<(), _>(anyhow!("wrong password")),
            }
        };
        let refused = servers.first_working(&mut attempt).await.unwrap_err();
        assert_eq!(refused.to_string(), "wrong password");
        let Ok(servers) = Servers::parse_client("n1");
        let gone = servers.first_working(&mut attempt).await;
        assert_eq!(gone.unwrap_err().to_string(), "gone");
        assert_eq!(tried, ["n1", "n2", "n1"]);
    }

    #[tokio::test]
    async fn port_80_is_tried_only_if_the_usual_port_is_closed() {
        // The socket holds the port and does not listen.
        let closed = tokio::net::TcpSocket::new_v4().unwrap();
        closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let url = format!("http://{}", closed.local_addr().unwrap());
        let client = reqwest::Client::builder().no_proxy().build().unwrap();
        let Ok(servers) = Servers::parse_http("busy, n2, n3:1");
        let mut tried = Vec::new();
        let attempt = async |server: &Address| {
            tried.push(server.to_string());
            let error = match &server.host[..] {
                "busy" => anyhow!("503"),
                _ => client.get(&url).send().await.unwrap_err().into(),
            };
            Err::<(), _>(temporary(error.context("cannot ask")))
        };
        servers.first_working(attempt).await.unwrap_err();
        assert_eq!(tried, ["busy:8222", "n2:8222", "n2:80", "n3:1"]);
    }
}
