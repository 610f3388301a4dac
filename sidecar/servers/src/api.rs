//! The JSON of the HTTP API. The node writes these types, and the commands of `tidings` read them.
//!
//! They only convert the library's types. They decide nothing, and no permission is checked here.

mod agents;
mod checkup;
mod claims;
mod drain;
mod explain;
mod history;
mod jobs;
mod mcp_agent;
pub(crate) mod message;
mod nodes;
mod overview;
mod publish;
mod revocations;
mod topics;
mod watch;

use serde::{Deserialize, Serialize};

pub use agents::{AgentAnswer, AgentPageAnswer};
pub(crate) use checkup::jobs_lacking_copies;
pub use checkup::{
    AuthorityAnswer, CertificateAnswer, CheckupAnswer, KeySetAnswer, LimitAnswer, PauseAnswer,
    RenewalAnswer, WaitingClaimAnswer,
};
pub use claims::{ClaimEnd, ClaimNotice};
pub use drain::{DrainJobs, DrainProgress, DrainStreams};
pub use explain::{ExplainAnswer, NodeExplanation, PeerView, ViewComparison};
pub use history::{HistoryRuleAnswer, HistoryRulesAnswer};
pub use jobs::{
    ChangedSchedule, JobAnswer, JobBytes, JobChangesAnswer, JobErrorAnswer, JobPageAnswer,
    JobReceiptAnswer, JobRunsAnswer, JobScheduleAnswer, JobSender, JobTopicAnswer, JobTopicsAnswer,
};
pub use mcp_agent::{
    AttachEvent, AttachRequest, AttachedWork, HistoryPlaces, McpAgentName, McpAgentNameError,
};
pub use nodes::{LinkAnswer, MissingLinkAnswer, NodeAnswer, ReadyAnswer, remaining_peers};
pub use overview::{LinkOverview, NodeMetrics, NodeOverview, NodeState, OverviewAnswer, TopicRate};
pub use publish::AssuredAnswer;
pub use revocations::RevocationAnswer;
pub use topics::{DescribeRequest, ListedMember, TopicAnswer, TopicDescription};
pub use watch::{LiveNode, MembershipAnswer, WatchAnswer};

/// The body of every error answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorAnswer {
    /// The problem, in words.
    pub error: String,
}
