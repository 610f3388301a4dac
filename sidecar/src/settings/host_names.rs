//! Looks up the host names in settings that need one IP address, once for each reading.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};

use anyhow::{Context, ensure};
use tidings_servers::address::{Address, AddressRules};

use super::convert::address_rules;
use super::layer::{Layer, is_empty};

/// Returns the addresses of a host.
type Lookup = fn(&Address) -> io::Result<Vec<SocketAddr>>;

/// The settings with the address at which peers reach the node.
const FOR_PEERS: [&str; 2] = ["listen", "advertise"];
/// The settings with the address of a listener for clients.
const FOR_CLIENTS: [&str; 3] = ["client", "http", "gateway.websocket"];

/// Asks the resolver of the system.
pub(crate) fn system_lookup(address: &Address) -> io::Result<Vec<SocketAddr>> {
    Ok((&*address.host, address.port).to_socket_addrs()?.collect())
}

/// Replaces each name with its IP address, unless a later layer replaces the setting.
///
/// A member must also start offline. So if `advertise` stands in a file beside `tls_dir` and its
/// lookup fails, the setting is dropped and the failure is returned.
pub(super) fn resolve(
    layers: &mut [Layer],
    lookup: Lookup,
) -> anyhow::Result<Option<anyhow::Error>> {
    let mut unresolved = None;
    for key in FOR_PEERS.into_iter().chain(FOR_CLIENTS) {
        let pointer = format!("/{}", key.replace('.', "/"));
        let last = layers.iter_mut().rev().find_map(|layer| {
            let is_optional = key == "advertise" && layer.values.get("tls_dir").is_some();
            let value = layer.values.pointer_mut(&pointer)?;
            (!is_empty(value)).then_some((&layer.source, value, is_optional))
        });
        if let Some((source, value, is_optional)) = last
            && let Some(named) = value.as_str().and_then(|text| parse_named(key, text))
        {
            let addr = choose(key, &named, lookup);
            let addr = addr.with_context(|| format!("in {source}: {key}: {:?}", named.host));
            *value = match addr {
                Err(error) if is_optional && error.is::<io::Error>() => {
                    unresolved = Some(error);
                    "".into()
                }
                addr => addr?.to_string().into(),
            };
        }
    }
    Ok(unresolved)
}

/// Parses an address that needs a lookup. It needs a port, or a mistyped `none` would be a host.
pub(crate) fn parse_named(key: &str, text: &str) -> Option<Address> {
    let rules = AddressRules {
        port: None,
        ..address_rules(key)?
    };
    let address = Address::parse(text, &rules).ok()?;
    Address::parse_ip(text, &rules).is_err().then_some(address)
}

/// Chooses the address that most machines reach: not loopback, and IPv4.
fn choose(key: &str, named: &Address, lookup: Lookup) -> anyhow::Result<SocketAddr> {
    let found = lookup(named)?.into_iter();
    let addr = found.min_by_key(|addr| (addr.ip().is_loopback(), addr.is_ipv6()));
    let addr = addr.context("the name has no address")?;
    // Debian gives the machine's own name the address 127.0.1.1.
    ensure!(
        !(addr.ip().is_loopback() && FOR_PEERS.contains(&key)),
        "the name leads to {}, which other machines do not reach; write an IP address",
        addr.ip()
    );
    Ok(addr)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lookup(address: &Address) -> io::Result<Vec<SocketAddr>> {
        let ips: &[&str] = match &*address.host {
            "n1" => &["127.0.1.1", "2001:db8::1", "10.0.0.1"],
            "laptop" => &["127.0.1.1"],
            _ => return Err(io::Error::other("no such name")),
        };
        let addr = |ip: &&str| SocketAddr::new(ip.parse().unwrap(), address.port);
        Ok(ips.iter().map(addr).collect())
    }

    /// Returns the first of these layers after the lookups, or the error.
    fn resolved(key: &str, texts: &[&str]) -> String {
        let layer = |text: &&str| Layer::single("here".into(), key, (*text).into());
        let mut layers: Vec<_> = texts.iter().map(layer).collect();
        match resolve(&mut layers, lookup) {
            Ok(_) => layers[0].values.to_string(),
            Err(error) => format!("{error:#}"),
        }
    }

    #[test]
    fn a_name_stands_for_the_address_that_others_reach() {
        for key in FOR_PEERS.into_iter().chain(FOR_CLIENTS) {
            assert!(resolved(key, &["N1:5", ""]).contains("10.0.0.1:5"), "{key}");
        }
        assert_eq!(resolved("http", &["laptop:5"]), r#"{"http":"127.0.1.1:5"}"#);
    }

    #[test]
    fn a_useless_name_is_refused_with_the_cause() {
        let unknown = resolved("client", &["n9:5"]);
        assert_eq!(unknown, "in here: client: \"n9\": no such name");
        let local = resolved("advertise", &["laptop:5"]);
        assert!(local.contains("other machines do not reach"), "{local}");
    }

    #[test]
    fn words_addresses_and_replaced_names_are_not_looked_up() {
        for texts in [["none", ""], ["localhost:5", ""], ["n9:5", "5"]] {
            let unchanged = format!(r#"{{"http":"{}"}}"#, texts[0]);
            assert_eq!(resolved("http", &texts), unchanged);
        }
    }
}
