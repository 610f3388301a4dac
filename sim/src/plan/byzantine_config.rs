use serde::{Deserialize, Serialize};

/// A Byzantine member: a host beside those that run nodes, with a certificate and
/// the shipped links. In place of membership it has a generator of false gossip.
///
/// It forwards gossip as an honest node would, and lies in
/// between. It starts when all hosts have found each other.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ByzantineConfig {
    /// The number of unsolicited messages that it sends in a second. Replies come on top.
    pub rate: f64,
    /// The part of its messages that are lies, from 0 to 1.
    pub lying: f64,
    /// The kinds of its lies.
    pub lies: Vec<Lie>,
    /// Whether it goes on to the end. Otherwise its gossip stops when the network heals.
    pub persists: bool,
}

/// A kind of lie.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Lie {
    /// A received message with some bits flipped, possibly in its compressed part.
    Garble,
    /// A received message in which a piece is missing, repeated, or taken from another message.
    Splice,
    /// An unchanged message of any age, received from any peer and sent to any other.
    Replay,
    /// Heartbeats that a node never made.
    Beats,
    /// Versions that a node does not have.
    Versions,
    /// Incarnations that do not exist: later ones, or
    /// ones at other addresses or with unknown names.
    Runs,
    /// The records of a node without some of them, or without all.
    Omit,
    /// Records in another order, or with their keys or versions swapped.
    Shuffle,
    /// A true record with a small change.
    Alter,
    /// A new record with a right checksum and a wrong signature: an
    /// old value, the value of another node, or a leave announcement.
    Forge,
    /// The certificate of another incarnation of the node.
    Certify,
    /// The records of one node, presented as those of another.
    Impute,
    /// A probe that names all nodes as suspects, with the summary of a view that nobody has.
    Suspect,
}

impl Lie {
    /// All kinds of lies in the messages of gossip.
    pub const ALL: [Self; 12] = [
        Self::Garble,
        Self::Splice,
        Self::Replay,
        Self::Beats,
        Self::Versions,
        Self::Runs,
        Self::Omit,
        Self::Shuffle,
        Self::Alter,
        Self::Forge,
        Self::Certify,
        Self::Impute,
    ];
}
