//! The parts of a node's API that only gateways need.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tidings_bounds::accounts::Account;
use tidings_identity::{Incarnation, NodeId};
use tidings_membership::{ClientListeners, ListenerWatch, Pattern, Scope, Topic};
use tidings_transport::Guest;
use tokio::sync::mpsc;

use super::Node;
use crate::core::access::handle::Access;
use crate::core::access::permissions::Denied;
use crate::features::calls::calling::{CallError, Calling};
use crate::features::calls::wire::ANSWER_BYTES_MAX;
use crate::features::calls::{Call, CallBody, Calls};
use crate::features::operations::Operation;

/// Methods for [gateways](crate::gateway).
impl Node {
    /// Shares the TCP port for peers with another TLS service, and opens the port if necessary. The
    /// receiver gets the clients that ask for another protocol than the nodes' own.
    ///
    /// # Errors
    /// If the port cannot be opened, or the node runs on its own.
    pub fn guests(&self) -> io::Result<mpsc::Receiver<Guest>> {
        self.transport().ok_or(io::ErrorKind::Unsupported)?.guests()
    }

    /// Returns the account of an identity on this node, for something that belongs to no session. All callers
    /// without an identity get the same one.
    pub fn account(&self, access: &Access) -> Arc<Account> {
        self.accounts().open(access.owner())
    }

    /// Checks the rights of an operation that depend on no topic. A session checks the others.
    ///
    /// # Errors
    /// When the access lacks one. The refusal is counted and logged.
    pub fn may_begin(&self, access: &Access, operation: &Operation) -> Result<(), Denied> {
        access.authorise(operation.needs, None, &self.sessions().broker.counters)
    }

    /// Checks that a client with this access, in the scope `home`, may see the [view](Self::view) of
    /// `scope`, or that of all scopes if `scope` is none.
    ///
    /// # Errors
    /// When the access does not allow it. The refusal is counted and logged.
    pub fn may_see(
        &self,
        access: &Access,
        home: &Scope,
        scope: Option<&Scope>,
    ) -> Result<(), Denied> {
        access.sees(home, scope, &self.sessions().broker.counters)
    }

    /// Like [`may_see`](Self::may_see), for the members of these topics only. A
    /// [user](crate::access::User) may see them without seeing the whole scope.
    ///
    /// # Errors
    /// When the access does not allow it. The refusal is counted and logged.
    pub fn may_see_members(
        &self,
        access: &Access,
        home: &Scope,
        scope: &Scope,
        topics: &Pattern,
    ) -> Result<(), Denied> {
        access.sees_members(home, scope, topics, &self.sessions().broker.counters)
    }

    /// Checks that a client with this access, in the scope `home`, may publish in `scope`.
    /// Unrestricted access may publish in every scope, and any other only at home.
    ///
    /// # Errors
    /// When the access does not allow it. The refusal is counted and logged.
    pub fn may_enter(&self, access: &Access, home: &Scope, scope: &Scope) -> Result<(), Denied> {
        access.enters(home, scope, &self.sessions().broker.counters)
    }

    /// Checks that a client with this access may [describe](Self::describe_topic) this topic.
    ///
    /// # Errors
    /// When the access does not allow it. The refusal is counted and logged.
    pub fn may_describe(&self, access: &Access, topic: &Topic) -> Result<(), Denied> {
        access.describes(topic, &self.sessions().broker.counters)
    }

    /// Announces where this node's clients connect, in place of the previous announcement. The
    /// [summary](crate::view::NodeSummary::listeners) of this node has it when this returns, and on other
    /// nodes soon after.
    pub fn announce_listeners(&self, listeners: ClientListeners) {
        self.sessions().membership.announce_listeners(listeners);
    }

    /// Watches where the clients of all live nodes connect.
    pub fn watch_listeners(&self) -> ListenerWatch {
        self.sessions().membership.watch_listeners()
    }

    /// Returns the calls of this kind that other nodes [make](Self::call).
    pub fn calls<C: Call>(&self) -> Calls<C> {
        self.sessions().calls.open(C::NAME)
    }

    /// Calls an incarnation of another node, and returns its answer. The node may wait for up to
    /// `wait` until it has something to say, and waits for less if there are many callers.
    ///
    /// A call is made at most once. Its length and that of its answer are bounded by
    /// [`Call::BYTES_MAX`] and by the memory budgets of the two nodes
    /// ([`waiting_bytes_max`](crate::config::Limits::waiting_bytes_max)).
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn call<C: Call>(
        &self,
        node: &NodeId,
        incarnation: Incarnation,
        call: &C,
        wait: Duration,
    ) -> Result<C::Answer, CallError> {
        let calling = Calling {
            answer_bytes_max: C::BYTES_MAX,
            ..self.calling(node, incarnation)
        };
        let answer = calling.call(C::NAME, call.to_body(), wait).await?;
        let answer = Some(answer).filter(|answer| answer.len() <= C::BYTES_MAX);
        answer
            .and_then(CallBody::from_body)
            .ok_or_else(|| CallError::NotUnderstood { node: node.clone() })
    }

    pub(crate) fn calling<'a>(&'a self, node: &'a NodeId, incarnation: Incarnation) -> Calling<'a> {
        let sessions = self.sessions();
        Calling {
            node,
            incarnation,
            transport: sessions.transport.as_ref(),
            polls: &sessions.polls,
            held: sessions.budget.part(),
            answer_bytes_max: ANSWER_BYTES_MAX,
        }
    }
}
