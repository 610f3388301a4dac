//! Checks that must hold for any bytes from a peer. Compiled only for tests and fuzzing.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use tokio::time::Instant;

use crate::bucket::name_table::{NameNumbers, NameTable};
use crate::bucket::packed;
use crate::changes::reader::{PeerCopy, Resumption};
use crate::changes::room::Room;
use crate::config::{BUCKET_BYTES_MAX, Config};
use crate::exchange::Exchange;
use crate::exchange::test_node::{TestNode, cluster, keyring, prove_sound, run, run_paused};
use crate::members::footprint::Footprint;
use crate::members::size::bucket_text_bytes;
use crate::wire::gossip_message::GossipMessage;
use crate::wire::indirect_probe::IndirectProbe;
use crate::wire::probe::Probe;
use crate::wire::refusal::Refusal;
use signing_peer::SigningPeer;

#[cfg(test)]
#[path = "../../tests/fuzz/mutations.rs"]
mod mutations;
mod signing_peer;

/// Parses the input as a bucket and as a page of names: once as text, once as the bytes behind the
/// base64. A valid bucket must survive another round trip and know its text length.
pub fn packed(input: &[u8]) {
    if let Ok(text) = std::str::from_utf8(input) {
        unpack(text);
    }
    unpack(&BASE64.encode(input));
}

/// Feeds gossip messages to a node. Each message follows its length in two bytes, low byte first.
/// Gossip must continue, and another node must accept all that this one then sends.
pub fn gossip(input: &[u8]) {
    run_paused(async { prove_sound(&mut node_after(input).await).await });
}

/// Returns a node that has received the messages of this input.
async fn node_after(input: &[u8]) -> TestNode {
    let (mut tested, mut peer) = (TestNode::start(1, 1).await, SigningPeer::default());
    for message in messages(input) {
        tested.receive(&run(2, 1), peer.sign(message)).await;
    }
    tested
}

/// Feeds gossip messages, written as for [`gossip`], to the parsers and the guard, without signing them.
/// The node must be able to parse each of its answers.
pub fn guard(input: &[u8]) {
    run_paused(feed_guard(input));
}

async fn feed_guard(input: &[u8]) {
    let mut exchange = Exchange::start(cluster(), run(1, 1), None, keyring(1)).await;
    for message in messages(input) {
        if let Some(Ok(probe)) = Probe::read(message) {
            assert_eq!(probe.write(), message);
        }
        if let Some(Ok(probe)) = IndirectProbe::read(message) {
            assert_eq!(probe.write(), message);
        }
        if let Some(Ok(refusal)) = Refusal::read(message) {
            assert_eq!(refusal.write(), message);
        }
        let received = exchange
            .receive(&run(2, 1), message, &|_| true, Instant::now())
            .await;
        if let Some(answer) = received.ok().and_then(|received| received.answer) {
            assert!(GossipMessage::read(&answer.message, cluster().as_str()).is_ok());
        }
    }
}

/// Feeds the messages of a change stream, written as for [`gossip`], to a copy of a peer's members. Its
/// number must never decrease, and its members must be consistent.
pub fn changes(input: &[u8]) {
    let mut copy = PeerCopy::new(Resumption::default(), &Room::new(&Config::default()));
    let mut last = 0;
    for message in messages(input) {
        if copy.apply(message).is_err() {
            return;
        }
        if let Some(copy) = copy.numbered() {
            assert!(std::mem::replace(&mut last, copy.number) <= copy.number);
            assert_eq!(copy.members.entries_after(None).count(), copy.members.len());
            assert!(Footprint::of(&copy.members).bytes() >= copy.members.len());
        }
    }
}

/// Splits an input into messages.
fn messages(input: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = input;
    std::iter::from_fn(move || {
        let (len, after) = rest.split_first_chunk()?;
        let len = usize::from(u16::from_le_bytes(*len)).min(after.len());
        let (message, after) = after.split_at(len);
        rest = after;
        Some(message)
    })
}

fn unpack(text: &str) {
    let mut names = NameTable::default();
    let page = BASE64.encode(PAGE);
    assert!(names.set_page(0, &page).is_ok());
    // An invalid page changes nothing; a valid one may add names.
    let _ = names.set_page(1, text);
    let Ok(bucket) = packed::unpack(text, BUCKET_BYTES_MAX, 0, 1, &names) else {
        return;
    };
    let topics = bucket.topics();
    assert!(topics.is_sorted_by(|a, b| a.key() < b.key()));
    for topic in topics {
        let members = &topic.members;
        assert!(!members.is_empty());
        assert!(members.is_sorted_by(|a, b| a.member < b.member));
    }
    // The input may use longer varints than necessary, so the new text may differ but never grow.
    let mut name_numbers = NameNumbers::default();
    let again = packed::pack(&bucket, |name| name_numbers.take(name));
    assert!(again.len() <= text.len());
    if !again.is_empty() {
        assert_eq!(again.len(), bucket_text_bytes(bucket.packed_bytes()));
    }
    let mut names = NameTable::default();
    for (page, text) in name_numbers.take_changed() {
        assert!(names.set_page(page, &text).is_ok());
    }
    let same = packed::unpack(&again, BUCKET_BYTES_MAX, 0, 1, &names);
    assert_eq!(same.ok(), Some(bucket));
}

/// A page of two names.
const PAGE: &[u8] = b"\x01\x02bo\x03ann";

#[cfg(test)]
mod tests {
    use super::mutations::feed;
    use super::*;
    use crate::exchange::message_builder::{ack, id, node_delta, u16_bytes, value};

    #[test]
    fn any_text_is_a_bucket_or_refused() {
        feed("packed", 5_000, packed);
    }

    #[test]
    fn any_bytes_are_changes_or_refused() {
        feed("changes", 5_000, changes);
    }

    #[test]
    fn gossip_survives_any_message_of_a_peer() {
        feed("gossip", 40, gossip);
    }

    #[test]
    fn the_records_of_the_fuzzer_reach_the_gossip_state() {
        let input = include_bytes!("../../tests/fuzz/seeds/gossip/signed_updates");
        let state = run_paused(async { node_after(input).await.state_of(&run(2, 1)) });
        assert_eq!(state.map(|(version, _)| version), Some(6));
    }

    #[test]
    fn any_bytes_are_gossip_or_refused() {
        feed("guard", 2_000, guard);
        // Longer than a block once it is unpacked.
        let text = "x".repeat(20_000);
        let long = ack(&[node_delta(&id(2), 0), value("b/0", &text, 1)]);
        guard(&[u16_bytes(long.len()), long].concat());
    }
}
