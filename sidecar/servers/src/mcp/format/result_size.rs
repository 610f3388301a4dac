//! Keeps the results of tools short. Some hosts cut a longer one without telling their model.

use serde::Serialize;

/// The room for the items of a result. It leaves 1,000 of 32,000 characters for the other fields.
pub(crate) const ITEMS_BYTES_MAX: usize = 31_000;

/// Returns the bytes of an item in JSON, and some more for a host that adds blanks.
pub(crate) fn bytes_of(item: &impl Serialize) -> usize {
    serde_json::to_vec(item).map_or(0, |json| json.len()) + 32
}

/// Returns how many of these items fit into `bytes_max`. It is at least one, so that a list ends.
pub(crate) fn count_fitting(items: &[impl Serialize], bytes_max: usize) -> usize {
    let mut bytes = 0;
    let fits = |item: &&_| {
        bytes += bytes_of(item);
        bytes <= bytes_max
    };
    items.iter().take_while(fits).count().max(1)
}
