/// The beginning of every payload: the publisher, the sequence number and the time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp {
    /// The number of the publisher within the workload, below 65,536.
    pub(crate) publisher: u32,
    /// The position in the publisher's messages to one subscriber, from 0.
    /// Probes have [`Stamp::PROBE`] instead.
    pub(crate) sequence: u64,
    /// The time of sending, in nanoseconds since the start of the run.
    pub(crate) sent_nanos: u64,
}

impl Stamp {
    /// The size of a stamp, and so of the smallest payload.
    pub(crate) const BYTES: usize = 16;
    /// The sequence number of probes, which only check whether the path to a subscriber is open. A
    /// probe has the number of its topic in place of the time.
    pub(crate) const PROBE: u64 = (1 << SEQUENCE_BITS) - 1;

    /// Writes the stamp over the beginning of a payload.
    pub(crate) fn write(self, payload: &mut [u8]) {
        let origin = u64::from(self.publisher) << SEQUENCE_BITS | self.sequence;
        payload[..8].copy_from_slice(&origin.to_le_bytes());
        payload[8..16].copy_from_slice(&self.sent_nanos.to_le_bytes());
    }

    /// Reads the stamp from the beginning of a payload.
    pub(crate) fn read(payload: &[u8; Self::BYTES]) -> Self {
        let both = u128::from_le_bytes(*payload);
        Self {
            publisher: (both as u64 >> SEQUENCE_BITS) as u32,
            sequence: both as u64 & Self::PROBE,
            sent_nanos: (both >> 64) as u64,
        }
    }
}

/// The rest of the first eight bytes has the publisher.
const SEQUENCE_BITS: u32 = 48;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamp_survives_writing_and_reading() {
        let stamp = Stamp {
            publisher: 3,
            sequence: 1 << 40,
            sent_nanos: 123_456_789_012,
        };
        let mut payload = [0xff; 64];
        stamp.write(&mut payload);
        assert_eq!(Stamp::read(payload.first_chunk().unwrap()), stamp);
        assert_eq!(payload[Stamp::BYTES], 0xff);
    }
}
