use serde::{Deserialize, Serialize};
use tidings::Scope;
use tidings::config::Count;

use crate::auth::Identities;
use crate::callers::web_origin;
use crate::mcp::McpConfig;

/// The metrics whose labels are names. They cost time for each message, so the default is none.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct MetricsConfig {
    /// How many of the busiest topics, and of the topics with a backlog of jobs, have metrics. Default 0, at most 1,000.
    pub topics_max: Count<0, 1_000>,
    /// How many of the busiest identities have metrics. Default 0, at most 1,000.
    pub identities_max: Count<0, 1_000>,
}

/// The configuration of the HTTP server. Unknown keys are
/// ignored, because other settings stand next to these.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HttpConfig {
    /// The maximum number of HTTP connections. Default 1,024, from 1 to 65,536, and never more than
    /// an eighth of the process's limit of open files. When all are in use, a new connection
    /// replaces the oldest idle one. Up to half of them may be long-lived: clients that
    /// watch the cluster, and agents that wait over MCP. Those never count as idle.
    pub http_connections_max: Count<1, 65_536>,
    /// Host names under which the node answers, besides `localhost` and IP addresses. Default none. If
    /// requests get status 421, add their name. Add only names that nobody else can make resolve to this
    /// machine. Otherwise a foreign web page can read the answers.
    /// `*` allows every name, but counts only while all callers have to show credentials.
    #[serde(deserialize_with = "web_origin::deserialize_hosts")]
    pub http_hosts: Vec<String>,
    /// Whether a node without credentials checks the host name of every request although `http` is not on
    /// loopback. Default false: it checks only requests from browsers. Turn it on if you know all
    /// public names of the node.
    pub http_strict_hosts: bool,
    /// The node's MCP server, at `/mcp`.
    pub mcp: McpConfig,
    /// Metrics by topic and identity, at `/metrics`.
    pub metrics: MetricsConfig,
    /// The scope of identities whose role names none. Not a setting: it is the gateway's scope.
    #[serde(skip)]
    pub scope: Scope,
    /// The identities that may connect. Not a setting: the
    /// [sidecar](crate::Sidecar) creates it from [`access`](crate::Config::access).
    #[serde(skip)]
    pub identities: Identities,
}

impl MetricsConfig {
    /// Whether the node has to count its usage.
    pub(crate) fn has_names(&self) -> bool {
        *self != Self::default()
    }
}

impl Default for MetricsConfig {
    fn default() -> Self {
        Self {
            topics_max: Count::of::<0>(),
            identities_max: Count::of::<0>(),
        }
    }
}

impl Default for HttpConfig {
    fn default() -> Self {
        Self {
            http_connections_max: Count::of::<1_024>(),
            http_hosts: Vec::new(),
            http_strict_hosts: false,
            mcp: McpConfig::default(),
            metrics: MetricsConfig::default(),
            scope: Scope::default(),
            identities: Identities::default(),
        }
    }
}
