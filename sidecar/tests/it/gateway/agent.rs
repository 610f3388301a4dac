//! A raw client that sends requests and reads whole messages.

use super::*;

/// A message as a client has received it.
#[derive(Debug)]
pub(crate) struct Received {
    pub(crate) subject: String,
    pub(crate) reply_to: String,
    /// The lines between the version and the end of the block.
    pub(crate) headers: Vec<String>,
    pub(crate) payload: String,
}

/// A client that has subscribed to the reply inbox `_INBOX.<name>`.
pub(crate) struct Agent {
    pub(crate) client: Client,
    pub(crate) inbox: String,
}

impl Agent {
    pub(crate) async fn of(gateway: &TestGateway, name: &str) -> Self {
        Self::new(gateway.client(QUIET).await, name).await
    }

    pub(crate) async fn new(mut client: Client, name: &str) -> Self {
        let inbox = format!("_INBOX.{name}");
        client.tell(format!("SUB {inbox} inbox\r\n")).await;
        Self { client, inbox }
    }

    pub(crate) async fn next(&mut self) -> Received {
        let mut line = self.client.line().await;
        while line == "PING" {
            self.client.send("PONG\r\n").await;
            line = self.client.line().await;
        }
        let mut words: Vec<_> = line.split(' ').collect();
        assert!(words[0].ends_with("MSG"), "{line}");
        let size: usize = words.pop().unwrap().parse().unwrap();
        let header_bytes = match words[0] {
            "HMSG" => words.pop().unwrap().parse().unwrap(),
            _ => 0,
        };
        let mut body = vec![0; size + 2];
        self.client.stream.read_exact(&mut body).await.unwrap();
        let body = String::from_utf8(body).unwrap();
        let headers = body[..header_bytes].trim_end().lines().skip(1);
        Received {
            subject: words[1].into(),
            reply_to: words.get(3).copied().unwrap_or_default().into(),
            headers: headers.map(Into::into).collect(),
            payload: body[header_bytes..size].into(),
        }
    }

    pub(crate) async fn answer(&mut self) -> Value {
        let answer = self.next().await;
        assert_eq!(answer.subject, self.inbox, "{answer:?}");
        serde_json::from_str(&answer.payload).unwrap()
    }

    pub(crate) async fn request(
        &mut self,
        subject: &str,
        headers: &[&str],
        payload: &str,
    ) -> Value {
        let subjects = format!("{subject} {}", self.inbox);
        self.client.send(publish(&subjects, headers, payload)).await;
        self.answer().await
    }
}

impl Received {
    pub(crate) fn has_header(&self, line: &str) -> bool {
        self.headers.iter().any(|header| header == line)
    }
}

pub(crate) fn publish(subjects: &str, headers: &[&str], payload: &str) -> String {
    if headers.is_empty() {
        return format!("PUB {subjects} {}\r\n{payload}\r\n", payload.len());
    }
    let block = format!("NATS/1.0\r\n{}\r\n\r\n", headers.join("\r\n"));
    let size = block.len() + payload.len();
    format!(
        "HPUB {subjects} {} {size}\r\n{block}{payload}\r\n",
        block.len()
    )
}
