use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// A path other than plain UDP.
///
/// QUIC knows it as an IPv4 multicast address, from which no real packet comes. The 48 bits of
/// address and port are `1110`, a bit for the kind, two numbers of 21 bits, and a 1 that keeps the
/// port from being 0. These addresses never leave the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    Tunnel(u32),
    Relayed {
        /// This node's number for the relay.
        relay: u32,
        /// The relay's number for the node at the far end.
        far_end: u32,
    },
}

impl Route {
    /// All numbers in a route are below this.
    pub(super) const NUMBERS: u32 = 1 << NUMBER_BITS;

    /// Returns `None` if a number is too large.
    pub(crate) fn relayed(relay: u32, far_end: u32) -> Option<Self> {
        (relay.max(far_end) < Self::NUMBERS).then_some(Self::Relayed { relay, far_end })
    }

    /// Returns the route that an address stands for, or `None` for a real address.
    #[inline]
    pub(crate) fn of(addr: SocketAddr) -> Option<Self> {
        let ip = match addr.ip().to_canonical() {
            IpAddr::V4(ip) if ip.is_multicast() => ip,
            _ => return None,
        };
        let bits = (u64::from(ip.to_bits()) << 16 | u64::from(addr.port())) >> 1;
        let number = |index: u32| (bits >> (index * NUMBER_BITS)) as u32 % Self::NUMBERS;
        Some(match number(2) & 1 {
            0 => Self::Tunnel(number(0)),
            _ => Self::Relayed {
                relay: number(1),
                far_end: number(0),
            },
        })
    }

    pub(super) fn address(self, is_ipv6: bool) -> SocketAddr {
        let numbers = match self {
            Self::Tunnel(id) => [0b11100, 0, id],
            Self::Relayed { relay, far_end } => [0b11101, relay, far_end],
        };
        let append = |bits: u64, number| bits << NUMBER_BITS | u64::from(number);
        let bits = numbers.into_iter().fold(0, append) << 1 | 1;
        let (ip, port) = (Ipv4Addr::from_bits((bits >> 16) as u32), bits as u16);
        match is_ipv6 {
            true => (ip.to_ipv6_mapped(), port).into(),
            false => (ip, port).into(),
        }
    }
}

const NUMBER_BITS: u32 = 21;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_route_has_an_address_that_can_be_dialled(
            relay in 0..Route::NUMBERS, far_end in 0..Route::NUMBERS, is_ipv6: bool,
        ) {
            for route in [Route::Tunnel(relay), Route::Relayed { relay, far_end }] {
                let addr = route.address(is_ipv6);
                prop_assert_eq!(Route::of(addr), Some(route));
                prop_assert_ne!(addr.port(), 0);
            }
        }
    }
}
