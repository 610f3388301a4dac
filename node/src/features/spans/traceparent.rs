use derive_more::Display;

use crate::core::message::Message;

/// The value of the header `traceparent`: a span, and whether its trace is recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display)]
#[display("00-{trace_id:032x}-{span_id:016x}-{flags:02x}")]
pub(super) struct TraceParent {
    pub(super) trace_id: u128,
    /// 0 before the first span of a new trace.
    pub(super) span_id: u64,
    flags: u8,
}

impl TraceParent {
    /// Returns the context in a message's headers, if it has a valid one.
    pub(super) fn of(message: &Message) -> Option<Self> {
        Self::parse(message.headers.get("traceparent")?)
    }

    pub(super) fn root() -> Self {
        Self {
            trace_id: rand::random::<u128>().max(1),
            span_id: 0,
            flags: SAMPLED,
        }
    }

    pub(super) fn child(self) -> Self {
        let span_id = rand::random::<u64>().max(1);
        Self { span_id, ..self }
    }

    pub(super) fn is_sampled(self) -> bool {
        self.flags & SAMPLED != 0
    }

    /// Follows W3C Trace Context: a later version may have more fields.
    fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split('-');
        let mut hex = |digits: usize| {
            let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
            let field = fields
                .next()
                .filter(|field| field.len() == digits && field.bytes().all(is_digit));
            u128::from_str_radix(field?, 16).ok()
        };
        let (version, trace_id, span_id, flags) = (hex(2)?, hex(32)?, hex(16)?, hex(2)?);
        let is_whole = version != 0xff && (version > 0 || fields.next().is_none());
        (is_whole && trace_id != 0 && span_id != 0).then_some(Self {
            trace_id,
            span_id: span_id.try_into().ok()?,
            flags: u8::try_from(flags).ok()? & (SAMPLED | RANDOM_TRACE_ID),
        })
    }
}

const SAMPLED: u8 = 1;
const RANDOM_TRACE_ID: u8 = 2;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_valid_contexts_are_read() {
        let (trace, span) = ("ab".repeat(16), "cd".repeat(8));
        let parse = |text: String| TraceParent::parse(&text).map(|parent| parent.to_string());
        let valid = Some(format!("00-{trace}-{span}-01"));
        assert_eq!(parse(format!("00-{trace}-{span}-01")), valid);
        assert_eq!(parse(format!("01-{trace}-{span}-f1-more")), valid);
        for invalid in [
            format!("00-{trace}-{span}-01-more"),
            format!("ff-{trace}-{span}-01"),
            format!("00-{}-{span}-01", trace.to_uppercase()),
            format!("00-{}-{span}-01", "0".repeat(32)),
            format!("00-{trace}-{}-01", "0".repeat(16)),
            format!("00-{trace}-{span}-+1"),
        ] {
            assert_eq!(parse(invalid), None);
        }
    }

    proptest! {
        #[test]
        fn any_text_is_a_context_that_survives_or_none(text in "0.-[0-9a-f]{31,33}-[0-9a-f]{16}-0.|.*") {
            if let Some(parent) = TraceParent::parse(&text) {
                prop_assert_eq!(TraceParent::parse(&parent.to_string()), Some(parent));
            }
        }
    }
}
