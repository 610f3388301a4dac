use proptest::prelude::*;

/// An event in the test. Its numbers are taken modulo the number of nodes, addresses and so on.
#[derive(Debug, Clone)]
pub(super) enum Step {
    /// With `lag` the node does not know yet that the peer has restarted.
    Keep {
        node: usize,
        peer: usize,
        lag: bool,
    },
    /// With `lag` it is the previous run of the peer that is dead.
    Forget {
        node: usize,
        peer: usize,
        lag: bool,
    },
    Departed {
        node: usize,
        peer: usize,
        lag: bool,
    },
    Gossip {
        node: usize,
        addr: usize,
    },
    Break {
        connection: usize,
        side: usize,
    },
    /// The node restarts as a later incarnation, at addresses that may have been another node's.
    Restart(usize),
    /// Delivers a message, or continues the dial of an address.
    Go(usize),
}

/// Generates mostly steps that continue what is under way.
pub(super) fn step() -> impl Strategy<Value = Step> {
    let pair = || (any::<usize>(), any::<usize>());
    prop_oneof![
        4 => (pair(), any::<bool>()).prop_map(|((node, peer), lag)| Step::Keep { node, peer, lag }),
        1 => (pair(), any::<bool>()).prop_map(|((node, peer), lag)| Step::Forget { node, peer, lag }),
        1 => (pair(), any::<bool>()).prop_map(|((node, peer), lag)| Step::Departed { node, peer, lag }),
        3 => pair().prop_map(|(node, addr)| Step::Gossip { node, addr }),
        1 => pair().prop_map(|(connection, side)| Step::Break { connection, side }),
        1 => any::<usize>().prop_map(Step::Restart),
        30 => any::<usize>().prop_map(Step::Go),
    ]
}
