//! An address of a balancer, behind which the dialling node itself may answer.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use tokio::net::UdpSocket;
use tokio::task::JoinSet;

use crate::cluster::{Cluster, Node, eventually};

/// Passes packets on like a balancer that remembers its flows: all packets from the first client
/// port go to the first server, those from other ports to the second.
async fn balance(front: UdpSocket, servers: [SocketAddr; 2]) {
    let front = Arc::new(front);
    let mut flows: BTreeMap<SocketAddr, Arc<UdpSocket>> = BTreeMap::new();
    let mut answers = JoinSet::new();
    let mut packet = vec![0; 65_536];
    loop {
        let (length, client) = front.recv_from(&mut packet).await.unwrap();
        if !flows.contains_key(&client) {
            let back = Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
            back.connect(servers[flows.len().min(1)]).await.unwrap();
            answers.spawn(answer(back.clone(), front.clone(), client));
            flows.insert(client, back);
        }
        // The server may have ended.
        let _ = flows[&client].send(&packet[..length]).await;
    }
}

async fn answer(back: Arc<UdpSocket>, front: Arc<UdpSocket>, client: SocketAddr) {
    let mut packet = vec![0; 65_536];
    while let Ok(length) = back.recv(&mut packet).await {
        let _ = front.send_to(&packet[..length], client).await;
    }
}

#[tokio::test]
async fn address_that_led_to_the_node_itself_is_dialled_again() {
    let cluster = Cluster::new("c");
    let (a, b) = (cluster.start("a"), cluster.start("b"));
    let front = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let addr = front.local_addr().unwrap();
    let servers = [&a, &b].map(|node| node.transport.advertise());
    let mut balancer = JoinSet::new();
    balancer.spawn(balance(front, servers));

    let gossip = |node: &Node| {
        // Some of it is dropped while the address is not dialled.
        let _ = node.transport.gossip(addr, Bytes::from_static(b"hi"));
    };
    let reason = "the address leads to this node itself";
    eventually("the node finds itself", || {
        gossip(&a);
        a.transport.dial_failure(addr).as_deref() == Some(reason)
    })
    .await;
    eventually("the node finds the other one", || {
        gossip(&a);
        a.linked(&b)
    })
    .await;
}
