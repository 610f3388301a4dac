use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

macro_rules! stats {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// The counters of a transport since it started. All of them only grow, except `links`.
        ///
        /// They are read one after another, so they may not match exactly.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
        #[non_exhaustive]
        pub struct Stats {
            /// Links that are up now.
            pub links: u64,
            $($(#[$doc])* pub $name: u64,)*
        }

        /// The counters behind [`Stats`]. They order no other memory access, so relaxed
        /// access is enough.
        #[derive(Debug, Default)]
        pub(crate) struct Counters {
            $(pub(crate) $name: AtomicU64,)*
        }

        impl Counters {
            pub(crate) fn snapshot(&self) -> Stats {
                Stats {
                    links: self.links(),
                    $($name: self.$name.load(Relaxed),)*
                }
            }

            pub(crate) fn links(&self) -> u64 {
                let closed = self.links_closed.load(Relaxed);
                self.links_opened.load(Relaxed).saturating_sub(closed)
            }
        }
    };
}

stats! {
    /// Links that have come up.
    links_opened,
    /// Links that have ended.
    links_closed,
    /// Handshakes that peers began and that got a slot.
    handshakes_admitted,
    /// First packets that were answered with a Retry. Many handshakes were under way, and the
    /// sender had not proven its address yet.
    handshakes_retried,
    /// First packets that got no answer, because too many handshakes were under way.
    handshakes_ignored,
    /// Handshakes that failed because one side refused the other.
    handshakes_refused,
    /// Dials that brought up no link, because no node answered or one side refused the other.
    dials_failed,
    /// Dials made because an earlier one failed or a link was lost.
    redials,
    /// Connections closed because the peer broke the protocol.
    violations,
    /// Frames handed to QUIC, each counted once.
    frames_sent,
    /// Bytes of those frames, with their lengths.
    frame_bytes_sent,
    /// Frames that a new link had to send again, because the peer had not confirmed them.
    frames_resent,
    /// Frames handed to the receiver.
    frames_received,
    /// Bytes of those frames, without their lengths.
    frame_bytes_received,
    /// Frames not sent because the lane's outbound buffer had no room for them.
    dropped_outbound_full,
    /// Frames not sent because they are larger than `frame_bytes_max`.
    dropped_too_large,
    /// Frames not sent because their publisher preferred dropping them to waiting.
    dropped_congested,
    /// Frames not sent because membership called the peer gone.
    dropped_peer_forgotten,
    /// Frames not sent because they were meant for an earlier incarnation of the peer.
    dropped_peer_restarted,
    /// Frames from peers that were lost with a link, and that the peer did not send again.
    dropped_link_lost,
    /// Gossip messages handed to QUIC.
    gossip_sent,
    /// Bytes of those messages.
    gossip_bytes_sent,
    /// Gossip messages received.
    gossip_received,
    /// Bytes of those messages.
    gossip_bytes_received,
    /// Gossip messages lost. Outbound: after they were accepted, no link came up, a queue was
    /// full or the link ended. Inbound: the link ended before there was room, or the node
    /// ignored the peer.
    gossip_dropped,
    /// Bytes that this node has relayed between peers.
    relay_bytes_forwarded,
    /// Bytes of peers that this node did not relay, because of its budget, its own traffic or a missing
    /// link. Their senders repeat them.
    relay_bytes_dropped,
}
