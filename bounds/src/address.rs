//! Reads addresses as people write them: `4222`, `:4222`, `n1`, `N1:4222`, `[::1]:4222`,
//! `"nats://user:password@n1:4222/"`. Settings, variables and flags all use it.
//!
//! A number alone is always a port. URL libraries and the system's resolver take
//! it for an IP address: `28222` would be `0.0.110.62`, the machine of a stranger.

use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use percent_encoding::percent_decode_str;
use strum::IntoStaticStr;

/// The forms of an address that a place accepts, and the defaults for missing parts.
#[derive(Debug, Clone, Copy)]
pub struct AddressRules {
    /// The URL schemes that the place understands. An address needs none.
    pub schemes: &'static [Scheme],
    /// The host of an address that is only a port. Without it, such an address is refused.
    pub host: Option<&'static str>,
    /// The port of an address that is only a host. Without it, such an address is refused.
    pub port: Option<u16>,
    /// Whether the address may contain credentials and a path, as that of a server may.
    pub is_server: bool,
    /// A valid address for error messages.
    pub example: &'static str,
}

/// The scheme of a URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum Scheme {
    /// `nats://`
    Nats,
    /// `tls://`: the NATS protocol, always with TLS.
    Tls,
    /// `http://`
    Http,
    /// `https://`
    Https,
    /// `ws://`
    Ws,
}

/// An address, taken apart. Its text form leaves out the credentials.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    /// The scheme, if the address has one.
    pub scheme: Option<Scheme>,
    /// The credentials, if the address has any.
    pub credentials: Option<Credentials>,
    /// A name in lower case, or an IP address. It has no brackets, so pass host and port
    /// separately to functions that connect, as in `TcpStream::connect((host, port))`.
    pub host: String,
    /// The port.
    pub port: u16,
    /// The path with its query. It is empty or begins with `/`, `?` or `#`.
    pub path: String,
}

/// The credentials in an address.
#[derive(derive_more::Debug, Clone, PartialEq, Eq)]
#[debug("Credentials(…)")]
pub struct Credentials {
    /// The user, or a token if there is no password.
    pub user: String,
    /// The password.
    pub password: Option<String>,
}

/// A text is not an address, or not one that its place can use.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} {problem}; write it like {example}")]
pub struct AddressError {
    /// The text without credentials.
    pub text: String,
    /// The problem.
    pub problem: AddressProblem,
    /// A valid address for the same place.
    pub example: &'static str,
}

/// Why a text is not an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AddressProblem {
    /// There is a port or nothing, and the place has no default host.
    #[error("names no host")]
    NoHost,
    /// There is a host alone, and the place has no default port.
    #[error("names no port")]
    NoPort,
    /// The host contains characters that no name has.
    #[error("has no valid host")]
    Host,
    /// The host is a number, or almost an IPv4 address. Resolvers would guess its meaning.
    #[error("has a host of digits that is not an IP address")]
    Number,
    /// The host is a name, and the place needs an IP address.
    #[error("is neither an IP address nor a name with a port")]
    Name,
    /// The last part of an IPv6 address could be a port.
    #[error("needs brackets around the IPv6 address, as in [::1]:4222")]
    Brackets,
    /// The port is not a number up to 65,535.
    #[error("has no port from 0 to 65535 after the colon")]
    Port,
    /// The place does not know the scheme.
    #[error("has a URL scheme that does not work here")]
    Scheme,
    /// Credentials contain a character that ends them in a URL.
    #[error("has credentials with a '/', '?' or '#', which must be written as %2F, %3F or %23")]
    Credentials,
    /// Credentials in a list may begin before the comma in front of them.
    #[error("needs a URL scheme in front, or %2C for the comma in its credentials")]
    Comma,
    /// The place cannot use credentials or a path.
    #[error("contains more than a host and a port")]
    Extras,
}

impl Address {
    /// Parses one address, for a place with these rules.
    ///
    /// # Errors
    /// The text is not an address, or the place cannot use it.
    pub fn parse(text: &str, rules: &AddressRules) -> Result<Self, AddressError> {
        parse(unquoted(text), rules, None).map_err(|problem| error(text, rules, problem))
    }

    /// Parses addresses separated by commas. An address without a scheme has
    /// that of the address before it, so that `tls://n1,n2` uses TLS for both.
    ///
    /// # Errors
    /// One of them is not an address, or there is none.
    pub fn parse_list(text: &str, rules: &AddressRules) -> Result<Vec<Self>, AddressError> {
        // A comma in a password would turn the first part of it into a host.
        for (before, part) in list_items(text).zip(list_items(text).skip(1)) {
            if !before.contains('@') && part.contains('@') && !part.contains("://") {
                return Err(error(part, rules, AddressProblem::Comma));
            }
        }
        let (mut addresses, mut scheme) = (Vec::new(), None);
        for part in list_items(text) {
            let address = parse(part, rules, scheme);
            let address = address.map_err(|problem| error(part, rules, problem))?;
            scheme = address.scheme;
            addresses.push(address);
        }
        match addresses.is_empty() {
            true => Err(error(text, rules, AddressProblem::NoHost)),
            false => Ok(addresses),
        }
    }

    /// Parses an address whose host is an IP address or `localhost`, which is `127.0.0.1`.
    ///
    /// # Errors
    /// As [`parse`](Self::parse), or the host is another name.
    pub fn parse_ip(text: &str, rules: &AddressRules) -> Result<SocketAddr, AddressError> {
        let address = Self::parse(text, rules)?;
        if address.host == "localhost" {
            return Ok((Ipv4Addr::LOCALHOST, address.port).into());
        }
        let addr = address.host_and_port().parse();
        addr.map_err(|_| error(text, rules, AddressProblem::Name))
    }

    /// Returns `host:port`, with brackets around an IPv6 address.
    pub fn host_and_port(&self) -> String {
        let Self { host, port, .. } = self;
        match host.contains(':') {
            true => format!("[{host}]:{port}"),
            false => format!("{host}:{port}"),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(scheme) = self.scheme {
            write!(f, "{}://", scheme.name())?;
        }
        write!(f, "{}{}", self.host_and_port(), self.path)
    }
}

impl Scheme {
    /// Returns the scheme in lower case, without `://`.
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Whether the scheme asks for TLS.
    pub fn is_tls(self) -> bool {
        matches!(self, Self::Tls | Self::Https)
    }

    /// Returns the port that the scheme stands for in every URL.
    fn port(self) -> Option<u16> {
        match self {
            Self::Nats | Self::Tls => None,
            Self::Http | Self::Ws => Some(80),
            Self::Https => Some(443),
        }
    }
}

/// Removes blanks around a text, and one pair of quotes. Environment files often have
/// such quotes, which some programs that read these files take for a part of the value.
pub fn unquoted(text: &str) -> &str {
    let text = text.trim();
    let inner = ['"', '\''].into_iter().find_map(|quote| {
        let inner = text.strip_circumfix(quote, quote)?;
        (!inner.contains(quote)).then_some(inner)
    });
    inner.unwrap_or(text).trim()
}

/// Returns the items of a list that is written as one text with commas.
pub fn list_items(text: &str) -> impl Iterator<Item = &str> {
    let items = unquoted(text).split(',').map(unquoted);
    items.filter(|item| !item.is_empty())
}

fn parse(
    text: &str,
    rules: &AddressRules,
    default_scheme: Option<Scheme>,
) -> Result<Address, AddressProblem> {
    let (scheme, rest) = match text.split_once("://") {
        Some((name, rest)) => {
            let is_it = |scheme: &Scheme| scheme.name().eq_ignore_ascii_case(name);
            let scheme = rules.schemes.iter().copied().find(is_it);
            (Some(scheme.ok_or(AddressProblem::Scheme)?), rest)
        }
        None => (default_scheme, text),
    };
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    if path.contains('@') {
        return Err(AddressProblem::Credentials);
    }
    let (credentials, place) = match authority.rsplit_once('@') {
        Some((credentials, place)) => (Some(parse_credentials(credentials)), place),
        None => (None, authority),
    };
    if !rules.is_server && (credentials.is_some() || !matches!(path, "" | "/")) {
        return Err(AddressProblem::Extras);
    }
    let (host, port) = split_port(place)?;
    let port = match port {
        Some(port) if is_number(port) => port.parse().map_err(|_| AddressProblem::Port)?,
        Some(_) => return Err(AddressProblem::Port),
        None => {
            let port = scheme.and_then(Scheme::port).or(rules.port);
            port.ok_or(AddressProblem::NoPort)?
        }
    };
    let host = match host {
        Some(host) => parse_host(host)?,
        None => rules.host.ok_or(AddressProblem::NoHost)?.to_owned(),
    };
    Ok(Address {
        scheme,
        credentials,
        host,
        port,
        path: path.to_owned(),
    })
}

fn parse_credentials(text: &str) -> Credentials {
    let decoded = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let (user, password) = match text.split_once(':') {
        Some((user, password)) => (user, Some(password)),
        None => (text, None),
    };
    Credentials {
        user: decoded(user),
        password: password.map(decoded),
    }
}

/// Separates host and port. At least one of them is there.
fn split_port(place: &str) -> Result<(Option<&str>, Option<&str>), AddressProblem> {
    if let Some(bracketed) = place.strip_prefix('[') {
        let (host, port) = bracketed.split_once(']').ok_or(AddressProblem::Host)?;
        if !is_ipv6(host) {
            return Err(AddressProblem::Host);
        }
        return match port.strip_prefix(':') {
            Some(port) => Ok((Some(host), Some(port))),
            None if port.is_empty() => Ok((Some(host), None)),
            None => Err(AddressProblem::Port),
        };
    }
    if is_number(place) {
        return Ok((None, Some(place)));
    }
    match place.rsplit_once(':') {
        Some((host, port)) if is_ipv6(place) => match is_ipv6(host) && is_number(port) {
            true => Err(AddressProblem::Brackets),
            false => Ok((Some(place), None)),
        },
        Some((host, port)) => Ok((Some(host).filter(|host| !host.is_empty()), Some(port))),
        None if place.is_empty() => Err(AddressProblem::NoHost),
        None => Ok((Some(place), None)),
    }
}

fn parse_host(text: &str) -> Result<String, AddressProblem> {
    if is_ipv6(text) {
        return Ok(text.to_ascii_lowercase());
    }
    let host = text.to_ascii_lowercase();
    // A dot at the end makes the resolver take the name as it is, without a search list.
    let mut labels = host.trim_suffix('.').split('.');
    let is_valid = |label: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        !label.is_empty() && label.bytes().all(is_allowed)
    };
    if !labels.clone().all(is_valid) {
        return Err(AddressProblem::Host);
    }
    // URL libraries and resolvers take every name with such an end for an IPv4 address.
    let is_hex = |digits: &str| digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_numeric = |label: &str| is_number(label) || label.strip_prefix("0x").is_some_and(is_hex);
    if labels.next_back().is_some_and(is_numeric) && host.parse::<Ipv4Addr>().is_err() {
        return Err(AddressProblem::Number);
    }
    Ok(host)
}

/// Whether this is an IPv6 address, perhaps with a zone such as `%eth0`.
fn is_ipv6(text: &str) -> bool {
    let (addr, zone) = text.split_once('%').unwrap_or((text, "0"));
    let is_zone = !zone.is_empty() && zone.chars().all(|char| char.is_ascii_alphanumeric());
    is_zone && addr.parse::<Ipv6Addr>().is_ok()
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn error(text: &str, rules: &AddressRules, problem: AddressProblem) -> AddressError {
    AddressError {
        text: without_secrets(unquoted(text)),
        problem,
        example: rules.example,
    }
}

/// Leaves out what may be a password. In `nats://user:password`, that is the part after
/// the colon, unless it is a port.
fn without_secrets(text: &str) -> String {
    // A password may contain `://`, too.
    let is_scheme = |at: &usize| !text[..*at].contains(':');
    let start = text.find("://").filter(is_scheme);
    let (scheme, rest) = text.split_at(start.map_or(0, |at| at + "://".len()));
    let (hidden, rest) = match rest.rsplit_once('@') {
        Some((_, rest)) => ("…@", rest),
        None => ("", rest),
    };
    let rest = rest.split('?').next().unwrap_or_default();
    let place = rest.split('/').next().unwrap_or_default();
    let is_plain = |port: &str| is_number(port) || place.starts_with('[') || is_ipv6(place);
    match place.split_once(':') {
        Some((host, port)) if !is_plain(port) => format!("{scheme}{hidden}{host}:…"),
        _ => format!("{scheme}{hidden}{rest}"),
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use proptest::prelude::*;

    use super::*;

    const NATS: AddressRules = AddressRules {
        schemes: &[Scheme::Nats, Scheme::Tls],
        host: Some("127.0.0.1"),
        port: Some(4222),
        is_server: true,
        example: "127.0.0.1:4222",
    };
    const HTTP: AddressRules = AddressRules {
        schemes: &[Scheme::Http, Scheme::Https],
        port: Some(8222),
        ..NATS
    };
    const LISTENER: AddressRules = AddressRules {
        is_server: false,
        ..NATS
    };

    fn read(text: &str, rules: &AddressRules) -> String {
        match Address::parse(text, rules) {
            Ok(address) => address.to_string(),
            Err(error) => format!("{:?}", error.problem),
        }
    }

    #[test]
    fn an_address_is_understood_as_people_write_it() {
        for (text, expected) in [
            ("localhost:4222", "localhost:4222"),
            (":4222", "127.0.0.1:4222"),
            ("5222", "127.0.0.1:5222"),
            ("n1", "n1:4222"),
            ("N1.Example.", "n1.example.:4222"),
            (" '10.0.0.1:1' ", "10.0.0.1:1"),
            ("\" 10.0.0.1:1 \"", "10.0.0.1:1"),
            ("NATS://Host:4222/", "nats://host:4222/"),
            ("tls://host", "tls://host:4222"),
            ("nats://5222", "nats://127.0.0.1:5222"),
            ("::1", "[::1]:4222"),
            ("[::1]", "[::1]:4222"),
            ("[FE80::1%eth0]:5", "[fe80::1%eth0]:5"),
            ("::ffff:10.0.0.1:5", "[::ffff:10.0.0.1]:5"),
            ("http://host:1", "Scheme"),
            ("unix:///run/tidings.sock", "Scheme"),
        ] {
            assert_eq!(read(text, &NATS), expected, "{text}");
        }
        for (text, expected) in [
            ("28222", "127.0.0.1:28222"),
            ("http://28222", "http://127.0.0.1:28222"),
            ("http://host:8222/", "http://host:8222/"),
            ("host/base", "host:8222/base"),
            ("http://host", "http://host:80"),
            ("https://host/a?b=c", "https://host:443/a?b=c"),
        ] {
            assert_eq!(read(text, &HTTP), expected, "{text}");
        }
    }

    #[test]
    fn a_doubtful_address_is_refused() {
        for (text, expected) in [
            ("", "NoHost"),
            ("nats://", "NoHost"),
            ("65536", "Port"),
            ("28222:1", "Number"),
            ("127.1", "Number"),
            ("010.0.0.1:1", "Number"),
            ("10.0.0.256:1", "Number"),
            ("0x7f000001", "Number"),
            ("::1:4222", "Brackets"),
            ("n1:", "Port"),
            ("n1:+1", "Port"),
            ("a b:1", "Host"),
            ("a..b", "Host"),
            ("[n1]:1", "Host"),
            ("nats://user:5/word@n1", "Credentials"),
        ] {
            assert_eq!(read(text, &NATS), expected, "{text}");
        }
        assert_eq!(read("nats://user:word@10.0.0.1", &LISTENER), "Extras");
        assert_eq!(read("10.0.0.1:1/path", &LISTENER), "Extras");
        let strict = AddressRules {
            host: None,
            port: None,
            ..NATS
        };
        assert_eq!(read(":1", &strict), "NoHost");
        assert_eq!(read("n1", &strict), "NoPort");
    }

    #[test]
    fn an_error_quotes_the_text_without_secrets_and_gives_an_example() {
        let refused = |text| Address::parse(text, &NATS).unwrap_err().to_string();
        assert_eq!(
            refused("nats://user:secret@n 1:4222"),
            "\"nats://…@n 1:4222\" has no valid host; write it like 127.0.0.1:4222"
        );
        assert_eq!(
            refused("user:secret"),
            "\"user:…\" has no port from 0 to 65535 after the colon; write it like 127.0.0.1:4222"
        );
    }

    #[test]
    fn credentials_are_decoded_and_not_shown() {
        let address = Address::parse("nats://u%40x:p%2Fw:1@n1", &NATS).unwrap();
        let credentials = Credentials {
            user: "u@x".into(),
            password: Some("p/w:1".into()),
        };
        assert!(!format!("{address} {address:?}").contains("p/w"));
        assert_eq!(address.credentials, Some(credentials));
        let token = Address::parse("token@n1", &NATS).unwrap().credentials;
        assert_eq!(token.map(|token| token.password), Some(None));
    }

    #[test]
    fn a_list_gives_each_address_and_keeps_tls() {
        let read = |text| {
            let list = Address::parse_list(text, &NATS);
            list.map(|list| list.iter().map(ToString::to_string).collect::<Vec<_>>())
        };
        let expected = ["tls://n1:4222", "tls://n2:5", "nats://n3:4222"];
        assert_eq!(read("tls://n1, n2:5,nats://n3,").unwrap(), expected);
        assert_eq!(read("'n1', 'n2'").unwrap(), ["n1:4222", "n2:4222"]);
        assert!(read(" , ").is_err());
        let https = Address::parse_list("https://n1,n2", &HTTP).unwrap();
        assert_eq!(https[1].to_string(), "https://n2:443");
    }

    #[test]
    fn password_with_the_mark_of_a_scheme_is_not_shown() {
        assert_eq!(without_secrets("user:pa://ss@n1"), "…@n1");
    }

    #[test]
    fn a_comma_in_a_password_makes_no_host_of_it() {
        for text in ["nats://secret,x@n1", "u:1,secret@n1", "secret!,a,b@n1"] {
            let error = Address::parse_list(text, &NATS).unwrap_err();
            assert_eq!(
                (&*error.text, error.problem),
                ("…@n1", AddressProblem::Comma)
            );
        }
        for text in ["u:a%2Cb@n1", "a@n1,b@n2", "n1,nats://b@n2"] {
            assert!(Address::parse_list(text, &NATS).is_ok(), "{text}");
        }
    }

    #[test]
    fn a_listener_needs_an_ip_address() {
        let read = |text| Address::parse_ip(text, &LISTENER);
        assert_eq!(read("LocalHost:0").unwrap().to_string(), "127.0.0.1:0");
        assert_eq!(read("[fe80::1%3]:1").unwrap().to_string(), "[fe80::1%3]:1");
        assert_eq!(read("n1:1").unwrap_err().problem, AddressProblem::Name);
    }

    /// Almost an address.
    fn noise() -> impl Strategy<Value = String> {
        "((nats|HTTP|tls)://)?[a-f0-9x:.@/%\\[\\] -]{0,20}|\\PC{0,12}"
    }

    proptest! {
        #[test]
        fn a_host_of_digits_is_always_a_whole_ip_address(text in noise()) {
            for rules in [NATS, HTTP] {
                let Ok(address) = Address::parse(&text, &rules) else { continue };
                let last = address.host.trim_end_matches('.').rsplit('.').next().unwrap_or("");
                if last.bytes().all(|byte| byte.is_ascii_digit()) {
                    prop_assert!(address.host.parse::<IpAddr>().is_ok(), "{text:?}: {address}");
                }
                prop_assert_eq!(Address::parse(&address.to_string(), &rules).map(|again| (
                    again.host, again.port, again.path
                )), Ok((address.host, address.port, address.path)));
            }
        }

        #[test]
        fn every_address_of_a_socket_keeps_its_meaning(addr: SocketAddr) {
            let read = Address::parse_ip(&addr.to_string(), &LISTENER);
            prop_assert_eq!(read.map(|read| read.to_string()), Ok(addr.to_string()));
        }

        #[test]
        fn an_error_never_contains_the_password(
            before in "[ -~]{0,4}", after in "[ -~]{0,4}", place in noise(),
        ) {
            let text = format!("nats://user:{before}Secret{after}@{place}");
            if let Err(error) = Address::parse(&text, &LISTENER) {
                prop_assert!(!error.to_string().contains("Secret"), "{error}");
            }
        }
    }
}
