//! Tests of whole meshes without a network or a clock. The nodes keep and forget each other,
//! restart and gossip. Their connections cross, break and deliver messages in any order.

mod connection;
mod invariants;
mod node;
mod step;
mod world;

use proptest::prelude::*;

use super::*;
use node::hello;
use step::step;
use world::World;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]
    #[test]
    fn node_that_keeps_a_peer_ends_with_one_link_to_it(
        nodes in 2usize..=4,
        steps in prop::collection::vec(step(), 0..150),
        order in prop::collection::vec(any::<usize>(), 1..50),
    ) {
        let mut world = World::new(nodes);
        steps.into_iter().for_each(|step| world.step(step));
        let mut order = order.into_iter().cycle();
        world.come_to_rest(|| order.next().unwrap_or(0));
        world.assert_at_rest();
    }
}

fn run(node: &str, incarnation: u64, port: u16) -> NodeRun {
    let addr = ([10, 0, 0, 1], port).into();
    NodeRun::new(node.parse().unwrap(), incarnation.into(), addr)
}

/// Returns the number of a link that node 1 has numbered.
fn number(counter: u32) -> LinkNumber {
    (0..counter).fold(LinkNumber::default(), |number, _| number.next(1.into()))
}

fn mesh() -> Mesh<u32> {
    let local = run("m", 1, 1);
    Mesh::new(&local, local.addr)
}

#[test]
fn a_kept_peer_is_dialled_and_its_later_run_takes_the_place_of_the_link() {
    let mut mesh = mesh();
    let (first, second) = (run("z", 1, 2), run("z", 2, 3));
    mesh.keep(&first);
    let revive = Effect::ReviveLanes(first.node.clone());
    let target = Target::Peer(first.node.clone());
    let review = Effect::Review(target.clone());
    assert_eq!(mesh.effects(), [revive.clone(), review.clone()]);

    let number = mesh.offer(&first.node, 7).unwrap();
    mesh.answered(&first.node, &hello(&first, number), 7)
        .unwrap();
    assert!(mesh.up(&first.node, 7, first.addr, Some(first.addr)));
    assert!(mesh.effects().contains(&revive));
    assert_eq!(mesh.sought(&target), None);

    mesh.keep(&second);
    let close = Effect::Close(7, CloseCode::Stale);
    let restart = Effect::RestartLanes(second.node.clone());
    assert_eq!(mesh.effects(), [revive, close, restart, review]);
    assert_eq!(mesh.sought(&target).unwrap().addr, second.addr);
    mesh.keep(&first);
    assert_eq!(mesh.effects(), [], "an earlier run is not news");
}

#[test]
fn link_numbers_keep_growing_after_a_record_is_dropped() {
    let (mut mesh, peer) = (mesh(), run("z", 1, 2).node);
    let first = mesh.offer(&peer, 7).unwrap();
    assert!(!mesh.is_idle(&peer));
    mesh.ended(&peer, 7);
    mesh.remove(&peer);
    assert!(mesh.offer(&peer, 8).unwrap() > first);
}

#[test]
fn a_run_that_broke_the_protocol_loses_its_connection_and_a_later_one_does_not() {
    let mut mesh = mesh();
    let (first, second) = (run("a", 1, 2), run("a", 2, 2));
    mesh.answer(&first.node, &hello(&first, number(1)), 7)
        .unwrap();
    assert!(mesh.up(&first.node, 7, first.addr, None));
    mesh.effects();
    mesh.violated(&first.node, first.incarnation);
    let close = Effect::Close(7, CloseCode::Violation);
    assert_eq!(mesh.effects(), [close]);
    assert_eq!(mesh.link(&first.node), None);

    mesh.answer(&second.node, &hello(&second, number(2)), 8)
        .unwrap();
    assert!(mesh.up(&second.node, 8, second.addr, None));
    mesh.effects();
    mesh.violated(&first.node, first.incarnation);
    assert_eq!(mesh.effects(), []);
    assert_eq!(mesh.link(&second.node), Some(8));
}

#[test]
fn death_of_an_earlier_run_does_not_concern_a_later_one() {
    let mut mesh = mesh();
    let (first, second) = (run("a", 1, 2), run("a", 2, 2));
    mesh.keep(&first);
    link(&mut mesh, &second, 7);
    mesh.forget(&first.node, first.incarnation);
    mesh.departed(&first.node, first.incarnation);
    assert_eq!(mesh.link(&first.node), Some(7));
    let closes =
        |effect: &Effect<u32>| matches!(effect, Effect::Close(..) | Effect::ShutLanes { .. });
    assert!(!mesh.effects().iter().any(closes));
    mesh.forget(&second.node, second.incarnation);
    assert_eq!(mesh.link(&first.node), None);
}

#[test]
fn crash_is_a_gap_even_if_the_next_run_links_first() {
    let mut mesh = mesh();
    let (first, second) = (run("a", 1, 2), run("a", 2, 2));
    mesh.keep(&first);
    link(&mut mesh, &second, 7);
    mesh.forget(&first.node, first.incarnation);
    let (peer, left) = (first.node, None);
    assert!(mesh.effects().contains(&Effect::CheckEnd { peer, left }));
}

#[test]
fn handshake_outlives_a_verdict_and_the_end_of_the_hold() {
    let mut mesh = mesh();
    let peer = run("a", 1, 2);
    mesh.keep(&peer);
    mesh.answer(&peer.node, &hello(&peer, number(1)), 7)
        .unwrap();
    mesh.hold(&peer.node, peer.incarnation);
    mesh.forget(&peer.node, peer.incarnation);
    mesh.effects();
    assert!(mesh.up(&peer.node, 7, peer.addr, None));
    assert!(mesh.effects().contains(&Effect::ReviveLanes(peer.node)));
}

/// Brings up a link that `run` has dialled.
fn link(mesh: &mut Mesh<u32>, run: &NodeRun, connection: u32) {
    let hello = hello(run, number(connection));
    mesh.answer(&run.node, &hello, connection).unwrap();
    assert!(mesh.up(&run.node, connection, run.addr, None));
    mesh.effects();
}

#[test]
fn address_claimed_by_two_peers_belongs_to_the_one_that_answers() {
    let mut mesh = mesh();
    let (liar, honest) = (run("a", 1, 2), run("b", 1, 2));
    let addr = honest.addr;
    link(&mut mesh, &liar, 7);
    assert_eq!(mesh.link_to(addr), Some(7));
    link(&mut mesh, &honest, 8);
    let target = Target::Address(addr);
    assert!(mesh.sought(&target).is_some(), "it is to be found out");
    assert_eq!(mesh.link_to(addr), None);
    let waiting = mesh.wait_for_dial(None, addr, Bytes::new());
    assert_eq!(waiting, Gossiped::Waiting);
    mesh.found(&target, addr, &honest.node);
    assert_eq!(mesh.sought(&target), None);
    for connection in 9..12 {
        mesh.ended(&liar.node, connection - 2);
        link(&mut mesh, &liar, connection);
        assert_eq!(mesh.link_to(addr), Some(8));
    }
}

#[test]
fn gossip_for_a_peer_is_worth_one_dial_and_one_search() {
    let mut mesh = mesh();
    let peer = run("a", 1, 2);
    let target = Target::Peer(peer.node.clone());
    let _ = mesh.wait_for_dial(Some(&peer), peer.addr, Bytes::new());
    mesh.end_dial(&target, peer.addr, None);
    assert!(mesh.effects().contains(&Effect::GossipLost(1)));
    assert!(!mesh.sought(&target).unwrap().dials_addr);
    mesh.searched(&target, false);
    assert_eq!(mesh.sought(&target), None);
}

#[test]
fn full_dial_queue_keeps_the_newest_messages() {
    let mut mesh = mesh();
    let addr = run("a", 1, 2).addr;
    for n in 0..=MESSAGES_MAX {
        let _ = mesh.wait_for_dial(None, addr, vec![n as u8].into());
    }
    assert!(mesh.effects().contains(&Effect::GossipLost(1)));
    assert_eq!(mesh.errands[&Target::Address(addr)].messages[0], vec![1]);
}

#[test]
fn a_node_does_not_keep_itself_nor_gossip_with_itself() {
    let mut mesh = mesh();
    mesh.keep(&run("m", 2, 2));
    let local_addr = ([10, 0, 0, 1], 1).into();
    assert_eq!(mesh.link_to(local_addr), None);
    assert_eq!(
        mesh.wait_for_dial(None, local_addr, Bytes::new()),
        Gossiped::Dropped
    );
    assert_eq!(mesh.effects(), []);
}

#[test]
fn no_more_addresses_than_the_bound_are_dialled() {
    let mut mesh = mesh();
    let addr = |n: usize| SocketAddr::from(([10, 0, 0, 2], u16::try_from(n).unwrap()));
    for n in 0..DIALS_MAX {
        let waiting = mesh.wait_for_dial(None, addr(n), Bytes::new());
        assert_eq!(waiting, Gossiped::Waiting);
    }
    mesh.effects();
    let further = addr(DIALS_MAX);
    let dropped = mesh.wait_for_dial(None, further, Bytes::new());
    assert_eq!(dropped, Gossiped::Dropped);
    assert_eq!(mesh.effects(), [Effect::TooManyDials(further)]);
}

#[test]
fn draining_node_opens_no_links_and_drops_the_gossip_for_them() {
    let mut mesh = mesh();
    let peer = run("z", 1, 2);
    let waiting = mesh.wait_for_dial(None, peer.addr, Bytes::new());
    assert_eq!(waiting, Gossiped::Waiting);
    mesh.effects();
    mesh.drain();
    assert_eq!(mesh.effects(), [Effect::GossipLost(1)]);
    mesh.keep(&peer);
    assert_eq!(mesh.sought(&Target::Peer(peer.node.clone())), None);
    assert_eq!(mesh.offer(&peer.node, 1), None);
    let answer = mesh.answer(&peer.node, &hello(&peer, number(0)), 2);
    assert_eq!(answer, Err(CloseCode::Shutdown));
}
