/// The beginning of every payload: the publisher, the sequence number and the time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp {
    /// The number of the publisher within the workload.
    pub(crate) publisher: u32,
    /// The position in the publisher's messages, from 0. Probes have [`Stamp::PROBE`] instead.
    pub(crate) sequence: u64,
    /// The time of sending, in nanoseconds since the start of the run.
    pub(crate) sent_nanos: u64,
}

impl Stamp {
    /// The size of a stamp, and so of the smallest payload.
    pub(crate) const BYTES: usize = 20;
    /// The sequence number of probes, which only check whether the path to a subscriber is open.
    pub(crate) const PROBE: u64 = u64::MAX;

    /// Writes the stamp over the beginning of a payload.
    pub(crate) fn write(self, payload: &mut [u8]) {
        payload[..4].copy_from_slice(&self.publisher.to_le_bytes());
        payload[4..12].copy_from_slice(&self.sequence.to_le_bytes());
        payload[12..20].copy_from_slice(&self.sent_nanos.to_le_bytes());
    }

    /// Reads the stamp from the beginning of a payload.
    pub(crate) fn read(payload: &[u8; Self::BYTES]) -> Self {
        let (publisher, rest) = payload.split_at(4);
        let (sequence, sent_nanos) = rest.split_at(8);
        let long = |bytes: &[u8]| u64::from_le_bytes(bytes.try_into().expect("eight bytes"));
        Self {
            publisher: u32::from_le_bytes(publisher.try_into().expect("four bytes")),
            sequence: long(sequence),
            sent_nanos: long(sent_nanos),
        }
    }
}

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
