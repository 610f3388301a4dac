//! Overload and faults that a node withstands: clients that send without pause, a log that cannot
//! be written, and a lack of file descriptors.

use std::fs::File;
use std::io::{BufRead, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::time::Instant;

use super::process::{Node, Running, output, path, printed, text, tidings};

use crate::DEADLINE;
use crate::client::{Client, QUIET};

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
        stream.write_all(QUIET.as_bytes()).unwrap();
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

#[tokio::test]
async fn clients_that_send_without_pause_delay_nobody() {
    let node = Node::start(&[]);
    let mut innocent = Client::connect(&node.client).await;
    let floods = [
        Flood::start(&node, "PING\r\n"),
        Flood::start(&node, "SUB flood.a 1\r\nUNSUB 1\r\n"),
        Flood::start(&node, "PUB flood.b 1\r\nx\r\n"),
    ];
    for _ in 0..10 {
        innocent.tell(QUIET).await;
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
        let mut command = tidings(&[
            "run",
            "--client",
            &client,
            "--http",
            &http,
            "--data-dir=none",
        ]);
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
    async fn goes_on(mut self) {
        for _ in 0..3 {
            let mut client = Client::connect(&self.client).await;
            client.send("NONSENSE\r\n").await;
            assert_eq!(client.line().await, "-ERR 'Unknown Protocol Operation'");
        }
        let begun = Instant::now();
        let lost = "tidings_log_lines_lost_total{reason=\"unwritten\"} ";
        while metric(&self.http, lost) < 4.0 {
            assert!(begun.elapsed() < DEADLINE, "lost lines are counted");
            thread::sleep(Duration::from_millis(5));
        }
        Client::connect(&self.client).await.tell(QUIET).await;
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

#[tokio::test]
async fn a_log_that_nobody_reads_any_more_ends_nothing() {
    Silent::start(Stdio::piped()).goes_on().await;
}

#[tokio::test]
async fn a_log_on_a_full_disk_ends_nothing() {
    Silent::start(File::options().write(true).open("/dev/full").unwrap())
        .goes_on()
        .await;
}

#[tokio::test]
async fn client_errors_do_not_flood_the_log() {
    let node = Node::start(&[]);
    for _ in 0..200 {
        let mut client = Client::connect(&node.client).await;
        client.send("NONSENSE\r\n").await;
        client.line().await;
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

/// Returns a command that runs with this option of `ulimit`.
pub(super) fn with_limit(option: &str, command: &Command) -> Command {
    let mut limited = Command::new("sh");
    limited.args(["-c", &format!("ulimit {option}; exec \"$@\""), "sh"]);
    limited.arg(command.get_program()).args(command.get_args());
    limited.stdin(Stdio::null());
    limited
}

/// Connects a client that sends a PING, and returns it with the answer.
async fn newcomer(addr: &str) -> (Client, String) {
    let mut client = Client::connect(addr).await;
    // The server may have closed the connection, but its answer can still be read.
    let _ = client
        .try_send(
            "PING
",
        )
        .await;
    let answer = client.line().await;
    (client, answer)
}

/// Connects clients until one is refused because there
/// are too many. At most `max` clients are connected.
async fn crowd(node: &Node, max: usize) -> Vec<Client> {
    let mut idle = Vec::new();
    let told = loop {
        let (client, answer) = newcomer(&node.client).await;
        idle.push(client);
        if answer != "PONG" {
            break answer;
        }
        assert!(idle.len() < max, "nobody is one too many");
    };
    assert_eq!(told, "-ERR 'maximum connections exceeded'");
    idle
}

#[tokio::test]
async fn node_answers_when_clients_use_all_descriptors() {
    let node = Node::start_as(|command| with_limit("-n 256", &command), &[]);
    let mut first = Client::connect(&node.client).await;
    let idle = crowd(&node, 250).await;
    // More silent callers than HTTP has connections.
    let silent: Vec<_> = (0..60)
        .map(|_| TcpStream::connect(&node.http).unwrap())
        .collect();
    assert_eq!(get(&node.http, "/livez").0, 200);
    first.tell(QUIET).await;
    drop((idle, silent));
    let begun = Instant::now();
    while metric(&node.http, "tidings_sessions ") > 1.0 {
        assert!(
            begun.elapsed() < DEADLINE,
            "those that have gone leave their places"
        );
        thread::sleep(Duration::from_millis(5));
    }
    Client::connect(&node.client).await.tell(QUIET).await;
}

#[tokio::test]
async fn reached_limit_shows_in_the_log_doctor_and_the_metrics_with_its_largest_holder() {
    let directory = tempfile::tempdir().unwrap();
    let file = path(&directory, "tidings.toml");
    let settings = "limits.sessions_max = 3\n[[identities]]\nname = 'guest'\nrole = 'all'\nanonymous = true\n[roles.all]\nwork = '>'\nview = 'everything'";
    std::fs::write(&file, settings).unwrap();
    let node = Node::start(&["--config", &file]);
    let watch = || Running::start(tidings(&["sub", "a", "--server", &node.client]));
    let subscribers = [watch(), watch(), watch()];
    subscribers
        .iter()
        .for_each(|subscriber| drop(subscriber.says("subscribed")));
    assert_eq!(get(&node.http, "/v1/topics/a/messages").0, 503);

    let problem = "no room for further sessions, and identity guest holds the most (3)";
    node.running.says(problem);
    let doctor = text(&output(&["doctor", "--http", &node.http]).stdout);
    assert!(doctor.contains(problem), "{doctor}");
    let reached = r#"tidings_limit_reached{limit="sessions",by="self",identity="guest"}"#;
    assert_eq!(metric(&node.http, reached), 1.0);
}

#[tokio::test]
async fn deepest_metadata_breaks_no_command() {
    let node = Node::start(&[]);
    let metadata = format!("{}1{}", "{\"a\":".repeat(127), "}".repeat(127));
    let mut client = Client::connect(&node.client).await;
    let topic = "mcp-share.files.sharer.1";
    let bytes = metadata.len();
    let joining =
        format!("SUB {topic} 1\r\nPUB $TIDINGS.presence.{topic} {bytes}\r\n{metadata}\r\n");
    client
        .tell(format!(
            "CONNECT {{\"verbose\":false,\"name\":\"deep\"}}\r\n{joining}"
        ))
        .await;
    for command in [&["agents"][..], &["members", topic], &["explain", topic]] {
        let table = printed(&[command, &["--http", &node.http]].concat());
        assert!(table.contains("deep"), "{table}");
    }
    printed(&["mcp", "list", "--http", &node.http]);
    let mut watch = Running::start(tidings(&["watch", "--http", &node.http]));
    assert!(
        watch
            .stdout()
            .lines()
            .any(|line| line.unwrap().contains("deep"))
    );
}

#[tokio::test]
async fn new_clients_get_an_error_when_no_descriptor_is_left() {
    // Fewer than the listeners and the node need together.
    let node = Node::start_as(|command| with_limit("-n 32", &command), &[]);
    // The clients' share is 24 files. An earlier refusal shows that descriptors ran out.
    drop(crowd(&node, 24).await);
    let begun = Instant::now();
    while newcomer(&node.client).await.1 != "PONG" {
        assert!(begun.elapsed() < DEADLINE, "there is room again");
    }
    assert_eq!(get(&node.http, "/livez").0, 200);
}
