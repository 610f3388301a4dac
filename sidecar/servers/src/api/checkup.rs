use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidings::claims::ClaimWait;
use tidings::config::{Net, SystemNet};
use tidings::identity::Validity;
use tidings::monitoring::{PeerCheckup, Reachability, ReachedLimit};
use tidings::{Node, NodeId, Scope, Topic};

use super::nodes::NodeAnswer;

/// The results of testing a node against its peers.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[schemars(rename = "Checkup")]
pub struct CheckupAnswer {
    /// All nodes that the tested node knows, and its links to them.
    pub nodes: Vec<NodeAnswer>,
    /// Its certificate, or `None` if it runs alone.
    #[serialize_always]
    pub certificate: Option<CertificateAnswer>,
    /// Its wall clock, in seconds since the Unix epoch.
    pub now_unix: u64,
    /// Whether its policy was signed by a release in which the omitted keys of a role granted rights.
    #[serde(default)]
    pub policy_outdated: bool,
    /// Whether it listens for peers on TCP.
    pub listens_on_tcp: bool,
    /// Whether its settings forbid links over UDP.
    pub udp_off: bool,
    /// Whether its store of jobs is damaged.
    pub job_store_damaged: bool,
    /// Whether its disk is full, or its store of jobs cannot be opened for any reason.
    pub job_store_failing: bool,
    /// Whether its store of jobs fails because the disk is full.
    pub job_disk_full: bool,
    /// Why its store of jobs cannot be used, unless the cause is a full disk.
    pub job_store_problem: Option<String>,
    /// Why its data directory may belong to another node.
    pub data_dir_warning: Option<String>,
    /// The size of a UDP socket's receive buffer that its system grants, if that is known.
    #[serialize_always]
    pub socket_buffer_bytes: Option<usize>,
    /// One entry for each link. Results that need an answer are null if the peer is too old or too busy.
    pub peers: Vec<PeerCheckup>,
    /// Whether it reaches its seeds and lost peers.
    pub reachability: Reachability,
    /// Whether it has joined a cluster, but has no peer and knows no address at which to look for one.
    pub lacks_seeds: bool,
    /// Its unfinished jobs that have no second copy on a reachable node. 0 if it was always alone.
    pub jobs_lacking_copies: u64,
    /// Its last attempt to renew its certificate, or `None` if it has made none or renewal is off.
    pub renewal: Option<RenewalAnswer>,
    /// The authority of its certificate, if it has a TLS directory.
    pub authority: Option<AuthorityAnswer>,
    /// Its last long pause, if it has had one.
    pub last_pause: Option<PauseAnswer>,
    /// The limits that it has reached in the last five minutes, or because of which a peer has refused it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reached_limits: Vec<LimitAnswer>,
    /// Up to eight claims in the cluster that have standbys but no holder.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting_claims: Vec<WaitingClaimAnswer>,
    /// Why claims and serial jobs wait on it, if it reaches no majority of the voters.
    pub majority_problem: Option<String>,
    /// The certificate that it shows to clients, if it serves TLS.
    pub client_certificate: Option<CertificateAnswer>,
    /// The settings that differed from those in force at its last reload, and need a restart.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub settings_needing_restart: Vec<String>,
    /// The files that it could not load at their last reload: `settings`, `tls_dir` or `gateway.tls`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failed_reloads: Vec<String>,
    /// Its token keys whose key set cannot be fetched, has no usable key, or has a key that cannot be read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub faulty_key_sets: Vec<KeySetAnswer>,
}

/// The faults of one entry of `token_keys`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[schemars(inline)]
pub struct KeySetAnswer {
    /// The name of the entry.
    pub name: String,
    /// How many of its keys can verify tokens.
    pub usable_keys: usize,
    /// Why the last fetch from `jwks_url` has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fetch_problem: Option<String>,
    /// The `kid`, or else the position, of each key for signatures that the node cannot read.
    pub unreadable_keys: Vec<String>,
}

impl KeySetAnswer {
    /// Whether the set cannot be fetched, or admits nobody.
    pub(crate) fn is_failing(&self) -> bool {
        self.fetch_problem.is_some() || self.usable_keys == 0
    }
}

/// A claim that has standbys but no holder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[schemars(inline)]
pub struct WaitingClaimAnswer {
    /// Its scope.
    pub scope: Scope,
    /// Its topic.
    pub topic: Topic,
    /// Why its standbys wait.
    pub wait: ClaimWait,
}

/// A limit that was reached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[schemars(inline)]
pub struct LimitAnswer {
    /// The name of the limit, as in the metric `tidings_limit_reached`.
    pub limit: String,
    /// The consequence of reaching the limit, as a sentence for operators.
    pub problem: String,
    /// The setting to raise, or the other steps that make room.
    pub remedy: String,
    /// The identity that held the most of the limited resource, if any did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<String>,
}

/// A time in which a node was suspended or got no processor time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[schemars(inline)]
pub struct PauseAnswer {
    /// How long the pause lasted.
    pub length_ms: u64,
    /// How long ago it ended.
    pub seconds_ago: u64,
}

/// The state of a node's certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[schemars(inline)]
pub struct CertificateAnswer {
    /// The beginning of its validity, in seconds since the Unix epoch.
    pub not_before_unix: u64,
    /// The end of its validity.
    pub not_after_unix: u64,
    /// Whether the node knows that it is revoked.
    pub revoked: bool,
}

/// The result of a node's attempt to renew its certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[schemars(rename = "Renewal")]
pub struct RenewalAnswer {
    /// The node that last offered a certificate, if any has since the start.
    pub issuer: Option<NodeId>,
    /// Why the attempt failed, or `None` if it succeeded.
    pub problem: Option<String>,
}

/// The certificate of a node's authority: the intermediate that expires first, or else the root.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[schemars(rename = "Authority")]
pub struct AuthorityAnswer {
    /// The end of its validity, in seconds since the Unix epoch.
    pub not_after_unix: u64,
    /// Whether it is an intermediate. Nodes refuse an expired intermediate, but ignore the dates of a root.
    pub intermediate: bool,
    /// Whether it is replacing another authority, which the node still trusts.
    pub rotating: bool,
}

impl CheckupAnswer {
    /// Tests this node. The fields that only its sidecar knows, such as `renewal` and `authority`, are empty.
    pub async fn of(node: &Node) -> Self {
        let (checkup, reachability) = tokio::join!(node.check_up(), node.reachability());
        let jobs = node.job_stats();
        let waiting = node.waiting_claims(8).into_iter();
        let certificate = node.certificate().zip(node.revocations());
        let checkup = checkup.as_ref();
        let peers = checkup.iter().flat_map(|checkup| &checkup.peers);
        Self {
            nodes: NodeAnswer::all(node),
            certificate: certificate.map(|(validity, revocations)| CertificateAnswer {
                revoked: revocations.is_revoked(node.name(), validity.not_before()),
                ..validity.into()
            }),
            now_unix: SystemNet.unix_time().as_secs(),
            job_store_damaged: jobs.is_store_damaged,
            job_store_failing: jobs.is_store_failing,
            job_disk_full: jobs.is_store_failing && jobs.store_problem.is_none(),
            job_store_problem: jobs.store_problem,
            data_dir_warning: node.data_dir_warning().map(str::to_owned),
            udp_off: checkup.is_some_and(|checkup| checkup.is_udp_off),
            listens_on_tcp: checkup.is_some_and(|checkup| checkup.listens_on_tcp),
            socket_buffer_bytes: checkup.and_then(|checkup| checkup.socket_buffer_bytes),
            peers: peers.cloned().collect(),
            jobs_lacking_copies: jobs_lacking_copies(node),
            reached_limits: LimitAnswer::all(node),
            waiting_claims: waiting
                .map(|(scope, topic, wait)| WaitingClaimAnswer { scope, topic, wait })
                .collect(),
            majority_problem: node.voters().problem(),
            reachability,
            last_pause: node.stats().membership.last_pause.map(|pause| PauseAnswer {
                length_ms: u64::try_from(pause.length.as_millis()).unwrap_or(u64::MAX),
                seconds_ago: pause.ended_at.elapsed().as_secs(),
            }),
            ..Self::default()
        }
    }
}

impl From<Validity> for CertificateAnswer {
    fn from(validity: Validity) -> Self {
        Self {
            not_before_unix: validity.not_before().as_secs(),
            not_after_unix: validity.not_after().as_secs(),
            revoked: false,
        }
    }
}

impl LimitAnswer {
    pub(crate) fn all(node: &Node) -> Vec<Self> {
        let shortages = node.accounts().shortages();
        let of_accounts = shortages.iter().map(|shortage| Self {
            limit: shortage.resource.name().into(),
            problem: shortage.problem(),
            remedy: shortage.remedy().into(),
            identity: shortage.identity().map(Into::into),
        });
        // Omit a reached limit if a shortage has the same name, because the shortage reports that
        // limit and also the identity that uses most of it.
        let is_new = |reached: &ReachedLimit| {
            shortages
                .iter()
                .all(|shortage| shortage.resource.name() != reached.limit.name())
        };
        let of_membership = node
            .reached_limits()
            .into_iter()
            .filter(is_new)
            .map(|reached| Self {
                limit: reached.limit.name().into(),
                problem: reached.problem(),
                remedy: reached.remedy().into(),
                identity: None,
            });
        of_membership.chain(of_accounts).collect()
    }
}

/// Returns the node's unfinished jobs that lack their second copy. A node that has no seeds and has
/// never had a peer is meant to run alone, so its jobs lack nothing.
pub(crate) fn jobs_lacking_copies(node: &Node) -> u64 {
    let has_had_peer = node
        .stats()
        .transport
        .is_some_and(|stats| stats.links_opened > 0);
    match has_had_peer || node.alone().is_some() {
        true => node.job_stats().lacking_copies,
        false => 0,
    }
}
