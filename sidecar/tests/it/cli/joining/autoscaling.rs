//! Machines that come and go, and join through any node.

use std::fs;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::Duration;
use std::{io, thread};

use tidings::Identity;
use tidings::config::{Net, SystemNet};

use super::{Machines, is_refused, set_up, stop};
use crate::cli::certificates::has_links;
use crate::cli::process::{Node, printed};

#[test]
fn name_of_an_ephemeral_node_becomes_free_unless_it_renews() {
    let machines = Machines::new();
    let first = machines.init(&[]);
    let token = machines.token(&["--ephemeral", "--lease", "20s"]);
    let register = machines.tls(1, "issued.json");
    let identity = |number| Identity::load(&machines.tls(number, "")).unwrap();
    // The issuer loses its record of n2, as in a restore.
    let backup = fs::read(&register).unwrap();
    set_up(machines.join(2, &token));
    fs::write(&register, backup).unwrap();
    let staying = Node::of(machines.run(2));
    let leaving = Node::of(machines.join(3, &token));
    has_links(&first, 2);
    stop(leaving);
    let voters = printed(&["voters", "--http", &first.http]);
    assert!(voters.contains("n1") && !voters.contains("n2"), "{voters}");
    let free = SystemNet.unix_time() + Duration::from_secs(22);
    is_refused(machines.join_as(4, "n3", &token), "has the name `n3`");
    for number in [5, 6] {
        set_up(machines.on(number, &["join", &machines.addr(1), "--token", &token]));
    }
    assert_ne!(identity(5).name(), identity(6).name());

    thread::sleep(free.saturating_sub(SystemNet.unix_time()));
    has_links(&Node::of(machines.join_as(4, "n3", &token)), 2);
    is_refused(machines.join(3, &token), "has the name `n3`");
    stop(staying);
    is_refused(machines.join_as(7, "n2", &token), "has the name `n2`");
    assert!(identity(2).validity().not_after() <= SystemNet.unix_time() + Duration::from_secs(20));
}

#[test]
fn machine_joins_through_a_load_balancer_that_never_chooses_the_first_node() {
    let machines = Machines::new();
    let first = machines.init(&[]);
    let token = machines.token(&["--nodes", "2"]);
    let second = Node::of(machines.join(2, &token));
    has_links(&second, 1);
    let balancer = TcpListener::bind(machines.addr(9)).unwrap();
    let backend = machines.addr(2);
    thread::spawn(move || {
        // The first connection is closed, as by a node that is stopping.
        let client = balancer.incoming().nth(1).unwrap().unwrap();
        let server = TcpStream::connect(backend).unwrap();
        thread::scope(|scope| {
            scope.spawn(|| io::copy(&mut &server, &mut &client));
            let _ = io::copy(&mut &client, &mut &server);
            let _ = server.shutdown(Shutdown::Both);
        });
    });
    let join = |number, through| {
        machines.on(
            number,
            &["join", &machines.addr(through), "--token", &token],
        )
    };
    has_links(&Node::of(join(3, 9)), 2);
    first.running.has_said("via n2");
    is_refused(join(4, 2), "used up");
}
