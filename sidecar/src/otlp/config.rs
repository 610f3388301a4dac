use serde::{Deserialize, Serialize};
use tidings::Count;

use crate::address::{Address, AddressError, AddressRules, Scheme};

/// The settings of tracing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TracingConfig {
    /// The collector, which takes OTLP over HTTP. Default none: the node records no spans.
    pub endpoint: Option<Endpoint>,
    /// Begins a trace for one in this many messages that have no `traceparent`. Default 1. With 0,
    /// the node only continues the traces of publishers.
    pub sample_one_in: Count<0, 1_000_000_000>,
}

/// The address of a collector, such as `http://127.0.0.1:4318`. The path `/v1/traces` is added unless
/// the address ends with it. A user and password in it are sent along.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Endpoint {
    text: String,
    address: Address,
}

impl Default for TracingConfig {
    fn default() -> Self {
        Self {
            endpoint: None,
            sample_one_in: Count::of::<1>(),
        }
    }
}

impl Endpoint {
    pub(super) fn is_tls(&self) -> bool {
        self.address.scheme.is_some_and(Scheme::is_tls)
    }

    /// Begins a request to the collector.
    pub(super) fn post(&self, client: &reqwest::Client) -> reqwest::RequestBuilder {
        let request = client.post(self.url());
        match &self.address.credentials {
            Some(own) => request.basic_auth(&own.user, own.password.as_ref()),
            None => request,
        }
    }

    fn url(&self) -> String {
        let scheme = self.address.scheme.unwrap_or(Scheme::Http).name();
        let base = self
            .address
            .path
            .trim_end_matches('/')
            .trim_end_matches(PATH);
        format!("{scheme}://{}{base}{PATH}", self.address.host_and_port())
    }
}

impl TryFrom<String> for Endpoint {
    type Error = AddressError;

    fn try_from(text: String) -> Result<Self, AddressError> {
        let rules = AddressRules {
            schemes: &[Scheme::Http, Scheme::Https],
            host: Some("127.0.0.1"),
            port: Some(4318),
            is_server: true,
            example: "http://127.0.0.1:4318",
        };
        let address = Address::parse(&text, &rules)?;
        Ok(Self { text, address })
    }
}

impl From<Endpoint> for String {
    fn from(endpoint: Endpoint) -> Self {
        endpoint.text
    }
}

const PATH: &str = "/v1/traces";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_is_read_as_people_write_it() {
        for (text, url) in [
            ("4318", "http://127.0.0.1:4318/v1/traces"),
            ("collector", "http://collector:4318/v1/traces"),
            ("http://c:6006/v1/traces/", "http://c:6006/v1/traces"),
            ("https://u:p@c/otlp", "https://c:443/otlp/v1/traces"),
        ] {
            assert_eq!(Endpoint::try_from(text.to_owned()).unwrap().url(), url);
        }
        assert!(Endpoint::try_from("grpc://c:4317".to_owned()).is_err());
    }
}
