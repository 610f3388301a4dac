//! Keeps the access of each connected user in line with its token, the clock, and the node's rules.
//!
//! Invariant: the access of a login is either withdrawn, or is listed here. So every change of the rules
//! and every expiry reaches it. The list is locked before a login, never after it.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tidings::access::{Access, Permissions, User};
use tidings::{Node, Scope};
use tokio::sync::Notify;
use tokio::task::consume_budget;
use tokio::time::{Instant, sleep};

use super::content::TokenContent;
use super::error::TokenError;
use super::key_set::RemoteSets;
use super::keys::KeyId;
use super::revocations::{Revocation, Revocations};
use super::rules::TokenRules;
use crate::api::KeySetAnswer;

/// The logins of a node. The limits of connections and sessions bound them, because a login that has
/// neither is removed within [`CHECK_INTERVAL`].
#[derive(Debug, Default)]
pub(crate) struct Logins {
    rules: Arc<ArcSwap<TokenRules>>,
    by_identity: Mutex<HashMap<Box<str>, UserLogins>>,
    added: Notify,
    remote_sets: RemoteSets,
    revocations: Arc<Revocations>,
}

#[derive(Debug)]
struct UserLogins {
    /// Counts the sessions of all these logins.
    user: User,
    logins: Vec<Arc<Login>>,
}

/// The access that a token has given to a user.
#[derive(Debug)]
pub(crate) struct Login {
    pub(crate) access: Access,
    pub(crate) scope: Option<Scope>,
    kind: LoginKind,
    state: Mutex<State>,
    ended: OnceLock<TokenError>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LoginKind {
    /// A NATS connection has its own login, so that a renewal changes no other connection.
    Connection,
    /// HTTP requests share a login if their tokens give the same rights. A request with a fresh
    /// token can thus continue a feed, a claim or a job.
    Request,
}

#[derive(Debug)]
struct State {
    token: Arc<Token>,
    /// The last [`SPARES_MAX`] tokens with another `sid` or `jti` that have shared the login. One of them takes
    /// over if `token` is revoked, so that a user who signs out on one device stays signed in on the others.
    spares: Vec<Arc<Token>>,
    rights: Permissions,
}

#[derive(Debug)]
struct Token {
    claims: TokenContent,
    key: KeyId,
    expiry: Expiry,
}

/// A token expires by whichever clock comes first. The wall clock covers a suspended machine, and the
/// monotonic clock covers a wall clock that is set back.
#[derive(Debug, Clone, Copy)]
struct Expiry {
    unix: Duration,
    monotonic: Instant,
}

/// A login, with the token that one client has shown for it.
#[derive(Debug, Clone)]
pub(crate) struct AcceptedToken {
    pub(crate) login: Arc<Login>,
    token: Arc<Token>,
    rules: Arc<ArcSwap<TokenRules>>,
}

impl Logins {
    /// Admits the user of a token. Here and below, `now` is the Unix time.
    pub(crate) fn log_in(
        &self,
        token: &str,
        kind: LoginKind,
        now: Duration,
    ) -> Result<AcceptedToken, TokenError> {
        let token = self.verify(token, now)?;
        let accept = |login| AcceptedToken {
            login,
            token: Arc::clone(&token),
            rules: Arc::clone(&self.rules),
        };
        let mut by_identity = self.by_identity.lock();
        // Under the lock, so that new rules either apply here or find the new login.
        let (rights, scope) = self.rules.load().grant(&token.claims, token.key)?;
        let user = &token.claims.user;
        let of_user = by_identity
            .entry(user.identity().into())
            .or_insert_with(|| UserLogins {
                user: user.clone(),
                logins: Vec::new(),
            });
        if kind == LoginKind::Request
            && let Some(login) = of_user
                .logins
                .iter()
                .find(|login| login.share_with(&token, &rights))
        {
            return Ok(accept(Arc::clone(login)));
        }
        let access = Access::of_user(&of_user.user, rights.clone());
        access.set_role(&token.claims.role.name);
        let login = Arc::new(Login {
            access,
            scope,
            kind,
            state: Mutex::new(State {
                token: Arc::clone(&token),
                spares: Vec::new(),
                rights,
            }),
            ended: OnceLock::new(),
        });
        of_user.logins.push(Arc::clone(&login));
        self.added.notify_one();
        Ok(accept(login))
    }

    /// Replaces the token of a login. After an error nothing has changed.
    pub(crate) fn renew(
        &self,
        login: &Login,
        token: &str,
        now: Duration,
    ) -> Result<(), TokenError> {
        let token = self.verify(token, now)?;
        if token.claims.user.identity() != login.access.name() {
            return Err(TokenError::OtherUser);
        }
        let mut state = login.state.lock();
        match login.ended() {
            Some(cause) => Err(cause),
            None => login.apply(&mut state, token, &self.rules.load()),
        }
    }

    /// Whether a token is refused only for lack of its key, which [`seek_key`](Self::seek_key) may bring.
    pub(crate) fn lacks_key(&self, token: &str, now: Duration) -> bool {
        matches!(self.verify(token, now), Err(TokenError::UnknownKey))
    }

    /// Waits briefly for the key set of a token's issuer. Returns false if it is still unknown whether the
    /// issuer has the token's key.
    pub(crate) async fn seek_key(&self, token: &str) -> bool {
        self.rules.load_full().keys.seek(token).await
    }

    /// Verifies a revocation, and ends the logins that it covers. Also returns whether it is new.
    pub(crate) fn revoke(
        &self,
        token: &str,
        now: Duration,
    ) -> Result<(Revocation, bool), TokenError> {
        let revocation = self.rules.load().keys.verify_revocation(token, now)?;
        let is_new = self.revocations.insert(&revocation, now)?;
        let by_identity = self.by_identity.lock();
        let of_user = by_identity.get(&*revocation.identity);
        let logins = of_user.map(|of_user| of_user.logins.clone());
        drop(by_identity);
        self.apply_rules_to(logins.unwrap_or_default());
        Ok((revocation, is_new))
    }

    pub(crate) fn revocations(&self) -> &Revocations {
        &self.revocations
    }

    /// Returns the key sets that cannot be fetched, or have a key that cannot be read.
    pub(crate) fn faulty_key_sets(&self) -> Vec<KeySetAnswer> {
        let rules = self.rules.load();
        rules.keys.0.iter().filter_map(|key| key.faults()).collect()
    }

    pub(crate) fn has_keys(&self) -> bool {
        !self.rules.load().keys.0.is_empty()
    }

    pub(crate) fn set_rules(&self, mut rules: TokenRules) {
        rules.keys.attach(&self.remote_sets);
        rules.revocations = Arc::clone(&self.revocations);
        self.rules.store(Arc::new(rules));
        self.apply_rules();
    }

    fn apply_rules(&self) {
        let by_identity = self.by_identity.lock();
        let logins: Vec<_> = by_identity
            .values()
            .flat_map(|of_user| of_user.logins.clone())
            .collect();
        drop(by_identity);
        self.apply_rules_to(logins);
    }

    /// Updates the rights of these logins, and ends those that the rules no longer allow.
    fn apply_rules_to(&self, logins: Vec<Arc<Login>>) {
        for login in logins {
            let mut state = login.state.lock();
            let token = state.token.clone();
            let rules = self.rules.load();
            if let Err(cause) = login.apply(&mut state, token, &rules)
                && !(cause == TokenError::Revoked && login.apply_spare(&mut state, &rules))
            {
                login.ended.get_or_init(|| cause);
                login.access.withdraw();
            }
        }
    }

    /// Fetches key sets and ends expired logins for as long as the node runs. Each server starts this,
    /// because either may run alone.
    pub(crate) fn start(self: &Arc<Self>, node: &Node) {
        self.start_fetching(node);
        self.start_expiring(node);
    }

    fn start_fetching(self: &Arc<Self>, node: &Node) {
        let logins = Arc::clone(self);
        let spawner = node.clone();
        node.spawn(async move {
            let affected = Arc::clone(&logins);
            let on_change = move || affected.apply_rules();
            logins.remote_sets.follow(&spawner, on_change).await;
        });
    }

    fn start_expiring(self: &Arc<Self>, node: &Node) {
        let logins = Arc::clone(self);
        let clock = node.clone();
        node.spawn(async move {
            loop {
                if logins.by_identity.lock().is_empty() {
                    logins.added.notified().await;
                }
                sleep(CHECK_INTERVAL).await;
                for login in logins.take_ended(clock.unix_time()) {
                    login.access.withdraw();
                    consume_budget().await;
                }
            }
        });
    }

    /// Removes the logins that have expired or are unused. The caller must withdraw their access.
    fn take_ended(&self, now: Duration) -> Vec<Arc<Login>> {
        let has_ended = |login: &mut Arc<Login>| {
            let state = login.state.lock();
            if state.token.expiry.remaining(now).is_zero() {
                login.ended.get_or_init(|| TokenError::Expired);
            }
            let is_unused = Arc::strong_count(login) == 1 && !login.access.has_sessions();
            is_unused || login.ended().is_some()
        };
        let mut ended = Vec::new();
        self.by_identity.lock().retain(|_, of_user| {
            ended.extend(of_user.logins.extract_if(.., has_ended));
            !of_user.logins.is_empty()
        });
        ended
    }

    fn verify(&self, token: &str, now: Duration) -> Result<Arc<Token>, TokenError> {
        let (claims, key) = self.rules.load().keys.verify(token, now)?;
        let expiry = Expiry {
            unix: claims.expires_at,
            monotonic: Instant::now() + claims.expires_at.saturating_sub(now),
        };
        Ok(Arc::new(Token {
            claims,
            key,
            expiry,
        }))
    }
}

impl Login {
    /// Returns why the login has ended, if it has.
    pub(crate) fn ended(&self) -> Option<TokenError> {
        self.ended.get().copied()
    }

    /// Describes the token to its client. The expiry is relative, because a browser's clock may be wrong.
    pub(crate) fn describe(&self, now: Duration) -> Value {
        let token = &self.state.lock().token;
        json!({
            "identity": self.access.name(),
            "role": token.claims.role.name,
            "expires_in_ms": token.expiry.remaining(now).as_millis() as u64,
        })
    }

    /// Returns whether a request with this token may use the login, and if so keeps it for that long.
    fn share_with(&self, token: &Arc<Token>, rights: &Permissions) -> bool {
        let mut state = self.state.lock();
        let is_shared = self.kind == LoginKind::Request
            && self.ended().is_none()
            && state.rights == *rights
            && state.token.claims.role == token.claims.role;
        if is_shared {
            state.add(Arc::clone(token));
        }
        is_shared
    }

    /// Continues with the longest-lasting spare token that the rules allow. Returns false if there is none.
    fn apply_spare(&self, state: &mut State, rules: &TokenRules) -> bool {
        state.spares.sort_by_key(|spare| spare.expiry.unix);
        while let Some(spare) = state.spares.pop() {
            if self.apply(state, spare, rules).is_ok() {
                return true;
            }
        }
        false
    }

    fn apply(
        &self,
        state: &mut State,
        token: Arc<Token>,
        rules: &TokenRules,
    ) -> Result<(), TokenError> {
        let (rights, scope) = rules.grant(&token.claims, token.key)?;
        if scope != self.scope {
            return Err(TokenError::OtherScope);
        }
        if token.claims.role.name != state.token.claims.role.name {
            self.access.set_role(&token.claims.role.name);
        }
        if rights != state.rights {
            self.access.change(rights.clone());
        }
        state.token = token;
        state.rights = rights;
        Ok(())
    }
}

impl State {
    /// Keeps the token that lasts longer in force, and the other token as a spare.
    fn add(&mut self, mut token: Arc<Token>) {
        if token.expiry.unix >= self.token.expiry.unix {
            std::mem::swap(&mut self.token, &mut token);
        }
        let ids = &token.claims.login_ids;
        if *ids != self.token.claims.login_ids {
            self.spares.retain(|spare| spare.claims.login_ids != *ids);
            if self.spares.len() == SPARES_MAX {
                self.spares.remove(0);
            }
            self.spares.push(token);
        }
    }
}

impl AcceptedToken {
    /// Returns a hash of the token's role and of the patterns to which the token limits that role.
    /// It is the same on all nodes.
    pub(crate) fn grant(&self) -> String {
        let role = &self.token.claims.role;
        let text = json!([role.name, role.publish, role.subscribe, role.work]).to_string();
        STANDARD.encode(digest(&SHA256, text.as_bytes()))
    }

    /// Returns why the token no longer counts, if that is so.
    pub(crate) fn problem(&self, now: Duration) -> Option<TokenError> {
        let Token {
            claims,
            key,
            expiry,
        } = &*self.token;
        let has_expired = expiry.remaining(now).is_zero();
        // Check this token as well as the login, because a later token, or a token signed with
        // another key, may be keeping the login alive.
        let rules = self.rules.load();
        let of_key = rules.key_for(&claims.role.name, *key).err();
        self.login
            .ended()
            .or(of_key)
            .or(rules
                .revocations
                .check(&claims.user, claims.issued_at, &claims.login_ids)
                .err())
            .or(has_expired.then_some(TokenError::Expired))
    }
}

impl Expiry {
    fn remaining(self, now: Duration) -> Duration {
        let monotonic = self.monotonic.saturating_duration_since(Instant::now());
        self.unix.saturating_sub(now).min(monotonic)
    }
}

/// How often tokens are checked. A timer for each token would miss a jump of the wall clock.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const SPARES_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use super::super::fuzzing::{NOW, rules, sign};
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn logins() -> Logins {
        let logins = Logins::default();
        logins.set_rules(rules());
        logins
    }

    fn token(lifetime: Duration) -> String {
        let claims = json!({ "sub": "ann", "role": "chat", "exp": (NOW + lifetime).as_secs() });
        sign(br#"{"alg":"HS256"}"#, claims.to_string().as_bytes())
    }

    #[tokio::test(start_paused = true)]
    async fn token_expires_whichever_way_the_clock_jumps() {
        for (elapsed, now) in [(Duration::ZERO, NOW + MINUTE), (MINUTE, NOW - MINUTE)] {
            let logins = logins();
            let accepted = logins
                .log_in(&token(MINUTE), LoginKind::Connection, NOW)
                .unwrap();
            assert!(logins.take_ended(NOW).is_empty());
            sleep(elapsed).await;
            assert_eq!(accepted.problem(now), Some(TokenError::Expired));
            assert_eq!(logins.take_ended(now).len(), 1);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn fresh_token_continues_the_login_of_requests_but_not_an_older_response() {
        let logins = logins();
        let log_in = |lifetime| {
            logins
                .log_in(&token(lifetime), LoginKind::Request, NOW)
                .unwrap()
        };
        let [older, newer] = [MINUTE, 2 * MINUTE].map(log_in);
        assert!(older.login.access.is_same(&newer.login.access));
        assert!(logins.take_ended(NOW + MINUTE).is_empty());
        assert_eq!(older.problem(NOW + MINUTE), Some(TokenError::Expired));
        assert_eq!(newer.problem(NOW + MINUTE), None);
    }

    #[tokio::test(start_paused = true)]
    async fn user_who_has_left_takes_no_memory() {
        let logins = logins();
        for kind in [LoginKind::Connection, LoginKind::Request] {
            logins.log_in(&token(MINUTE), kind, NOW).unwrap();
        }
        assert_eq!(logins.take_ended(NOW).len(), 2);
        assert!(logins.by_identity.lock().is_empty());
    }
}
