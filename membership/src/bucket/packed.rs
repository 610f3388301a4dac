//! The gossip text of a bucket.
//!
//! An empty bucket is an empty text. Any other is base64 (standard alphabet, no padding) of one
//! byte for the format (2), the id base, and one entry for each topic, in order. An entry has the
//! scope, the pattern and the number of members in postcard, then the members. A member has its id,
//! the number of its agent's name, and its metadata and queue group if it has either.
//! [`name_table`](crate::bucket::name_table) defines the numbers.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use serde::{Deserialize, Serialize};

use crate::bucket::id_codec::{IdBase, IdCodec};
use crate::bucket::name_table::{NUMBERS, NameTable};
use crate::bucket::{Bucket, TopicMembers};
use crate::members::entry::MemberEntry;
use crate::{AgentName, MemberId, Metadata, Pattern, Profile, QueueGroup, QueueGroupError, Scope};

/// A text is not a valid bucket.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UnpackError {
    #[error("the bucket is too long: {0} bytes")]
    TooLong(usize),
    #[error("the bucket is not base64")]
    Base64(#[source] base64::DecodeError),
    #[error("the bucket has the unknown format {0:?}")]
    Format(Option<u8>),
    #[error("cannot parse a topic")]
    Record,
    #[error("a member id is invalid")]
    Id,
    #[error("a queue group is invalid")]
    Queue(#[source] QueueGroupError),
    #[error("no agent name has the number {0}")]
    Agent(u16),
    #[error("the topic {0} has no members, or they are out of order")]
    Members(Pattern),
    #[error("the topic {0} is out of order or belongs to another bucket")]
    Topic(Pattern),
}

/// Returns the text of a bucket. `number` returns the number of an agent's name.
pub(crate) fn pack(bucket: &Bucket, mut number: impl FnMut(&AgentName) -> u16) -> String {
    if bucket.topics().is_empty() {
        return String::new();
    }
    let mut bytes = Vec::with_capacity(1 + bucket.packed_bytes());
    bytes.push(FORMAT);
    append(bucket.id_base(), &mut bytes);
    for topic in bucket.topics() {
        let members = &*topic.members;
        append((&topic.scope, &topic.pattern, members.len()), &mut bytes);
        let mut codec = IdCodec::new(bucket.id_base());
        for member in members {
            append_member(member, &mut codec, &mut number, &mut bytes);
        }
    }
    BASE64.encode(bytes)
}

/// Parses the bucket at `index` of a node that has this many buckets and these agent names.
pub(crate) fn unpack(
    text: &str,
    text_bytes_max: usize,
    index: usize,
    buckets: usize,
    names: &NameTable,
) -> Result<Bucket, UnpackError> {
    if text.is_empty() {
        return Ok(Bucket::default());
    }
    if text.len() > text_bytes_max {
        return Err(UnpackError::TooLong(text.len()));
    }
    let bytes = BASE64.decode(text).map_err(UnpackError::Base64)?;
    let mut rest = match bytes.split_first() {
        Some((&FORMAT, rest)) => rest,
        first => return Err(UnpackError::Format(first.map(|(&format, _)| format))),
    };
    let id_base: Option<IdBase> = take(&mut rest)?;
    let mut topics: Vec<TopicMembers> = Vec::new();
    while !rest.is_empty() {
        let topic = take_topic(&mut rest, id_base, names)?;
        let last = topics.last();
        let follows = last.is_none_or(|last| last.key() < topic.key());
        if !follows || !Bucket::is_place(topic.hash(), index, buckets) {
            return Err(UnpackError::Topic(topic.pattern));
        }
        topics.push(topic);
    }
    Ok(Bucket::from_sorted(id_base, topics))
}

fn take_topic(
    rest: &mut &[u8],
    id_base: Option<IdBase>,
    names: &NameTable,
) -> Result<TopicMembers, UnpackError> {
    let (scope, pattern, count): (Scope, Pattern, usize) = take(rest)?;
    // Do not allocate for the whole announced number: the members may not follow.
    let mut members = Vec::with_capacity(count.min(rest.len() / MEMBER_BYTES_MIN));
    let mut codec = IdCodec::new(id_base);
    for _ in 0..count {
        members.push(take_member(rest, &mut codec, names)?);
    }
    if members.is_empty() || !members.is_sorted_by(|a, b| a.member < b.member) {
        return Err(UnpackError::Members(pattern));
    }
    Ok(TopicMembers {
        scope,
        pattern,
        members: Arc::new(members),
    })
}

/// Appends a value in postcard.
pub(crate) fn append(value: impl Serialize, bytes: &mut Vec<u8>) {
    postcard::to_extend(&value, bytes).expect("names, ids and numbers are plain data");
}

fn append_member(
    entry: &MemberEntry,
    codec: &mut IdCodec,
    number: &mut impl FnMut(&AgentName) -> u16,
    bytes: &mut Vec<u8>,
) {
    match codec.encode(entry.member) {
        Some((later_ms, number)) => append((later_ms << 1, number), bytes),
        None => append((OTHER, entry.member.to_bytes()), bytes),
    }
    let number = entry.profile.agent.as_ref().map_or(0, number);
    match entry.profile.packed_texts() {
        Some(texts) => append(((number | HAS_MORE).to_le_bytes(), texts), bytes),
        None => bytes.extend(number.to_le_bytes()),
    }
}

fn take_member(
    rest: &mut &[u8],
    codec: &mut IdCodec,
    names: &NameTable,
) -> Result<MemberEntry, UnpackError> {
    let member = match take::<u64>(rest)? {
        OTHER => Some(MemberId::from_bytes(take(rest)?)),
        later if later & 1 == 0 => codec.decode(later >> 1, take(rest)?),
        _ => None,
    };
    let member = member.ok_or(UnpackError::Id)?;
    let name_field = u16::from_le_bytes(take(rest)?);
    let agent = match name_field & !HAS_MORE {
        0 => None,
        number => Some(names.get(number).ok_or(UnpackError::Agent(number))?.clone()),
    };
    let (metadata, queue) = match name_field & HAS_MORE {
        0 => (Metadata::default(), None),
        _ => (take_metadata(rest)?, take_queue(rest)?),
    };
    let profile = Profile {
        agent,
        queue,
        metadata,
    };
    Ok(MemberEntry { member, profile })
}

fn take_metadata(rest: &mut &[u8]) -> Result<Metadata, UnpackError> {
    match rest.split_first() {
        Some((0, left)) => {
            *rest = left;
            Ok(Metadata::default())
        }
        _ => take(rest),
    }
}

fn take_queue(rest: &mut &[u8]) -> Result<Option<QueueGroup>, UnpackError> {
    let name: &str = take(rest)?;
    let group = (!name.is_empty()).then(|| QueueGroup::parse(name));
    group.transpose().map_err(UnpackError::Queue)
}

fn take<'a, T: Deserialize<'a>>(rest: &mut &'a [u8]) -> Result<T, UnpackError> {
    let (taken, left) = postcard::take_from_bytes(rest).or(Err(UnpackError::Record))?;
    *rest = left;
    Ok(taken)
}

const FORMAT: u8 = 2;
/// Added to the number of the agent's name if metadata and queue group follow.
const HAS_MORE: u16 = NUMBERS as u16;
/// Precedes an id that does not use the id base.
const OTHER: u64 = 1;
/// The shortest member.
const MEMBER_BYTES_MIN: usize = 4;

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::bucket::name_table::NameNumbers;
    use crate::config::BUCKET_BYTES_MAX;
    use crate::members::size::{bucket_text_bytes, packed_bytes_max};
    use crate::{METADATA_BYTES_MAX, MemberIds};
    use proptest::prelude::*;

    const ALL: usize = usize::MAX;

    /// A change of a bucket: topic, member, agent, metadata, queue group, and
    /// whether it is a join or a leave.
    type Change = (String, u8, Option<String>, Metadata, Option<String>, bool);

    /// Returns the text of a bucket and the names that readers know.
    fn text_and_names(bucket: &Bucket) -> (String, NameTable) {
        let (mut name_numbers, mut names) = (NameNumbers::default(), NameTable::default());
        let text = pack(bucket, |name| name_numbers.take(name));
        for (page, text) in name_numbers.take_changed() {
            names.set_page(page, &text).unwrap();
        }
        (text, names)
    }

    fn update(
        bucket: &mut Bucket,
        scope: &Scope,
        pattern: &Pattern,
        member: MemberId,
        metadata: &Metadata,
    ) {
        let mut entry = bucket.leave(scope, pattern, member).unwrap();
        entry.profile.metadata = metadata.clone();
        bucket.join(scope, pattern, entry);
    }

    fn changes() -> impl Strategy<Value = Vec<Change>> {
        let topic = prop_oneof![
            3 => "[a-c]",
            3 => "[a-c]\\.[*>]",
            2 => (130..=140_usize).prop_map(|bytes| "x".repeat(bytes)),
            1 => (4_090..=4_096_usize).prop_map(|bytes| "y".repeat(bytes)),
        ];
        let agent = proptest::option::of("[a-zé]{1,20}");
        let metadata = prop_oneof![
            3 => Just(Metadata::default()),
            1 => (0..200_usize).prop_map(|letters| {
                let does = "é".repeat(letters);
                Metadata::parse(&format!(r#"{{"does":"{does}"}}"#)).unwrap()
            }),
        ];
        let queue = proptest::option::weighted(0.3, "[a-zé]{1,20}");
        let is_join = proptest::bool::weighted(0.8);
        let change = (topic, any::<u8>(), agent, metadata, queue, is_join);
        proptest::collection::vec(change, 0..80)
    }

    fn bucket(changes: Vec<Change>) -> Bucket {
        let mut bucket = Bucket::default();
        for (topic, n, agent, metadata, queue, is_join) in changes {
            let (scope, pattern) = (Scope::default(), Pattern::parse(&topic).unwrap());
            // Ids with and without the shared random bits, close together and far apart,
            // and some that are no UUIDv7.
            let member = match n % 8 {
                0 => MemberId::from_bytes([n; 16]),
                1 => MemberId::from_parts(n.into(), 0, 2),
                _ => MemberId::from_parts(1 << (n % 46), n.into(), 1),
            };
            if !is_join {
                bucket.leave(&scope, &pattern, member);
            } else if bucket.member(&scope, &topic, member).is_none() {
                let profile = Profile {
                    agent: agent.as_deref().and_then(AgentName::nearest),
                    queue: queue.map(|name| QueueGroup::parse(&name).unwrap()),
                    metadata,
                };
                bucket.join(&scope, &pattern, MemberEntry { member, profile });
            } else {
                update(&mut bucket, &scope, &pattern, member, &metadata);
            }
        }
        bucket
    }

    proptest! {
        #[test]
        fn bucket_survives_packing_and_predicts_its_length(changes in changes()) {
            let bucket = bucket(changes);
            let (text, names) = text_and_names(&bucket);
            prop_assert!(text.is_ascii());
            if !text.is_empty() {
                prop_assert_eq!(text.len(), bucket_text_bytes(bucket.packed_bytes()));
            }
            prop_assert_eq!(unpack(&text, ALL, 0, 1, &names).unwrap(), bucket);
        }

        #[test]
        fn limits_on_packed_bytes_and_on_text_agree(packed in 0..100_000_usize) {
            for text_max in [bucket_text_bytes(packed), bucket_text_bytes(packed) + 1] {
                prop_assert!(packed <= packed_bytes_max(text_max));
            }
            prop_assert!(packed > packed_bytes_max(bucket_text_bytes(packed) - 1));
        }

        #[test]
        fn no_bytes_do_harm(bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            let with_id_base = [FORMAT, 1, 1, 1, 1, b's', 1, b'a'];
            for start in [&[][..], &[FORMAT], &[FORMAT, 0, 1, b's', 1, b'a'], &with_id_base] {
                let text = BASE64.encode([start, &bytes].concat());
                if let Ok(bucket) = unpack(&text, BUCKET_BYTES_MAX, 0, 1, &NameTable::default()) {
                    // The input may use longer varints than necessary, so the new text may differ.
                    let (again, names) = text_and_names(&bucket);
                    prop_assert!(again.len() <= text.len());
                    prop_assert_eq!(unpack(&again, ALL, 0, 1, &names).unwrap(), bucket);
                }
            }
        }
    }

    #[test]
    fn the_bytes_of_a_bucket_are_as_documented() {
        let mut bucket = Bucket::default();
        let (scope, pattern) = (Scope::parse("s").unwrap(), Pattern::parse("a.b").unwrap());
        let ids: Vec<u8> = (0x80..0x90).collect();
        let other = MemberId::from_bytes(std::array::from_fn(|n| ids[n]));
        let bo = AgentName::parse("bo").ok();
        let second = MemberId::from_parts(364, 200, 5);
        for (member, agent) in [
            (MemberId::from_parts(300, 0, 5), None),
            (second, bo),
            (other, None),
        ] {
            let profile = Profile {
                agent,
                ..Profile::default()
            };
            let entry = MemberEntry::new(member, profile);
            bucket.join(&scope, &pattern, entry);
        }
        let bytes = |second: &[u8]| {
            let head = b"\x02\x01\x05\xac\x02\x01s\x03a.b\x03\x00\x00\x00\x00\x80\x01\xc8\x01";
            [head, second, b"\x01", &ids, b"\x00\x00"].concat()
        };
        let packed = |bucket: &Bucket| BASE64.decode(text_and_names(bucket).0).unwrap();
        assert_eq!(packed(&bucket), bytes(b"\x01\x00"));
        let metadata = Metadata::parse(r#"{"a": 1}"#).unwrap();
        update(&mut bucket, &scope, &pattern, second, &metadata);
        assert_eq!(packed(&bucket), bytes(b"\x01\x80\x07{\"a\":1}\x00"));
    }

    #[test]
    fn queue_group_follows_the_metadata_of_a_member() {
        let mut bucket = Bucket::default();
        let queue = QueueGroup::parse("q").ok();
        let profile = Profile {
            queue,
            ..Profile::default()
        };
        let member = MemberId::from_parts(300, 0, 5);
        let entry = MemberEntry::new(member, profile);
        let (scope, pattern) = (Scope::parse("s").unwrap(), Pattern::parse("a").unwrap());
        bucket.join(&scope, &pattern, entry);
        let head = b"\x02\x01\x05\xac\x02\x01s\x01a\x01\x00\x00\x00\x80";
        let expected = [&head[..], b"\x00\x01q"].concat();
        assert_eq!(BASE64.decode(text_and_names(&bucket).0).unwrap(), expected);
        let metadata = Metadata::parse("{\"a\":1}").unwrap();
        update(&mut bucket, &scope, &pattern, member, &metadata);
        let expected = [&head[..], b"\x07{\"a\":1}\x01q"].concat();
        assert_eq!(BASE64.decode(text_and_names(&bucket).0).unwrap(), expected);
    }

    #[test]
    fn members_of_one_run_take_a_few_bytes_each() {
        let (mut ids, mut bucket) = (MemberIds::default(), Bucket::default());
        for n in 0..1_000 {
            // One member every five minutes.
            let member = ids.next(1_700_000_000_000 + n * 300_000);
            let profile = Profile {
                agent: AgentName::parse(&format!("{n:064}")).ok(),
                ..Profile::default()
            };
            let entry = MemberEntry::new(member, profile);
            bucket.join(&Scope::default(), &"a".parse().unwrap(), entry);
        }
        assert!(bucket.packed_bytes() < 6_100, "{}", bucket.packed_bytes());
    }

    fn appended(value: impl Serialize, mut bytes: Vec<u8>) -> Vec<u8> {
        append(value, &mut bytes);
        bytes
    }

    #[test]
    fn malformed_buckets_are_refused() {
        let id = |n: u8| [&[1][..], &[n; 16], &[0, 0]].concat();
        let relative = |later: u8, number: u8| vec![later, number, 0, 0];
        let is = |json: &str, queue: &str| appended((json, queue), vec![0, 0, 0, 0x80]);
        let says = |json: &str| is(json, "");
        let text = |records: &[(&str, Vec<Vec<u8>>)]| {
            let bytes = appended(Some((5_u64, 9_u64)), vec![FORMAT]);
            let bytes = records.iter().fold(bytes, |bytes, (topic, members)| {
                let head = appended((Scope::default(), topic, members.len()), bytes);
                [head, members.concat()].concat()
            });
            BASE64.encode(bytes)
        };
        let mut names = NameTable::default();
        names.set_page(0, &BASE64.encode(b"\x01\x01n")).unwrap();
        let unpack = |text: &str| unpack(text, 10_000, 0, 1, &names);
        let long = format!(r#"{{"a":"{}"}}"#, "x".repeat(METADATA_BYTES_MAX));
        let good = [
            text(&[("a", vec![id(1), id(2)]), ("b", vec![id(1)])]),
            text(&[("a", vec![relative(0, 0), relative(0, 1), relative(2, 0)])]),
            text(&[("a", vec![vec![0, 0, 1, 0]])]),
            text(&[("a", vec![says(r#"{"a":1}"#)])]),
            text(&[("a", vec![is(r#"{"a":1}"#, "q")])]),
            text(&[("a", vec![is("", "q")])]),
        ];
        for text in good {
            assert!(unpack(&text).is_ok(), "{text}");
        }
        let broken = [
            text(&[("a", vec![says(r#"{"a":1"#)])]),
            text(&[("a", vec![says("1")])]),
            text(&[("a", vec![says("{\"a\":\"\u{9b}\"}")])]),
            text(&[("a", vec![says(&long)])]),
            text(&[("a", vec![is("", "two words")])]),
            text(&[("a", vec![is("", &"q".repeat(256))])]),
            text(&[("a", vec![])]),
            text(&[("a", vec![id(2), id(1)])]),
            text(&[("a", vec![id(1), id(1)])]),
            text(&[("a", vec![relative(0, 1), relative(0, 1)])]),
            text(&[("a", vec![relative(3, 1)])]),
            text(&[("a", vec![vec![0, 0, 2, 0]])]),
            text(&[("a", vec![vec![0, 0xff, 0x7f, 0, 0]])]),
            text(&[("b", vec![id(1)]), ("a", vec![id(1)])]),
            text(&[("a", vec![id(1)]), ("a", vec![id(2)])]),
            text(&[("a..b", vec![id(1)])]),
            "x".repeat(10_001),
            "?".into(),
            BASE64.encode([FORMAT - 1]),
        ];
        for text in broken {
            assert!(unpack(&text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_bucket_in_another_format_is_refused_and_not_misread() {
        let one = ("a".to_owned(), 1, None, Metadata::default(), None, true);
        let bytes = BASE64.decode(text_and_names(&bucket(vec![one])).0).unwrap();
        let read = |format: u8| {
            let text = BASE64.encode([&[format], &bytes[1..]].concat());
            unpack(&text, BUCKET_BYTES_MAX, 0, 1, &NameTable::default())
        };
        assert!(read(FORMAT).is_ok());
        for format in [0, FORMAT - 1, FORMAT + 1] {
            let refused = read(format).unwrap_err();
            assert_matches!(refused, UnpackError::Format(Some(other)) if other == format, "{refused}");
        }
    }

    #[test]
    fn a_topic_is_not_in_a_bucket_far_from_its_own() {
        let mut bucket = Bucket::default();
        let entry = MemberEntry::new(MemberId::from_bytes([1; 16]), Profile::default());
        bucket.join(&Scope::default(), &"a".parse().unwrap(), entry);
        let text = text_and_names(&bucket).0;
        let home = Bucket::index(Bucket::hash(&Scope::default(), "a"), 1_024);
        for (further, is_right) in [(0, true), (127, true), (128, false), (1_023, false)] {
            let index = (home + further) % 1_024;
            let read = unpack(&text, 1_000, index, 1_024, &NameTable::default());
            assert_eq!(read.is_ok(), is_right, "{further}");
        }
    }
}
