//! Carries a caller's frames inside the node, with the identity and the rights of its host.

use std::time::Duration;

use axum::http::StatusCode;
use futures::StreamExt;
use futures::stream::{BoxStream, unfold};
use tidings::errors::BroadcastError;
use tidings::view::WatchFilter;
use tidings::{BroadcastOptions, Delivery, Inbox, Message, Pattern, Session};
use tokio::time::Instant;
use tracing::debug;

use crate::api::WatchAnswer;
use crate::callers::caller::Caller;
use crate::callers::watch_feed::WatchFeed;
use crate::http::error::Error;
use crate::message_options::audience;
use crate::sharing::caller::Link;
use crate::sharing::channel::{Channel, Frame, Kind};
use crate::sharing::roster::{CALLER, PeerId, Roster, SHARER, topic};
use crate::sharing::wire::{self, Head, NodeInfo, Remote};

pub(super) struct NodeLink {
    pub(super) roster: Roster,
    pub(super) session: Session,
    host: Caller,
    name: String,
    id: PeerId,
    member: String,
    inbox: Inbox,
    changes: BoxStream<'static, Vec<WatchAnswer>>,
}

impl NodeLink {
    pub(super) fn open(host: &Caller, name: &str) -> Result<Self, Error> {
        let id = rand::random();
        let scope = host.publish_scope(None)?;
        let (session, inbox) = host
            .open_session(scope.clone())
            .map_err(Error::unavailable)?;
        let (own, sharers) = allowed_topics(host, &session, name, id).map_err(|error| {
            let problem = format!("cannot use `{name}`: the name is mistyped, or your role does not allow this for it: {error}");
            Error::new(StatusCode::FORBIDDEN, problem)
        })?;
        session.show_senders();
        let member = session.subscribe(&own).map_err(Error::unavailable)?;
        let watched = WatchFilter::Topic(scope, sharers);
        let feed = WatchFeed::new(&host.node, watched, host.long_answers.clone());
        let changes = unfold(feed, async |mut feed| {
            let changes = feed
                .next(Instant::now() + Duration::from_secs(3600))
                .await?;
            Some((changes, feed))
        });
        Ok(Self {
            roster: Roster::default(),
            session,
            host: host.clone(),
            name: name.to_owned(),
            id,
            member: member.to_string(),
            inbox,
            changes: changes.fuse().boxed(),
        })
    }

    /// Returns a frame, or `None` after any other event. Dropping the future loses nothing. An error is final.
    pub(super) async fn next(&mut self) -> anyhow::Result<Option<(Remote, Frame)>> {
        tokio::select! {
            delivery = self.inbox.recv() => if let Delivery::Message { message, .. } = delivery? {
                let headers = message.headers.with_sender(message.sender());
                return Ok(wire::decode(&headers, &message.payload));
            },
            Some(changes) = self.changes.next() => for change in changes {
                self.roster.apply(change, Instant::now());
            },
            ended = self.session.disallowed() => {
                allowed_topics(&self.host, &self.session, &self.name, self.id)?;
                anyhow::ensure!(ended.is_empty(), "the host's rights have changed");
            }
        }
        Ok(None)
    }

    /// A channel repairs the loss of a frame.
    fn send(&self, to: &Remote, frame: Frame) {
        let head = Head {
            from: self.id,
            member: self.member.clone(),
            frame,
        };
        let sent = wire::encode(&head, &topic(&self.name, SHARER, to.id), to).and_then(|message| {
            let options = BroadcastOptions {
                to: audience::from_headers(&message.headers)?,
                ..BroadcastOptions::default()
            };
            Ok(self.session.broadcast_with(message, options)?)
        });
        if let Err(error) = sent {
            debug!(%error, "cannot send to the sharer of an MCP server");
        }
    }

    fn info(&self) -> NodeInfo {
        NodeInfo::new(!self.host.is_open_access, self.session.payload_bytes_max())
    }
}

impl Link for NodeLink {
    fn node(&self) -> Option<NodeInfo> {
        Some(self.info())
    }

    fn roster(&self) -> &Roster {
        &self.roster
    }

    fn unix_time(&self) -> Duration {
        self.host.node.unix_time()
    }

    fn control(&self, to: &Remote, session: u64, kind: Kind) {
        self.send(to, Frame::control(session, kind));
    }

    fn transmit(&self, to: &Remote, channel: &mut Channel, now: Instant) {
        let bytes_max = match self.roster.has(&to.member, to.id) {
            true => self.info().data_bytes_max,
            false => 0,
        };
        while let Some(frame) = channel.next_frame(bytes_max, now) {
            self.send(to, frame);
        }
    }
}

/// Returns the caller's topic and the sharers' topics, if the host has a caller's rights on them.
fn allowed_topics(
    host: &Caller,
    session: &Session,
    name: &str,
    id: PeerId,
) -> anyhow::Result<(Pattern, Pattern)> {
    let own = topic(name, CALLER, id).parse()?;
    let sharers = topic(name, SHARER, "*").parse()?;
    session.may_subscribe(&own, None)?;
    // A user sees members only by the right to subscribe, with which it could pose as a sharer.
    if host.access.user().is_none() {
        host.scope_of_members(None, &sharers)?;
    }
    // A role may allow frames through its list of tools, which only publishing checks. No sharer has this id.
    let trial = Message::new(topic(name, SHARER, id).parse()?, "");
    if let Err(BroadcastError::Denied(denied)) = session.broadcast(trial) {
        return Err(denied.into());
    }
    Ok((own, sharers))
}
