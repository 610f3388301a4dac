use std::io::{self, BufRead, BufReader, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;

use super::{Machines, doctor_says, is_refused, set_up, unresolvable};
use crate::cli::certificates::has_links;
use crate::cli::process::{Node, printed};

/// Starts a proxy that allows only the unresolvable name, which leads to `target`. Returns its address.
fn office_proxy(target: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let target = target.clone();
            thread::spawn(move || serve(&client, &target));
        }
    });
    addr.to_string()
}

fn serve(mut client: &TcpStream, target: &str) -> io::Result<()> {
    let mut head = String::new();
    let mut reader = BufReader::new(client);
    while reader.read_line(&mut head)? > 2 {}
    if !head.starts_with(&format!("CONNECT {} ", unresolvable())) {
        return client.write_all(b"HTTP/1.1 403 Forbidden\r\n\r\n");
    }
    let Ok(server) = TcpStream::connect(target) else {
        return client.write_all(b"HTTP/1.1 503 Service Unavailable\r\n\r\n");
    };
    client.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
    let copy = |mut from: &TcpStream, mut to: &TcpStream| {
        let _ = io::copy(&mut from, &mut to);
        to.shutdown(Shutdown::Write)
    };
    thread::scope(|scope| {
        scope.spawn(|| copy(client, &server));
        copy(&server, client)
    })
}

#[test]
fn node_without_dns_joins_links_and_renews_through_the_proxy_of_its_environment() {
    let machines = Machines::new();
    // Nothing listens at the advertised addresses, so only the name leads anywhere.
    let hub = machines.init(&["--advertise", &machines.addr(11)]);
    let proxy = office_proxy(machines.addr(1));
    let line = printed(&["token", "--dir", &machines.dir(1)]);
    let token = line.split_whitespace().last().unwrap();
    let join = |no_proxy| {
        let mut join = machines.on(2, &["join", &unresolvable(), "--token", token]);
        join.args(["--node", "n2", "--advertise", &machines.addr(12)]);
        join.env("HTTPS_PROXY", &proxy).env("no_proxy", no_proxy);
        join
    };
    is_refused(join("corp, .invalid"), "failed to lookup");
    let laptop = Node::of(join("corp"));
    has_links(&laptop, 1);
    assert!(doctor_says(
        &laptop,
        &[":443: n1 answers", "TCP: n1", "n1 renews the certificate"]
    ));

    machines.revoke("n2");
    doctor_says(&laptop, &[":443: our certificate is revoked"]);
    drop(hub);
    doctor_says(&laptop, &["(status 503)", "that the node there runs"]);
}

#[test]
fn doctor_names_a_silent_or_refusing_proxy() {
    let machines = Machines::new();
    set_up(machines.on(1, &["init"]));
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let seed = unresolvable().replace(":443", ":444");
    for (proxy, cause) in [
        (
            silent.local_addr().unwrap().to_string(),
            "it does not answer",
        ),
        (office_proxy(machines.addr(2)), "it refuses to connect"),
    ] {
        let mut run = machines.run(1);
        run.args(["--seed", &seed])
            .env("https_proxy", format!("http://me:secret@{proxy}/"));
        let cause = format!("seed         {seed}: proxy http://***@{proxy}: {cause}");
        assert!(!doctor_says(&Node::of(run), &[&cause, "Check the proxy"]));
    }
}

#[test]
fn node_with_udp_off_links_over_plain_tcp_away_from_its_proxy() {
    let machines = Machines::new();
    let _hub = machines.init(&[]);
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut join = machines.join(2, &machines.token(&[]));
    join.args(["--proxy", &silent.local_addr().unwrap().to_string()]);
    join.env("TIDINGS_LINKS__UDP", "false");
    let laptop = Node::of(join);
    has_links(&laptop, 1);
    assert!(doctor_says(&laptop, &["ok       paths        TCP: n1"]));
}
