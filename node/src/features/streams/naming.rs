//! Begins a stream under a name, and stops it for a reader.

use std::sync::Arc;
use std::time::Duration;

use tidings_bounds::Count;
use tidings_bounds::accounts::{Account, Capacity, ExplainedResource, Resource};
use tidings_membership::{AgentName, MemberId, Membership, Scope};
use tidings_transport::Transport;
use tokio::time::{Instant, sleep, timeout};

use super::StreamSession;
use super::directory::Directory;
use super::label::{Label, NameClaim, claim_name};
use super::local_streams::LocalStreams;
use super::stream_error::{FollowError, StreamError};
use super::stream_id::{INVALID_NAME, StreamId, is_valid_name};
use super::stream_writer::StreamWriter;
use super::wire::{SILENCE_MAX, StopQuery, StopReply};
use crate::core::broker::Broker;
use crate::core::questions::Body;
use crate::core::questions::node_questions::ASK_AGAIN;
use crate::features::claims::error::ClaimError;
use crate::features::claims::options::{ClaimOptions, ClaimTtl};
use crate::features::claims::service::{Claims, NO_SESSION};
use crate::features::claims::ticket::{Name, Ticket};

/// How a stream with a name is begun.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NamedStreamOptions {
    /// How long to wait while another writer has the name. Default not at all. To take over from a writer
    /// whose node has crashed, choose a little more than `links.hold`.
    pub wait: Duration,
    /// Whether to fail if an ended stream still has the name. By default, the new stream takes the name over.
    pub once: bool,
    /// Makes the writer [wait for its reader](crate::Session::stream_for_reader), with this timeout.
    pub reader_timeout: Option<Duration>,
}

#[derive(Debug)]
pub(crate) struct Naming {
    pub(crate) directory: Arc<Directory>,
    local: Arc<LocalStreams>,
    claims: Arc<Claims>,
    membership: Membership,
    broker: Arc<Broker>,
    /// A name stays taken for as long as readers wait for its stream's node.
    ttl: ClaimTtl,
}

impl Naming {
    pub(crate) fn new(
        local: &Arc<LocalStreams>,
        claims: &Arc<Claims>,
        membership: &Membership,
        broker: &Arc<Broker>,
        hold: Duration,
    ) -> Self {
        let shortest = ClaimOptions::default().ttl;
        Self {
            directory: Arc::new(Directory::new(membership.clone(), Arc::clone(broker))),
            local: Arc::clone(local),
            claims: Arc::clone(claims),
            membership: membership.clone(),
            broker: Arc::clone(broker),
            ttl: ClaimTtl::try_from(hold.max(shortest.get())).unwrap_or(shortest),
        }
    }

    /// Claims a name and begins its stream. The caller has checked the session's rights.
    pub(crate) async fn open(
        &self,
        session: Arc<dyn StreamSession>,
        agent: Option<&AgentName>,
        name: &Name,
        options: &NamedStreamOptions,
        next_member: impl Fn() -> MemberId,
    ) -> Result<StreamWriter, StreamError> {
        if !is_valid_name(&name.topic) {
            return Err(StreamError::Name(ClaimError::Invalid(INVALID_NAME)));
        }
        self.directory.activate();
        // The first attempt does not wait, so that its error names the other writer.
        let (claim, fence) = match self
            .claim(session.account(), name, agent, next_member(), false)
            .await
        {
            Err(taken @ StreamError::Name(ClaimError::Taken(_))) if !options.wait.is_zero() => {
                let claim = self.claim(session.account(), name, agent, next_member(), true);
                timeout(options.wait, claim).await.unwrap_or(Err(taken))?
            }
            claim => claim?,
        };
        if options.once && self.directory.newest(name).is_some() {
            return Err(StreamError::Written);
        }
        let writer = StreamWriter::open(
            session,
            Some(name.topic.clone()),
            false,
            options.reader_timeout,
        )?;
        let number = writer.id().number;
        self.fail_when_lost(&claim, number);
        let label = Label::publish(
            &self.membership,
            &name.scope,
            writer.id(),
            claim.key.1,
            fence,
        )
        .map_err(StreamError::Name)?;
        self.local.store.lock().set_name(number, claim, label);
        Ok(writer)
    }

    /// Returns a held claim and its fencing number.
    async fn claim(
        &self,
        account: &Arc<Account>,
        name: &Name,
        agent: Option<&AgentName>,
        member: MemberId,
        waits: bool,
    ) -> Result<(NameClaim, u64), StreamError> {
        let max = self.local.streams_max;
        let charge = account
            .charge(STREAM_NAMES, 1, Capacity::of(max))
            .map_err(|_| StreamError::TooMany { max })?;
        let options = ClaimOptions {
            ttl: self.ttl,
            // Streams go on in a partition, as messages do.
            min_nodes: Count::of::<1>(),
            waits,
            ..ClaimOptions::default()
        };
        let key = (NO_SESSION, Ticket::id_from(member));
        let entered = self.claims.enter(
            key,
            &claim_name(name),
            agent.cloned(),
            &options,
            &mut self.membership.share(),
            (account, Box::new(charge)),
        );
        let mut claim = NameClaim {
            status: entered.map_err(StreamError::Name)?.status,
            claims: Arc::clone(&self.claims),
            key,
        };
        let fence = claim.held().await.map_err(StreamError::Name)?;
        Ok((claim, fence))
    }

    fn fail_when_lost(&self, claim: &NameClaim, number: u64) {
        let local = Arc::downgrade(&self.local);
        let status = claim.status.clone();
        let fail = move || {
            let status = status.borrow().clone();
            if let (Some(local), Err(reason)) = (local.upgrade(), status) {
                local
                    .store
                    .lock()
                    .interrupt(number, StreamError::Name(reason), Instant::now());
            }
        };
        self.claims.attach(claim.key, Box::new(fail));
    }

    /// Stops a named stream on any node. Returns whether it was still open.
    pub(crate) async fn stop(
        &self,
        scope: &Scope,
        id: &StreamId,
        transport: Option<&Transport>,
    ) -> Result<bool, FollowError> {
        let query = StopQuery {
            scope: id.storage_scope(scope),
            stream: id.number,
        };
        if (&id.node, id.incarnation) == (&self.local.node, self.local.incarnation) {
            return Ok(self.answer(&query).was_open);
        }
        let ask = async {
            while let Some(transport) = transport
                && self.broker.is_live_or_held(&id.node, id.incarnation)
            {
                match transport
                    .ask(&id.node, id.incarnation, query.encode())
                    .await
                {
                    Ok(reply) => {
                        return StopReply::decode(&reply).is_some_and(|reply| reply.was_open);
                    }
                    Err(_) => sleep(ASK_AGAIN).await,
                }
            }
            false
        };
        timeout(SILENCE_MAX, ask)
            .await
            .map_err(|_| FollowError::Unreachable {
                node: id.node.clone(),
                silence: SILENCE_MAX,
            })
    }

    pub(crate) fn answer(&self, query: &StopQuery) -> StopReply {
        let mut store = self.local.store.lock();
        let was_open = store.has(&query.scope, query.stream)
            && store.interrupt(query.stream, StreamError::Stopped, Instant::now());
        StopReply { was_open }
    }
}

const STREAM_NAMES: ExplainedResource = Resource::StreamNames.explained(
    "further named streams",
    "raise limits.streams_max, or end streams",
);
