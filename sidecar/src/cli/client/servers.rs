use std::convert::Infallible;

use anyhow::{Context, anyhow};
use tidings_sidecar::address::{Address, AddressRules, Scheme};

use crate::cli::client::retry::is_temporary;

/// The addresses of one or more nodes, in the order in which they are tried.
///
/// It also holds a text that is no address, until it is used. If
/// the parser refused it, clap would print it with its password.
#[derive(Debug, Clone)]
pub(crate) struct Servers(Result<Vec<Address>, String>);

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
    pub(super) fn parse_client(text: &str) -> Result<Self, Infallible> {
        Ok(Self::parse(
            text,
            &CLIENT_RULES,
            "--server (or TIDINGS_SERVER)",
        ))
    }

    /// Parses the value of `--http`. A host without a port means
    /// the node's usual port, or else that of a proxy in front of it.
    pub(super) fn parse_http(text: &str) -> Result<Self, Infallible> {
        let parse = |rules| Self::parse(text, rules, "--http (or TIDINGS_HTTP_SERVER)").0;
        let proxy_rules = AddressRules {
            port: Some(80),
            ..HTTP_RULES
        };
        let servers = parse(&HTTP_RULES).and_then(|nodes| {
            let pairs = nodes.into_iter().zip(parse(&proxy_rules)?);
            let mut servers: Vec<_> = pairs.flat_map(<[Address; 2]>::from).collect();
            servers.dedup();
            Ok(servers)
        });
        Ok(Self(servers))
    }

    fn parse(text: &str, rules: &AddressRules, source: &str) -> Self {
        // An empty variable is one that is not set.
        let text = match text.trim() {
            "" => rules.example,
            text => text,
        };
        let parsed = Address::parse_list(text, rules);
        Self(parsed.map_err(|error| format!("{source}: {error}")))
    }

    /// Calls `attempt` with each address until it succeeds, or fails for good.
    /// If all attempts fail, returns the first error.
    pub(super) async fn first_working<T>(
        &self,
        mut attempt: impl AsyncFnMut(&Address) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let servers = self.0.as_ref().map_err(|error| anyhow!("{error}"))?;
        let mut first = None;
        for server in servers {
            match attempt(server).await {
                Err(error) if is_temporary(&error) => {
                    first.get_or_insert(error);
                }
                result => return result,
            }
        }
        Err(first.context("there is no address to connect to")?)
    }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;
    use crate::cli::client::retry::temporary;

    #[test]
    fn a_number_is_a_port_of_this_machine_and_nothing_is_the_usual_address() {
        let first = |Ok(servers): Result<Servers, Infallible>| match servers.0 {
            Ok(servers) => servers[0].to_string(),
            Err(error) => error,
        };
        assert_eq!(first(Servers::parse_http("28222")), "127.0.0.1:28222");
        assert_eq!(first(Servers::parse_http(" ")), "127.0.0.1:8222");
        assert_eq!(first(Servers::parse_client("28222")), "127.0.0.1:28222");
        assert_eq!(first(Servers::parse_client("")), "127.0.0.1:4222");
        let Ok(Servers(Ok(servers))) = Servers::parse_http("n1, n2:1") else {
            panic!("both are addresses");
        };
        let servers: Vec<_> = servers.iter().map(Address::to_string).collect();
        assert_eq!(servers, ["n1:8222", "n1:80", "n2:1"]);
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
}
