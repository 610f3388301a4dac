//! Overload and faults that a node withstands: clients that send without pause, a log that cannot
//! be written, and a lack of file descriptors.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::time::Instant;

use super::process::{Node, tidings};

use crate::DEADLINE;

const HELLO: &str = "CONNECT {\"verbose\":false}\r\n";

/// Sends the same text again and again, as fast as the node takes it, and reads the answers.
struct Flood {
    ended: Arc<AtomicBool>,
    threads: Vec<thread::JoinHandle<()>>,
}

impl Flood {
    fn start(node: &Node, what: &str) -> Self {
        let mut stream = TcpStream::connect(&node.client).unwrap();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        let bytes = what.repeat((64 << 10) / what.len() + 1);
        stream.write_all(HELLO.as_bytes()).unwrap();
        let mut answers = stream.try_clone().unwrap();
        let ended = Arc::new(AtomicBool::new(false));
        let is_ended = Arc::clone(&ended);
        let write = move || {
            while !is_ended.load(Relaxed) && stream.write_all(bytes.as_bytes()).is_ok() {}
            let _ = stream.shutdown(std::net::Shutdown::Both);
        };
        let read = move || {
            let mut unread = vec![0; 64 << 10];
            while answers.read(&mut unread).is_ok_and(|bytes| bytes > 0) {}
        };
        let threads = vec![thread::spawn(write), thread::spawn(read)];
        Self { ended, threads }
    }

    fn is_going_on(&self) -> bool {
        !self.threads.iter().any(thread::JoinHandle::is_finished)
    }
}

impl Drop for Flood {
    fn drop(&mut self) {
        self.ended.store(true, Relaxed);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

/// A client that sends a request and waits for the answer.
struct Client(BufReader<TcpStream>);

impl Client {
    fn connect(addr: &str) -> Self {
        let stream = TcpStream::connect(addr).unwrap();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        let mut client = Self(BufReader::new(stream));
        assert!(client.line().starts_with("INFO {"));
        client.send(HELLO);
        client
    }

    fn send(&mut self, text: &str) {
        self.0.get_mut().write_all(text.as_bytes()).unwrap();
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).expect("a line in time");
        line.trim_end().to_owned()
    }

    fn ask(&mut self) {
        self.send("PING\r\n");
        assert_eq!(self.line(), "PONG");
    }
}

/// Sends a GET request, and returns the status and the body of the answer.
fn get(addr: &str, path: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(addr).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    stream
        .read_to_string(&mut answer)
        .expect("an answer in time");
    let (head, body) = answer.split_once("\r\n\r\n").expect("a whole answer");
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    (status, body.to_owned())
}

fn metric(http: &str, name: &str) -> f64 {
    let (_, metrics) = get(http, "/metrics");
    let line = metrics.lines().find_map(|line| line.strip_prefix(name));
    line.expect("there is such a metric")
        .trim()
        .parse()
        .unwrap()
}

#[test]
fn clients_that_send_without_pause_delay_nobody() {
    let node = Node::start(&[]);
    let mut innocent = Client::connect(&node.client);
    let floods = [
        Flood::start(&node, "PING\r\n"),
        Flood::start(&node, "SUB flood.a 1\r\nUNSUB 1\r\n"),
        Flood::start(&node, "PUB flood.b 1\r\nx\r\n"),
    ];
    for _ in 0..10 {
        innocent.ask();
        assert_eq!(get(&node.http, "/livez").0, 200);
    }
    assert!(floods.iter().all(Flood::is_going_on));
}

/// A node whose log this test cannot read.
struct Silent {
    child: Child,
    client: String,
    http: String,
}

impl Silent {
    fn start(log: impl Into<Stdio>) -> Self {
        let any = || TcpListener::bind("127.0.0.1:0").unwrap();
        let free = [any(), any()].map(|listener| listener.local_addr().unwrap().to_string());
        let [client, http] = free;
        let mut command = tidings(&["run", "--client", &client, "--http", &http]);
        let child = command.stderr(log).spawn().unwrap();
        let mut node = Self {
            child,
            client,
            http,
        };
        // From here on, nobody reads a log that is a pipe.
        drop(node.child.stderr.take());
        let begun = Instant::now();
        while TcpStream::connect(&node.client).is_err() {
            assert!(
                node.runs() && begun.elapsed() < DEADLINE,
                "it does not start"
            );
            thread::sleep(Duration::from_millis(5));
        }
        node
    }

    fn runs(&mut self) -> bool {
        self.child.try_wait().unwrap().is_none()
    }

    /// Checks that the node keeps running while it has lines
    /// for the log: each client that it closes makes one.
    fn goes_on(mut self) {
        for _ in 0..3 {
            let mut client = Client::connect(&self.client);
            client.send("NONSENSE\r\n");
            assert_eq!(client.line(), "-ERR 'Unknown Protocol Operation'");
        }
        let begun = Instant::now();
        let lost = "tidings_log_lines_lost_total{reason=\"unwritten\"} ";
        while metric(&self.http, lost) < 4.0 {
            assert!(begun.elapsed() < DEADLINE, "lost lines are counted");
            thread::sleep(Duration::from_millis(5));
        }
        Client::connect(&self.client).ask();
        assert!(self.runs());
        kill_process(Pid::from_child(&self.child), Signal::TERM).unwrap();
        assert_eq!(
            self.child.wait().unwrap().code(),
            Some(0),
            "it leaves in order"
        );
    }
}

impl Drop for Silent {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn a_log_that_nobody_reads_any_more_ends_nothing() {
    Silent::start(Stdio::piped()).goes_on();
}

#[test]
fn a_log_on_a_full_disk_ends_nothing() {
    Silent::start(File::options().write(true).open("/dev/full").unwrap()).goes_on();
}

#[test]
fn client_errors_do_not_flood_the_log() {
    let node = Node::start(&[]);
    for _ in 0..200 {
        let mut client = Client::connect(&node.client);
        client.send("NONSENSE\r\n");
        client.line();
    }
    assert!(
        metric(
            &node.http,
            "tidings_log_lines_lost_total{reason=\"limited\"} "
        ) > 150.0
    );
    node.running.signal(Signal::TERM);
    let (code, rest) = node.running.end();
    assert_eq!(code, Some(0));
    let told = rest
        .lines()
        .filter(|line| line.contains("Unknown Protocol"));
    assert!((1..20).contains(&told.count()), "{rest}");
    assert!(rest.contains("\"left_out\":190"), "{rest}");
}

/// Returns a command that runs with this limit on open files.
fn with_open_files(number: usize, command: &Command) -> Command {
    let mut limited = Command::new("sh");
    limited.args(["-c", &format!("ulimit -n {number}; exec \"$@\""), "sh"]);
    limited.arg(command.get_program()).args(command.get_args());
    limited.stdin(Stdio::null());
    limited
}

/// Connects a client that sends a PING, and returns it with the answer.
fn newcomer(addr: &str) -> (BufReader<TcpStream>, String) {
    let mut client = BufReader::new(TcpStream::connect(addr).unwrap());
    client.get_ref().set_read_timeout(Some(DEADLINE)).unwrap();
    let mut line = String::new();
    client.read_line(&mut line).expect("a greeting in time");
    assert!(line.starts_with("INFO {"), "{line}");
    // The server may have closed the connection, but its answer can still be read.
    let _ = client.get_mut().write_all(b"PING\r\n");
    line.clear();
    client.read_line(&mut line).expect("an answer in time");
    (client, line.trim_end().to_owned())
}

/// Connects clients until one is refused because there
/// are too many. At most `max` clients are connected.
fn crowd(node: &Node, max: usize) -> Vec<BufReader<TcpStream>> {
    let mut idle = Vec::new();
    let told = loop {
        let (client, answer) = newcomer(&node.client);
        idle.push(client);
        if answer != "PONG" {
            break answer;
        }
        assert!(idle.len() < max, "nobody is one too many");
    };
    assert_eq!(told, "-ERR 'maximum connections exceeded'");
    idle
}

#[test]
fn node_answers_when_clients_use_all_descriptors() {
    let node = Node::start_as(|command| with_open_files(256, &command), &[]);
    let mut first = Client::connect(&node.client);
    let idle = crowd(&node, 250);
    // More silent callers than HTTP has connections.
    let silent: Vec<_> = (0..60)
        .map(|_| TcpStream::connect(&node.http).unwrap())
        .collect();
    assert_eq!(get(&node.http, "/livez").0, 200);
    first.ask();
    drop((idle, silent));
    let begun = Instant::now();
    while metric(&node.http, "tidings_sessions ") > 1.0 {
        assert!(
            begun.elapsed() < DEADLINE,
            "those that have gone leave their places"
        );
        thread::sleep(Duration::from_millis(5));
    }
    Client::connect(&node.client).ask();
}

#[test]
fn new_clients_get_an_error_when_no_descriptor_is_left() {
    // Fewer than the listeners and the node need together.
    let node = Node::start_as(|command| with_open_files(32, &command), &[]);
    // The clients' share is 24 files. An earlier refusal shows that descriptors ran out.
    drop(crowd(&node, 24));
    let begun = Instant::now();
    while newcomer(&node.client).1 != "PONG" {
        assert!(begun.elapsed() < DEADLINE, "there is room again");
    }
    assert_eq!(get(&node.http, "/livez").0, 200);
}
