//! Reads a stream page by page, as the node pushes it.

use anyhow::{Context, bail};
use bytes::Bytes;
use memchr::memchr;
use serde::Deserialize;
use serde_json::json;
use tidings::streams::StreamId;
use tidings::{Message, Topic};

use crate::cli::client::connection::Client;

/// Reads one stream, over a connection that receives nothing else.
pub(crate) struct StreamReader {
    subject: Topic,
    inbox: Topic,
    is_following: bool,
}

/// Some consecutive chunks of a stream.
pub(crate) struct Page {
    pub(crate) from: u64,
    pub(crate) next: u64,
    pub(crate) content: Bytes,
    pub(crate) end: Option<String>,
    pub(crate) reason: Option<String>,
    /// The subject on which the node expects credit for this page.
    credit: Option<Topic>,
}

/// The first line of a pushed message.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Head {
    from: u64,
    sizes: Vec<usize>,
    end: Option<String>,
    reason: Option<String>,
    error: Option<String>,
    code: String,
}

impl StreamReader {
    pub(crate) fn new(id: &StreamId, inbox: Topic) -> anyhow::Result<Self> {
        let subject = format!("$TIDINGS.stream.{id}").parse()?;
        Ok(Self {
            subject,
            inbox,
            is_following: false,
        })
    }

    /// Waits for the next page. `from` is the offset after the previous one.
    pub(crate) async fn next(&mut self, client: &mut Client, from: u64) -> anyhow::Result<Page> {
        loop {
            if !std::mem::replace(&mut self.is_following, true) {
                let query = json!({ "from": from, "push": true });
                let mut request = Message::new(self.subject.clone(), query.to_string());
                request.reply_to = Some(self.inbox.clone());
                client.publish(&request).await?;
                client.send().await?;
            }
            match Page::parse(&client.next().await?)? {
                Some(page) => return Ok(page),
                None => self.is_following = false,
            }
        }
    }
}

impl Page {
    fn new(head: Head, content: Bytes, credit: Option<Topic>) -> Self {
        Self {
            from: head.from,
            next: head.from.saturating_add(head.sizes.len() as u64),
            content,
            end: head.end,
            reason: head.reason,
            credit,
        }
    }

    /// Parses a pushed message. Returns none if the stream's node is unreachable for now, so that the
    /// caller has to follow the stream again.
    pub(crate) fn parse(message: &Message) -> anyhow::Result<Option<Self>> {
        let mut content = message.payload.clone();
        let line = content.split_to(memchr(b'\n', &content).map_or(content.len(), |end| end + 1));
        let head: Head = serde_json::from_slice(&line).context("cannot parse the node's answer")?;
        match head.error {
            Some(_) if head.code == "unreachable" => Ok(None),
            Some(error) => bail!(error),
            None => Ok(Some(Self::new(head, content, message.reply_to.clone()))),
        }
    }

    /// Tells the node that the page is consumed, if it wants to know.
    pub(crate) async fn confirm(&self, client: &mut Client) -> anyhow::Result<()> {
        let Some(credit) = &self.credit else {
            return Ok(());
        };
        client.publish(&Message::new(credit.clone(), "")).await?;
        client.send().await
    }
}
