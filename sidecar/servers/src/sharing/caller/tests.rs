//! The caller's deadlines, which are too long for tests with real processes.

use std::cell::RefCell;
use std::iter::from_fn;

use serde_json::json;

use super::*;

#[derive(Default)]
struct FakeLink {
    roster: Roster,
    unix_time: Duration,
    sent: RefCell<Vec<(Remote, Frame)>>,
}

impl Link for FakeLink {
    fn node(&self) -> Option<NodeInfo> {
        Some(NodeInfo::new(false, 1 << 20))
    }

    fn roster(&self) -> &Roster {
        &self.roster
    }

    fn unix_time(&self) -> Duration {
        self.unix_time
    }

    fn control(&self, to: &Remote, session: u64, kind: Kind) {
        self.sent
            .borrow_mut()
            .push((to.clone(), Frame::control(session, kind)));
    }

    fn transmit(&self, to: &Remote, channel: &mut Channel, now: Instant) {
        let frames = from_fn(|| channel.next_frame(1 << 20, now));
        self.sent
            .borrow_mut()
            .extend(frames.map(|frame| (to.clone(), frame)));
    }
}

/// A caller with a session at sharer 0. Each sharer answers with its number.
struct World {
    caller: Caller<FakeLink>,
    sessions: HashMap<u64, (Remote, Channel)>,
    sleeper: Option<PeerId>,
    now: Instant,
}

impl World {
    fn with_sharers(count: u64) -> Self {
        let now = Instant::now();
        let mut link = FakeLink::default();
        for id in 0..count {
            let load = json!({ "sessions": id, "sessions_max": 9, "shared": false, "session_expiry_secs": 7200 });
            let load = serde_json::from_value(load).ok();
            link.roster.present.insert(
                id.to_string(),
                Peer {
                    id,
                    node: "n".into(),
                    load,
                },
            );
        }
        let caller = Caller::new(link, "files".into(), false, now);
        let mut world = Self {
            caller,
            sessions: HashMap::new(),
            sleeper: None,
            now,
        };
        world.call();
        world.expect_old_session();
        world
    }

    fn call(&mut self) {
        let request = Rpc::notification("tools/call", json!({}));
        self.caller
            .on_host(request.with_id(rand::random::<u32>()), self.now);
    }

    /// Returns the text of all that the host gets in this time.
    fn run(&mut self, seconds: u64) -> String {
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            self.caller.link.unix_time += Duration::from_secs(1);
            self.caller.on_tick(&[], self.now);
            self.caller.advance(true, self.now);
            self.run_sharers();
        }
        self.caller
            .to_host()
            .map(|message| message.text().to_owned())
            .collect()
    }

    fn run_sharers(&mut self) {
        let is_awake = |sharer: &Remote| self.sleeper != Some(sharer.id);
        for (sharer, frame) in self.caller.link.sent.take() {
            if is_awake(&sharer) {
                let new = (sharer, Channel::new(frame.session, self.now));
                let (_, channel) = self.sessions.entry(frame.session).or_insert(new);
                channel.receive(&frame, self.now);
            }
        }
        for (sharer, channel) in self.sessions.values_mut() {
            while let Some(Line::Message(message)) = channel.next_line() {
                if let Some(id) = &message.id {
                    channel.send(&Rpc::result(id, json!({ "content": [sharer.id] })));
                }
            }
            while is_awake(sharer)
                && let Some(frame) = channel.next_frame(1 << 20, self.now)
            {
                self.caller.on_frame(sharer.clone(), frame, self.now);
            }
        }
    }

    #[track_caller]
    fn expect_old_session(&mut self) {
        self.sleeper = None;
        let text = self.run(10);
        assert_eq!(text.matches(r#""content":[0]"#).count(), 1, "{text}");
        assert_eq!(self.sessions.len(), 1);
    }
}

const LUNCH: Duration = Duration::from_secs(3600);

#[test]
fn caller_that_wakes_up_waits_for_its_own_sharer() {
    let mut world = World::with_sharers(2);
    world.now += LUNCH;
    world.caller.link.unix_time += LUNCH;
    world.sleeper = Some(0);
    world.call();
    assert_eq!(world.run(12), "");
    world.expect_old_session();
}

#[test]
fn call_after_a_suspend_is_not_lost_in_an_expired_session() {
    let mut world = World::with_sharers(1);
    world.caller.link.unix_time += 3 * LUNCH;
    world.call();
    world.caller.advance(true, world.now);
    let (id, (sharer, _)) = world.sessions.drain().next().unwrap();
    let end = Frame::control(id, Kind::End("expired".into()));
    world.caller.on_frame(sharer, end, world.now);
    assert!(world.run(10).contains("new server session"));
}

#[test]
fn host_leaves_a_sleeping_sharer_only_for_a_call() {
    let mut world = World::with_sharers(2);
    world.sleeper = Some(0);
    world.run(LUNCH.as_secs());
    assert_eq!(world.sessions.len(), 1);
    world.call();
    let text = world.run(5);
    assert!(
        text.contains("[1,") && text.contains("new server session"),
        "{text}"
    );
}

#[test]
fn calls_to_a_lone_sleeping_sharer_fail_but_its_session_stays() {
    let mut world = World::with_sharers(1);
    world.sleeper = Some(0);
    for seconds in [45, LUNCH.as_secs()] {
        world.call();
        assert!(world.run(seconds).contains("has not answered"));
    }
    world.caller.on_tick(&["0".into()], world.now);
    world.call();
    world.expect_old_session();
}
