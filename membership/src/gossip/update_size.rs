//! Divides many changes into updates that can be sent without a request. A longer update needs a
//! round of gossip with each peer, in which it is compressed anew and often sent more than once.

use crate::wire::gossip_message::UPDATE_BYTES_MAX;

/// Returns how many of these keys and texts go into the next update: at least one.
pub(super) fn texts_in_update(texts: &[(String, String)], is_signing_slow: bool) -> usize {
    let mut bytes = OVERHEAD_BYTES;
    let fitting = texts.iter().take_while(|(key, text)| {
        bytes += key.len() + text.len() + OVERHEAD_BYTES;
        bytes <= UPDATE_BYTES_MAX
    });
    let count_max = if is_signing_slow {
        SLOW_RECORDS
    } else {
        usize::MAX
    };
    fitting.count().clamp(1, count_max)
}

/// More than the header of an update takes, or the version and the usual seal of one value.
const OVERHEAD_BYTES: usize = 160;
/// The number of records written at once if signatures take long. With an RSA key of 4,096 bits it
/// takes 0.15 s.
const SLOW_RECORDS: usize = 16;
