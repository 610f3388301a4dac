use tidings::monitoring::{Carried, LinkInfo, LinkNumber, LinkPath};
use tidings::view::Incarnation;

use crate::name;

/// A link as the node at one of its ends reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkEnd {
    /// The host of that node.
    pub on: usize,
    /// The host at the other end.
    pub to: usize,
    /// The incarnation of the node at the other end.
    pub incarnation: Incarnation,
    /// The number of the link, which no other link of the pair has.
    pub number: LinkNumber,
    /// Whether the link runs over TCP.
    pub is_tcp: bool,
    /// Whether another node relays the link.
    pub is_relayed: bool,
    /// Whether a Byzantine member relays the link.
    pub is_via_liar: bool,
}

/// The traffic on the links of a pair, as the node at one end counts it.
#[derive(Debug, Clone, Copy)]
pub struct LinkTraffic {
    /// The link that is up.
    pub end: LinkEnd,
    /// The frames between the present incarnations of the two nodes.
    pub in_run: Carried,
    /// The messages from the other node that are missing here. The count begins anew after that node has left.
    pub missing: u64,
    /// The messages to the other node that this node has dropped.
    pub dropped: u64,
}

impl LinkTraffic {
    /// Returns the traffic on each link that the node on this host reports as up.
    pub fn all_of(on: usize, links: &[LinkInfo]) -> Vec<Self> {
        // The links of Byzantine members are not checked.
        let is_shown = |link: &&LinkInfo| link.up.is_some() && name::host(&link.peer).is_some();
        let up = links.iter().filter(is_shown);
        let ends = LinkEnd::all_of(on, links);
        let carriage = |(end, link): (LinkEnd, &LinkInfo)| Self {
            end,
            in_run: link.carried,
            missing: link.lost_frames + link.dropped_frames_there,
            dropped: link.dropped_frames,
        };
        ends.into_iter().zip(up).map(carriage).collect()
    }
}

impl LinkEnd {
    /// Returns the links that the node on this host reports as up.
    pub fn all_of(on: usize, links: &[LinkInfo]) -> Vec<Self> {
        let end = |link: &LinkInfo| {
            let up = link.up.as_ref()?;
            Some(Self {
                on,
                to: name::host(&link.peer)?,
                incarnation: up.incarnation,
                number: up.number,
                is_tcp: up.path == LinkPath::Tcp,
                is_relayed: matches!(up.path, LinkPath::Relay(_)),
                is_via_liar: matches!(&up.path, LinkPath::Relay(relay) if name::is_liar(relay.as_str())),
            })
        };
        links.iter().filter_map(end).collect()
    }
}
