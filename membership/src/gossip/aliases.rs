use std::collections::BTreeMap;
use std::net::{Ipv6Addr, SocketAddr};

use tidings_identity::{NodeId, NodeRun};

use crate::contact::Contact;

/// Gives each peer an address of its own, because chitchat tells peers apart only by address.
///
/// These aliases never leave the node. There is one for each name with a certificate, so the
/// authority bounds their number.
#[derive(Debug, Default)]
pub(crate) struct Aliases {
    /// The index of each peer in `runs`.
    indices: BTreeMap<NodeId, usize>,
    runs: Vec<NodeRun>,
}

impl Aliases {
    /// Returns the address under which chitchat knows a contact.
    pub(crate) fn address(&mut self, contact: Contact) -> SocketAddr {
        let run = match contact {
            Contact::Peer(run) => run,
            Contact::Address(addr) => return addr,
        };
        let next = self.runs.len();
        let index = *self.indices.entry(run.node.clone()).or_insert(next);
        match self.runs.get_mut(index) {
            Some(known) => *known = run,
            None => self.runs.push(run),
        }
        (Ipv6Addr::from_bits(PREFIX + index as u128), 1).into()
    }

    /// Returns the contact that an address of chitchat stands for.
    pub(crate) fn contact(&self, addr: SocketAddr) -> Contact {
        let index = match addr {
            SocketAddr::V6(addr) => addr.ip().to_bits().checked_sub(PREFIX),
            SocketAddr::V4(_) => None,
        };
        let run = index.and_then(|index| self.runs.get(usize::try_from(index).ok()?));
        run.cloned().map_or(addr.into(), Contact::Peer)
    }
}

/// `100::/64`, which no host has (RFC 6666).
const PREFIX: u128 = 0x0100 << 112;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::test_node::run;

    #[test]
    fn peers_with_the_same_address_get_different_aliases() {
        let (mut aliases, first) = (Aliases::default(), run(1, 1));
        let twin = NodeRun {
            addr: first.addr,
            ..run(2, 1)
        };
        let contacts: [Contact; 3] = [first.addr.into(), first.into(), twin.into()];
        let addrs = contacts.clone().map(|contact| aliases.address(contact));
        assert_eq!(addrs.map(|addr| aliases.contact(addr)), contacts);
        assert_eq!(aliases.address(run(1, 2).into()), addrs[1]);
        assert_eq!(aliases.contact(addrs[1]), run(1, 2).into());
    }
}
