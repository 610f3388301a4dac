//! Losses and disconnects that a server itself counts.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::contender::Contender;
use crate::outcome::Counters;

const PATIENCE: Duration = Duration::from_secs(5);
const ANSWER_BYTES_MAX: u64 = 16 << 20;

/// Reads the counters of a node over HTTP.
pub(crate) fn ask(contender: Contender, http: SocketAddr) -> Result<Counters> {
    Ok(match contender {
        Contender::Tidings => dropped(&get(http, "/metrics")?),
        Contender::NatsServer | Contender::NatsServerTls => slow_consumers(&get(http, "/varz")?),
        _ => Counters::new(),
    })
}

/// Returns the messages that Tidings dropped, by reason.
fn dropped(metrics: &str) -> Counters {
    let mut counters = Counters::new();
    for line in metrics.lines() {
        let Some(series) = line.strip_prefix("tidings_messages_dropped_total{") else {
            continue;
        };
        let reason = series.split("reason=\"").nth(1).unwrap_or_default();
        let reason = reason.split('"').next().unwrap_or_default();
        let count = series.rsplit(' ').next().and_then(|n| n.parse().ok());
        *counters.entry(reason.to_owned()).or_default() += count.unwrap_or(0);
    }
    counters.retain(|_, count| *count > 0);
    counters
}

/// Returns the number of clients and routes that nats-server cut off. It does not count
/// their lost messages.
fn slow_consumers(varz: &str) -> Counters {
    let varz: Value = serde_json::from_str(varz).unwrap_or_default();
    let count = varz["slow_consumers"].as_u64().unwrap_or(0);
    let counter = ("slow_consumers".to_owned(), count);
    [counter].into_iter().filter(|(_, n)| *n > 0).collect()
}

/// Returns the body of a response. With HTTP/1.0 the body ends with the connection.
fn get(http: SocketAddr, path: &str) -> Result<String> {
    let mut stream = TcpStream::connect_timeout(&http, PATIENCE)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    write!(stream, "GET {path} HTTP/1.0\r\nHost: {http}\r\n\r\n")?;
    let mut answer = String::new();
    stream.take(ANSWER_BYTES_MAX).read_to_string(&mut answer)?;
    let (head, body) = answer
        .split_once("\r\n\r\n")
        .context("the server sent no HTTP response")?;
    let status = head.lines().next().unwrap_or_default();
    if !status.contains(" 200 ") {
        bail!("{path}: {status}");
    }
    Ok(body.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drops_are_counted_by_reason() {
        let metrics = "# HELP x y\n\
            tidings_messages_dropped_total{reason=\"outbound_full\"} 3\n\
            tidings_messages_dropped_total{reason=\"mailbox_full\"} 0\n\
            tidings_messages_sent_total{to=\"local\"} 9\n";
        let expected = [("outbound_full".to_owned(), 3)];
        assert_eq!(dropped(metrics), expected.into_iter().collect());
    }

    #[test]
    fn slow_consumers_are_counted() {
        let counters = slow_consumers(r#"{"port": 4222, "slow_consumers": 2}"#);
        assert_eq!(counters.get("slow_consumers"), Some(&2));
        assert!(slow_consumers(r#"{"slow_consumers": 0}"#).is_empty());
        assert!(slow_consumers("").is_empty());
    }
}
