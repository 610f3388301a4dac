//! The message with which two nodes show each other through a witness that they are running.

use chitchat::Serializable;
use tidings_identity::{NodeId, NodeRun};

use crate::wire::heartbeat::Heartbeat;
use crate::wire::message_error::MessageError;
use crate::wire::reader::Reader;
use crate::wire::write_run;

/// A sign of life that goes from its origin to a witness, which passes it on to the target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct IndirectProbe {
    pub(crate) origin: NodeRun,
    /// A new heartbeat of the origin, which the witness cannot forge.
    pub(crate) heartbeat: Heartbeat,
    pub(crate) target: NodeId,
    /// If false, the target answers through the same witness.
    pub(crate) is_answer: bool,
}

impl IndirectProbe {
    /// Parses a message. Returns `None` if it is of another kind.
    pub(crate) fn read(bytes: &[u8]) -> Option<Result<Self, MessageError>> {
        Some(Self::read_body(Reader::new(bytes.strip_prefix(&HEAD)?)))
    }

    fn read_body(mut from: Reader<'_>) -> Result<Self, MessageError> {
        let probe = Self {
            origin: from.node()?,
            heartbeat: Heartbeat {
                count: from.count()?,
                token: from.u64()?,
            },
            target: NodeId::parse(from.text()?).map_err(MessageError::Name)?,
            is_answer: match from.byte()? {
                kind @ 2.. => return Err(MessageError::Kind("probe", kind)),
                kind => kind == 1,
            },
        };
        from.finish().map(|()| probe)
    }

    pub(crate) fn write(&self) -> Vec<u8> {
        let mut bytes = HEAD.to_vec();
        write_run(&self.origin, &mut bytes);
        self.heartbeat.count.serialize(&mut bytes);
        self.heartbeat.token.serialize(&mut bytes);
        self.target.as_str().serialize(&mut bytes);
        bytes.push(self.is_answer.into());
        bytes
    }
}

const HEAD: [u8; 2] = *b"P2";

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::exchange::test_node::run;

    proptest! {
        #[test]
        fn probe_is_read_as_written_and_refused_when_cut(count: u32, token: u64, is_answer: bool, cut in 1..40_usize) {
            let probe = IndirectProbe {
                origin: run(1, 7),
                heartbeat: Heartbeat { count: count.into(), token },
                target: run(2, 1).node,
                is_answer,
            };
            let bytes = probe.write();
            prop_assert_eq!(IndirectProbe::read(&bytes).unwrap().unwrap(), probe);
            prop_assert!(IndirectProbe::read(&bytes[..bytes.len() - cut]).unwrap().is_err());
        }
    }
}
