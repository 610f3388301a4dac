use super::op::DIGITS_MAX;
use super::parser::Parser;

/// The payloads of consecutive PUBs that repeat a PUB's control line, except for the size.
///
/// This is a fast path for the usual form, and stops at any other. The [`Parser`] reads the same
/// payloads from the same bytes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Repeats<'a> {
    /// The control line up to the size.
    head: &'a [u8],
    input: &'a [u8],
    digits_max: usize,
    payload_bytes_max: usize,
}

impl<'a> Repeats<'a> {
    /// Returns the repeats of the valid operation in the first `op_bytes` of the input.
    pub(crate) fn new(parser: &Parser, input: &'a [u8], op_bytes: usize) -> Self {
        let (op, input) = input.split_at(op_bytes);
        let head = if input.is_empty() { None } else { head(op) };
        let Some(head) = head else {
            return Self {
                input,
                ..Self::default()
            };
        };
        let room = parser.line_bytes_max.saturating_sub(head.len());
        Self {
            head,
            input,
            digits_max: room.min(DIGITS_MAX),
            payload_bytes_max: parser.payload_bytes_max,
        }
    }

    /// Returns the bytes of the input that are not read yet.
    pub(crate) fn bytes_left(&self) -> usize {
        self.input.len()
    }
}

impl<'a> Iterator for Repeats<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let rest = self.input.strip_prefix(self.head)?;
        let (mut digits, mut size) = (0, 0);
        while digits < self.digits_max
            && let Some(digit @ b'0'..=b'9') = rest.get(digits)
        {
            size = 10 * size + usize::from(digit - b'0');
            digits += 1;
        }
        if digits == 0 || size > self.payload_bytes_max {
            return None;
        }
        let (payload, rest) = rest[digits..]
            .strip_prefix(b"\r\n")?
            .split_at_checked(size)?;
        self.input = rest.strip_prefix(b"\r\n")?;
        Some(payload)
    }
}

/// Returns the control line of a PUB without its size.
fn head(op: &[u8]) -> Option<&[u8]> {
    let line = op[..memchr::memchr(b'\n', op)?].trim_ascii_end();
    let last = line.iter().rposition(|byte| !byte.is_ascii_digit())?;
    line.starts_with(b"PUB ").then(|| &line[..=last])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::op::{Op, Publication};
    use super::super::parser::Parsed;
    use super::*;

    const PARSER: Parser = Parser {
        line_bytes_max: 10,
        payload_bytes_max: 2,
    };

    #[test]
    fn repeats_end_at_another_subject() {
        let input = b"PUB a 1\r\nx\r\nPUB a 2\r\nyz\r\nPUB a 0\r\n\r\nPUB ab 1\r\nx\r\n";
        let payloads: Vec<_> = Repeats::new(&PARSER, input, 12).collect();
        assert_eq!(payloads, [&b"yz"[..], b""]);
    }

    proptest! {
        #[test]
        fn the_parser_reads_the_same_publications(
            head in "PUB a |PUB a1 |PUB a 1 |PUB a\t|HPUB a 0 ",
            tails in prop::collection::vec(
                "0{0,4}(0\r\n|1\r\n[x\n]|2\r\nxy|3\r\nxyz)\r\n|[0-2 ]{0,3}\r?\nx{0,2}\r?\n?",
                1..4,
            ),
        ) {
            let input = format!("{head}1\r\nx\r\n{head}{}", tails.join(&head)).into_bytes();
            let Ok(Parsed::Op(Op::Publish(first), mut at)) = PARSER.parse(&input) else {
                panic!("the first operation is valid");
            };
            let mut repeats = Repeats::new(&PARSER, &input, at);
            while let Some(payload) = repeats.next() {
                let end = input.len() - repeats.bytes_left();
                let op = Op::Publish(Publication { payload, ..first });
                prop_assert_eq!(PARSER.parse(&input[at..]).ok(), Some(Parsed::Op(op, end - at)));
                at = end;
            }
            prop_assert_eq!(at, input.len() - repeats.bytes_left());
        }
    }
}
