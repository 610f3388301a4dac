use std::fmt::Write as _;

use super::client_error::ClientError;
use super::info::Info;
use super::output::Output;
use tidings::{Message, Receipt};

pub(crate) fn info(out: &mut Output, info: &Info<'_>) {
    let json = serde_json::to_vec(info).expect("texts and numbers always serialise");
    out.extend_from_slice(b"INFO ");
    out.extend_from_slice(&json);
    out.extend_from_slice(b" \r\n");
}

pub(crate) fn receipt(out: &mut Output, sum: &Receipt) {
    let json = serde_json::to_string(sum).expect("numbers always serialise");
    write!(out, "RECEIPT {json}\r\n").expect("a buffer in memory takes all that is written");
}

pub(crate) fn error(out: &mut Output, error: &ClientError) {
    write!(out, "-ERR '{error}'\r\n").expect("a buffer in memory takes all that is written");
}

/// Writes a message for the subscription `sid`, with this reply subject or an empty one: HMSG if it
/// has headers and the client takes them, otherwise MSG.
pub(crate) fn message(
    out: &mut Output,
    sid: &str,
    message: &Message,
    reply_to: &str,
    takes_headers: bool,
) {
    let topic = message.topic.as_str();
    message_on(out, topic, sid, message, reply_to, takes_headers);
}

/// Like [`message`], with the topic as the client knows it.
pub(crate) fn message_on(
    out: &mut Output,
    topic: &str,
    sid: &str,
    message: &Message,
    reply_to: &str,
    takes_headers: bool,
) {
    /// Room for the verb, the separators, two sizes and the line ends.
    const FRAME_BYTES: usize = 64;
    let headers = message.headers.as_block();
    let has_headers = takes_headers && !headers.is_empty();
    let line_bytes = topic.len() + sid.len() + reply_to.len() + FRAME_BYTES;
    out.reserve(line_bytes + headers.len(), &message.payload);

    out.extend_from_slice(if has_headers { b"HMSG " } else { b"MSG " });
    out.extend_from_slice(topic.as_bytes());
    out.extend_from_slice(b" ");
    out.extend_from_slice(sid.as_bytes());
    out.extend_from_slice(b" ");
    if !reply_to.is_empty() {
        out.extend_from_slice(reply_to.as_bytes());
        out.extend_from_slice(b" ");
    }
    if has_headers {
        number(out, headers.len());
        out.extend_from_slice(b" ");
        number(out, message.size_bytes());
        out.extend_from_slice(b"\r\n");
        out.extend_from_slice(headers);
    } else {
        number(out, message.payload.len());
        out.extend_from_slice(b"\r\n");
    }
    out.push_payload(&message.payload);
    out.extend_from_slice(b"\r\n");
}

/// Writes decimal digits. This is faster than formatting, and every message needs it.
fn number(out: &mut Output, mut number: usize) {
    let mut digits = [0; 20];
    let mut first = digits.len();
    loop {
        first -= 1;
        digits[first] = b'0' + (number % 10) as u8;
        number /= 10;
        if number == 0 {
            break;
        }
    }
    out.extend_from_slice(&digits[first..]);
}

#[cfg(test)]
mod tests {
    use bytes::Buf;

    use super::*;
    use tidings::{Headers, Topic};

    fn text(message: &Message, takes_headers: bool) -> String {
        let mut out = Output::default();
        let reply_to = message.reply_to.as_ref().map_or("", Topic::as_str);
        super::message(&mut out, "7", message, reply_to, takes_headers);
        String::from_utf8(out.chunk().to_vec()).unwrap()
    }

    #[test]
    fn messages_are_framed_as_clients_expect() {
        let mut message = Message::new(Topic::parse("a.b").unwrap(), "hello");
        assert_eq!(text(&message, true), "MSG a.b 7 5\r\nhello\r\n");
        message.reply_to = Some(Topic::parse("r").unwrap());
        assert_eq!(text(&message, true), "MSG a.b 7 r 5\r\nhello\r\n");
        let headers = Headers::default().with("k", "v").unwrap();
        let message = message.with_headers(headers);
        let expected = "HMSG a.b 7 r 18 23\r\nNATS/1.0\r\nk: v\r\n\r\nhello\r\n";
        assert_eq!(text(&message, true), expected);
        assert_eq!(text(&message, false), "MSG a.b 7 r 5\r\nhello\r\n");
        let headers = Headers::from_block("NATS/1.0 503\r\nno colon".into());
        let message = message.with_headers(headers);
        let expected = "HMSG a.b 7 r 22 27\r\nNATS/1.0 503\r\nno colonhello\r\n";
        assert_eq!(text(&message, true), expected);
    }

    #[test]
    fn numbers_are_decimal() {
        for n in [0, 9, 10, 1_048_576, usize::MAX] {
            let mut out = Output::default();
            number(&mut out, n);
            assert_eq!(out.chunk(), n.to_string().as_bytes());
        }
    }
}
