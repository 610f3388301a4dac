//! The names of nodes and scopes, on which clients, hosts and oracles agree.

use tidings::{NodeId, Scope};

/// Returns the name of the node on a host.
pub fn of(host: usize) -> NodeId {
    NodeId::parse(&format!("n{host}")).expect("a letter and digits are a node name")
}

/// Returns the name of a Byzantine member.
pub fn of_liar(number: usize) -> NodeId {
    NodeId::parse(&format!("liar{number}")).expect("letters and digits are a node name")
}

/// Returns whether this is the name of a Byzantine member.
pub fn is_liar(name: &str) -> bool {
    name.starts_with("liar")
}

/// Returns the host of the node with this name.
pub fn host(name: &NodeId) -> Option<usize> {
    name.as_str().strip_prefix('n')?.parse().ok()
}

/// Returns the scope of changes, claims, streams and kept messages, which no agent uses.
pub fn replica_scope() -> Scope {
    Scope::parse("replicas").expect("it is the name of a scope")
}
