//! Tries the roles that the manual shows.

use std::collections::{BTreeMap, BTreeSet};

use tidings::access::Operation;
use tidings_servers::auth::TokenKeys;

use super::operations::texts_in;
use super::probe::{Attempt, Probe};
use super::*;

/// The claims of the manual: a role can (`+`) or cannot (`-`) do something, on the topic after the colon.
const CLAIMS: &[(&str, &str)] = &[
    (
        "access.md kb",
        "+publish:kb.a +subscribe:kb.a +work:kb.a +queue:kb.a -publish:a -subscribe:a -work:a -drain",
    ),
    (
        "access.md agents",
        "+publish:kb.a +subscribe:kb.a +request:kb.a +queue:jobs.a +follow +members -publish:kb.admin.a -publish:a -subscribe:jobs.a -work:kb.a -work:jobs.a -metrics -drain",
    ),
    (
        "access.md workers",
        "+work:jobs.a -work:kb.a -submit:jobs.a -subscribe:jobs.a -cancel:jobs.a -nodes -drain",
    ),
    (
        "access.md reviewer",
        "+submit:mail.a +subscribe:agent.reviewer +work:mail.reviewer +work:mail.reviewer.1 -work:mail.a -see:mail.a",
    ),
    (
        "access.md auditors",
        "+subscribe:a +see:mail.a +follow -work:mail.a -publish:a -cancel:mail.a -drain",
    ),
    (
        "access.md watchers",
        "+nodes +metrics -publish:a -subscribe:a -see:a -work:a -drain",
    ),
    (
        "access.md operators",
        "-publish:a -subscribe:a -work:a +metrics +drain",
    ),
    (
        "policy.md leads",
        "+publish:orders.a +subscribe:a +work:a -drain",
    ),
    (
        "policy.md workers",
        "+publish:a +work:orders.a -publish:orders.a -submit:orders.a -work:mail.a -drain",
    ),
    (
        "mcp-sharing.md sharers",
        "+subscribe:mcp-share.files.sharer.1 +publish:mcp-share.files.caller.1 -publish:mcp-share.files.sharer.1 -subscribe:mcp-share.db.sharer.1 -drain",
    ),
    (
        "mcp-sharing.md callers",
        "+subscribe:mcp-share.files.caller.1 +publish:mcp-share.files.sharer.1 -subscribe:mcp-share.files.sharer.1 -publish:mcp-share.db.sharer.1 -drain",
    ),
    (
        "mcp-sharing.md readers",
        "+subscribe:mcp-share.files.caller.1 +publish:mcp-share.files.tool.read_text_file -publish:mcp-share.files.tool.write_file -publish:mcp-share.db.sharer.1 -drain",
    ),
    (
        "adapters.md web",
        "+publish:socket-io.a +subscribe:socket-io.a +work:resumable-stream.a -publish:a -drain",
    ),
    (
        "example agents",
        "+publish:kb.a +subscribe:news.a +work:render.a -publish:kb.admin.a -work:news.a -nodes -drain",
    ),
];

fn request_for(verb: &str) -> &str {
    match verb {
        "work" => "$TIDINGS.job.work.{slots}.{topic}",
        "queue" => "$TIDINGS.job.submit.{topic}",
        "follow" => "$TIDINGS.stream.{stream}",
        "members" => "$TIDINGS.members.{topic}",
        "submit" => "POST /v1/topics/{topic}/jobs",
        "see" => "GET /v1/jobs/{job}",
        "cancel" => "POST /v1/jobs/{job}/cancel",
        "metrics" => "GET /metrics",
        "drain" => "POST /v1/drain",
        tool => tool,
    }
}

/// Returns the roles of all pages and of the example file, by their page and name.
fn documented_roles() -> BTreeMap<String, RoleConfig> {
    let example = include_str!("../../../src/cli/example.toml").replace("# Example: ", "");
    let mut blocks = vec![("example".to_owned(), example)];
    for (page, text) in texts_in("../docs") {
        let of_page = text
            .split("```")
            .filter_map(|block| block.strip_prefix("toml"));
        blocks.extend(of_page.map(|block| (page.clone(), block.to_owned())));
    }
    // Users with signed tokens have further restrictions, so the module `tokens` tests their roles.
    blocks.retain(|(_, block)| !block.contains("{user}"));
    let mut roles = BTreeMap::new();
    for (page, block) in blocks.iter().filter(|(_, block)| block.contains("[roles.")) {
        let config: IdentitiesConfig = toml::from_str(block).unwrap();
        assert_eq!(config.warnings(&TokenKeys::default()), [""; 0]);
        for (name, role) in config.roles {
            assert!(
                roles.insert(format!("{page} {name}"), role).is_none(),
                "{page} has {name} twice"
            );
        }
    }
    roles
}

#[tokio::test]
async fn every_role_in_the_manual_can_do_what_its_text_says_and_no_more() {
    let roles = documented_roles();
    let claimed: BTreeSet<_> = CLAIMS.iter().map(|(name, _)| *name).collect();
    assert_eq!(claimed, roles.keys().map(String::as_str).collect());
    for &(name, claims) in CLAIMS {
        let role = &roles[name];
        let probe = Probe::start().await;
        for claim in claims.split(' ') {
            let (verb, topic) = claim[1..].split_once(':').unwrap_or((&claim[1..], "a"));
            let request = request_for(verb);
            let has_request =
                |row: &&Operation| [row.nats, row.http, row.mcp].concat().contains(&request);
            let attempt = Attempt {
                operation: Operation::ALL.iter().find(has_request).unwrap(),
                request,
                topic,
                is_own_job: false,
                has_token: true,
            };
            assert_eq!(
                probe.allows(role, attempt).await,
                claim.starts_with('+'),
                "{name}: {claim}"
            );
        }
    }
}
