use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::str::FromStr;

use base64::prelude::{BASE64_STANDARD, Engine};
use hyper_util::client::proxy::matcher::Matcher;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use tidings_bounds::address::{Address, AddressError, AddressRules, Scheme, unquoted};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// An HTTP proxy that opens TCP connections on request: `http://user:password@host:port`.
///
/// Its text form hides the credentials, also when it is serialised.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Proxy {
    address: Address,
    /// Hosts in the form of `NO_PROXY`. Only the proxy of the environment has exceptions.
    exceptions: Option<String>,
    /// The `host:port` that `CONNECT` names instead of the target's address.
    target_name: Option<String>,
}

impl Proxy {
    /// Returns the proxy in `https_proxy` or `HTTPS_PROXY`. A node uses it only where no direct
    /// connection works, and never for loopback or the hosts in `no_proxy` or `NO_PROXY`.
    ///
    /// # Errors
    /// The variable does not name an HTTP proxy.
    pub fn from_environment() -> Result<Option<Self>, AddressError> {
        Self::from_variables(|name| std::env::var(name).ok())
    }

    pub(crate) fn from_variables(
        read: impl Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, AddressError> {
        let first = |names: [&str; 2]| {
            let mut values = names.into_iter().filter_map(&read);
            values.find(|value| !unquoted(value).is_empty())
        };
        let Some(url) = first(["https_proxy", "HTTPS_PROXY"]) else {
            return Ok(None);
        };
        let exceptions = first(["no_proxy", "NO_PROXY"]).unwrap_or_default();
        Ok(Some(Self {
            exceptions: Some(format!("{LOOPBACK},{}", unquoted(&exceptions))),
            ..url.parse()?
        }))
    }

    /// Returns the proxy's own `host:port`.
    pub fn host_and_port(&self) -> String {
        self.address.host_and_port()
    }

    /// Returns the text form with the credentials, for a settings file.
    pub fn url_with_password(&self) -> String {
        let Some(credentials) = &self.address.credentials else {
            return self.to_string();
        };
        let user = utf8_percent_encode(&credentials.user, NON_ALPHANUMERIC);
        let password = credentials.password.as_deref().unwrap_or_default();
        let password = utf8_percent_encode(password, NON_ALPHANUMERIC);
        format!("http://{user}:{password}@{}", self.host_and_port())
    }

    pub(crate) fn is_last_resort(&self) -> bool {
        self.exceptions.is_some()
    }

    /// Returns whether the proxy may be asked for this `host:port`.
    pub(crate) fn serves(&self, target: &str) -> bool {
        self.exceptions.as_ref().is_none_or(|exceptions| {
            let matcher = Matcher::builder().https(self.host_and_port());
            let matcher = matcher.no(exceptions).build_lossy();
            let target = format!("https://{target}").parse();
            target.is_ok_and(|target| matcher.intercept(&target).is_some())
        })
    }

    /// Returns a proxy that asks for this `host:port`, whichever address it is told to connect to.
    pub(crate) fn asking_for(&self, name: &str) -> Self {
        Self {
            target_name: Some(name.to_owned()),
            ..self.clone()
        }
    }

    pub(crate) fn asks_for_name(&self) -> bool {
        self.target_name.is_some()
    }

    /// Waits for any answer to a request that involves no target. This tells a silent proxy from
    /// a silent target.
    pub(crate) async fn ping(&self) -> io::Result<()> {
        let host = self.host_and_port();
        let request = format!("OPTIONS * HTTP/1.1\r\nHost: {host}\r\nMax-Forwards: 0\r\n");
        self.send(request).await?.read_u8().await.map(drop)
    }

    /// Sends the head of a request over a new connection.
    async fn send(&self, head: String) -> io::Result<TcpStream> {
        let mut stream = TcpStream::connect((&*self.address.host, self.address.port)).await?;
        stream.write_all((head + "\r\n").as_bytes()).await?;
        Ok(stream)
    }

    /// Opens a connection to `target` through the proxy, with the method `CONNECT`.
    ///
    /// # Errors
    /// The proxy cannot be reached, or it refuses. The message names the proxy and the cause.
    /// The kind is [`NotConnected`](io::ErrorKind::NotConnected) if the proxy does not reach the target.
    pub async fn connect(&self, target: SocketAddr) -> io::Result<TcpStream> {
        let connected = self.request(target).await;
        connected.map_err(|error| io::Error::new(error.kind(), format!("proxy {self}: {error}")))
    }

    /// hyper-util's tunnel would hide the status, which tells a refusal from an unreachable target.
    async fn request(&self, target: SocketAddr) -> io::Result<TcpStream> {
        let target = SocketAddr::new(target.ip().to_canonical(), target.port());
        let target = self
            .target_name
            .clone()
            .unwrap_or_else(|| target.to_string());
        let mut request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n");
        if let Some(credentials) = &self.address.credentials {
            let password = credentials.password.as_deref().unwrap_or_default();
            let encoded = BASE64_STANDARD.encode(format!("{}:{password}", credentials.user));
            request += &format!("Proxy-Authorization: Basic {encoded}\r\n");
        }
        let mut stream = self.send(request).await?;
        // The target sends nothing before this node does, so all bytes that arrive are the proxy's.
        let mut head = Vec::new();
        loop {
            if head.len() > HEAD_BYTES_MAX || stream.read_buf(&mut head).await? == 0 {
                return Err(io::Error::other("its answer is incomplete or too long"));
            }
            let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
            let mut response = httparse::Response::new(&mut headers);
            let status = response.parse(&head);
            let status = status.map_err(|_| io::Error::other("it does not speak HTTP"))?;
            let problem = match response.code.filter(|_| status.is_complete()) {
                None => continue,
                Some(200..300) => return Ok(stream),
                Some(407) => "it wants another user or password (status 407)".into(),
                Some(code @ (500 | 502..=504)) => {
                    let problem = format!("it does not reach {target} (status {code})");
                    return Err(io::Error::new(io::ErrorKind::NotConnected, problem));
                }
                Some(code) => format!("it refuses to connect to {target} (status {code})"),
            };
            return Err(io::Error::other(problem));
        }
    }
}

impl FromStr for Proxy {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        Ok(Self {
            address: Address::parse(text, &RULES)?,
            exceptions: None,
            target_name: None,
        })
    }
}

impl TryFrom<String> for Proxy {
    type Error = AddressError;

    fn try_from(text: String) -> Result<Self, AddressError> {
        text.parse()
    }
}

impl From<Proxy> for String {
    fn from(proxy: Proxy) -> Self {
        proxy.to_string()
    }
}

impl fmt::Display for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hidden = self.address.credentials.as_ref().map_or("", |_| "***@");
        write!(f, "http://{hidden}{}", self.host_and_port())
    }
}

const RULES: AddressRules = AddressRules {
    schemes: &[Scheme::Http],
    host: Some("127.0.0.1"),
    port: None,
    is_server: true,
    example: "http://proxy.example:3128",
};
const LOOPBACK: &str = "localhost,127.0.0.0/8,::1";
const HEAD_BYTES_MAX: usize = 16 << 10;
const HEADERS_MAX: usize = 100;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_of_the_environment_spares_loopback_and_the_hosts_in_no_proxy() {
        for (list, spared, served) in [
            ("", "127.0.0.2:1", "hub:1"),
            ("", "[::1]:1", "[fd00::1]:1"),
            (",", "LocalHost:1", "hub.:1"),
            ("'a, .Corp.example'", "n1.corp.example:1", "example:1"),
            ("10.0.0.0/8", "10.1.2.3:1", "11.0.0.1:1"),
        ] {
            let proxy = Proxy::from_variables(|name| match name {
                "HTTPS_PROXY" => Some("[fd00::2]:1".into()),
                "NO_PROXY" => Some(list.into()),
                _ => None,
            });
            let proxy = proxy.unwrap().unwrap();
            assert!(!proxy.serves(spared) && proxy.serves(served), "{list}");
        }
    }

    #[test]
    fn proxy_variables_are_read_as_people_write_them() {
        let read = |lower: &str, upper: &str| {
            let proxy = Proxy::from_variables(|name| match name {
                "https_proxy" => Some(lower.into()),
                "HTTPS_PROXY" => Some(upper.into()),
                _ => None,
            });
            proxy.map(|proxy| proxy.map(|proxy| proxy.url_with_password()))
        };
        for (lower, upper, url) in [
            ("a:1", "b:2", "http://a:1"),
            ("", "\"HTTP://B/\" ", "http://b:80"),
            (
                r"http://corp\me:p@s%2F@[::1]:1",
                "",
                "http://corp%5Cme:p%40s%2F@[::1]:1",
            ),
        ] {
            assert_eq!(read(lower, upper), Ok(Some(url.into())));
        }
        assert_eq!(read("", "''"), Ok(None));
        let error = read("socks5://me:secret@a:1", "").unwrap_err();
        assert!(!error.to_string().contains("secret"));
    }
}
