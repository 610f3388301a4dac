use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::str::FromStr;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::{Deserialize, Serialize};
use tidings_bounds::address::{Address, AddressError, AddressRules, Scheme};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// An HTTP proxy that opens TCP connections on request: `http://user:password@host:port`.
///
/// Its text form hides the credentials, also when it is serialised.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Proxy(Address);

impl Proxy {
    /// Opens a connection to `target` through the proxy, with the method `CONNECT`.
    ///
    /// # Errors
    /// The proxy cannot be reached, or it refuses. The message names the proxy and the cause.
    pub async fn connect(&self, target: SocketAddr) -> io::Result<TcpStream> {
        let connected = self.request(target).await;
        connected.map_err(|error| io::Error::new(error.kind(), format!("proxy {self}: {error}")))
    }

    async fn request(&self, target: SocketAddr) -> io::Result<TcpStream> {
        let target = SocketAddr::new(target.ip().to_canonical(), target.port());
        let mut request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n");
        if let Some(credentials) = &self.0.credentials {
            let password = credentials.password.as_deref().unwrap_or_default();
            let encoded = BASE64_STANDARD.encode(format!("{}:{password}", credentials.user));
            request += &format!("Proxy-Authorization: Basic {encoded}\r\n");
        }
        let mut stream = TcpStream::connect((&*self.0.host, self.0.port)).await?;
        stream.write_all((request + "\r\n").as_bytes()).await?;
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
                Some(code) => format!("it does not connect to {target} (status {code})"),
            };
            return Err(io::Error::other(problem));
        }
    }
}

impl FromStr for Proxy {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        Address::parse(text, &RULES).map(Self)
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
        let hidden = self.0.credentials.as_ref().map_or("", |_| "***@");
        write!(f, "http://{hidden}{}", self.0.host_and_port())
    }
}

const RULES: AddressRules = AddressRules {
    schemes: &[Scheme::Http],
    host: Some("127.0.0.1"),
    port: None,
    is_server: true,
    example: "http://proxy.example:3128",
};
const HEAD_BYTES_MAX: usize = 16 << 10;
const HEADERS_MAX: usize = 100;
