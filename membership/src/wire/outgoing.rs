use crate::wire::blocks;
use crate::wire::gossip_message::{
    DeltaReader, DigestEntry, MessageKind, read_digest, write_digest,
};
use crate::wire::message_error::MessageError;
use crate::wire::reader::Reader;

/// Prepares a message of this node's own chitchat for a peer: updates its digest, and
/// truncates a delta that has too many blocks. chitchat limits the packed length only, and content
/// from some member may compress very well.
///
/// The receiver accepts the part before the cut. Its next digest requests the rest.
pub(crate) fn prepare(
    bytes: &mut Vec<u8>,
    update: impl FnOnce(&mut Vec<DigestEntry>),
) -> Result<(), MessageError> {
    let from = &mut Reader::new(bytes);
    let kind = MessageKind::read(from)?;
    let mut end = bytes.len() - from.left();
    if kind != MessageKind::Ack {
        let mut entries = read_digest(from)?;
        update(&mut entries);
        let mut digest = Vec::new();
        write_digest(&entries, &mut digest);
        let original = end..bytes.len() - from.left();
        end += digest.len();
        bytes.splice(original, digest);
    }
    if kind != MessageKind::Syn && blocks::are_too_many(&mut Reader::new(&bytes[end..]))? {
        let (delta, _) = blocks::unpack_some(&mut Reader::new(&bytes[end..]))?;
        bytes.truncate(end);
        blocks::pack(whole_entries(&delta), bytes);
    }
    Ok(())
}

/// Returns the delta up to its last complete entry.
fn whole_entries(delta: &[u8]) -> &[u8] {
    let (from, entries) = (&mut Reader::new(delta), &mut DeltaReader::default());
    let mut end = 0;
    while entries.read(from).is_ok() {
        end = delta.len() - from.left();
    }
    &delta[..end]
}
