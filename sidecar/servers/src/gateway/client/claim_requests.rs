//! Translates a subscription into a claim, and the changes of a claim into notices on that subscription.

use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use futures::FutureExt;
use percent_encoding::percent_decode_str;
use tidings::claims::{ClaimError, ClaimOptions};
use tidings::errors::TopicError;
use tidings::{Message, Topic};

use super::Client;
use super::claims::{ClaimEvent, Entry};
use crate::api::ClaimNotice;
use crate::gateway::clients::connection_record::Subscription;
use crate::gateway::protocol::reply;

impl Client {
    /// Refusals are notices too, because client libraries cannot connect an `-ERR` with its subscription.
    pub(super) fn claim(&mut self, request: &str, queue: Option<&str>, sid: &str) {
        let (topic, mut options, is_explained) = match parse(request, queue) {
            Ok(parsed) => parsed,
            Err(error) => return self.notify(sid, &ClaimNotice::invalid(format!("{error:#}"))),
        };
        self.last_tag += 1;
        options.tag = self.last_tag;
        match self.session.stand_by(&topic, options.clone()) {
            Ok(claim) => self.claims.add(
                sid,
                Entry {
                    claim,
                    options,
                    is_explained,
                },
            ),
            Err(error) => self.notify(sid, &ClaimNotice::of_end(&error, false)),
        }
    }

    /// Releases a claim. With a maximum, the client would not know when it has stopped being the holder.
    pub(super) fn unclaim(&mut self, sid: &str, max: Option<u64>) {
        if let Some(claim) = self.claims.remove(sid)
            && max.is_some()
        {
            let error = ClaimError::Invalid("a claim cannot end after a number of messages");
            self.notify(sid, &ClaimNotice::of_end(&error, claim.member().is_some()));
            claim.abandon();
        }
    }

    /// Renews the claims and reports their losses, because a PONG or an extension confirms all others.
    /// Returns the time since the last confirmation.
    pub(super) fn confirm_claims(&mut self) -> Option<Duration> {
        let elapsed = self.claims.confirm(&self.session)?;
        while let Some(event) = self.claims.next().now_or_never() {
            self.write_claim_event(event);
        }
        (!self.is_suspended()).then_some(elapsed)
    }

    /// Lets a blocked holder lose messages instead of its claims, if it can be told of that loss.
    pub(in crate::gateway) fn shield_claims(&self) {
        self.session
            .set_survives_overflow(self.claims.last_with_connection() && self.gaps.is_some());
    }

    /// Keeps the claims while the node works through a long input, behind which a PING may wait.
    pub(in crate::gateway) fn extend_claims(&mut self) {
        self.claims.hold_back();
        if let Some(event) = self.claims.next().now_or_never() {
            self.handle_claim_event(event);
        }
    }

    pub(in crate::gateway) fn handle_claim_event(&mut self, event: ClaimEvent) {
        self.write_claim_event(event);
        // Many claims change at once when a node returns, and one write can carry many notices.
        for _ in 0..NOTICES_AT_ONCE {
            match self.claims.next().now_or_never() {
                Some(event) => self.write_claim_event(event),
                None => return,
            }
        }
    }

    fn write_claim_event(&mut self, event: ClaimEvent) {
        match event {
            ClaimEvent::Changed(sid, tag) => self.report_claim(sid, tag),
            // A client that reads nothing must not make its output grow.
            ClaimEvent::PingDue if self.claims.is_silent() && !self.out.is_empty() => {}
            ClaimEvent::PingDue => self.out.extend_from_slice(b"PING\r\n"),
            ClaimEvent::StillSilent => {}
            ClaimEvent::RenewalDue => {
                if let Some((elapsed, sid)) = self.confirm_claims().zip(self.claims.any_sid()) {
                    self.notify(
                        &sid,
                        &ClaimNotice::Extended {
                            ms: elapsed.as_millis() as u64,
                        },
                    );
                }
            }
        }
    }

    fn report_claim(&mut self, sid: Box<str>, tag: u64) {
        if self.is_suspended() {
            return;
        }
        let Some(Entry {
            claim,
            is_explained,
            ..
        }) = self.claims.get(&sid, tag)
        else {
            return;
        };
        match (claim.check(), claim.member()) {
            (Err(error), member) => {
                return self.notify(&sid, &ClaimNotice::of_end(&error, member.is_some()));
            }
            (Ok(Some(fence)), Some(member)) => {
                let subscription = Subscription {
                    sid: sid.clone(),
                    pattern: claim.topic().into(),
                    queue: None,
                    member,
                    delivered: 0,
                    max: None,
                };
                self.subscriptions.insert(tag, subscription);
                self.tags.insert(sid.clone(), tag);
                self.notify(&sid, &ClaimNotice::Held { fence });
            }
            (Ok(_), _) => {
                if let Some(wait) = claim.wait().filter(|_| *is_explained) {
                    let reason = wait.describe(self.context.node.unix_time().as_millis() as u64);
                    self.notify(&sid, &ClaimNotice::Waiting { wait, reason });
                }
            }
        }
        self.claims.watch(sid);
    }

    fn notify(&mut self, sid: &str, notice: &ClaimNotice) {
        let json = serde_json::to_vec(notice).expect("texts and numbers always serialise");
        let message = Message::new(
            Topic::parse(ClaimNotice::SUBJECT).expect("it is a topic"),
            json,
        );
        reply::message(&mut self.out, sid, &message, "", false);
    }
}

/// Parses a topic with optional settings before it, such as `ttl=10s,wait=false.planner`. The
/// returned boolean is the value of the setting `explain`.
fn parse(request: &str, queue: Option<&str>) -> anyhow::Result<(Topic, ClaimOptions, bool)> {
    ensure!(queue.is_none(), "a claim cannot be in a queue group");
    let with_settings = request
        .split_once('.')
        .filter(|(first, _)| first.contains('='));
    let (settings, topic) = with_settings.unwrap_or(("", request));
    let mut options = ClaimOptions::default();
    let mut is_explained = false;
    for setting in settings.split_terminator(',') {
        match setting.split_once('=') {
            // A dot ends the settings, so `ttl=1.5s` must not pass for one second.
            Some(("ttl", value)) if value.ends_with(char::is_alphabetic) => {
                options.ttl = value.parse().context("ttl")?;
                options.needs_renewal = true;
            }
            Some(("ttl", _)) => bail!("ttl: give a whole number and a unit, such as 1500ms"),
            Some(("min_nodes", value)) => {
                options.min_nodes = value
                    .parse::<u64>()
                    .context("min_nodes")?
                    .try_into()
                    .context("min_nodes")?
            }
            Some(("wait", value)) => options.waits = value.parse().context("wait")?,
            Some(("resume", value)) => options.resumes = Some(value.parse().context("resume")?),
            Some(("reason", value)) => {
                options.reason = Some((*percent_decode_str(value).decode_utf8_lossy()).into())
            }
            Some(("explain", value)) => is_explained = value.parse().context("explain")?,
            _ => bail!(
                "{setting:?} is not a setting of a claim; use ttl=, min_nodes=, wait=, reason=, resume= or explain="
            ),
        }
    }
    let topic = Topic::parse(topic).map_err(|error| match error {
        TopicError::Wildcard(_) => anyhow!("{topic} is a pattern, and only a topic can be claimed"),
        error => error.into(),
    })?;
    Ok((topic, options, is_explained))
}

const NOTICES_AT_ONCE: usize = 64;
