//! Hosts that are joined by emulated links. Each host is a network namespace with a TUN device, and a
//! thread carries IP packets between the devices. So TCP and QUIC meet the same delay, loss and
//! queue. The link never looks into a packet, and never changes the network of the machine.

pub(crate) mod host;
pub(crate) mod model;
pub(crate) mod network;
pub(crate) mod scenario;
mod wire;
