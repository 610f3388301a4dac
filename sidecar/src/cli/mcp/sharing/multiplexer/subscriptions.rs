//! The subscriptions of all hosts at a server with a handshake.
//!
//! Such a server does not say which subscription a change belongs to, so changes are matched by
//! their URI. Each subscription goes to the server, which may refuse it for one caller and accept
//! it for another. A host hears nothing before the server has accepted.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use serde_json::{Value, json};
use tidings_servers::sharing::revision::{self, Listen, UPDATED, URIS};
use tidings_servers::sharing::rpc::{Rpc, URI};

use super::outbox::Outbox;

/// The multiplexer bounds the [count](Self::count) of each session.
#[derive(Debug, Default)]
pub(super) struct Subscriptions(Vec<Subscription>);

#[derive(Debug)]
struct Subscription {
    session: u64,
    request: Request,
    /// The URIs that the server has not refused.
    uris: BTreeSet<String>,
    /// The URIs that the server has yet to accept, by the number of the request.
    unanswered: BTreeMap<u64, String>,
    /// Those of `uris` that have changed while any were unanswered.
    changed: BTreeSet<String>,
}

#[derive(Debug)]
pub(super) enum Request {
    Subscribe { id: Value, uri: Value },
    Listen(Listen),
}

impl Subscriptions {
    pub(super) fn count(&self, session: u64) -> usize {
        let own = self.0.iter().filter(|one| one.session == session);
        own.map(|one| one.uris.len().max(1)).sum()
    }

    pub(super) fn begin(
        &mut self,
        session: u64,
        request: Request,
        meta: &Value,
        outbox: &mut Outbox,
    ) {
        let wanted = match &request {
            Request::Subscribe { uri, .. } => vec![uri],
            Request::Listen(listen) => listen.uris().collect(),
        };
        let uris: BTreeSet<_> = wanted
            .into_iter()
            .filter_map(Value::as_str)
            .map(str::to_owned)
            .collect();
        let subscribe = |uri: &String| {
            let params = json!({ "uri": uri, "_meta": meta });
            (outbox.ask("resources/subscribe", params), uri.clone())
        };
        let mut subscription = Subscription {
            session,
            request,
            unanswered: uris.iter().map(subscribe).collect(),
            uris,
            changed: BTreeSet::new(),
        };
        subscription.acknowledge_if_answered(outbox);
        self.0.push(subscription);
    }

    pub(super) fn on_response(&mut self, number: u64, response: Rpc, outbox: &mut Outbox) {
        let mut all = self.0.iter_mut().enumerate();
        let Some((index, uri)) =
            all.find_map(|(index, one)| Some((index, one.unanswered.remove(&number)?)))
        else {
            return;
        };
        let mut answered = self.0.swap_remove(index);
        if response.raw(&["result"]).is_none() {
            answered.uris.remove(&uri);
        }
        if let Request::Subscribe { id, .. } = &answered.request {
            outbox.tell(answered.session, response.with_id(id.clone()));
            let repeats = |one: &Subscription| {
                one.is_subscribe_of(answered.session)
                    && one.is_accepted()
                    && one.uris == answered.uris
            };
            if answered.uris.is_empty() || self.0.iter().any(repeats) {
                return;
            }
        }
        answered.acknowledge_if_answered(outbox);
        self.0.push(answered);
    }

    /// Passes a change on to the subscriptions that have asked for it.
    pub(super) fn on_notification(&mut self, notification: &Rpc, outbox: &mut Outbox) {
        if let Some(list) = revision::changed_list(notification) {
            for one in self.0.iter().filter(|one| one.is_accepted()) {
                if matches!(&one.request, Request::Listen(listen) if listen.has_list(list)) {
                    one.tell(revision::list_changed(list), outbox);
                }
            }
        } else if notification.is(UPDATED)
            && let Value::String(uri) = notification.get(URI)
        {
            self.on_update(notification, &uri, outbox);
        }
    }

    /// Only the closest subscription is sure to have caused an update. The others are told that their
    /// own URI has changed, so that no caller learns what another has subscribed to.
    fn on_update(&mut self, notification: &Rpc, updated: &str, outbox: &mut Outbox) {
        let all = self.0.iter_mut();
        let mut matches: Vec<_> = all
            .filter_map(|one| Some((one.closest(updated)?.clone(), one)))
            .collect();
        let longest = matches.iter().map(|(uri, _)| uri.len()).max();
        for (uri, one) in &mut matches {
            if !one.is_accepted() {
                one.changed.insert(take(uri));
            } else if Some(uri.len()) == longest {
                one.tell(notification.clone(), outbox);
            } else {
                one.tell(revision::updated(&json!(uri)), outbox);
            }
        }
    }

    pub(super) fn unsubscribe(&mut self, session: u64, uri: &str, outbox: &mut Outbox) {
        let is_ended = |one: &Subscription| one.is_subscribe_of(session) && one.uris.contains(uri);
        for one in self
            .0
            .iter()
            .filter(|one| is_ended(one) && !one.is_accepted())
        {
            if let Request::Subscribe { id, .. } = &one.request {
                outbox.tell(session, Rpc::result(id, json!({})));
            }
        }
        self.end_where(is_ended, outbox);
    }

    pub(super) fn cancel(&mut self, session: u64, cancelled: &Value, outbox: &mut Outbox) {
        let is_named = |one: &Subscription| match &one.request {
            Request::Subscribe { id, .. } => id == cancelled && !one.is_accepted(),
            Request::Listen(listen) => listen.id == *cancelled,
        };
        self.end_where(|one| one.session == session && is_named(one), outbox);
    }

    pub(super) fn end(&mut self, session: u64, outbox: &mut Outbox) {
        self.end_where(|one| one.session == session, outbox);
    }

    fn end_where(&mut self, is_ended: impl Fn(&Subscription) -> bool, outbox: &mut Outbox) {
        let ended = self.0.extract_if(.., |one| is_ended(one));
        let mut unwanted: BTreeSet<_> = ended.flat_map(|one| one.uris).collect();
        for uri in self.0.iter().flat_map(|one| &one.uris) {
            unwanted.remove(uri);
        }
        for uri in unwanted {
            outbox.ask("resources/unsubscribe", json!({ "uri": uri }));
        }
    }
}

impl Subscription {
    fn is_accepted(&self) -> bool {
        self.unanswered.is_empty()
    }

    fn is_subscribe_of(&self, session: u64) -> bool {
        self.session == session && matches!(self.request, Request::Subscribe { .. })
    }

    /// Returns the longest URI that is the updated resource or has it as a sub-resource.
    fn closest(&self, updated: &str) -> Option<&String> {
        self.uris.iter().rfind(|uri| {
            updated.strip_prefix(uri.as_str()).is_some_and(|rest| {
                rest.is_empty() || rest.starts_with(['/', '?', '#']) || uri.ends_with('/')
            })
        })
    }

    fn acknowledge_if_answered(&mut self, outbox: &mut Outbox) {
        if !self.is_accepted() {
            return;
        }
        if let Request::Listen(listen) = &mut self.request {
            if let Some(Value::Array(uris)) = listen.filter.get_mut(URIS) {
                uris.retain(|uri| uri.as_str().is_some_and(|uri| self.uris.contains(uri)));
            }
            outbox.tell(self.session, listen.acknowledgement());
        }
        for uri in take(&mut self.changed).intersection(&self.uris) {
            self.tell(revision::updated(&json!(uri)), outbox);
        }
    }

    fn tell(&self, change: Rpc, outbox: &mut Outbox) {
        let change = match &self.request {
            Request::Subscribe { .. } => change,
            Request::Listen(listen) => listen.stamp(change),
        };
        outbox.tell(self.session, change);
    }
}
