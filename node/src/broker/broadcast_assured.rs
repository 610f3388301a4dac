use std::collections::{HashMap, HashSet};
use std::slice;
use std::sync::Arc;

use tidings_identity::{Incarnation, NodeId};
use tidings_membership::{Member, MemberId, View};

use super::Broker;
use super::envelope::Recipients;
use super::outgoing::Publisher;
use crate::assured::node_delivery::Destination;
use crate::assured::outcome::AssuredOptions;
use crate::assured::pending::AssuredMessage;
use crate::assured::tracker::{Accepted, AssuredRefusal};
use crate::batch::Batch;
use crate::limits::CHOSEN_MAX;
use crate::mailbox::Subscriber;
use crate::mailbox::local_delivery::{Arrival, ignore};
use crate::message::Message;
use crate::routing::peer_handle::PeerHandle;
use crate::routing::queue_groups::{ChosenPeers, one_of_each};
use crate::routing::routes::Routes;
use crate::session::receipt::Dispatch;

impl Broker {
    /// Delivers a message to these members, but to only one of each queue group, and
    /// tracks the outcome with each.
    pub(crate) fn broadcast_assured(
        &self,
        routes: &Routes,
        publisher: Publisher,
        message: &Arc<Message>,
        options: AssuredOptions,
        (members, view): (Vec<Member>, &View),
    ) -> Result<(Accepted, Dispatch), AssuredRefusal> {
        let started = self.counters.traffic().start(1);
        let matching = routes.matching(&message.topic);
        let mut dispatch = Dispatch::default();
        let shown = view.nodes().into_iter().filter(|node| node.live);
        let runs: HashMap<NodeId, Incarnation> = shown
            .map(|node| (node.run.node, node.run.incarnation))
            .collect();
        let to = |node: &NodeId| match *node == self.node {
            true => Some(Destination::Local(Arc::clone(&self.local_receiver))),
            // Only the incarnation that the view shows has these members.
            false => self
                .remote(node)
                .filter(|remote| runs.get(node) == Some(&remote.incarnation))
                .map(Destination::Peer),
        };
        let is_linked = |remote: Arc<PeerHandle>| remote.peer.is_linked();
        let reachable =
            |node: &NodeId| *node == self.node || self.remote(node).is_some_and(is_linked);
        let (members, chosen) = one_of_each(members, &matching.groups(), reachable);
        let (groups, max) = (most_of_one_peer(&chosen, &self.node), CHOSEN_MAX);
        if groups > max {
            return Err(AssuredRefusal::Groups { groups, max });
        }
        let nodes: HashSet<NodeId> = members.iter().map(|m| m.node.clone()).collect();
        let batch = Batch::single(message);
        let mut outgoing = self.outgoing(routes, publisher, Recipients::Topic, &batch);
        let assured = AssuredMessage {
            publisher,
            scope: routes.scope.clone(),
            inbox_location: outgoing.inbox_location.clone(),
            message: Arc::clone(message),
            chosen,
        };
        let send = |_: &AssuredMessage, remote: &PeerHandle, recipients: Recipients| {
            outgoing.send_as(remote, Some(&recipients), &mut dispatch)
        };
        let chosen: HashSet<_> = assured.chosen.iter().map(|(_, member)| *member).collect();
        let accepted = self
            .assured_tracker
            .begin(assured, options, members, to, send)?;
        // Peers with members that joined after the view was made get the message, too. Nobody
        // waits for their outcomes.
        let is_new = |remote: &PeerHandle| !nodes.contains(&remote.node);
        let none = ChosenPeers::default();
        self.send(&matching, is_new, none, &mut outgoing, &mut dispatch);
        let is_chosen = |own: &&Arc<Subscriber>| chosen.contains(&own.member);
        let grouped = matching.all_local().filter(|own| own.queue.is_some());
        let here = matching.local().chain(grouped.filter(is_chosen));
        let mailboxes = &self.mailboxes;
        match &accepted.here {
            Some((from, header)) => {
                from.receive(Incarnation::default(), header, |ticket, pushed| {
                    let mut message = Message::clone(message);
                    message.set_ticket(ticket);
                    let message = Arc::new(message);
                    let arrival = Arrival::local(publisher, slice::from_ref(&message));
                    mailboxes.deliver(&arrival, here, pushed, &mut dispatch);
                })
            }
            None => {
                let arrival = Arrival::local(publisher, batch.messages());
                mailboxes.deliver(&arrival, here, ignore, &mut dispatch);
            }
        }
        Ok((accepted, self.finish(publisher, 1, dispatch, started)))
    }
}

/// Returns how many of these members the peer with the most of them has.
fn most_of_one_peer(chosen: &[(NodeId, MemberId)], own: &NodeId) -> usize {
    let mut counts = HashMap::<_, usize>::new();
    for (node, _) in chosen.iter().filter(|(node, _)| node != own) {
        *counts.entry(node).or_default() += 1;
    }
    counts.into_values().max().unwrap_or(0)
}
