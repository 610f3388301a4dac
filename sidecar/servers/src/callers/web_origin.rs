//! Hosts and origins of the web, as settings and requests write them.
//!
//! People write them with or without scheme, port and slash, and in any case. Both sides of each
//! comparison are normalised here. Nothing here decides what a page may do.

use std::net::{IpAddr, Ipv6Addr};

use axum::http::header::ORIGIN;
use axum::http::{HeaderMap, HeaderValue};
use reqwest::Url;
use serde::{Deserialize, Deserializer};

use crate::auth::Identities;

/// The origin of a web page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WebOrigin {
    scheme: String,
    host: String,
    /// `None` is the default port of the scheme.
    port: Option<u16>,
}

/// A setting names no host or origin.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WebNameError {
    #[error("{0:?} names no host: write its name only, such as \"node.internal\"")]
    Host(String),
    #[error("{0:?} is no origin: write it as browsers do, such as \"https://app.example\"")]
    Origin(String),
}

/// Stands for every host or every page. It counts only while everybody has to show credentials,
/// because a foreign page has none.
const ANY: &str = "*";
/// Stands for every port of an origin.
const ANY_PORT: &str = ":*";
/// The origin of pages without one, such as files.
const NO_ORIGIN: &str = "null";

impl WebOrigin {
    /// Parses an origin as browsers send it, with or without a slash at the end.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let url = Url::parse(text).ok()?;
        let has_more = !matches!(url.path(), "" | "/")
            || url.query().is_some()
            || url.fragment().is_some()
            || !url.username().is_empty()
            || url.password().is_some();
        let host = url.host_str().filter(|_| !has_more)?;
        let is_one = !host.is_empty() && !host.contains('*');
        is_one.then(|| Self {
            scheme: url.scheme().to_owned(),
            host: host_form(host),
            port: url.port(),
        })
    }

    /// Whether the page comes from this machine.
    pub(crate) fn is_local(&self) -> bool {
        let addr = self.host.parse::<IpAddr>();
        self.host == "localhost" || addr.is_ok_and(|addr| addr.is_loopback())
    }
}

impl std::fmt::Display for WebOrigin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (scheme, host) = (&self.scheme, &self.host);
        match host.contains(':') {
            true => write!(f, "{scheme}://[{host}]")?,
            false => write!(f, "{scheme}://{host}")?,
        }
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

/// Normalises a host name or address: in lower case, without a dot at the end and
/// without brackets.
pub(crate) fn host_form(host: &str) -> String {
    let host = host.trim_suffix('.');
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host.to_ascii_lowercase()
}

/// Whether these host names of the settings contain `host`, which is [normalised](host_form).
pub(crate) fn has_host(names: &[String], host: &str, identities: &Identities) -> bool {
    names.iter().any(|name| match name.as_str() {
        ANY => identities.requires_credentials(),
        name => parse_host(name).is_ok_and(|name| name == host),
    })
}

/// Whether a request comes from one of these origins of the settings, or from no page. Browsers
/// always send the origin, and no page can change it. Other clients send none.
pub(crate) fn is_from(headers: &HeaderMap, origins: &[String], identities: &Identities) -> bool {
    let is_known = |header: &HeaderValue| {
        let sent = header.to_str().unwrap_or_default();
        let page = WebOrigin::parse(sent);
        origins.iter().any(|known| match known.as_str() {
            ANY => identities.requires_credentials(),
            NO_ORIGIN => sent == NO_ORIGIN,
            known => page.as_ref().is_some_and(|page| is_same(page, known)),
        })
    };
    headers.get_all(ORIGIN).iter().all(is_known)
}

fn is_same(page: &WebOrigin, known: &str) -> bool {
    let (known, any_port) = match known.strip_suffix(ANY_PORT) {
        Some(known) => (known, true),
        None => (known, false),
    };
    WebOrigin::parse(known).is_some_and(|known| match any_port {
        true => known.scheme == page.scheme && known.host == page.host,
        false => known == *page,
    })
}

/// Parses a host of the settings. A scheme and a port are ignored.
fn parse_host(text: &str) -> Result<String, WebNameError> {
    let with_scheme = match local_port(text) {
        Some(_) => "http://localhost".to_owned(),
        None if text.contains("://") => text.to_owned(),
        None if text.parse::<Ipv6Addr>().is_ok() => format!("http://[{text}]"),
        None => format!("http://{text}"),
    };
    let host = WebOrigin::parse(&with_scheme).map(|origin| origin.host);
    host.ok_or_else(|| WebNameError::Host(text.to_owned()))
}

/// Parses and normalises an origin of the settings.
fn parse_origin(text: &str) -> Result<String, WebNameError> {
    if let Some(port) = local_port(text) {
        return Ok(format!("http://localhost:{port}"));
    }
    let origin = match text.strip_suffix(ANY_PORT) {
        // With a port appended, an origin that already has one fails to parse.
        Some(origin) => WebOrigin::parse(&format!("{origin}:1")).map(|mut parsed| {
            parsed.port = None;
            format!("{parsed}{ANY_PORT}")
        }),
        None => WebOrigin::parse(text).map(|parsed| parsed.to_string()),
    };
    origin.ok_or_else(|| WebNameError::Origin(text.to_owned()))
}

/// Returns the port if a setting consists of nothing else. It stands for this machine.
fn local_port(text: &str) -> Option<u16> {
    text.trim_prefix(':').parse().ok()
}

/// Reads the setting `http_hosts`.
pub(crate) fn deserialize_hosts<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<String>, D::Error> {
    deserialize(deserializer, |text| match text {
        ANY => Ok(text.to_owned()),
        _ => parse_host(text),
    })
}

/// Reads the setting `gateway.origins`.
pub(crate) fn deserialize_origins<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<String>, D::Error> {
    deserialize(deserializer, |text| match text {
        ANY | NO_ORIGIN => Ok(text.to_owned()),
        _ => parse_origin(text),
    })
}

fn deserialize<'de, D: Deserializer<'de>>(
    deserializer: D,
    parse: fn(&str) -> Result<String, WebNameError>,
) -> Result<Vec<String>, D::Error> {
    let texts = Vec::<String>::deserialize(deserializer)?;
    let parsed = texts.iter().map(|text| parse(text.trim()));
    parsed
        .collect::<Result<_, _>>()
        .map_err(serde::de::Error::custom)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guarded() -> Identities {
        let settings = "[[identities]]\nname = 'a'\nrole = 'all'\ntoken = 'TOKEN'\n[roles.all]";
        let settings = settings.replace("TOKEN", &crate::auth::hash_token("t"));
        Identities::new(&toml::from_str(&settings).unwrap()).unwrap()
    }

    fn comes(origin: &str, origins: &[&str], identities: &Identities) -> bool {
        let headers = HeaderMap::from_iter([(ORIGIN, origin.parse().unwrap())]);
        let origins: Vec<_> = origins.iter().map(|&origin| origin.to_owned()).collect();
        is_from(&headers, &origins, identities)
    }

    #[test]
    fn origins_are_the_same_in_all_their_forms() {
        let sent = [
            "https://app.example",
            "HTTPS://App.Example",
            "https://app.example:443",
            "https://app.example.",
        ];
        let set = [
            "https://app.example",
            "https://APP.example/",
            "https://app.example:443/",
            "https://app.example:*",
            " https://app.example ",
        ];
        for set in set {
            let read = parse_origin(set.trim()).unwrap();
            assert_eq!(parse_origin(&read).as_ref(), Ok(&read), "printed settings");
            for sent in sent {
                assert!(
                    comes(sent, &[&read], &Identities::default()),
                    "{sent} {set}"
                );
                assert!(comes(sent, &[set.trim()], &Identities::default()));
            }
            for other in [
                "http://app.example",
                "https://app.example.evil.example",
                "https://evil.example",
                "null",
                "",
                "*",
                "app.example",
                "443",
            ] {
                assert!(!comes(other, &[&read], &Identities::default()), "{other}");
            }
            let port = comes("https://app.example:444", &[&read], &Identities::default());
            assert_eq!(port, set.contains(":*"), "{set}");
        }
        for (set, sent) in [
            (":3000", "http://localhost:3000"),
            ("3000", "http://localhost:3000"),
            ("http://[::1]:80", "http://[::1]"),
            ("https://bücher.example", "https://xn--bcher-kva.example"),
            ("tauri://localhost", "tauri://localhost"),
            ("chrome-extension://ABCdef", "chrome-extension://abcdef"),
        ] {
            let read = parse_origin(set).unwrap();
            assert!(
                comes(sent, &[&read], &Identities::default()),
                "{set} {read}"
            );
        }
    }

    #[test]
    fn settings_that_name_no_origin_or_host_are_refused() {
        for wrong in [
            "app.example",
            "app.example:443",
            "https://",
            "https://app.example/app",
            "https://app.example:443:*",
            "https://user@app.example",
            "https://*.example",
            "",
            "*:*",
        ] {
            let error = parse_origin(wrong).unwrap_err().to_string();
            assert!(error.contains(&format!("{wrong:?}")), "{error}");
        }
        for wrong in ["", "a b", "node.internal/x", "*.internal", "http://"] {
            let error = parse_host(wrong).unwrap_err().to_string();
            assert!(error.contains(&format!("{wrong:?}")), "{error}");
        }
        for same in [
            "node.internal",
            "Node.Internal.",
            "node.internal:8222",
            "http://node.internal/",
            "https://NODE.internal:443",
        ] {
            assert_eq!(parse_host(same).as_deref(), Ok("node.internal"), "{same}");
        }
        assert_eq!(parse_host(":8222").as_deref(), Ok("localhost"));
    }

    #[test]
    fn star_counts_only_while_everybody_shows_credentials() {
        for (identities, counts) in [(Identities::default(), false), (guarded(), true)] {
            assert_eq!(comes("https://evil.example", &["*"], &identities), counts);
            let known = has_host(&["*".to_owned()], "evil.example", &identities);
            assert_eq!(known, counts);
        }
    }

    #[test]
    fn a_printed_ipv6_host_can_be_read_again() {
        let printed = parse_host("[::1]:8222").unwrap();
        assert_eq!(parse_host(&printed), Ok(printed));
    }
}
