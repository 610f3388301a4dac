use tidings::monitoring::Stats;

/// Returns the messages that a node has accepted and lost, by the reasons that metrics and the
/// overview name.
pub(super) fn by_reason(stats: &Stats) -> [(&'static str, u64); 11] {
    let transport = stats.transport.unwrap_or_default();
    [
        ("mailbox_full", stats.dropped_mailbox_full),
        ("slow_subscriber", stats.dropped_slow_subscriber),
        ("session_ended", stats.dropped_session_ended),
        ("queue_empty", stats.dropped_queue_empty),
        ("malformed", stats.dropped_malformed),
        ("outbound_full", transport.dropped_outbound_full),
        ("congested", transport.dropped_congested),
        ("too_large", transport.dropped_too_large),
        ("peer_forgotten", transport.dropped_peer_forgotten),
        ("peer_restarted", transport.dropped_peer_restarted),
        ("link_lost", transport.dropped_link_lost),
    ]
}
