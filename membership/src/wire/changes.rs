//! The messages in which a node sends its memberships directly to a peer.
//!
//! A message is a [`Kind`] and any number of entries, in postcard. An entry leaves out what it shares
//! with the entry before it on the same stream, so both ends keep a [`Context`].

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use crate::bucket::packed::append;
use crate::members::entry::{Change, Profile, TopicKey};
use crate::names::member_id::{NUMBER_MAX, UNIX_MS_MAX};
use crate::{AgentName, MemberId, Metadata, Pattern, QueueGroup, Scope};

/// The kind of a message: changes, a part of a snapshot, or the end of a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    /// Each entry is the change with the next number.
    Changes,
    /// The entries are members of a snapshot.
    Members,
    /// The snapshot is complete, and includes all changes up to this number. No entry follows.
    SnapshotEnd(u64),
    /// The entries are what a snapshot changes in the members that the peer has.
    Differences,
}

impl Kind {
    /// Whether the indexes of agent names last beyond a message of this kind.
    fn keeps_names(self) -> bool {
        matches!(self, Self::Members | Self::Differences)
    }
}

#[derive(Serialize, Deserialize)]
struct Entry<'a> {
    /// `None` if the scope is the same as in the previous entry.
    scope: Option<&'a str>,
    /// The bytes that the pattern shares with the start of the previous one, and the rest.
    pattern: (usize, &'a str),
    id: Id,
    /// `None` if the membership ends. Otherwise the agent, the queue group and the metadata.
    profile: Option<(Agent<'a>, &'a str, &'a str)>,
}

#[derive(Serialize, Deserialize)]
enum Id {
    /// The milliseconds since the previous id, and the number. The random bits are the same.
    Short(i64, u16),
    Full([u8; 16]),
}

#[derive(Serialize, Deserialize)]
enum Agent<'a> {
    None,
    /// A name that gets the next index.
    New(&'a str),
    Known(usize),
}

/// A message of a peer is not valid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DecodeError {
    #[error("cannot parse a change")]
    Format,
    #[error("a change has an invalid {0}")]
    Invalid(&'static str),
}

/// The previous entry of a stream.
#[derive(Debug, Default)]
struct Context {
    topic: Option<TopicKey>,
    member: Option<MemberId>,
}

/// Encodes the messages of one stream.
#[derive(Debug, Default)]
pub(crate) struct Encoder {
    previous: Context,
    /// The index of each agent name in this message of changes, or in this snapshot.
    agents: HashMap<AgentName, usize>,
}

/// Decodes the messages of one stream.
#[derive(Debug, Default)]
pub(crate) struct Decoder {
    previous: Context,
    agents: Vec<AgentName>,
}

impl Encoder {
    /// Encodes a message with as many of the entries as fill it.
    pub(crate) fn message<'a>(
        &mut self,
        kind: Kind,
        entries: impl IntoIterator<Item = (&'a TopicKey, MemberId, Option<&'a Profile>)>,
    ) -> Vec<u8> {
        let mut message = Vec::with_capacity(SHORT_MESSAGE_BYTES);
        append(kind, &mut message);
        for (topic, member, profile) in entries {
            append(self.entry(topic, member, profile), &mut message);
            if message.len() >= FULL_MESSAGE_BYTES {
                break;
            }
        }
        if !kind.keeps_names() {
            self.agents = HashMap::new();
        }
        message
    }

    fn entry<'a>(
        &mut self,
        topic: &'a TopicKey,
        member: MemberId,
        profile: Option<&'a Profile>,
    ) -> Entry<'a> {
        let before = self.previous.topic.as_ref();
        let has_same_scope = before.is_some_and(|before| before.scope == topic.scope);
        let pattern = topic.pattern.as_str();
        let pairs = self.previous.pattern().bytes().zip(pattern.bytes());
        let shared = pattern.floor_char_boundary(pairs.take_while(|(a, b)| a == b).count());
        let id = match (self.previous.id_parts(), member.parts()) {
            (Some((before_ms, _, base)), Some((unix_ms, number, random))) if base == random => {
                Id::Short(unix_ms.cast_signed() - before_ms.cast_signed(), number)
            }
            _ => Id::Full(member.to_bytes()),
        };
        let profile = profile.map(|profile| {
            let (metadata, queue) = profile.packed_texts().unwrap_or_default();
            (self.agent(profile.agent.as_ref()), queue, metadata)
        });
        let entry = Entry {
            scope: (!has_same_scope).then(|| topic.scope.as_str()),
            pattern: (shared, &pattern[shared..]),
            id,
            profile,
        };
        if self.previous.topic.as_ref() != Some(topic) {
            self.previous.topic = Some(topic.clone());
        }
        self.previous.member = Some(member);
        entry
    }

    fn agent<'a>(&mut self, name: Option<&'a AgentName>) -> Agent<'a> {
        let Some(name) = name else {
            return Agent::None;
        };
        if let Some(index) = self.agents.get(name) {
            return Agent::Known(*index);
        }
        if self.agents.len() < AGENTS_MAX {
            self.agents.insert(name.clone(), self.agents.len());
        }
        Agent::New(name.as_str())
    }
}

impl Decoder {
    /// Returns the kind and the entries of a message.
    pub(crate) fn message(&mut self, message: &[u8]) -> Result<(Kind, Vec<Change>), DecodeError> {
        let (kind, mut rest): (Kind, _) =
            postcard::take_from_bytes(message).or(Err(DecodeError::Format))?;
        let mut changes = Vec::new();
        while !rest.is_empty() {
            let entry;
            (entry, rest) = postcard::take_from_bytes(rest).or(Err(DecodeError::Format))?;
            changes.push(self.change(entry)?);
        }
        if !kind.keeps_names() {
            self.agents = Vec::new();
        }
        Ok((kind, changes))
    }

    fn change(&mut self, entry: Entry<'_>) -> Result<Change, DecodeError> {
        let invalid = DecodeError::Invalid;
        let scope = match entry.scope {
            Some(text) => Scope::parse(text).ok(),
            None => self.previous.topic.as_ref().map(|it| it.scope.clone()),
        };
        let topic = TopicKey {
            scope: scope.ok_or(invalid("scope"))?,
            pattern: self.pattern(entry.pattern).ok_or(invalid("topic"))?,
        };
        let member = self.member(entry.id).ok_or(invalid("member id"))?;
        let profile = entry.profile.map(|profile| self.profile(profile));
        self.previous.topic = Some(topic.clone());
        self.previous.member = Some(member);
        Ok(Change {
            topic,
            member,
            profile: profile.transpose()?,
        })
    }

    fn pattern(&self, (shared, rest): (usize, &str)) -> Option<Pattern> {
        let previous = self.previous.pattern();
        if shared == previous.len() && rest.is_empty() {
            return Some(self.previous.topic.as_ref()?.pattern.clone());
        }
        Pattern::parse(&[previous.get(..shared)?, rest].concat()).ok()
    }

    fn member(&self, id: Id) -> Option<MemberId> {
        let (later_ms, number) = match id {
            Id::Full(bytes) => return Some(MemberId::from_bytes(bytes)),
            Id::Short(later_ms, number) => (later_ms, number),
        };
        let (before_ms, _, random) = self.previous.id_parts()?;
        let unix_ms = before_ms.checked_add_signed(later_ms)?;
        let is_valid = unix_ms <= UNIX_MS_MAX && number <= NUMBER_MAX;
        is_valid.then(|| MemberId::from_parts(unix_ms, number, random))
    }

    fn profile(
        &mut self,
        (agent, queue, metadata): (Agent<'_>, &str, &str),
    ) -> Result<Profile, DecodeError> {
        let invalid = DecodeError::Invalid;
        let agent = match agent {
            Agent::None => None,
            Agent::Known(index) => Some(self.agents.get(index).ok_or(invalid("agent"))?.clone()),
            Agent::New(text) => {
                let name = AgentName::parse(text).map_err(|_| invalid("agent"))?;
                if self.agents.len() < AGENTS_MAX {
                    self.agents.push(name.clone());
                }
                Some(name)
            }
        };
        let queue = (!queue.is_empty()).then(|| QueueGroup::parse(queue));
        let metadata = (!metadata.is_empty()).then(|| Metadata::from_gossip(metadata.into()));
        let metadata = metadata.transpose().map_err(|_| invalid("metadata"))?;
        Ok(Profile {
            agent,
            queue: queue.transpose().map_err(|_| invalid("queue group"))?,
            metadata: metadata.unwrap_or_default(),
        })
    }
}

impl Context {
    fn pattern(&self) -> &str {
        let topic = self.topic.as_ref();
        topic.map_or("", |topic| topic.pattern.as_str())
    }

    fn id_parts(&self) -> Option<(u64, u16, u64)> {
        self.member?.parts()
    }
}

/// A message takes no further entry once it has this length. An entry has less than 6 KiB.
const FULL_MESSAGE_BYTES: usize = 16 << 10;
const SHORT_MESSAGE_BYTES: usize = 128;
/// The agent names that get an index. Further ones are spelt out each time.
const AGENTS_MAX: usize = 1 << 16;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::members::entry::samples::{changes, join};

    fn encode(encoder: &mut Encoder, kind: Kind, changes: &[Change]) -> Vec<u8> {
        let entries = changes.iter();
        encoder.message(
            kind,
            entries.map(|c| (&c.topic, c.member, c.profile.as_ref())),
        )
    }

    proptest! {
        #[test]
        fn changes_survive_any_division_into_messages(changes in changes(), step in 1_usize..50) {
            let (mut encoder, mut decoder) = (Encoder::default(), Decoder::default());
            for (some, kind) in changes.chunks(step).zip([Kind::Members, Kind::Changes].iter().cycle()) {
                let message = encode(&mut encoder, *kind, some);
                prop_assert_eq!(decoder.message(&message).unwrap(), (*kind, some.to_vec()));
            }
        }
    }

    #[test]
    fn change_has_the_documented_bytes() {
        let mut encoder = Encoder::default();
        let first = join("user.ann", 0, Profile::default());
        encode(&mut encoder, Kind::Changes, &[first]);
        let profile = Profile {
            agent: "web".parse().ok(),
            ..Profile::default()
        };
        let message = encode(&mut encoder, Kind::Changes, &[join("user.bo", 3, profile)]);
        assert_eq!(message, b"\0\0\x05\x02bo\0\x06\0\x01\x01\x03web\0\0");
    }
}
