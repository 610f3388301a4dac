//! The names of earlier releases. They keep working, but rustdoc does not show them, and the
//! `tidings` program does not use them.

use std::time::Duration;

use bytes::Bytes;

use crate::features::calls::wire::{ANSWER_BYTES_MAX, CALL_BYTES_MAX};
use crate::gateway::{Call, CallBody, Caller, Calls};
use crate::{
    Audience, BroadcastOptions, MemberId, Message, Node, NodeId, Pattern, Receipt, Scope, Session,
    SubscribeOptions, Topic,
};

// Up to version 0.2, the root had all names.
pub use crate::access::*;
pub use crate::assured::*;
pub use crate::changes::*;
pub use crate::config::*;
pub use crate::errors::*;
pub use crate::gateway::{
    BudgetShare, CLIENT_ADDRS_MAX, ClientAddr, ClientListeners, ClientListenersError, InboxItem,
    ListenerWatch, Observer, ResumableInbox, replace_file,
};
pub use crate::identity::*;
pub use crate::kept::*;
pub use crate::monitoring::*;
pub use crate::policy::*;
pub use crate::requests::*;
pub use crate::streams::*;
pub use crate::topics::*;
pub use crate::view::*;

// Renamed types.
pub use crate::access::Visibility as Sight;
pub use crate::gateway::{
    BudgetShare as Held, CallError as AskGatewayError, ClientListeners as ClientDoor,
    ClientListenersError as ClientDoorError, ListenerWatch as DoorWatch,
};
pub use crate::identity::LearnOutcome as Learnt;
pub use crate::view::{
    ObservedState as Seen, UnconfirmedNode as Lacking, UnconfirmedReason as Lack,
    ViewComparison as Testimony, WatchFilter as Watched,
};

#[doc(hidden)]
impl Session {
    pub fn subscribe_tagged(
        &self,
        pattern: &Pattern,
        tag: u64,
    ) -> Result<MemberId, SubscribeError> {
        let options = SubscribeOptions {
            tag,
            ..SubscribeOptions::default()
        };
        self.subscribe_with(pattern, options)
    }

    pub fn broadcast_from(&self, message: Message) -> Result<Receipt, BroadcastError> {
        self.broadcast_to(Audience::Everyone, true, message)
    }

    pub fn local_broadcast(&self, message: Message) -> Result<Receipt, BroadcastError> {
        self.broadcast_to(Audience::ThisNode, false, message)
    }

    pub fn local_broadcast_from(&self, message: Message) -> Result<Receipt, BroadcastError> {
        self.broadcast_to(Audience::ThisNode, true, message)
    }

    pub fn direct(&self, to: &NodeId, message: Message) -> Result<Receipt, BroadcastError> {
        self.broadcast_to(Audience::Node(to.clone()), false, message)
    }

    pub fn direct_from(&self, to: &NodeId, message: Message) -> Result<Receipt, BroadcastError> {
        self.broadcast_to(Audience::Node(to.clone()), true, message)
    }

    pub fn send_to(&self, member: MemberId, message: Message) -> Result<Receipt, BroadcastError> {
        self.broadcast_to(Audience::Member(member), false, message)
    }

    fn broadcast_to(
        &self,
        to: Audience,
        skip_own: bool,
        message: Message,
    ) -> Result<Receipt, BroadcastError> {
        self.broadcast_with(message, BroadcastOptions { to, skip_own })
    }
}

#[doc(hidden)]
impl Node {
    pub fn shows(
        &self,
        access: &Access,
        home: &Scope,
        scope: Option<&Scope>,
    ) -> Result<(), Denied> {
        self.may_see(access, home, scope)
    }

    pub fn lets_enter(&self, access: &Access, home: &Scope, scope: &Scope) -> Result<(), Denied> {
        self.may_enter(access, home, scope)
    }

    pub fn lets_describe(&self, access: &Access, topic: &Topic) -> Result<(), Denied> {
        self.may_describe(access, topic)
    }

    /// Always empty, because every peer understands all keys of a policy.
    pub fn older_peers(&self) -> Vec<NodeId> {
        Vec::new()
    }

    pub fn open_door(&self, listeners: ClientListeners) {
        self.announce_listeners(listeners);
    }

    pub fn watch_doors(&self) -> ListenerWatch {
        self.watch_listeners()
    }

    /// [`calls`](Self::calls) without types.
    pub fn gateway_questions(&self, gateway: &str) -> GatewayQuestions {
        GatewayQuestions(self.sessions().calls.open(gateway))
    }

    /// [`call`](Self::call) without types, for short questions.
    pub async fn ask_gateway(
        &self,
        node: &NodeId,
        incarnation: Incarnation,
        gateway: &str,
        question: impl Into<Bytes>,
        wait: Duration,
    ) -> Result<Bytes, AskGatewayError> {
        let question = question.into();
        match question.len() {
            ..=CALL_BYTES_MAX => {
                self.calling(node, incarnation)
                    .call(gateway, question, wait)
                    .await
            }
            bytes => Err(AskGatewayError::TooLarge { bytes }),
        }
    }
}

/// The length of the longest question of [`Node::ask_gateway`].
pub const GATEWAY_QUESTION_BYTES_MAX: usize = CALL_BYTES_MAX;
/// The length of the longest answer that nodes of all versions can receive.
pub const GATEWAY_ANSWER_BYTES_MAX: usize = ANSWER_BYTES_MAX;

/// [`Calls`] without types.
#[derive(Debug)]
pub struct GatewayQuestions(Calls<Untyped>);

/// A call and its [`Caller`], without types.
#[derive(Debug)]
pub struct GatewayQuestion {
    /// The node that asks.
    pub node: NodeId,
    /// The question itself.
    pub body: Bytes,
    /// How long the answer may wait for something to say.
    pub wait: Duration,
    caller: Caller<Untyped>,
}

impl GatewayQuestions {
    /// See [`Calls::next`].
    pub async fn next(&mut self) -> Option<GatewayQuestion> {
        let (Untyped(body), caller) = self.0.next().await?;
        Some(GatewayQuestion {
            node: caller.node.clone(),
            body,
            wait: caller.wait,
            caller,
        })
    }
}

impl GatewayQuestion {
    /// See [`Caller::answer`].
    pub fn answer(self, body: impl Into<Bytes>) {
        self.caller.answer(&Untyped(body.into()));
    }
}

#[derive(Debug)]
struct Untyped(Bytes);

impl Call for Untyped {
    // The caller gives the name.
    const NAME: &str = "";
    type Answer = Self;
}

impl CallBody for Untyped {
    fn to_body(&self) -> Bytes {
        self.0.clone()
    }

    fn from_body(bytes: Bytes) -> Option<Self> {
        Some(Self(bytes))
    }
}
