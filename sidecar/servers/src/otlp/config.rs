use reqwest::header::{HeaderName, HeaderValue};
use secrecy::{ExposeSecret, SecretString};
use serde::{Deserialize, Serialize};
use tidings::config::{Count, Time};

use crate::address::{Address, AddressError, AddressRules, Credentials, Scheme};

/// The settings of tracing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TracingConfig {
    /// The collector, which takes OTLP over HTTP. Default none: the node records no spans.
    pub endpoint: Option<Endpoint>,
    /// Whether `/v1/traces` is added to an endpoint that does not end with it. Default true.
    pub append_path: bool,
    /// Headers for each request to the collector, such as its API key: a table, or a list of
    /// `name=value`. Default none.
    pub headers: Vec<ExportHeader>,
    /// How long the collector may take to answer one request. Default 10 s, at most 10 min.
    pub timeout: Time<1, 600_000>,
    /// The `service.name` of the node's spans. Default `tidings`.
    pub service_name: Option<String>,
    /// Further attributes that describe the node in its spans: a table, or a list of `name=value`.
    /// Default none.
    pub attributes: Vec<Attribute>,
    /// Begins a trace for one in this many messages that have no `traceparent`. Default 1. With 0,
    /// the node only continues the traces of publishers.
    pub sample_one_in: Count<0, 1_000_000_000>,
}

/// The address of a collector, such as `http://127.0.0.1:4318`. A user and password in it are sent
/// along. Its debug output is without them, and without the query.
#[derive(derive_more::Debug, Clone, Serialize, Deserialize)]
#[debug("Endpoint({:?})", self.without_secrets())]
#[serde(try_from = "String", into = "String")]
pub struct Endpoint {
    text: SecretString,
    address: Address,
}

/// A name and its value, written as `name=value`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Attribute {
    pub(super) name: String,
    pub(super) value: String,
}

/// An HTTP header, written as `name=value`. Its debug output is without the value.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "Attribute", into = "Attribute")]
pub struct ExportHeader(pub(super) HeaderName, pub(super) HeaderValue);

impl TryFrom<String> for Attribute {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let (name, value) = text.split_once('=').ok_or("an entry must be name=value")?;
        Ok(Self {
            name: name.trim().to_owned(),
            value: value.trim().to_owned(),
        })
    }
}

impl From<Attribute> for String {
    fn from(Attribute { name, value }: Attribute) -> Self {
        format!("{name}={value}")
    }
}

impl TryFrom<Attribute> for ExportHeader {
    type Error = &'static str;

    fn try_from(Attribute { name, value }: Attribute) -> Result<Self, Self::Error> {
        let name = name.parse().map_err(|_| "a header has an invalid name")?;
        let value = HeaderValue::try_from(value);
        let mut value = value.map_err(|_| "the value of a header has a control character")?;
        value.set_sensitive(true);
        Ok(Self(name, value))
    }
}

impl From<ExportHeader> for Attribute {
    fn from(ExportHeader(name, value): ExportHeader) -> Self {
        Self {
            name: name.to_string(),
            value: String::from_utf8_lossy(value.as_bytes()).into_owned(),
        }
    }
}

impl Default for TracingConfig {
    fn default() -> Self {
        Self {
            endpoint: None,
            append_path: true,
            headers: Vec::new(),
            timeout: Time::of_ms::<10_000>(),
            service_name: None,
            attributes: Vec::new(),
            sample_one_in: Count::of::<1>(),
        }
    }
}

impl TracingConfig {
    /// Replaces the values of the headers, and the credentials and the query of the endpoint, by `hidden`.
    /// Call it before you serialise the settings for people.
    #[must_use]
    pub fn without_secrets(mut self) -> Self {
        for ExportHeader(_, value) in &mut self.headers {
            *value = HeaderValue::from_static(HIDDEN);
        }
        if let Some(endpoint) = &mut self.endpoint {
            endpoint.text = endpoint.without_secrets().into();
        }
        self
    }
}

impl Endpoint {
    fn without_secrets(&self) -> String {
        let address = &self.address;
        let (path, query) = match address.path.split_once('?') {
            Some((path, _)) => (path, format!("?{HIDDEN}")),
            None if address.credentials.is_none() => return self.text.expose_secret().into(),
            None => (&*address.path, String::new()),
        };
        let scheme = address.scheme.unwrap_or(Scheme::Http).name();
        let user = address.credentials.as_ref().map(|_| format!("{HIDDEN}@"));
        let user = user.unwrap_or_default();
        format!("{scheme}://{user}{}{path}{query}", address.host_and_port())
    }

    pub(super) fn is_tls(&self) -> bool {
        self.address.scheme.is_some_and(Scheme::is_tls)
    }

    /// Begins a request to the collector.
    pub(super) fn post(
        &self,
        client: &reqwest::Client,
        append_path: bool,
    ) -> reqwest::RequestBuilder {
        let request = client.post(self.url(append_path));
        match &self.address.credentials {
            Some(Credentials { user, password }) => request.basic_auth(user, password.as_ref()),
            None => request,
        }
    }

    fn url(&self, append_path: bool) -> String {
        let scheme = self.address.scheme.unwrap_or(Scheme::Http).name();
        let (host, path) = (self.address.host_and_port(), &self.address.path);
        if !append_path {
            return format!("{scheme}://{host}{path}");
        }
        let base = path.trim_end_matches('/').trim_end_matches(PATH);
        format!("{scheme}://{host}{base}{PATH}")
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
        let text = text.into();
        Ok(Self { text, address })
    }
}

impl From<Endpoint> for String {
    fn from(endpoint: Endpoint) -> Self {
        endpoint.text.expose_secret().into()
    }
}

impl PartialEq for Endpoint {
    fn eq(&self, other: &Self) -> bool {
        self.text.expose_secret() == other.text.expose_secret()
    }
}

const HIDDEN: &str = "hidden";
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
            assert_eq!(Endpoint::try_from(text.to_owned()).unwrap().url(true), url);
        }
        assert!(Endpoint::try_from("grpc://c:4317".to_owned()).is_err());
    }
}
