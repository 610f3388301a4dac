//! The table of operations: everything that a client can ask of a node, and the rights that it needs.
//!
//! Gateways look up the subject, route or tool of each request here, and refuse it if it has no row.
//! The rights that concern no topic
//! are [checked at once](crate::Node::may_begin). The session checks the others when it knows the topic.
//! `docs/reference/rights.md` is generated from the table.

use crate::core::access::permissions::Right::{
    self, Describe, History, Operate, Publish, Submitter, Subscribe, ViewEverything, ViewMembers,
    ViewScope, Work,
};

/// A row of the table of operations. In its subjects and routes, a name in braces is a placeholder.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Operation {
    /// The operation in words.
    pub name: &'static str,
    /// The caller needs one right from each of these groups.
    pub needs: &'static [&'static [Right]],
    /// Whether the caller needs no identity.
    pub is_public: bool,
    /// Its subjects in the NATS protocol.
    pub nats: &'static [&'static str],
    /// Whether a NATS client also needs permission for the subject itself.
    pub needs_subject: bool,
    /// Its HTTP routes. A path without a method stands for all methods.
    pub http: &'static [&'static str],
    /// Its MCP tools and resources.
    pub mcp: &'static [&'static str],
}

impl Operation {
    /// All operations. If a request matches several, a lookup returns the first.
    pub const ALL: &[Self] = &[
        PUBLISH,
        SUBSCRIBE,
        GET_KEPT,
        READ_HISTORY,
        CHANGE_HISTORY,
        CLAIM,
        CONTINUE,
        MANAGE_SUBSCRIPTIONS,
        SUBMIT_JOB,
        WORK,
        ATTACH,
        USE_SHARED_SERVER,
        COUNT_JOBS,
        SEE_JOB,
        WITHDRAW_JOB,
        RETRY_JOB,
        WRITE_NAMED_STREAM,
        READ_NAMED_STREAM,
        STOP_STREAM,
        WRITE_STREAM,
        READ_STREAM,
        SEE_CLUSTER,
        SEE_MEMBERS,
        DESCRIBE,
        MONITOR,
        WATCH_DRAIN,
        DRAIN,
        FORCE_RELEASE,
        GIVE_UP_VOTERS,
        REVOKE,
        PUBLIC,
    ];

    /// Looks up a subject that begins with `$TIDINGS.`.
    pub fn of_subject(subject: &str) -> Option<&'static Self> {
        let matches = |template: &&str| match template.split_once('{') {
            Some((prefix, _)) => subject.starts_with(prefix),
            None => subject == *template,
        };
        Self::ALL.iter().find(|row| row.nats.iter().any(matches))
    }

    /// Looks up an HTTP request.
    pub fn of_route(method: &str, path: &str) -> Option<&'static Self> {
        let method = if method == "HEAD" { "GET" } else { method };
        let matches = |route: &&str| {
            let (expected, template) = route.split_once(' ').unwrap_or((method, route));
            expected == method && path_matches(template, path)
        };
        Self::ALL.iter().find(|row| row.http.iter().any(matches))
    }

    /// Looks up an MCP tool.
    pub fn of_tool(name: &str) -> Option<&'static Self> {
        Self::ALL.iter().find(|row| row.mcp.contains(&name))
    }

    const fn new(name: &'static str, needs: &'static [&'static [Right]]) -> Self {
        Self {
            name,
            needs,
            is_public: false,
            nats: &[],
            needs_subject: false,
            http: &[],
            mcp: &[],
        }
    }
}

fn path_matches(template: &str, path: &str) -> bool {
    let mut segments = path.split('/');
    let all_match = template.split('/').all(|expected| {
        let segment = segments.next();
        segment.is_some_and(|segment| expected.starts_with('{') || segment == expected)
    });
    all_match && segments.next().is_none()
}

const PUBLISH: Operation = Operation {
    nats: &["$TIDINGS.publish.{topic}"],
    http: &["POST /v1/topics/{topic}"],
    mcp: &["publish", "request"],
    ..Operation::new("Publish, or send a request", &[&[Publish]])
};

const SUBSCRIBE: Operation = Operation {
    nats: &["$TIDINGS.mcp.changed"],
    needs_subject: true,
    http: &["GET /v1/topics/{topic}/messages"],
    mcp: &["subscribe", "tidings://topics/{topic}"],
    ..Operation::new("Receive messages", &[&[Subscribe]])
};

const GET_KEPT: Operation = Operation {
    nats: &["$TIDINGS.get.{topic}"],
    http: &["GET /v1/topics/{topic}/kept"],
    mcp: &["get"],
    ..Operation::new("Read a kept message", &[&[Subscribe]])
};

pub(crate) const READ_HISTORY: Operation = Operation {
    nats: &[
        "$TIDINGS.from.{start}.{topic}",
        "$TIDINGS.history.read",
        "$TIDINGS.history.rules",
    ],
    http: &["GET /v1/topics/{topic}/history", "GET /v1/history"],
    mcp: &["history"],
    ..Operation::new("Read the history", &[&[Subscribe]])
};

pub(crate) const CHANGE_HISTORY: Operation = Operation {
    nats: &[
        "$TIDINGS.history.keep",
        "$TIDINGS.history.drop",
        "$TIDINGS.history.clear",
    ],
    http: &[
        "PUT /v1/history/{topic}",
        "DELETE /v1/history/{topic}",
        "DELETE /v1/topics/{topic}/history",
    ],
    ..Operation::new("Declare or clear a history", &[&[History], &[Publish]])
};

const CLAIM: Operation = Operation {
    nats: &["$TIDINGS.claim.{topic}"],
    http: &["POST /v1/topics/{topic}/claims"],
    mcp: &["claim"],
    ..Operation::new("Claim a topic", &[&[Subscribe], &[Work]])
};

const CONTINUE: Operation = Operation {
    nats: &[
        "$TIDINGS.ack.{number}",
        "$TIDINGS.credit.{number}",
        "$TIDINGS.job.attempt.{number}",
        "$TIDINGS.job.stops",
        "$TIDINGS.job.stop_timeout.{time}",
        "$TIDINGS.stream.push.named.{stream}.{topic}",
        "$TIDINGS.stream.finish.named.{stream}.{topic}",
        "$TIDINGS.stream.fail.named.{stream}.{topic}",
        "$TIDINGS.info",
        "$TIDINGS.moving",
        "$TIDINGS.refusals",
        "$TIDINGS.senders",
        "$TIDINGS.token",
        "$TIDINGS.unread.{topic}",
    ],
    http: &[
        "POST /v1/attempts/{token}/{report}",
        "POST /v1/claims/{token}/renew",
        "/mcp",
    ],
    mcp: &["receive", "unsubscribe", "report_job", "release"],
    ..Operation::new(
        "Use one's own connection, inbox, claim, named stream or taken job",
        &[],
    )
};

const MANAGE_SUBSCRIPTIONS: Operation = Operation {
    nats: &[
        "$TIDINGS.barrier",
        "$TIDINGS.presence.{topic}",
        "$TIDINGS.gaps",
    ],
    needs_subject: true,
    ..Operation::new("Manage one's own subscriptions", &[])
};

const SUBMIT_JOB: Operation = Operation {
    nats: &[
        "$TIDINGS.job.submit.{topic}",
        "$TIDINGS.job.schedule.{topic}",
        "$TIDINGS.job.serial.{topic}",
    ],
    http: &[
        "POST /v1/topics/{topic}/jobs",
        "POST /v1/topics/{topic}/jobs/schedule",
        "POST /v1/topics/{topic}/jobs/serial",
    ],
    mcp: &["submit_job"],
    ..Operation::new("Submit a job", &[&[Publish]])
};

pub(crate) const WORK: Operation = Operation {
    nats: &[
        "$TIDINGS.job.work.{slots}.{topic}",
        "$TIDINGS.job.resume.{job}.{number}.{topic}",
    ],
    http: &["POST /v1/topics/{topic}/workers"],
    mcp: &["take_job"],
    ..Operation::new("Take jobs", &[&[Work]])
};

const ATTACH: Operation = Operation {
    http: &["POST /v1/mcp/agents"],
    ..Operation::new("Attach an MCP agent", &[&[Subscribe], &[Work]])
};

const USE_SHARED_SERVER: Operation = Operation {
    http: &["/mcp/{name}"],
    ..Operation::new(
        "Use a shared MCP server",
        &[&[Publish], &[Subscribe], &[ViewScope, ViewMembers]],
    )
};

pub(crate) const COUNT_JOBS: Operation = Operation {
    nats: &["$TIDINGS.job.topics"],
    http: &["GET /v1/jobs/topics"],
    ..Operation::new("Count the jobs of a topic", &[&[Publish, Subscribe, Work]])
};

pub(crate) const SEE_JOB: Operation = Operation {
    nats: &[
        "$TIDINGS.job.get.{job}",
        "$TIDINGS.job.wait.{job}",
        "$TIDINGS.job.stream.{job}",
        "$TIDINGS.job.list",
    ],
    http: &[
        "GET /v1/jobs",
        "GET /v1/jobs/{job}",
        "GET /v1/jobs/{job}/output",
    ],
    mcp: &["get_job", "list_jobs"],
    ..Operation::new("See a job", &[&[Subscribe, Work, Submitter]])
};

pub(crate) const WITHDRAW_JOB: Operation = Operation {
    nats: &[
        "$TIDINGS.job.cancel.{job}",
        "$TIDINGS.job.delete.{job}",
        "$TIDINGS.job.change",
    ],
    http: &[
        "POST /v1/jobs/{job}/cancel",
        "POST /v1/jobs/{job}/delete",
        "POST /v1/jobs/cancel",
        "POST /v1/jobs/delete",
    ],
    mcp: &["change_job"],
    ..Operation::new(
        "Cancel or delete a job",
        &[&[Subscribe, Work, Submitter], &[Publish, Submitter]],
    )
};

pub(crate) const RETRY_JOB: Operation = Operation {
    nats: &[
        "$TIDINGS.job.retry.{job}",
        "$TIDINGS.job.run.{job}",
        "$TIDINGS.job.change",
    ],
    http: &[
        "POST /v1/jobs/{job}/retry",
        "POST /v1/jobs/{job}/run",
        "POST /v1/jobs/retry",
    ],
    mcp: &["change_job"],
    ..Operation::new("Retry a job", &[&[Subscribe, Work, Submitter], &[Publish]])
};

const WRITE_NAMED_STREAM: Operation = Operation {
    nats: &["$TIDINGS.stream.open.{topic}"],
    http: &["POST /v1/topics/{topic}/stream"],
    ..Operation::new("Write a named stream", &[&[Publish], &[Work]])
};

const READ_NAMED_STREAM: Operation = Operation {
    nats: &[
        "$TIDINGS.stream.find.{topic}",
        "$TIDINGS.stream.named.{stream}.{topic}",
    ],
    http: &["GET /v1/topics/{topic}/stream"],
    mcp: &["tidings://named-streams/{topic}"],
    ..Operation::new("Find or read a named stream", &[&[Subscribe]])
};

const STOP_STREAM: Operation = Operation {
    nats: &["$TIDINGS.stream.stop.{topic}"],
    http: &["POST /v1/topics/{topic}/stream/stop"],
    ..Operation::new("Stop a named stream", &[&[Subscribe], &[Publish]])
};

const WRITE_STREAM: Operation = Operation {
    nats: &[
        "$TIDINGS.stream.open",
        "$TIDINGS.stream.push.{stream}",
        "$TIDINGS.stream.finish.{stream}",
        "$TIDINGS.stream.fail.{stream}",
    ],
    needs_subject: true,
    http: &["POST /v1/streams"],
    ..Operation::new("Write a stream", &[&[Publish]])
};

const READ_STREAM: Operation = Operation {
    nats: &["$TIDINGS.stream.{stream}"],
    needs_subject: true,
    http: &["GET /v1/streams/{stream}"],
    mcp: &["tidings://streams/{stream}"],
    ..Operation::new("Read a stream", &[&[Subscribe]])
};

const SEE_CLUSTER: Operation = Operation {
    nats: &[
        "$TIDINGS.nodes",
        "$TIDINGS.agents",
        "$TIDINGS.topics",
        "$TIDINGS.claims",
    ],
    needs_subject: true,
    http: &[
        "GET /v1/nodes",
        "GET /v1/agents",
        "GET /v1/topics",
        "GET /v1/claims",
        "GET /v1/voters",
        "GET /v1/topics/{topic}",
        "GET /v1/topics/{topic}/explain",
        "GET /v1/overview",
    ],
    mcp: &[
        "nodes",
        "agents",
        "topics",
        "claims",
        "tidings://nodes",
        "tidings://topics",
    ],
    ..Operation::new("See nodes, agents, topics and claims", &[&[ViewScope]])
};

const SEE_MEMBERS: Operation = Operation {
    nats: &["$TIDINGS.members.{topic}", "$TIDINGS.watch.{topic}"],
    needs_subject: true,
    http: &["GET /v1/topics/{topic}/members", "GET /v1/watch"],
    mcp: &["members", "tidings://topics/{topic}/members"],
    ..Operation::new("See and watch members", &[&[ViewScope, ViewMembers]])
};

const DESCRIBE: Operation = Operation {
    http: &["PUT /v1/topics/{topic}"],
    ..Operation::new("Describe a topic", &[&[Describe], &[Publish], &[ViewScope]])
};

const MONITOR: Operation = Operation {
    http: &[
        "GET /metrics",
        "GET /varz",
        "GET /connz",
        "GET /subsz",
        "GET /subscriptionsz",
        "GET /routez",
        "GET /v1/policy",
        "POST /v1/checkup",
    ],
    ..Operation::new("Monitor the node", &[&[ViewEverything]])
};

const WATCH_DRAIN: Operation = Operation {
    http: &["GET /v1/drain", "GET /v1/drain/events"],
    ..Operation::new("See the progress of a drain", &[&[Operate, ViewEverything]])
};

const DRAIN: Operation = Operation {
    http: &["POST /v1/drain"],
    ..Operation::new("Drain the node", &[&[Operate]])
};

const FORCE_RELEASE: Operation = Operation {
    http: &["POST /v1/topics/{topic}/claims/release"],
    ..Operation::new("Force the release of a claim", &[&[Operate], &[ViewScope]])
};

const GIVE_UP_VOTERS: Operation = Operation {
    http: &["POST /v1/voters/give-up-missing"],
    ..Operation::new("Give up the missing voters", &[&[Operate]])
};

const REVOKE: Operation = Operation {
    nats: &["$TIDINGS.revoke"],
    http: &["POST /v1/revocations"],
    ..Operation::new("Pass on a signed revocation of a user's tokens", &[])
};

const PUBLIC: Operation = Operation {
    is_public: true,
    http: &[
        "GET /livez",
        "GET /readyz",
        "GET /healthz",
        "GET /v1/openapi.json",
        "GET /",
        "GET /page/{file}",
        "GET /nats",
    ],
    ..Operation::new("Check health, load the dashboard, or connect", &[])
};
