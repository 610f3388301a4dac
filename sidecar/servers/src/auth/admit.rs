//! The rule for a node without identities: it admits the clients on its own machine that run as its
//! own user or as root, and those that the setting `admit` names.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::str::FromStr;

use axum::http::header::{CONNECTION, HOST};
use axum::http::uri::Authority;
use axum::http::{Request, Version};
use derive_more::Display;
use ipnet::IpNet;
use serde_with::{DeserializeFromStr, SerializeDisplay};
use tokio::net::TcpStream;
use tokio::task::spawn_blocking;
use tracing::info;

use crate::unix_user::UnixUser;

/// Clients that a node without identities admits besides its own user and root.
#[derive(Debug, Clone, PartialEq, Eq, Display, SerializeDisplay, DeserializeFromStr)]
pub enum Admit {
    /// `user:ada`: a user of this machine, by name or number.
    #[display("user:{_0}")]
    User(String),
    /// `group:staff`: the users of this machine in a group, by its name or number.
    #[display("group:{_0}")]
    Group(String),
    /// `10.0.0.0/8` or `10.0.0.7`: everybody who connects from these addresses.
    Network(IpNet),
    /// `everybody`
    #[display("everybody")]
    Everybody,
}

/// A text is not an entry of `admit`.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0:?} is not `user:NAME`, `group:NAME`, an IP address, a network such as 10.0.0.0/8, or `everybody`"
)]
pub struct AdmitError(String);

/// Where a client connects from, as the system reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClientOrigin {
    pub(crate) ip: IpAddr,
    sender: Sender,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sender {
    User(UnixUser),
    /// A proxy has forwarded the request, so the proxy's user says nothing about the client.
    Forwarded,
    /// The client is on another machine, or the system cannot tell its user.
    Unknown,
}

impl ClientOrigin {
    /// Call this right after accepting, because the user of a closed socket is unknown.
    pub(crate) fn of_tcp(stream: &TcpStream, peer: SocketAddr) -> Self {
        let user = stream
            .local_addr()
            .and_then(|local| UnixUser::connected(local, peer));
        Self {
            ip: peer.ip().to_canonical(),
            sender: user.ok().flatten().map_or(Sender::Unknown, Sender::User),
        }
    }

    /// A Unix socket counts as loopback.
    pub(crate) const fn of_user(user: UnixUser) -> Self {
        Self {
            ip: IpAddr::V4(Ipv4Addr::LOCALHOST),
            sender: Sender::User(user),
        }
    }

    /// Returns the origin of a request on this connection, which has reached the node's `port`.
    pub(crate) fn of_request<B>(mut self, request: &Request<B>, port: u16) -> Self {
        if is_forwarded(request, port) {
            self.sender = Sender::Forwarded;
        }
        self
    }

    /// Whether the client itself, and not only a proxy, is connected over loopback.
    pub(crate) fn is_loopback(&self) -> bool {
        self.ip.is_loopback() && self.sender != Sender::Forwarded
    }

    /// Applies the rule. The error says who is refused, and how to admit them.
    pub(super) async fn check(self, admit: &[Admit]) -> Result<(), String> {
        let is_owner = matches!(self.sender, Sender::User(user) if user.is_current_or_root());
        if is_owner || admit.iter().any(|entry| entry.has_address(self.ip)) {
            return Ok(());
        }
        let checked = match self.sender {
            Sender::User(user) => {
                let admit = admit.to_vec();
                // A directory service may be slow to look up the user's groups.
                let checking = spawn_blocking(move || check_user(user, &admit));
                checking.await.map_err(|error| error.to_string())?
            }
            Sender::Forwarded => Err(self.refusal("requests that a proxy forwards")),
            Sender::Unknown if self.ip.is_loopback() => Err(self.refusal(
                "clients that have already closed, or whose user the system cannot tell,",
            )),
            Sender::Unknown => Err(self.refusal("clients")),
        };
        checked.inspect_err(|refusal| info!("refused a client: {refusal}"))
    }

    fn refusal(self, who: &str) -> String {
        let ip = self.ip;
        format!(
            "this node has no identities, and does not admit {who} from {ip}; configure identities, or give \
             everybody at that address full access with `admit = [\"{ip}\"]` in its settings"
        )
    }
}

fn check_user(user: UnixUser, admit: &[Admit]) -> Result<(), String> {
    let group = UnixUser::SERVICE;
    let is_service = UnixUser::current().is_service();
    if admit.iter().any(|entry| entry.has_user(user)) || (is_service && user.is_in_group(group)) {
        return Ok(());
    }
    Err(match is_service {
        true => format!(
            "this node has no identities, and does not admit the user {user}; to admit the user, run \
             `usermod -aG {group} {user}` as root"
        ),
        false => format!(
            "this node has no identities, and does not admit the user {user}; its owner can add \
             `admit = [\"user:{user}\"]` to its settings, and `tidings start` gives each user a node"
        ),
    })
}

/// Whether a request has one of the marks that reverse proxies leave.
fn is_forwarded<B>(request: &Request<B>, port: u16) -> bool {
    let headers = request.headers();
    let has_header = headers.keys().any(|name| {
        let name = name.as_str();
        matches!(name, "forwarded" | "via" | "x-real-ip") || name.starts_with("x-forwarded-")
    });
    // By default, nginx adds no header, but it forwards every request in this form.
    let is_of_nginx = request.version() == Version::HTTP_10
        && headers
            .get(CONNECTION)
            .is_some_and(|value| value == "close");
    // A direct client names the node's port. Through a tunnel, it names a port of its own machine.
    let is_direct = |host: Authority| {
        let ip = host.host().trim_matches(['[', ']']).parse::<IpAddr>();
        host.port_u16().unwrap_or(80) == port
            || host.host().eq_ignore_ascii_case("localhost")
            || (host.port().is_some() && ip.is_ok_and(|ip| ip.is_loopback()))
    };
    let host = headers.get(HOST).map(|host| host.as_bytes().try_into());
    has_header || is_of_nginx || host.is_some_and(|host| !host.is_ok_and(is_direct))
}

impl Admit {
    fn has_address(&self, ip: IpAddr) -> bool {
        match self {
            Self::Network(network) => network.contains(&ip),
            Self::Everybody => true,
            Self::User(_) | Self::Group(_) => false,
        }
    }

    fn has_user(&self, user: UnixUser) -> bool {
        match self {
            Self::User(name) => user.is_named(name),
            Self::Group(name) => user.is_in_group(name),
            Self::Network(_) | Self::Everybody => false,
        }
    }
}

impl FromStr for Admit {
    type Err = AdmitError;

    fn from_str(text: &str) -> Result<Self, AdmitError> {
        let named = text.split_once(':').map(|(kind, name)| (kind, name.trim()));
        match named.filter(|(_, name)| !name.is_empty()) {
            Some(("user", name)) => Ok(Self::User(name.into())),
            Some(("group", name)) => Ok(Self::Group(name.into())),
            _ if text == "everybody" => Ok(Self::Everybody),
            _ => {
                let network = text
                    .parse()
                    .or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
                network
                    .map(Self::Network)
                    .map_err(|_| AdmitError(text.into()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn refusal_names_the_entry_that_admits_the_client() {
        for (ip, sender) in [
            ("127.0.0.1", Sender::User(UnixUser(60_002))),
            ("127.0.0.1", Sender::Forwarded),
            ("::1", Sender::Unknown),
            ("10.0.0.7", Sender::Unknown),
        ] {
            let ip = ip.parse().unwrap();
            let origin = ClientOrigin { ip, sender };
            let others = ["user:60003", "group:0", "10.0.1.0/24", "user:0"];
            let others = others.map(|entry| entry.parse().unwrap());
            let refusal = origin.check(&others).await.unwrap_err();
            let entry = refusal.split('"').nth(1).unwrap().parse().unwrap();
            assert_eq!(origin.check(&[entry]).await, Ok(()), "{refusal}");
            assert_eq!(origin.check(&[Admit::Everybody]).await, Ok(()));
        }
    }

    #[test]
    fn entry_that_could_mean_a_user_or_a_host_is_refused() {
        for text in ["ada", "user:", "*", "10.0.0.0/33", "localhost", ""] {
            assert!(text.parse::<Admit>().is_err(), "{text}");
        }
    }

    #[test]
    fn proxies_are_told_from_direct_clients_and_tunnels() {
        for (name, value, expected) in [
            ("host", "127.0.0.1:8222", false),
            ("host", "n1:8222", false),
            ("host", "localhost:9000", false),
            ("host", "[::1]:9000", false),
            ("host", "127.0.0.1", true),
            ("host", "live.app.example", true),
            ("host", "10.0.0.1:8080", true),
            ("x-forwarded-for", "127.0.0.1", true),
            ("forwarded", "for=unknown", true),
            ("via", "1.1 Caddy", true),
        ] {
            let request = Request::builder().header(name, value).body(()).unwrap();
            assert_eq!(is_forwarded(&request, 8222), expected, "{name}: {value}");
        }
    }
}
