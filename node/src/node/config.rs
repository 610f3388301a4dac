use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tidings_bounds::Time;
use tidings_identity::{ClusterName, Identity, NodeId};

use super::seeds::Seed;
use crate::core::limits::Limits;
#[cfg(feature = "jobs")]
use crate::features::jobs::config::JobsConfig;

/// The default port for links between nodes.
pub const PORT: u16 = 7946;

/// The settings of a node. Every field has a default: `Config::default()` is a node on its own.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The node's name, unique in the cluster. Default: the name in its certificate, else `node`.
    /// If both are given, they must agree.
    pub name: Option<NodeId>,
    /// The cluster's name. Default: the name in the certificate, else `tidings`. If both are given,
    /// they must agree.
    pub cluster: Option<ClusterName>,
    /// The UDP address on which peers reach this node. Default `0.0.0.0:7946`, which goes on working
    /// when the address of the machine changes. `[::]:7946` serves IPv6 as well, and so does the
    /// default if `advertise` or a seed is an IPv6 address. Without certificates the node does not
    /// open it.
    pub listen: SocketAddr,
    /// The address that the node announces to others. Default: `listen`, or if that is `0.0.0.0` or
    /// `::`, the address from which this machine reaches its seeds or the default route. Without a
    /// network, the node announces its last address, or else loopback.
    pub advertise: Option<SocketAddr>,
    /// Addresses of other nodes of the cluster, as `host:port`. The node looks names up every
    /// second until it has found a peer, and then every ten seconds. Its own address does no harm
    /// here. Default none: the node waits until others find it.
    pub seeds: Vec<Seed>,
    /// The directory for what must survive a restart: the last incarnation, the addresses of peers,
    /// revocation lists, the policy, schemas, kept messages and jobs. Each node needs its own. The library
    /// has none by default. `tidings run` chooses one in `~/.local/state/tidings`, unless the value is `none`.
    ///
    /// Without it, the incarnation is the wall clock. If the clock has stepped back, the node has
    /// to start again ([`Node::outdated`](crate::Node::outdated)). The node learns the revocations
    /// anew from the first peer that knows them.
    pub data_dir: Option<PathBuf>,
    /// The least number for the incarnation of this run. Set it when the cluster already knows a
    /// later incarnation than the node would choose ([`Node::outdated`](crate::Node::outdated)).
    /// Default 0: the wall clock or the data directory decides.
    pub incarnation_min: u64,
    /// Set it if you know from outside the data directory that this node has had peers. A node that has lost that
    /// directory then waits for a peer before it grants claims, even without seeds. Default false. The sidecar sets it
    /// on a node through which others have joined.
    #[serde(skip)]
    pub has_had_peers: bool,
    /// How long a graceful leave may take before the node stops regardless. Default
    /// 5 s, at most 10 min.
    pub drain: Time<0, 600_000>,
    /// The settings of membership and its gossip.
    pub gossip: tidings_membership::Config,
    /// The settings of links to peers.
    pub links: tidings_transport::Config,
    /// The limits of the node and its sessions.
    pub limits: Limits,
    /// The limits of the jobs that the node stores.
    #[cfg(feature = "jobs")]
    pub jobs: JobsConfig,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            name: None,
            cluster: None,
            listen: (Ipv4Addr::UNSPECIFIED, PORT).into(),
            advertise: None,
            seeds: Vec::new(),
            data_dir: None,
            incarnation_min: 0,
            has_had_peers: false,
            drain: Time::of_ms::<5_000>(),
            gossip: tidings_membership::Config::default(),
            links: tidings_transport::Config::default(),
            limits: Limits::default(),
            #[cfg(feature = "jobs")]
            jobs: JobsConfig::default(),
        }
    }
}

/// Why settings are not valid: they contradict each other, or the identity of the node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The settings of gossip contradict each other.
    #[error("gossip.{0}")]
    Gossip(#[from] tidings_membership::ConfigError),
    /// The settings of links contradict each other or the limits.
    #[error("links.{0}")]
    Links(#[from] tidings_transport::ConfigError),
    /// The configured name differs from the certificate's.
    #[error("name is {name}, but the certificate is for {certified}")]
    Name {
        /// The configured name.
        name: NodeId,
        /// The certificate's name.
        certified: NodeId,
    },
    /// The configured cluster differs from the certificate's.
    #[error("cluster is {cluster}, but the certificate is for {certified}")]
    Cluster {
        /// The configured cluster.
        cluster: ClusterName,
        /// The certificate's cluster.
        certified: ClusterName,
    },
    /// Peers cannot dial the address that the node would announce.
    #[error(
        "peers cannot dial {0}: set `advertise` (--advertise) to an address at which they reach this \
         node"
    )]
    Advertise(SocketAddr),
    /// The node would listen on IPv4 and have to reach IPv6, or the other way round.
    #[error(
        "`{setting}` has {addr}, which a node that listens on {listen} does not reach: set `listen` to \
         [::]:{} to use IPv4 and IPv6",
        .listen.port()
    )]
    Family {
        /// The setting: `advertise` or `seeds`.
        setting: &'static str,
        /// The address in it.
        addr: SocketAddr,
        /// The address to listen on.
        listen: SocketAddr,
    },
    /// Nodes need certificates to talk to each other.
    #[error(
        "seeds are set, but the node has no certificates: add certificates or remove the seeds"
    )]
    NoCertificates,
}

impl Config {
    /// Checks what the types of the fields cannot: that the values agree with each other, and with
    /// the identity of the node. Starting a node makes the same check. After it, a node can only
    /// fail to start if the machine refuses something.
    ///
    /// # Errors
    /// The first contradiction.
    pub fn check(&self, identity: Option<&Identity>) -> Result<(), ConfigError> {
        self.gossip.check()?;
        self.links.check(self.limits.frame_bytes_max())?;
        let Some(identity) = identity else {
            if self.seeds.is_empty() {
                return Ok(());
            }
            return Err(ConfigError::NoCertificates);
        };
        let certified = identity.name().clone();
        let name = self.name_with(Some(identity));
        if name != certified {
            return Err(ConfigError::Name { name, certified });
        }
        let certified = identity.cluster().clone();
        let cluster = self.cluster_with(Some(identity));
        if cluster != certified {
            return Err(ConfigError::Cluster { cluster, certified });
        }
        let cannot_dial = |addr: &SocketAddr| addr.ip().is_unspecified() || addr.port() == 0;
        if let Some(advertise) = self.advertise.filter(cannot_dial) {
            return Err(ConfigError::Advertise(advertise));
        }
        self.check_families()
    }

    /// Checks that the node can reach its own address and at least one seed. Names may lead to
    /// addresses of both families.
    fn check_families(&self) -> Result<(), ConfigError> {
        let listen = self.listen;
        let is_reached =
            |addr: &SocketAddr| listen.ip().is_unspecified() || listen.is_ipv4() == addr.is_ipv4();
        let seeds: Vec<_> = self.seeds.iter().map(Seed::addr).collect();
        let is_one_reached = seeds
            .iter()
            .any(|addr| addr.as_ref().is_none_or(is_reached));
        let unreached = match self.advertise {
            Some(addr) if !is_reached(&addr) => Some(("advertise", addr)),
            _ if is_one_reached => None,
            _ => seeds.first().copied().flatten().map(|addr| ("seeds", addr)),
        };
        match unreached {
            Some((setting, addr)) => Err(ConfigError::Family {
                setting,
                addr,
                listen,
            }),
            None => Ok(()),
        }
    }

    /// Returns the name of a node that runs with this identity.
    pub(crate) fn name_with(&self, identity: Option<&Identity>) -> NodeId {
        let certified = identity.map(|identity| identity.name().clone());
        let nobody = || NodeId::parse("node").expect("`node` is a node name");
        self.name.clone().or(certified).unwrap_or_else(nobody)
    }

    /// Returns the cluster of a node that runs with this identity.
    pub(crate) fn cluster_with(&self, identity: Option<&Identity>) -> ClusterName {
        let certified = identity.map(|identity| identity.cluster().clone());
        self.cluster.clone().or(certified).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use std::time::Duration;

    use tidings_identity::{Authority, Validity};
    use tidings_transport::{Net, SystemNet};

    fn identity() -> Identity {
        let hour = Duration::from_secs(3600);
        let validity = Validity::starting(SystemNet.unix_time(), hour).unwrap();
        let authority = Authority::create(&"c".parse().unwrap(), validity).unwrap();
        let node = authority.issue(&"n1".parse().unwrap(), validity).unwrap();
        let ca = authority.certificate_pem();
        Identity::from_pem(ca, &node.certificate_pem, &node.key_pem).unwrap()
    }

    fn config(listen: &str, advertise: Option<&str>, seeds: &[&str]) -> Config {
        Config {
            listen: listen.parse().unwrap(),
            advertise: advertise.map(|addr| addr.parse().unwrap()),
            seeds: seeds.iter().map(|seed| seed.parse().unwrap()).collect(),
            ..Config::default()
        }
    }

    #[test]
    fn addresses_of_a_family_that_the_node_does_not_reach_are_refused() {
        let problem = |listen, advertise, seeds: &[&str]| {
            let checked = config(listen, advertise, seeds).check(Some(&identity()));
            checked.err().map(|error| error.to_string())
        };
        let (v4, v6) = ("10.0.0.1:7946", "[2001:db8::1]:7946");
        for (setting, problem) in [
            ("advertise", problem(v4, Some(v6), &[])),
            ("advertise", problem(v6, Some(v4), &[])),
            ("seeds", problem(v4, None, &[v6])),
            ("seeds", problem(v6, None, &[v4])),
        ] {
            let problem = problem.unwrap();
            let named = [setting, v4, v6, "[::]:7946"]
                .iter()
                .all(|name| problem.contains(name));
            assert!(named, "{problem}");
        }
        for seeds in [[v4, v6], ["n2.example:7946", v6]] {
            assert_eq!(problem(v4, None, &seeds), None);
        }
        assert_eq!(problem("[::]:7946", Some(v4), &[v6]), None);
        assert_eq!(problem("0.0.0.0:7946", Some(v6), &[v6]), None);
    }

    #[test]
    fn the_default_is_valid() {
        assert_eq!(Config::default().check(None), Ok(()));
    }

    #[test]
    fn contradicting_settings_are_named() {
        let mut config = Config::default();
        config.gossip.silence_min = Time::of_ms::<10>();
        let error = config.check(None).unwrap_err().to_string();
        assert!(error.starts_with("gossip.silence_min is 10ms"), "{error}");
        let config = Config {
            seeds: vec!["n1:7946".parse().unwrap()],
            ..Config::default()
        };
        assert_eq!(config.check(None), Err(ConfigError::NoCertificates));
    }
}
