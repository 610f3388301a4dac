//! A peer with a real link, a real signed state and a real change stream, which knows no other node.
//!
//! It reads no gossip, but echoes the node's digests and probes. So the node finds a peer whose view equals its
//! own, and gets as many of these messages as it sends, as in a real cluster.

use std::collections::VecDeque;
use std::future::ready;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use anyhow::Result;
use bytes::Bytes;
use futures_util::stream;
use tidings_identity::{ClusterName, Identity, Incarnation, NodeRun};
use tidings_membership::{
    ChangeWriter, Credentials, Links, MemberId, MemberIds, Membership, Network, Pattern, Scope,
};
use tidings_transport::{
    Answering, Budget, ChangeSink, ChangeSource, Credit, GossipReceiver, Local, Net, Peer, Pending,
    Receive, SystemNet, Transport, Violation,
};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub(crate) struct LightPeer {
    membership: Membership,
    /// Its memberships, the oldest first.
    joined: VecDeque<(Pattern, MemberId)>,
    ids: MemberIds,
}

#[derive(Default)]
struct Receiver(OnceLock<Membership>);

struct Outbound(Transport);

struct OwnChanges(ChangeWriter);

struct IgnoredChanges;

impl LightPeer {
    /// Starts a peer, and introduces it to the node.
    pub(crate) async fn start(
        identity: Identity,
        node: &NodeRun,
        tasks: &TaskTracker,
    ) -> Result<Self> {
        let local = Local {
            listen: (node.addr.ip(), 0).into(),
            advertise: None,
            incarnation: 1.into(),
            frame_bytes_max: 1 << 20,
            budget: Arc::new(Budget::new(1 << 20)),
        };
        // The pace of a node that has a thousand links.
        let config = tidings_transport::Config {
            keep_alive: "25s".parse()?,
            idle_timeout: "60s".parse()?,
            tcp: false,
            ..Default::default()
        };
        let (signer, trust) = (identity.signer(), identity.trust()?);
        let receiver = Arc::<Receiver>::default();
        let (net, token) = (Arc::new(SystemNet), CancellationToken::new());
        let (transport, gossip) = Transport::start(
            config,
            local,
            identity,
            net,
            receiver.clone(),
            tasks.clone(),
            token.clone(),
        )?;
        let credentials = Credentials {
            signer,
            trust,
            revocations: transport.revocations().clone(),
            unix_time: Arc::new(|| SystemNet.unix_time()),
        };
        let sender = node.clone();
        let (started, has_started) = tokio::sync::oneshot::channel();
        let network = Network {
            credentials: Some(credentials),
            links: Arc::new(Outbound(transport.clone())),
            inbound: Box::pin(stream::once(async move {
                // The answer brings up the link, on which the node asks the receiver for the changes.
                has_started.await.ok();
                (sender, Bytes::from_static(EMPTY_SYN_ACK))
            })),
            ..Network::default()
        };
        let config = tidings_membership::Config {
            interval: "10s".parse()?,
            silence_min: "10s".parse()?,
            rejoin_interval: "10m".parse()?,
            ..Default::default()
        };
        let membership = Membership::start(
            config,
            NodeRun::new(transport.name().clone(), 1.into(), transport.advertise()),
            ClusterName::default(),
            &[],
            network,
            |task| drop(tasks.spawn(task)),
            token,
        )
        .await?;
        receiver.0.get_or_init(|| membership.clone());
        let _ = started.send(());
        tasks.spawn(echo(transport, gossip, node.addr));
        Ok(Self {
            membership,
            joined: VecDeque::new(),
            ids: MemberIds::default(),
        })
    }

    /// Makes one change: it joins a new topic, or leaves the oldest one if it has more than `standing`.
    pub(crate) fn change(&mut self, standing: usize) -> Result<()> {
        let scope = Scope::default();
        let has_enough = self.joined.len() > standing;
        if let Some((pattern, member)) = self.joined.pop_front_if(|_| has_enough) {
            return Ok(self.membership.leave(&scope, &pattern, member)?);
        }
        let member = self.ids.next(SystemNet.unix_time().as_secs() * 1_000);
        let pattern = Pattern::parse(&format!("user.{member}"))?;
        self.membership.join(&scope, &pattern, member, None)?;
        self.joined.push_back((pattern, member));
        Ok(())
    }

    pub(crate) fn memberships(&self) -> usize {
        self.joined.len()
    }
}

/// Sends the node's digests and probes back to it.
///
/// Each page of a digest waits for the answer to the previous page, as with a real peer. A node withholds its answer
/// to a page that comes sooner, and begins a new exchange instead, so the echoes would never end.
async fn echo(transport: Transport, mut gossip: GossipReceiver, node: SocketAddr) {
    let send = |message| _ = transport.gossip(node, message);
    let mut pages = VecDeque::new();
    let mut awaits_answer = false;
    while let Some((_, message)) = gossip.recv().await {
        match find_kind(&message) {
            _ if message.starts_with(b"P1") => send(message),
            Some((position, SYN)) => {
                send(syn_ack_with_the_digest_of(&message, position));
                pages.push_back(message);
            }
            Some((_, SYN_ACK)) => awaits_answer = false,
            _ => {}
        }
        if let Some(page) = pages.pop_front_if(|_| !awaits_answer) {
            send(page);
            awaits_answer = true;
        }
    }
}

/// Returns the position and the value of the byte that gives the kind of a gossip message.
fn find_kind(message: &[u8]) -> Option<(usize, u8)> {
    let head = &EMPTY_SYN_ACK[..3];
    let mut windows = message.windows(head.len());
    let position = windows.position(|bytes| bytes == head)? + head.len();
    Some((position, *message.get(position)?))
}

fn syn_ack_with_the_digest_of(syn: &[u8], kind_position: usize) -> Bytes {
    let cluster_bytes = size_of::<u16>() + ClusterName::default().as_str().len();
    let digest = &syn[kind_position + 1..syn.len() - cluster_bytes];
    [&syn[..kind_position], &[SYN_ACK], digest, &[0]]
        .concat()
        .into()
}

impl Links for Outbound {
    fn gossip(&self, to: SocketAddr, message: Bytes) -> bool {
        let _ = self.0.gossip(to, message);
        true
    }
}

impl Receive for Receiver {
    fn frames(
        &self,
        _: &Arc<Peer>,
        _: Incarnation,
        frames: &mut std::slice::Iter<'_, Bytes>,
    ) -> Result<(), Violation> {
        frames.for_each(drop);
        Ok(())
    }

    fn credit(&self, _: &Arc<Peer>, _: Incarnation, _: Credit) {}

    fn question(&self, _: &Arc<Peer>, _: Incarnation, _: Bytes, answering: Answering) {
        answering.answer(Bytes::from_static(NO_LAST_VALUES));
    }

    fn change_sink<'a>(&'a self, _: &'a NodeRun) -> Pending<'a, Option<Box<dyn ChangeSink>>> {
        Box::pin(ready(Some(Box::new(IgnoredChanges) as _)))
    }

    fn change_source(&self, after: u64) -> Pending<'_, Option<Box<dyn ChangeSource>>> {
        let writer = self
            .0
            .get()
            .map(|membership| membership.change_writer(after));
        Box::pin(ready(
            writer.map(|writer| Box::new(OwnChanges(writer)) as _),
        ))
    }
}

impl ChangeSource for OwnChanges {
    fn changed(&mut self) -> Pending<'_, ()> {
        Box::pin(self.0.changed())
    }

    fn next_message(&mut self) -> Option<Bytes> {
        self.0.next_message()
    }
}

impl ChangeSink for IgnoredChanges {
    fn last_change(&self) -> u64 {
        0
    }

    fn apply<'a>(&'a mut self, _: &'a [Bytes]) -> Pending<'a, Result<bool, Violation>> {
        Box::pin(ready(Ok(true)))
    }
}

const SYN: u8 = 0;
const SYN_ACK: u8 = 1;
/// The answer of a node that knows nothing, to which a membership replies with its whole state.
const EMPTY_SYN_ACK: &[u8] = &[0x53, 0xb0, 0, 1, 0, 0, 0];
/// An empty page. The only question of an idle node asks for the kept messages, once after its start.
const NO_LAST_VALUES: &[u8] = &[8, 0, 0];
