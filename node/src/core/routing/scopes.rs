use std::collections::HashMap;
use std::sync::Arc;

use derive_more::Deref;
use parking_lot::Mutex;
use tidings_membership::Scope;

use super::routes::{Routes, hasher};

/// The routes of each scope that is in use.
///
/// A scope exists as long as somebody holds it or it has a route, so names that come
/// and go leave nothing behind. A lookup takes no lock. Only holders of a scope change
/// its routes and publish to them, so they never use routes that were removed.
#[derive(Debug)]
pub(crate) struct Scopes {
    routes: papaya::HashMap<Scope, Arc<Routes>, ahash::RandomState>,
    /// The number of holders of each scope that has any. A scope is added and removed
    /// under this lock only.
    held: Mutex<HashMap<Scope, usize>>,
}

/// The routes of a scope, which stays in use as long as this value exists.
#[derive(Debug, Deref)]
pub(crate) struct HeldRoutes {
    #[deref(forward)]
    routes: Arc<Routes>,
    scopes: Arc<Scopes>,
}

impl Scopes {
    /// Returns the routes of this scope, and creates them if nobody uses it yet.
    pub(crate) fn hold(self: &Arc<Self>, scope: &Scope) -> HeldRoutes {
        let mut held = self.held.lock();
        *held.entry(scope.clone()).or_default() += 1;
        let make = || Arc::new(Routes::new(scope.clone()));
        let routes = Arc::clone(self.routes.pin().get_or_insert_with(scope.clone(), make));
        HeldRoutes {
            routes,
            scopes: Arc::clone(self),
        }
    }

    /// Returns the routes of a scope, to look up a message that has arrived. Returns none if the scope
    /// is not in use.
    pub(crate) fn get(&self, scope: &Scope) -> Option<Arc<Routes>> {
        self.routes.pin().get(scope).cloned()
    }
}

impl Default for Scopes {
    fn default() -> Self {
        Self {
            routes: papaya::HashMap::with_hasher(hasher()),
            held: Mutex::default(),
        }
    }
}

impl Drop for HeldRoutes {
    fn drop(&mut self) {
        let (routes, scopes) = (&self.routes, &self.scopes);
        let mut held = scopes.held.lock();
        let Some(holders) = held.get_mut(&routes.scope) else {
            return;
        };
        *holders -= 1;
        if *holders > 0 {
            return;
        }
        held.remove(&routes.scope);
        // No route can be added meanwhile, because that takes a hold on the scope first.
        if routes.is_empty() {
            scopes.routes.pin().remove(&routes.scope);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::mailbox::{Mailbox, MailboxConfig, Subscriber};
    use crate::core::registry::SessionId;
    use crate::core::routing::route::RouteChange;
    use tidings_membership::Topic;
    use tidings_membership::{MemberId, Pattern};
    use tidings_transport::Budget;

    fn scope(number: usize) -> Scope {
        Scope::parse(&format!("s{number}")).unwrap()
    }

    fn add(routes: &Routes, pattern: &str, number: u8) {
        let subscriber = Subscriber {
            member: MemberId::from_bytes([number; 16]),
            tag: 0,
            session: SessionId::new(0),
            is_private: false,
            queue: None,
            mailbox: Arc::new(Mailbox::new(
                MailboxConfig::default(),
                &Arc::new(Budget::new(usize::MAX)),
            )),
            grant: None,
        };
        let change = RouteChange::AddLocal(Arc::new(subscriber));
        routes.change(&Pattern::parse(pattern).unwrap(), change);
    }

    fn remove(routes: &Routes, pattern: &str, number: u8) {
        let change = RouteChange::RemoveLocal(MemberId::from_bytes([number; 16]), None);
        routes.change(&Pattern::parse(pattern).unwrap(), change);
    }

    fn reached(scopes: &Scopes, scope: &Scope) -> usize {
        let topic = Topic::parse("a.b").unwrap();
        let count = |routes: Arc<Routes>| routes.read().matching(&topic).local().count();
        scopes.get(scope).map_or(0, count)
    }

    #[test]
    fn a_scope_exists_while_it_is_held_or_has_a_route() {
        let scopes = Arc::new(Scopes::default());
        for pattern in ["a.b", "a.*"] {
            let (one, two) = (scopes.hold(&scope(1)), scopes.hold(&scope(1)));
            drop(one);
            assert_eq!(scopes.routes.len(), 1, "it is still held");
            add(&two, pattern, 1);
            drop(two);
            assert_eq!(reached(&scopes, &scope(1)), 1, "{pattern} is still a route");
            remove(&scopes.hold(&scope(1)), pattern, 1);
            assert_eq!((scopes.routes.len(), scopes.held.lock().len()), (0, 0));
        }
    }

    #[test]
    fn scopes_that_come_and_go_leave_nothing_behind() {
        let scopes = Arc::new(Scopes::default());
        let kept = scopes.hold(&scope(0));
        for number in 1..20_000 {
            add(&scopes.hold(&scope(number)), "a.*", 1);
            if number > 100 {
                remove(&scopes.hold(&scope(number - 100)), "a.*", 1);
            }
            assert!(scopes.routes.len() <= 102);
        }
        assert_eq!(scopes.routes.len(), 101);
        drop(kept);
        assert_eq!(scopes.routes.len(), 100);
    }

    #[test]
    fn a_held_scope_stays_reachable_while_others_release_it() {
        let scopes = Arc::new(Scopes::default());
        std::thread::scope(|threads| {
            for number in 0..4 {
                let scopes = &scopes;
                threads.spawn(move || {
                    for _ in 0..2_000 {
                        let held = scopes.hold(&scope(1));
                        add(&held, "a.b", number);
                        assert!(reached(scopes, &scope(1)) > 0, "a route in a dead scope");
                        remove(&held, "a.b", number);
                    }
                });
            }
        });
        assert_eq!(scopes.routes.len(), 0);
    }
}
