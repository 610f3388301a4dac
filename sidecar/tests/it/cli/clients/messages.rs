use std::fs;
use std::io::{BufRead, Write};
use std::process::Stdio;

use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::process::{
    Node, Running, complaint, lines, output, own_ip, path, printed, text, tidings,
};
use crate::transports::authority::Authority;

#[test]
fn messages_are_printed_in_order_over_all_topics() {
    let node = Node::start(&[]);
    let mut subscriber = node.subscriber(&["--count", "41", "t.a", "t.b"]);
    let publisher = &mut tidings(&["pub", "--server", &node.client, "t.a", "-", "--count", "20"]);
    let mut publisher = publisher.stdin(Stdio::piped()).spawn().unwrap();
    publisher
        .stdin
        .take()
        .unwrap()
        .write_all(b"from a pipe")
        .unwrap();
    assert!(publisher.wait().unwrap().success());
    node.publish(&["t.b", "x", "--count", "20"]);
    node.publish(&["t.c", "not for it"]);
    node.publish(&["t.a", "last"]);
    let read = lines(subscriber.stdout());
    assert_eq!(read[..20], vec!["from a pipe"; 20]);
    assert_eq!(read[20..40], vec!["x"; 20]);
    assert_eq!(read[40..], ["last"]);
    assert_eq!(subscriber.end().0, Some(0));
}

#[test]
fn json_lines_have_topic_payload_and_headers() {
    let node = Node::start(&[]);
    let mut subscriber = node.subscriber(&["--json", "--count", "1", "--agent", "reader", "w.>"]);
    let members = printed(&["members", "--http", &node.http, "--json", "w.>"]);
    let members: Value = serde_json::from_str(&members).unwrap();
    assert_eq!(members[0]["agent"], "reader");
    let topics = printed(&["topics", "--http", &node.http]);
    assert!(topics.contains("w.>"), "{topics}");

    node.publish(&["w.sf", "sunny", "--header", "Trace: 1"]);
    let read: Value = serde_json::from_str(&lines(subscriber.stdout())[0]).unwrap();
    let expected = json!({
        "topic": "w.sf", "payload": "sunny", "headers": {"Trace": ["1"]}, "reply_to": null,
    });
    assert_eq!(read, expected);
}

#[test]
fn subscriber_can_set_metadata() {
    let node = Node::start(&[]);
    let meta = ["--meta", "does=indexing", "--meta", "since=noon=12"];
    let _subscriber = node.subscriber(&[&meta[..], &["--agent", "reader", "w.*", "v"]].concat());
    for topic in ["w.*", "v"] {
        let members = printed(&["members", "--http", &node.http, "--json", topic]);
        let members: Value = serde_json::from_str(&members).unwrap();
        let said = json!({"does": "indexing", "since": "noon=12"});
        assert_eq!(members[0]["metadata"], said);
    }
    let members = printed(&["members", "--http", &node.http, "v"]);
    let said = r#"{"does":"indexing","since":"noon=12"}"#;
    assert!(members.contains(said), "{members}");

    let large = format!("does={}", "x".repeat(2_000));
    let server = &node.client;
    let refused = complaint(tidings(&["sub", "--server", server, "--meta", &large, "w"]));
    assert!(refused.contains("metadata_bytes_max"), "{refused}");
}

#[test]
fn a_subscriber_ends_quietly_when_nobody_reads_it() {
    let node = Node::start(&[]);
    let mut subscriber = node.subscriber(&["t"]);
    drop(subscriber.stdout());
    node.publish(&["t", "x", "--count", "3"]);
    assert_eq!(subscriber.end(), (Some(0), String::new()));
}

#[test]
fn refused_command_fails_with_the_reason() {
    let directory = tempfile::tempdir().unwrap();
    let config = path(&directory, "small.toml");
    fs::write(
        &config,
        "limits.payload_bytes_max = 10\nlimits.subscriptions_per_session_max = 1",
    )
    .unwrap();
    let node = Node::start(&["--config", &config]);
    let refused = complaint(tidings(&[
        "pub",
        "--server",
        &node.client,
        "t",
        "twelve bytes",
    ]));
    assert_eq!(
        refused,
        "error: payload and headers have 12 bytes, the limit (payload_bytes_max) is 10; \
         raise that setting, or send the data as a stream"
    );
    let refused = complaint(tidings(&["sub", "--server", &node.client, "a", "b"]));
    assert!(
        refused.starts_with("error: the node refuses: "),
        "{refused}"
    );
}

#[test]
fn a_request_prints_what_is_answered_or_fails() {
    let node = Node::start(&[]);
    let ask = |arguments: &[&str]| {
        let mut command = tidings(&["request", "--server", &node.client]);
        command.args(arguments).output().unwrap()
    };
    let nobody = ask(&["sum", "6 * 7"]);
    assert_eq!(nobody.status.code(), Some(1));
    assert_eq!(text(&nobody.stderr).trim(), "error: nobody listens on sum");

    let one = node.answerer(&["--count", "2", "sum", "42"]);
    let shell = "cat; printf ' on %s' $TIDINGS_TOPIC; test \"$TIDINGS_TOPIC\" != sum.none";
    let _other = node.answerer(&["--queue", "q", "sum.*", "--run", shell]);
    let answered = ask(&["sum", "6 * 7"]);
    assert_eq!(text(&answered.stdout), "42\n");
    assert_eq!(text(&ask(&["sum.up", "what"]).stdout), "what on sum.up\n");
    let failed = ask(&["sum.none", "what"]);
    assert_eq!((failed.status.code(), failed.stdout.len()), (Some(1), 0));
    let told = text(&failed.stderr);
    assert!(
        told.contains("the responder on sum.none has failed: "),
        "{told}"
    );
    let failed = ask(&["--json", "sum.none", "what"]);
    assert_eq!(failed.status.code(), Some(1));
    let failed: Value = serde_json::from_slice(&failed.stdout).unwrap();
    assert_eq!(failed["headers"]["Nats-Service-Error-Code"], json!(["500"]));

    let late = ask(&["--count", "2", "--timeout", "200ms", "sum", "x"]);
    assert_eq!(text(&late.stdout), "42\n");
    assert_eq!(
        text(&late.stderr).trim(),
        "error: only 1 of 2 answers within 200ms"
    );
    assert_eq!(one.end().0, Some(0));
}

#[test]
fn barrier_neither_shows_in_the_output_nor_keeps_a_narrow_role_from_subscribing() {
    let directory = tempfile::tempdir().unwrap();
    let config = path(&directory, "tidings.toml");
    let guest = "[identities]\nname = 'guest'\nrole = 'guest'\nanonymous = true\n[roles.guest]";
    for (role, pattern, ready) in [
        (
            "publish = '>'\nsubscribe = '>'\npayload_bytes_max = 10",
            ">",
            "subscribed",
        ),
        (
            "publish = 't'\nsubscribe = 't'",
            "t",
            "subscribed, but perhaps not yet",
        ),
        (
            "publish = 't'\nsubscribe = '>'",
            "t",
            "subscribed, but perhaps not yet",
        ),
        (
            "work = '>'\nsubscriptions_max = 1",
            "t",
            "subscribed, but perhaps not yet",
        ),
    ] {
        fs::write(&config, format!("{guest}\n{role}")).unwrap();
        let node = Node::start(&["--config", &config]);
        let subscribe = ["sub", "--server", &node.client, "--count=1", pattern];
        let mut subscriber = Running::start(tidings(&subscribe));
        let told = subscriber.says("");
        assert_eq!(told.split(" on other nodes").next(), Some(ready), "{told}");
        printed(&["sub", "--server", &node.client, "--count=0", "t"]);
        node.publish(&["t", "first"]);
        assert_eq!(lines(subscriber.stdout()), ["first"]);
    }
}

#[test]
fn binary_answer_is_printed_as_it_was_sent() {
    let node = Node::start(&[]);
    let _answerer = node.answerer(&["image", "--run", r"printf '\377\330'"]);
    let answered = output(&["request", "--server", &node.client, "image", ""]);
    assert_eq!(answered.stdout, [0xff, 0xd8]);
}

#[test]
fn one_subscriber_of_a_queue_group_prints_each_message() {
    let node = Node::start(&[]);
    let all = ["--queue", "q", "job", "end"];
    let subscribers = [node.subscriber(&all), node.subscriber(&all)];
    let members = printed(&["members", "--http", &node.http, "job"]);
    assert_eq!(
        members.lines().filter(|line| line.contains(" q ")).count(),
        2,
        "{members}"
    );
    node.publish(&["--count", "40", "job", "x"]);
    // A node that leaves delivers what waits; one that is killed may lose it.
    node.running.signal(Signal::TERM);
    let counts = subscribers.map(|mut one| {
        one.says("is lost");
        one.signal(Signal::TERM);
        lines(one.stdout()).len()
    });
    assert_eq!(counts[0] + counts[1], 40);
    assert!(counts[0] > 5 && counts[1] > 5, "{counts:?}");
}

#[test]
fn assured_publish_prints_outcomes_and_fails_unless_all_members_took_the_message() {
    let node = Node::start(&[]);
    let mut subscriber = node.subscriber(&["--agent", "reader", "--count", "2", "t.*"]);
    let publish = |arguments: &[&str]| {
        let mut command = tidings(&["pub", "--server", &node.client, "--assured"]);
        command.args(arguments).output().unwrap()
    };
    let told = publish(&["--timeout", "30s", "t.a", "one"]);
    let table = String::from_utf8(told.stdout).unwrap();
    let rows: Vec<Vec<&str>> = table
        .lines()
        .map(|line| line.split_ascii_whitespace().collect())
        .collect();
    assert_eq!(rows[0], ["NODE", "AGENT", "MEMBER", "OUTCOME"]);
    assert_eq!((rows.len(), rows[1][1], rows[1][3]), (2, "reader", "taken"));
    assert!(told.status.success());
    let unheard = publish(&["other", "nobody"]);
    assert_eq!(unheard.status.code(), Some(1));
    assert!(text(&unheard.stderr).contains("the topic has 0"));
    let allowed = publish(&["--min-members", "0", "other", "nobody"]);
    assert!(allowed.status.success());

    let wrong = output(&["pub", "--assured", "--timeout", "1h", "t.a", "x"]);
    assert_eq!(wrong.status.code(), Some(2));
    let wrong = text(&wrong.stderr);
    assert!(wrong.contains("1h is not within 1ms to 10m"), "{wrong}");

    node.publish(&["--member", rows[1][2], "t.b", "two"]);
    assert_eq!(lines(subscriber.stdout()), ["one", "two"]);
    assert_eq!(subscriber.end().0, Some(0));
}

#[test]
fn assured_publish_prints_outcomes_as_json() {
    let node = Node::start(&[]);
    let _subscriber = node.subscriber(&["--agent", "reader", "t"]);
    let flags = ["--assured", "--timeout", "30s", "--json"];
    let answer = printed(&[&["pub", "--server", &node.client, "t", "x"], &flags[..]].concat());
    let answer: Value = serde_json::from_str(&answer).unwrap();
    assert_eq!(answer["complete"], true);
    assert_eq!(answer["members"][0]["agent"], "reader");
    assert_eq!(answer["members"][0]["outcome"], "taken");
}

#[test]
fn assured_publish_to_a_full_subscriber_fails() {
    let directory = tempfile::tempdir().unwrap();
    let config = path(&directory, "full.toml");
    // While the subscriber reads nothing, its mailbox has room for the first message only.
    let text = "gateway.mailbox.messages_max = 1\ngateway.mailbox.overflow = \"drop-newest\"";
    fs::write(&config, text).unwrap();
    let node = Node::start(&["--config", &config]);
    let payload = "x".repeat(900_000);
    let subscriber = node.subscriber(&["t"]);
    subscriber.signal(Signal::STOP);
    let mut last = None;
    for _ in 0..50 {
        let mut command = tidings(&["pub", "--server", &node.client, "--assured", "t", "-"]);
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut publisher = command.stderr(Stdio::piped()).spawn().unwrap();
        let mut stdin = publisher.stdin.take().unwrap();
        stdin.write_all(payload.as_bytes()).unwrap();
        drop(stdin);
        let output = publisher.wait_with_output().unwrap();
        if !output.status.success() {
            last = Some(output);
            break;
        }
    }
    let output = last.expect("the mailbox is full at last");
    assert!(String::from_utf8_lossy(&output.stdout).contains("refused"));
    let told = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        told.contains("1 of 1 members have not taken the message"),
        "{told}"
    );
}

#[test]
fn mcp_notify_publishes_the_documented_notifications() {
    let node = Node::start(&[]);
    let mut subscriber = node.subscriber(&["--json", "--count", "3", "mcp.weather.>"]);
    let notify = |args: &[&str]| {
        let notify = ["mcp", "notify", "--server", &node.client];
        output(&[&notify[..], args].concat())
    };
    let told = notify(&["weather", "--tools", "weather://sf", "weather://la"]);
    assert!(told.status.success(), "{}", text(&told.stderr));
    let read = lines(subscriber.stdout());
    let read = read
        .iter()
        .map(|line| -> Value { serde_json::from_str(line).unwrap() });
    let read: Vec<_> = read
        .map(|told| json!([told["topic"], told["payload"]]))
        .collect();
    assert_eq!(
        read,
        [
            json!(["mcp.weather.tools.list_changed", "{}"]),
            json!(["mcp.weather.resources.updated", r#"{"uri":"weather://sf"}"#]),
            json!(["mcp.weather.resources.updated", r#"{"uri":"weather://la"}"#]),
        ]
    );
    for (args, why) in [
        (&["weather"][..], "required"),
        (&["we.ather", "--tools"], "letters, digits"),
        (&["weather", ""], "1 to 2048 bytes"),
    ] {
        let told = notify(args);
        let complaint = text(&told.stderr);
        assert!(
            !told.status.success() && complaint.contains(why),
            "{args:?}: {complaint}"
        );
    }
}

#[test]
fn subscriber_waits_for_its_node_and_subscribes_again_after_a_restart() {
    let ip = own_ip();
    let server = format!("{ip}:24222");
    let subscribe = ["sub", "--server", &server, "--count", "2", "t"];
    let mut subscriber = Running::start(tidings(&subscribe));
    let waiting = subscriber.says("");
    assert!(waiting.contains(&format!("cannot connect to {server}")));
    assert!(
        waiting.ends_with("trying until a node answers"),
        "{waiting}"
    );
    let node = Node::start_at(&ip);
    assert_eq!(subscriber.says(""), "subscribed");
    node.publish(&["t", "one"]);
    node.running.signal(Signal::TERM);
    assert!(subscriber.says("").contains("is lost"));
    assert_eq!(node.running.end().0, Some(0));
    let node = Node::start_at(&ip);
    let again = subscriber.says("");
    assert!(again.starts_with("subscribed"), "{again}");
    assert!(
        again.ends_with("messages published in between may be missing"),
        "{again}"
    );
    node.publish(&["t", "two"]);
    assert_eq!(lines(subscriber.stdout()), ["one", "two"]);
    assert_eq!(subscriber.end(), (Some(0), String::new()));
}

#[test]
fn watch_waits_for_its_node_and_shows_the_state_again_after_a_restart() {
    let ip = own_ip();
    let mut watch = Running::start(tidings(&["watch", "--http", &format!("{ip}:28222")]));
    let mut out = watch.stdout();
    for _ in 0..2 {
        let lost = watch.says("");
        assert!(lost.ends_with("trying until a node answers"), "{lost}");
        let node = Node::start_at(&ip);
        assert_eq!(watch.says(""), "connected; the present state follows");
        let mut line = String::new();
        out.read_line(&mut line).unwrap();
        assert_eq!(line, "node\tnode\n");
        node.running.signal(Signal::TERM);
        assert_eq!(node.running.end().0, Some(0));
    }
}

#[test]
fn command_that_waits_for_a_node_ends_at_once_on_an_interrupt() {
    let closed = format!("{}:24222", own_ip());
    for command in [
        &["sub", "--server", &closed, "t"][..],
        &["reply", "--server", &closed, "t", "x"],
        &["watch", "--http", &closed],
    ] {
        let waiting = Running::start(tidings(command));
        waiting.says("trying until a node answers");
        waiting.signal(Signal::INT);
        assert_eq!(waiting.end(), (None, String::new()));
    }
}

#[test]
fn addresses_are_read_as_people_type_them() {
    let node = Node::start(&[]);
    let port = |addr: &str| addr.rsplit(':').next().unwrap().to_owned();
    let (client, http) = (port(&node.client), port(&node.http));
    for server in [
        &client,
        &format!(":{client}"),
        &format!(" 'NATS://LocalHost:{client}/' "),
    ] {
        printed(&["pub", "--server", server, "t", "x"]);
    }
    for server in [
        &http,
        &format!("http://127.0.0.1:{http}/"),
        &format!("{}:28222,{http}", own_ip()),
    ] {
        printed(&["nodes", "--http", server]);
    }
    let mut by_variable = tidings(&["nodes"]);
    by_variable.env("TIDINGS_HTTP_SERVER", format!("\"{http}\""));
    assert!(by_variable.output().unwrap().status.success());
    let refused = complaint(tidings(&["nodes", "--http", "user:secret@0x7f.1"]));
    assert!(
        refused.contains("write it like 127.0.0.1:8222"),
        "{refused}"
    );
    assert!(!refused.contains("secret"), "{refused}");
}

#[test]
fn credentials_in_an_address_are_used_and_wrong_ones_end_every_command() {
    let made = output(&["passwd", "--token"]);
    let (hash, told) = (text(&made.stdout), text(&made.stderr));
    let token = told.trim_end().rsplit(' ').next().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let config = path(&directory, "tidings.toml");
    let identity = format!("name = 'a'\nrole = 'b'\ntoken = '{}'", hash.trim_end());
    fs::write(
        &config,
        format!("[roles.b]\nwork = '>'\n[[identities]]\n{identity}"),
    )
    .unwrap();
    let node = Node::start(&["--config", &config]);
    let (client, http) = (&node.client, &node.http);
    printed(&[
        "pub",
        "--server",
        &format!("nats://{token}@{client}"),
        "t",
        "x",
    ]);
    printed(&["topics", "--http", &format!("http://{token}@{http}")]);
    for (command, expected) in [
        (
            &["sub", "--server", client, "t"][..],
            "Authorization Violation",
        ),
        (
            &["reply", "--server", client, "t", "x"],
            "Authorization Violation",
        ),
        (&["watch", "--http", http], "401"),
    ] {
        let refused = complaint(tidings(command));
        assert!(refused.contains(expected), "{refused}");
    }
}

#[test]
fn time_to_wait_may_be_longer_than_any_clock() {
    let node = Node::start(&[]);
    let answerer = node.answerer(&["--count", "1", "sum", "42"]);
    let (server, always) = (&node.client, "10000000000000000000s");
    let request = [
        "request",
        "--server",
        server,
        "--timeout",
        always,
        "sum",
        "6 * 7",
    ];
    assert_eq!(printed(&request), "42\n");
    assert_eq!(answerer.end().0, Some(0));
    let drain = ["drain", "--http", &node.http, "--wait", "--timeout", always];
    assert_eq!(printed(&drain), "node is draining; clients: 0\n");
    let barrier = output(&[
        "sub",
        "--server",
        server,
        "--barrier",
        "--timeout",
        always,
        "t",
    ]);
    let refused = text(&barrier.stderr);
    assert!(refused.contains("is not within"), "{refused}");
}

#[test]
fn commands_use_tls_and_refuse_a_certificate_of_strangers() {
    let (authority, stranger) = (Authority::new(), Authority::new());
    let (cert, key) = authority.issue("server");
    let directory = tempfile::tempdir().unwrap();
    let config = path(&directory, "tls.toml");
    fs::write(
        &config,
        format!("[gateway.tls]\ncert = {cert:?}\nkey = {key:?}"),
    )
    .unwrap();
    let node = Node::start(&["--config", &config]);
    let command = |name: &str, server: &str, trusted: &Authority| {
        let mut command = tidings(&[name, "--server", server, "t"]);
        command.env("SSL_CERT_FILE", trusted.ca());
        command
    };
    let tls = format!("tls://{}", node.client);
    for server in [&node.client, &tls] {
        let published = command("pub", server, &authority).output().unwrap();
        assert!(published.status.success(), "{}", text(&published.stderr));
        // It could wait for ever, but that would change nothing.
        let refused = complaint(command("sub", server, &stranger));
        assert!(refused.contains("invalid peer certificate"), "{refused}");
    }
    let plain = Node::start(&[]);
    let refused = complaint(command(
        "sub",
        &format!("tls://{}", plain.client),
        &authority,
    ));
    assert!(refused.contains("the node does not offer TLS"), "{refused}");
}

#[tokio::test]
async fn http_commands_reach_a_node_behind_tls() {
    let (authority, stranger) = (Authority::new(), Authority::new());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = format!(
        "https://localhost:{}",
        listener.local_addr().unwrap().port()
    );
    let acceptor = authority.acceptor();
    let serve = async {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            // Clients that trust another authority end the handshake.
            if let Ok(mut stream) = acceptor.accept(stream).await {
                let _ = stream.read(&mut [0; 4096]).await;
                let answer = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n[]";
                stream.write_all(answer).await.unwrap();
            }
        }
    };
    let ask = async |command: &'static str, trusted: &Authority| {
        let mut asking = tidings(&[command, "--http", &server]);
        asking.env("SSL_CERT_FILE", trusted.ca());
        let asked = tokio::task::spawn_blocking(move || asking.output().unwrap());
        asked.await.unwrap()
    };
    let check = async {
        let listed = ask("nodes", &authority).await;
        let problem = text(&listed.stderr);
        assert!(text(&listed.stdout).starts_with("NODE"), "{problem}");
        let refused = ask("watch", &stranger).await;
        assert_eq!(refused.status.code(), Some(1));
        assert!(text(&refused.stderr).contains("invalid peer certificate"));
    };
    tokio::select! {
        () = serve => {}
        () = check => {}
    }
}
