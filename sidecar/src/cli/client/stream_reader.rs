//! Prints a stream page by page, as the node pushes it.

use anyhow::Context;
use memchr::memchr;
use serde::Deserialize;
use serde_json::json;
use tidings::Message;
use tidings::streams::{StreamEnd, StreamId};

use crate::cli::client::requests::Requests;
use crate::cli::output;

/// How much of a stream has been printed.
#[derive(Default)]
pub(crate) struct StreamReader {
    /// The offset of the next chunk.
    pub(crate) offset: u64,
    /// The number of chunks that were no longer stored.
    pub(crate) missed: u64,
    /// Whether the writer waits for its fastest reader. The node says so only after a gap.
    pub(crate) writer_waits: bool,
}

/// The first line of a pushed message.
#[derive(Deserialize)]
struct Head {
    from: u64,
    sizes: Vec<usize>,
    end: Option<String>,
    #[serde(default)]
    reason: String,
    #[serde(default)]
    writer_waits: bool,
}

impl StreamReader {
    /// Prints the stream up to its end. After an error, another call continues at the same place.
    pub(crate) async fn print_rest(
        &mut self,
        node: &mut Requests,
        id: &StreamId,
    ) -> anyhow::Result<StreamEnd> {
        let subject = format!("$TIDINGS.stream.{id}").parse()?;
        let query = json!({ "from": self.offset, "push": true });
        node.send(Message::new(subject, query.to_string())).await?;
        loop {
            let page = node.next_answer().await?;
            let head = self.print(&page.payload)?;
            if let Some(credit) = page.reply_to {
                node.client.publish(&Message::new(credit, "")).await?;
                // The remaining pages may have arrived before the connection broke. If not, reading fails.
                let _ = node.client.send().await;
            }
            match head.end.as_deref() {
                None => {}
                Some("complete") => return Ok(StreamEnd::Complete),
                Some("failed") => return Ok(StreamEnd::Failed(head.reason.into())),
                Some(_) => return Ok(StreamEnd::Aborted),
            }
        }
    }

    fn print(&mut self, page: &[u8]) -> anyhow::Result<Head> {
        let (line, content) = page.split_at(memchr(b'\n', page).map_or(page.len(), |end| end + 1));
        let head: Head = serde_json::from_slice(line).context("cannot parse the node's answer")?;
        output::write_stdout(content)?;
        self.missed += head.from.saturating_sub(self.offset);
        self.offset = head.from.saturating_add(head.sizes.len() as u64);
        self.writer_waits |= head.writer_waits;
        Ok(head)
    }
}
