use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use tidings_identity::{Incarnation, NodeId, NodeRun};

use crate::LinkNumber;
use crate::mesh::{Mesh, Target};
use crate::wire::control::{Hello, VERSION};

/// A node: its mesh, and the state that the code around the mesh would hold.
pub(super) struct Node {
    pub(super) run: NodeRun,
    pub(super) mesh: Mesh<usize>,
    pub(super) kept: BTreeMap<usize, NodeRun>,
    /// Every peer that the node has ever kept or found, with the address.
    pub(super) believed: BTreeSet<(usize, SocketAddr)>,
    pub(super) dials: BTreeMap<Target, Dialling>,
    pub(super) lanes: BTreeMap<NodeId, Lanes>,
    /// Messages that wait for a dial.
    pub(super) waiting: u64,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Dialling {
    Asking,
    Attempting(usize),
}

/// The state of the lanes to a peer.
#[derive(Default)]
pub(super) struct Lanes {
    pub(super) open: bool,
    /// The incarnation that has been sent frames since the last restart of the lanes.
    pub(super) run: Option<Incarnation>,
    /// The number of the last link.
    pub(super) number: LinkNumber,
}

impl Node {
    pub(super) fn new(node: usize, incarnation: Incarnation, place: usize) -> Self {
        let name = char::from(b'a' + node as u8).to_string();
        let run = NodeRun::new(name.parse().unwrap(), incarnation, addr_of(place));
        Self {
            mesh: Mesh::new(&run, run.addr),
            run,
            kept: BTreeMap::new(),
            believed: BTreeSet::new(),
            dials: BTreeMap::new(),
            lanes: BTreeMap::new(),
            waiting: 0,
        }
    }
}

/// Returns the address of a place. Places differ only in their ports.
pub(super) fn addr_of(place: usize) -> SocketAddr {
    ([10, 0, 0, 1], place as u16 + 1).into()
}

pub(super) fn place_of(addr: SocketAddr) -> usize {
    usize::from(addr.port()) - 1
}

/// Returns the Hello of a peer that gives or repeats this link number.
pub(super) fn hello(run: &NodeRun, number: LinkNumber) -> Hello {
    Hello {
        version: VERSION,
        incarnation: run.incarnation,
        advertised: run.addr,
        lanes: 1,
        frame_bytes_max: None,
        number,
    }
}
