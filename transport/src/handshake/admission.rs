//! Decides which peers may begin a handshake.
//!
//! A first packet costs its sender next to nothing, and its source address may be forged. The
//! handshake that answers it costs this node a signature, memory and time. So each handshake needs
//! one of a bounded number of *slots*. A handshake that fails before the peer has shown a
//! certificate keeps its slot as long as one that stalls. Otherwise strangers could take any
//! number of slots, one after another.
//!
//! - While few slots are taken, every first packet gets one.
//! - After that a sender must first prove that it receives packets at its address. The node
//!   asks for the proof with a Retry. This costs no memory, because the sender's next packet
//!   contains the proof. So packets with forged addresses cannot keep an honest peer out: it
//!   only loses a round trip.
//! - Once half of the slots are taken, an attacker with real addresses may be taking them. From
//!   then on one source gets few slots, so that the other half is left for others. The limit does
//!   not apply earlier, because many nodes may share one source: behind one NAT, or on one host.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;

/// The 256 slots for handshakes that peers have begun.
///
/// From 32 taken slots on, a sender must prove its address. From 128 on, one source gets no more
/// than 8. A packet that gets no slot is ignored, and the dialler sends it again.
#[derive(Debug, Default)]
pub(crate) struct HandshakeSlots {
    taken: usize,
    /// The slots of senders that have proven their address, by source. Other addresses may be
    /// forged, so they must not count against their owners.
    by_source: BTreeMap<Source, usize>,
}

/// The decision about a first packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    /// The handshake has a slot, until that is [given back](HandshakeSlots::release).
    Admitted(HandshakeSlot),
    /// The sender must prove its address first.
    Retry,
    /// There is no slot for the sender. It gets no answer: nothing is cheaper, and an honest peer
    /// sends its packet again after a while.
    Ignored,
}

/// A taken slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use = "a slot that is not given back is lost"]
pub(crate) struct HandshakeSlot(Option<Source>);

/// A taken slot. Dropping it gives the slot back, even if the handshake panics or is cancelled.
pub(crate) struct SlotGuard {
    slot: HandshakeSlot,
    slots: Arc<Mutex<HandshakeSlots>>,
}

/// All addresses that one party may control: one IPv4 address, or the network of an IPv6 address,
/// because any host there can choose among all of its addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Source(IpAddr);

impl HandshakeSlots {
    /// Decides about a first packet. `validated` says whether the sender has proven that it
    /// receives packets at `remote`.
    pub(crate) fn admit(&mut self, remote: SocketAddr, validated: bool) -> Admission {
        if !validated {
            if self.taken >= UNVALIDATED_MAX {
                return Admission::Retry;
            }
            self.taken += 1;
            return Admission::Admitted(HandshakeSlot(None));
        }
        let source = Source::of(remote.ip());
        let held = self.by_source.get(&source).copied().unwrap_or_default();
        let scarce = self.taken >= SLOTS_MAX / 2;
        if self.taken >= SLOTS_MAX || (scarce && held >= SOURCE_MAX) {
            return Admission::Ignored;
        }
        self.taken += 1;
        self.by_source.insert(source, held + 1);
        Admission::Admitted(HandshakeSlot(Some(source)))
    }

    pub(crate) fn release(&mut self, slot: HandshakeSlot) {
        self.taken -= 1;
        let Some(source) = slot.0 else { return };
        if let Some(held) = self.by_source.get_mut(&source) {
            *held -= 1;
            if *held == 0 {
                self.by_source.remove(&source);
            }
        }
    }
}

impl SlotGuard {
    pub(crate) fn new(slot: HandshakeSlot, slots: &Arc<Mutex<HandshakeSlots>>) -> Self {
        let slots = Arc::clone(slots);
        Self { slot, slots }
    }
}

impl Drop for SlotGuard {
    fn drop(&mut self) {
        self.slots.lock().release(self.slot);
    }
}

impl Source {
    fn of(ip: IpAddr) -> Self {
        Self(match ip.to_canonical() {
            IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() & NETWORK).into(),
            v4 => v4,
        })
    }
}

/// The number of handshakes that peers may have under way.
const SLOTS_MAX: usize = 256;
/// From this many handshakes on, a sender must prove its address before it may begin another.
const UNVALIDATED_MAX: usize = 32;
/// A source that holds this many slots gets no more once half of all slots are taken.
const SOURCE_MAX: usize = 8;
/// The network half of an IPv6 address.
const NETWORK: u128 = !0 << 64;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The slots under test, and the ones that the test holds.
    #[derive(Debug, Default)]
    struct World {
        slots: HandshakeSlots,
        held: Vec<HandshakeSlot>,
    }

    impl World {
        fn arrive(&mut self, ip: &str, validated: bool) -> Admission {
            let remote = SocketAddr::new(ip.parse().unwrap(), 7946);
            let admission = self.slots.admit(remote, validated);
            if let Admission::Admitted(slot) = admission {
                self.held.push(slot);
            }
            admission
        }

        fn is_admitted(&mut self, ip: &str, validated: bool) -> bool {
            matches!(self.arrive(ip, validated), Admission::Admitted(_))
        }
    }

    #[test]
    fn unvalidated_address_is_admitted_while_few_slots_are_taken() {
        let mut world = World::default();
        for _ in 0..UNVALIDATED_MAX {
            assert!(world.is_admitted("192.0.2.1", false));
        }
        assert_eq!(world.arrive("192.0.2.1", false), Admission::Retry);
        assert_eq!(world.arrive("192.0.2.2", false), Admission::Retry);
        world.slots.release(world.held.pop().unwrap());
        assert!(world.is_admitted("192.0.2.2", false));
    }

    #[test]
    fn spoofed_address_keeps_its_own_slots() {
        let mut world = World::default();
        for _ in 0..UNVALIDATED_MAX {
            assert!(world.is_admitted("192.0.2.1", false));
        }
        for number in 0..SLOTS_MAX / 2 {
            assert!(world.is_admitted(&format!("198.51.100.{number}"), true));
        }
        for _ in 0..SOURCE_MAX {
            assert!(world.is_admitted("192.0.2.1", true));
        }
        assert_eq!(world.arrive("192.0.2.1", true), Admission::Ignored);
    }

    #[test]
    fn many_nodes_behind_one_address_get_half_of_the_places() {
        let mut world = World::default();
        for _ in 0..SLOTS_MAX / 2 {
            assert!(world.is_admitted("192.0.2.1", true));
        }
        assert_eq!(world.arrive("192.0.2.1", true), Admission::Ignored);
        assert_eq!(world.arrive("::ffff:192.0.2.1", true), Admission::Ignored);
        assert!(world.is_admitted("192.0.2.2", true));
    }

    #[test]
    fn a_network_of_ipv6_is_one_source() {
        let mut world = World::default();
        for number in 0..SLOTS_MAX / 2 {
            assert!(world.is_admitted(&format!("2001:db8::{number:x}"), true));
        }
        assert_eq!(world.arrive("2001:db8::f:1", true), Admission::Ignored);
        assert!(world.is_admitted("2001:db8:0:1::1", true));
    }

    /// An event: a first packet from one of a few sources, or the end of a handshake.
    #[derive(Debug, Clone)]
    enum Event {
        Packet { host: u8, validated: bool },
        End(prop::sample::Index),
    }

    fn event() -> impl Strategy<Value = Event> {
        prop_oneof![
            3 => (0_u8..40, any::<bool>()).prop_map(|(host, validated)| {
                // One host sends half of the packets.
                let host = host.saturating_sub(20);
                Event::Packet { host, validated }
            }),
            1 => any::<prop::sample::Index>().prop_map(Event::End),
        ]
    }

    proptest! {
        /// The number of slots is bounded, and senders without a proven address reach only a few
        /// of them. One source holds no more than half. A sender that has proven its address and
        /// holds few slots is ignored only if all slots are taken.
        #[test]
        fn source_cannot_take_the_slots_reserved_for_others(events in prop::collection::vec(event(), 0..1500)) {
            let mut world = World::default();
            for event in events {
                match event {
                    Event::Packet { host, validated } => {
                        let ip = format!("192.0.2.{host}");
                        let source = Source::of(ip.parse().unwrap());
                        let of_source = world.held.iter().filter(|p| p.0 == Some(source)).count();
                        let taken = world.held.len();
                        match world.arrive(&ip, validated) {
                            Admission::Admitted(slot) => {
                                prop_assert_eq!(slot.0.is_some(), validated);
                            }
                            Admission::Retry => {
                                prop_assert!(!validated && taken >= UNVALIDATED_MAX);
                            }
                            Admission::Ignored => prop_assert!(
                                validated
                                    && (taken == SLOTS_MAX
                                        || (of_source >= SOURCE_MAX && taken >= SLOTS_MAX / 2))
                            ),
                        }
                        let of_source = world.held.iter().filter(|p| p.0 == Some(source)).count();
                        prop_assert!(of_source <= SLOTS_MAX / 2);
                    }
                    Event::End(which) if !world.held.is_empty() => {
                        let slot = world.held.swap_remove(which.index(world.held.len()));
                        world.slots.release(slot);
                    }
                    Event::End(_) => {}
                }
                let unvalidated = world.held.iter().filter(|slot| slot.0.is_none()).count();
                prop_assert!(unvalidated <= UNVALIDATED_MAX);
                prop_assert!(world.held.len() <= SLOTS_MAX);
                prop_assert_eq!(world.slots.taken, world.held.len());
            }
            for slot in world.held.drain(..) {
                world.slots.release(slot);
            }
            prop_assert_eq!(world.slots.taken, 0);
            prop_assert!(world.slots.by_source.is_empty());
        }
    }
}
