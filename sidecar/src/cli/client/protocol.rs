//! The operations that a node sends to a client. The parser only takes them from bytes.

use anyhow::{Context, bail, ensure};
use bytes::{Buf, Bytes, BytesMut};
use memchr::memchr;
use tidings::{Headers, Message, Topic};

/// An operation of the node.
#[derive(Debug, PartialEq)]
pub(super) enum Operation {
    /// The node describes itself in JSON.
    Info(String),
    Message(Message),
    Ping,
    Pong,
    /// The node tells in JSON where this client's messages since its last PING have gone.
    Receipt(String),
    /// The node refuses something, for this reason.
    Error(String),
    /// An operation that needs no reaction.
    Other,
}

/// The longest line that this client accepts.
const LINE_BYTES_MAX: usize = 64 << 10;

/// The largest message, with its headers, that this client
/// accepts. No node can be configured to send a larger one.
const MESSAGE_BYTES_MAX: usize = 128 << 20;

/// Takes the next operation from the input, or returns `None` if it is not complete yet.
pub(super) fn take_operation(input: &mut BytesMut) -> anyhow::Result<Option<Operation>> {
    let end = memchr(b'\n', input);
    ensure!(
        end.unwrap_or(input.len()) < LINE_BYTES_MAX,
        "the node sent a line that is too long"
    );
    let Some(end) = end else {
        return Ok(None);
    };
    let line = std::str::from_utf8(&input[..end]);
    let line = line.context("the node sent a line that is not UTF-8")?;
    let words: Vec<_> = line.split_ascii_whitespace().collect();
    let (topic, reply_to, block, size) = match words[..] {
        ["MSG", topic, _, size] => (topic, None, "0", size),
        ["MSG", topic, _, reply, size] => (topic, Some(reply), "0", size),
        ["HMSG", topic, _, block, size] => (topic, None, block, size),
        ["HMSG", topic, _, reply, block, size] => (topic, Some(reply), block, size),
        ["MSG" | "HMSG", ..] => bail!("the node sent an unknown operation: {line:?}"),
        _ => {
            let operation = without_payload(line);
            input.advance(end + 1);
            return Ok(Some(operation));
        }
    };
    let (Ok(block), Ok(size)) = (block.parse::<usize>(), size.parse::<usize>()) else {
        bail!("the node sent an unknown operation: {line:?}");
    };
    ensure!(
        block <= size && size <= MESSAGE_BYTES_MAX,
        "the node sent a message of {size} bytes, which is too large"
    );
    let total = end + 1 + size + "\r\n".len();
    if input.len() < total {
        input.reserve(total - input.len());
        return Ok(None);
    }
    let topic = Topic::parse(topic)?;
    let reply_to = reply_to.map(Topic::parse).transpose()?;
    input.advance(end + 1);
    // Without a copy, each waiting message would hold on to a whole read buffer.
    let mut payload = Bytes::copy_from_slice(&input[..size]);
    input.advance(size + "\r\n".len());
    let headers = Headers::from_block(payload.split_to(block));
    let mut message = Message::new(topic, payload).with_headers(headers);
    message.reply_to = reply_to;
    Ok(Some(Operation::Message(message)))
}

fn without_payload(line: &str) -> Operation {
    let line = line.trim_end();
    let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
    match word {
        "INFO" => Operation::Info(rest.into()),
        "PING" => Operation::Ping,
        "PONG" => Operation::Pong,
        "RECEIPT" => Operation::Receipt(rest.into()),
        "-ERR" => Operation::Error(rest.trim().trim_matches('\'').into()),
        _ => Operation::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes all operations from a text that arrives in two parts.
    fn operations(text: &str, cut: usize) -> anyhow::Result<Vec<Operation>> {
        let mut input = BytesMut::new();
        let mut found = Vec::new();
        for part in [&text[..cut], &text[cut..]] {
            input.extend_from_slice(part.as_bytes());
            while let Some(operation) = take_operation(&mut input)? {
                found.push(operation);
            }
        }
        Ok(found)
    }

    #[test]
    fn operations_are_parsed_however_the_input_is_split() {
        let text = "INFO {\"a\": 1}\r\nPONG\r\nMSG a.b 1 5\r\nsunny\r\nPING\r\n+OK\r\n\
             HMSG a.b 1 back 20 21\r\nNATS/1.0\r\nTr: 1 \r\n\r\nx\r\n-ERR 'Slow Consumer'\r\nPI";
        let topic = || Topic::parse("a.b").unwrap();
        let headers = Headers::from_block("NATS/1.0\r\nTr: 1 \r\n\r\n".into());
        let mut second = Message::new(topic(), "x").with_headers(headers);
        second.reply_to = Topic::parse("back").ok();
        let expected = [
            Operation::Info("{\"a\": 1}".into()),
            Operation::Pong,
            Operation::Message(Message::new(topic(), "sunny")),
            Operation::Ping,
            Operation::Other,
            Operation::Message(second),
            Operation::Error("Slow Consumer".into()),
        ];
        for cut in 0..=text.len() {
            assert_eq!(operations(text, cut).unwrap(), expected, "cut at {cut}");
        }
    }

    #[test]
    fn malformed_output_of_a_node_is_an_error() {
        let long = "x".repeat(LINE_BYTES_MAX);
        for wrong in [
            "MSG a 1 x\r\n",
            "MSG a\r\n",
            "HMSG a 1 5 2\r\n",
            "MSG a 1 99999999999999\r\n",
            "MSG a..b 1 1\r\nx\r\n",
            &long,
        ] {
            assert!(operations(wrong, 0).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_message_does_not_hold_on_to_the_read_buffer() {
        let mut input = BytesMut::from("MSG a 1 1\r\nx\r\nPI");
        let _message = take_operation(&mut input).unwrap().unwrap();
        assert!(input.freeze().is_unique());
    }
}
