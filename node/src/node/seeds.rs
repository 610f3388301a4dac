use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use tidings_identity::impl_text_newtype;

/// The address of a node through which to join the cluster: `host:port`, where the host
/// is an IP address or a name.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema), schemars(inline))]
pub struct Seed(Box<str>);

/// The text is not `host:port`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not host:port, such as 10.0.0.1:7946")]
pub struct SeedError(String);

impl Seed {
    /// Parses a seed. Does not check that the host exists.
    ///
    /// # Errors
    /// When the text is not `host:port`.
    pub fn parse(text: &str) -> Result<Self, SeedError> {
        let is_port = |port: &str| port.parse::<u16>().is_ok_and(|port| port > 0);
        match text.rsplit_once(':') {
            Some((host, port)) if !host.is_empty() && is_port(port) => Ok(Self(text.into())),
            _ => Err(SeedError(text.into())),
        }
    }

    /// Returns the address of the seed, unless its host is a name.
    pub(crate) fn addr(&self) -> Option<SocketAddr> {
        self.0.parse().ok()
    }
}

impl_text_newtype!(Seed, SeedError);

impl From<SocketAddr> for Seed {
    fn from(addr: SocketAddr) -> Self {
        Self(addr.to_string().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_is_a_host_and_a_port() {
        for text in ["10.0.0.1:7946", "[::1]:1", "n1.example:65535"] {
            assert_eq!(Seed::parse(text).unwrap().as_str(), text);
        }
        for text in ["nowhere", ":1", "n1:0", "n1:65536", "n1:"] {
            assert_eq!(Seed::parse(text), Err(SeedError(text.into())));
        }
    }
}
