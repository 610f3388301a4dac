//! Generates the end of the page on rights from the library's table of operations.

use std::fs;

use tidings::access::{Operation, Right};

use super::in_repository;

pub(super) const PAGE: &str = "docs/reference/rights.md";
const MARKER: &str = "<!-- The rest is made from the library's table of operations. -->\n";
const HEAD: &str = "\n| Operation | Needs | NATS, after `$TIDINGS.` | HTTP | MCP |\n| --- | --- | --- | --- | --- |\n";

pub(super) fn page() -> String {
    let page = fs::read_to_string(in_repository(PAGE)).unwrap();
    let (written, _) = page.split_once(MARKER).unwrap();
    let rows: String = Operation::ALL.iter().map(row).collect();
    [written, MARKER, HEAD, &rows].concat()
}

fn row(operation: &Operation) -> String {
    let list = |entries: &[&str], mark: &str| {
        let show = |entry: &&str| format!("`{}`{mark}", entry.trim_start_matches("$TIDINGS."));
        entries.iter().map(show).collect::<Vec<_>>().join(", ")
    };
    let group = |rights: &&[Right]| {
        rights
            .iter()
            .map(|right| key(*right))
            .collect::<Vec<_>>()
            .join(" or ")
    };
    let needs = match operation.needs {
        [] if operation.is_public => "nothing".to_owned(),
        [] => "any identity".to_owned(),
        groups => groups
            .iter()
            .map(group)
            .collect::<Vec<_>>()
            .join(", and also "),
    };
    let nats = list(
        operation.nats,
        if operation.needs_subject { "†" } else { "" },
    );
    let (http, mcp) = (list(operation.http, ""), list(operation.mcp, ""));
    format!(
        "| {} | {needs} | {nats} | {http} | {mcp} |\n",
        operation.name
    )
}

fn key(right: Right) -> String {
    match right {
        Right::Submitter => "own job".to_owned(),
        Right::ViewMembers => "`subscribe` with a signed token".to_owned(),
        Right::ViewScope => "`view = \"scope\"`".to_owned(),
        Right::ViewEverything => "`view = \"everything\"`".to_owned(),
        key => format!("`{key:?}`").to_lowercase(),
    }
}
