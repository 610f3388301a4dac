use std::fmt;

use derive_more::Display;
use strum::{VariantArray, VariantNames};

/// A fault in a gossip message from a peer.
///
/// For [`Itself`](Self::Itself), [`Room`](Self::Room), [`Certificate`](Self::Certificate) and
/// [`Pace`](Self::Pace), the node skips a part of the message and accepts the rest. Any other fault
/// rejects the whole message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, VariantArray, Display, VariantNames)]
#[strum(serialize_all = "snake_case")]
#[display("{}", self.name())]
#[non_exhaustive]
pub enum Fault {
    /// The message is malformed.
    Format,
    /// The message, or a part of it, is too long.
    Size,
    /// The message is for another cluster.
    Cluster,
    /// A node's name or address is invalid, or a node occurs twice.
    Node,
    /// A key is invalid or occurs twice.
    Key,
    /// Versions do not increase, or a number is impossibly high.
    Version,
    /// The message deletes a key, which no node does.
    Deletion,
    /// A record is not signed by its node.
    Seal,
    /// A heartbeat was forged.
    Beat,
    /// The message claims a newer state of the receiving node than that node has.
    Itself,
    /// The content would exceed the memory limits of gossip.
    Room,
    /// The certificate of a node is not valid here and now.
    Certificate,
    /// A node changes faster than its records can be checked, or restarted too often recently.
    Pace,
}

/// The number of occurrences of each fault.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Faults([u64; Fault::ALL.len()]);

impl Fault {
    /// All faults.
    pub const ALL: [Self; 13] = *<Self as VariantArray>::VARIANTS.as_array().unwrap();

    /// Returns the name that metrics use.
    pub const fn name(self) -> &'static str {
        <Self as VariantNames>::VARIANTS[self as usize]
    }
}

impl Faults {
    pub(crate) fn add(&mut self, fault: Fault, times: u64) {
        self.0[fault as usize] += times;
    }

    /// Returns the count of this fault.
    pub fn of(&self, fault: Fault) -> u64 {
        self.0[fault as usize]
    }

    /// Returns the count of all faults.
    pub fn total(&self) -> u64 {
        self.0.iter().sum()
    }
}

impl fmt::Debug for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let found = Fault::ALL.map(|fault| (fault.name(), self.of(fault)));
        f.debug_map()
            .entries(found.into_iter().filter(|(_, count)| *count > 0))
            .finish()
    }
}
