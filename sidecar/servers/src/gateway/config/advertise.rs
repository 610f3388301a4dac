use std::fmt;
use std::net::SocketAddr;

use serde::de::value::SeqAccessDeserializer;
use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use tidings::gateway::{CLIENT_ADDRS_MAX, ClientAddr, ClientListeners, ClientListenersError};

/// The client addresses that this node announces to the other
/// nodes. Their clients connect here when they need another node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Advertise {
    /// The address at which the gateway listens, if other nodes can reach it. If the gateway
    /// listens on all interfaces, this is the node's own address with the gateway's port. If it
    /// listens on loopback, it is announced only by a node that its peers also reach on loopback.
    #[default]
    Auto,
    /// No address: other nodes send no clients here.
    None,
    /// These addresses, at least one.
    #[serde(untagged)]
    Addrs(Vec<ClientAddr>),
}

impl Advertise {
    /// Returns the node's address, unless it is loopback only because the node has started offline.
    /// The clients of other machines must not be sent there.
    pub(crate) fn known_addr(node: &tidings::Node) -> Option<SocketAddr> {
        let config = node.config();
        let mut seeds = config
            .seeds
            .iter()
            .filter_map(|seed| seed.as_str().parse::<SocketAddr>().ok());
        let may_be_loopback = config.advertise.is_some()
            || !config.listen.ip().is_unspecified()
            || seeds.any(|seed| seed.ip().is_loopback());
        node.addr()
            .filter(|addr| may_be_loopback || !addr.ip().is_loopback())
    }

    /// Returns the addresses to announce, for a gateway that listens
    /// at `listens` and a node that its peers reach at `node`.
    pub(crate) fn listeners(
        &self,
        listens: SocketAddr,
        node: Option<SocketAddr>,
    ) -> ClientListeners {
        let addrs = match (self, node.map(|addr| addr.ip())) {
            (Self::Addrs(addrs), _) => addrs.clone(),
            // A node that runs alone has no peers to announce to.
            (Self::None, _) | (Self::Auto, None) => Vec::new(),
            (Self::Auto, Some(node)) => match listens.ip() {
                ip if ip.is_unspecified() => vec![SocketAddr::new(node, listens.port()).into()],
                ip if ip.is_loopback() && !node.is_loopback() => Vec::new(),
                _ => vec![listens.into()],
            },
        };
        // Settings with too many addresses were refused when they were read.
        ClientListeners::new(addrs, false).unwrap_or_default()
    }

    fn of<'a>(addrs: impl Iterator<Item = &'a str>) -> Result<Self, ClientListenersError> {
        let addrs: Vec<_> = addrs.map(ClientAddr::parse).collect::<Result<_, _>>()?;
        match addrs.len() {
            0 => Ok(Self::None),
            count if count > CLIENT_ADDRS_MAX => Err(ClientListenersError::TooMany(count)),
            _ => Ok(Self::Addrs(addrs)),
        }
    }
}

impl<'de> Deserialize<'de> for Advertise {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(TextOrList)
    }
}

struct TextOrList;

impl<'de> Visitor<'de> for TextOrList {
    type Value = Advertise;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{AUTO}`, `{NONE}` or a list of host:port")
    }

    /// An environment variable holds the list as one text with commas.
    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Advertise, E> {
        match text {
            AUTO => Ok(Advertise::Auto),
            NONE => Ok(Advertise::None),
            list => Advertise::of(list.split(',').map(str::trim)).map_err(E::custom),
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<Advertise, A::Error> {
        let texts = Vec::<String>::deserialize(SeqAccessDeserializer::new(list))?;
        Advertise::of(texts.iter().map(String::as_str)).map_err(serde::de::Error::custom)
    }
}

const AUTO: &str = "auto";
const NONE: &str = "none";

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_reachable_addresses_are_advertised() {
        let announced = |listens: &str, node: Option<&str>| {
            let node = node.map(|addr| addr.parse().unwrap());
            let listeners = Advertise::Auto.listeners(listens.parse().unwrap(), node);
            let addrs: Vec<_> = listeners.addrs().iter().map(ToString::to_string).collect();
            addrs.join(" ")
        };
        let there = Some("10.0.0.1:7946");
        assert_eq!(announced("0.0.0.0:4222", there), "10.0.0.1:4222");
        assert_eq!(
            announced("[::]:4222", Some("[fe80::1]:7946")),
            "[fe80::1]:4222"
        );
        assert_eq!(announced("10.0.0.9:4222", there), "10.0.0.9:4222");
        assert_eq!(announced("127.0.0.1:4222", there), "");
        assert_eq!(
            announced("127.0.0.1:4222", Some("127.0.0.1:7946")),
            "127.0.0.1:4222"
        );
        assert_eq!(announced("10.0.0.9:4222", None), "");
    }

    #[test]
    fn advertise_setting_accepts_a_word_a_list_or_commas() {
        let read = |value| from_value::<Advertise>(value).map_err(|e| e.to_string());
        let two = read(json!(["a:1", "b:2"]));
        assert_matches!(&two, Ok(Advertise::Addrs(addrs)) if addrs.len() == 2);
        assert_eq!(read(json!("a:1, b:2")), two);
        assert_eq!(read(json!("none")), Ok(Advertise::None));
        assert_eq!(read(json!([])), Ok(Advertise::None));
        assert_eq!(read(json!("auto")), Ok(Advertise::Auto));
        assert!(read(json!("a")).unwrap_err().contains("host:port"));
        assert!(
            read(json!(vec!["a:1"; 9]))
                .unwrap_err()
                .contains("at most 8")
        );
        for known in [Advertise::Auto, Advertise::None, two.clone().unwrap()] {
            assert_eq!(read(serde_json::to_value(&known).unwrap()), Ok(known));
        }
    }
}
