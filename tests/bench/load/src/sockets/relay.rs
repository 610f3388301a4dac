//! The floor of one node: a relay that copies a publisher's bytes to the sockets of its subscribers.
//!
//! It parses one line for each read and has no queues. So it shows the cost of the clients and of
//! loopback TCP. It serves only our clients, whose messages all have the same topic and size.

use std::collections::HashMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::RwLock;
use std::thread;

use anyhow::Result;
use memchr::memchr;

const READ_BYTES: usize = 256 << 10;

/// The subscribers of each topic. A topic has one publisher, so writes never interleave.
type Topics = RwLock<HashMap<String, Vec<TcpStream>>>;

/// Serves clients on a port of loopback until the process is killed.
pub(crate) fn serve(address: SocketAddr) -> Result<()> {
    let listener = TcpListener::bind(address)?;
    let topics = &Topics::default();
    thread::scope(|scope| {
        loop {
            let (client, _) = listener.accept()?;
            scope.spawn(move || serve_client(client, topics));
        }
    })
}

fn serve_client(mut client: TcpStream, topics: &Topics) -> Result<()> {
    client.set_nodelay(true)?;
    let (mut buffer, mut filled) = (vec![0; READ_BYTES], 0);
    while let read @ 1.. = client.read(&mut buffer[filled..])? {
        filled += read;
        let mut done = 0;
        while let used @ 1.. = perform(&buffer[done..filled], &client, topics)? {
            done += used;
        }
        buffer.copy_within(done..filled, 0);
        filled -= done;
    }
    Ok(())
}

/// Performs the first operation, or a whole run of messages. Returns the number of bytes used.
fn perform(bytes: &[u8], mut client: &TcpStream, topics: &Topics) -> Result<usize> {
    let Some(end) = memchr(b'\n', bytes) else {
        return Ok(0);
    };
    let line = str::from_utf8(&bytes[..=end])?;
    let mut words = line.split_ascii_whitespace();
    match (words.next(), words.next(), words.next()) {
        (Some("PUB"), Some(topic), Some(size)) => {
            let message_bytes = line.len() + size.parse::<usize>()? + 2;
            let run = &bytes[..bytes.len() - bytes.len() % message_bytes];
            let topics = topics.read().expect("no client thread panics");
            for mut subscriber in topics.get(topic).into_iter().flatten() {
                subscriber.write_all(run)?;
            }
            return Ok(run.len());
        }
        (Some("SUB"), Some(topic), _) => {
            let mut topics = topics.write().expect("no client thread panics");
            topics
                .entry(topic.to_owned())
                .or_default()
                .push(client.try_clone()?);
        }
        (Some("PING"), ..) => client.write_all(b"PONG\r\n")?,
        _ => {}
    }
    Ok(line.len())
}
