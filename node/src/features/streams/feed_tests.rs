//! Both ends of a feed, joined by a lane that the tests control.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use tidings_membership::Scope;
use tokio::time::Instant;

use super::chunk_log::{CHUNK_BYTES_MAX, REASON_BYTES_MAX, StreamEnd};
use super::inbound_feed::{InboundFeed, Stop};
use super::outbound_feeds::{Lanes, OutboundFeeds};
use super::store::{Bounds, Store};
use super::wire::{
    Action, FeedStatus, FeedStatuses, FeedUpdate, FeedUpdates, FrameHeader, LEASE, READERS_MAX,
};
use crate::core::questions::Body;

#[derive(Default)]
struct Lane {
    frames: RefCell<VecDeque<Vec<u8>>>,
    is_full: Cell<bool>,
}

impl Lanes for Rc<Lane> {
    fn has_room(&self, _: u64, bytes: usize) -> bool {
        assert!(bytes <= 12 << 10);
        !self.is_full.get()
    }

    fn send(&self, _: u64, header: &[u8], records: Bytes) {
        self.frames
            .borrow_mut()
            .push_back([header, &records].concat());
    }
}

#[derive(Debug, Clone)]
enum Event {
    Write(usize),
    Send { is_full: bool },
    Deliver(usize),
    LoseFrame,
    Update,
    LoseUpdate,
    Expire,
    Read,
}

struct World {
    store: Store,
    outbound: OutboundFeeds<Rc<Lane>>,
    lane: Rc<Lane>,
    inbound: InboundFeed,
    feed: u64,
    now: Instant,
    written: Vec<Vec<u8>>,
    offset: u64,
    end: Option<StreamEnd>,
}

const STREAM: u64 = 1;

impl World {
    fn new(writer_waits: bool, from: u64) -> Self {
        let now = Instant::now();
        let mut store = Store::new(Bounds {
            streams_max: 1,
            stream_bytes_max: 128 << 10,
            bytes_max: 1 << 20,
            kept: LEASE,
        });
        store.open(
            Scope::default(),
            &tidings_bounds::accounts::Owner::Node,
            writer_waits.then_some(LEASE),
            now,
        );
        Self {
            store,
            outbound: OutboundFeeds::new(),
            lane: Rc::default(),
            inbound: InboundFeed::new(0, Scope::default(), STREAM, from),
            feed: 0,
            now,
            written: Vec::new(),
            offset: from,
            end: None,
        }
    }

    fn update(&mut self, node: &str, update: &FeedUpdate) -> FeedStatus {
        let peer = (&(node.parse().unwrap(), 7.into()), Rc::clone(&self.lane));
        self.outbound
            .update(peer, update, &mut self.store, self.now)
    }

    fn apply(&mut self, event: &Event) {
        match *event {
            Event::Write(_) if !self.store.has_room(STREAM) => {}
            Event::Write(bytes) => {
                let chunk = vec![self.written.len() as u8; bytes];
                self.store.push(STREAM, &chunk);
                self.written.push(chunk);
            }
            Event::Send { is_full } => {
                self.lane.is_full.set(is_full);
                self.outbound.retry_blocked();
                for stream in self.store.take_changes() {
                    self.outbound.stream_changed(stream);
                }
                for feed in self.outbound.take_due() {
                    self.outbound.take_turn(feed, &self.store);
                }
            }
            Event::Deliver(count) => {
                let frames = std::iter::from_fn(|| self.lane.frames.borrow_mut().pop_front());
                for frame in frames.take(count) {
                    let (header, records) = FrameHeader::decode(&frame).unwrap();
                    if header.feed == self.feed {
                        self.inbound.receive_frame(header, records);
                    }
                }
            }
            Event::LoseFrame => drop(self.lane.frames.borrow_mut().pop_back()),
            Event::Update => {
                let update = self.inbound.next_update();
                let status = self.update("n2", &update);
                self.inbound
                    .receive_status(self.inbound.updates, status, self.now);
            }
            Event::LoseUpdate => drop(self.inbound.next_update()),
            Event::Expire => self.outbound.expire(self.now + LEASE, |_| false),
            Event::Read => self.read(),
        }
    }

    fn read(&mut self) {
        self.inbound.give_credit(&mut 0);
        let slice = self.inbound.take();
        if let Some(stop) = self.inbound.stop.filter(|_| slice.is_empty(self.offset)) {
            assert_eq!(stop, Stop::Interrupted);
            self.feed += 1;
            self.inbound = InboundFeed::new(self.feed, Scope::default(), STREAM, self.offset);
        }
        if slice.at != self.offset {
            assert!(!self.store.writer_waits(STREAM));
            assert!((self.offset..=self.store.log(STREAM).unwrap().dropped()).contains(&slice.at));
        }
        self.offset = slice.at;
        for chunk in slice.chunks {
            assert!(chunk == self.written[self.offset as usize]);
            self.offset += 1;
        }
        self.inbound.confirm(self.offset);
        self.end = self.end.take().or(slice.end);
    }
}

const SEND: Event = Event::Send { is_full: false };

fn arb_event() -> impl Strategy<Value = Event> {
    prop_oneof![
        6 => prop_oneof![1_usize..9, Just(CHUNK_BYTES_MAX)].prop_map(Event::Write),
        6 => any::<bool>().prop_map(|is_full| Event::Send { is_full }),
        4 => (1_usize..9).prop_map(Event::Deliver),
        4 => Just(Event::Update),
        4 => Just(Event::Read),
        2 => prop_oneof![Just(Event::LoseFrame), Just(Event::LoseUpdate), Just(Event::Expire)],
    ]
}

proptest! {
    #[test]
    fn a_reader_gets_every_stored_chunk_and_the_end_whatever_is_lost(
        events in vec(arb_event(), 0..150),
        writer_waits: bool,
        from in 0_u64..4,
    ) {
        let mut world = World::new(writer_waits, from);
        events.iter().for_each(|event| world.apply(event));
        let end = StreamEnd::failed(&"x".repeat(REASON_BYTES_MAX));
        world.store.end(STREAM, end.clone(), world.now);
        world.apply(&SEND);
        world.apply(&Event::LoseFrame);
        let round = [Event::Update, SEND, Event::Deliver(usize::MAX), Event::Read];
        round.iter().cycle().take(100).for_each(|event| world.apply(event));
        prop_assert_eq!(world.end, Some(end));
        prop_assert_eq!(world.offset, from.max(world.written.len() as u64));
    }

    #[test]
    fn arbitrary_frames_cause_no_panic(frames in vec(vec(prop_oneof![9 => 0_u8..2, 1 => any::<u8>()], 0..30), 0..9)) {
        let mut feed = InboundFeed::new(0, Scope::default(), STREAM, u64::MAX - 1);
        for frame in frames {
            if let Some((header, records)) = FrameHeader::decode(&[&crate::features::frame_marks::STREAMS, &frame[..]].concat()) {
                feed.receive_frame(header, records);
                feed.take();
            }
        }
    }

    #[test]
    fn arbitrary_updates_cause_no_panic(
        updates in vec((any::<bool>(), proptest::array::uniform4(prop_oneof![0_u64..9, Just(u64::MAX)])), 0..20),
    ) {
        let mut world = World::new(true, 0);
        for (opens, [from, frames_received, credit, confirmed]) in updates {
            let action = if opens { Action::Open { scope: Scope::default(), from } } else { Action::Renew };
            world.update("n2", &FeedUpdate { feed: 0, stream: STREAM, action, frames_received, credit, confirmed });
            world.apply(&Event::Write(CHUNK_BYTES_MAX));
            world.apply(&SEND);
        }
    }
}

#[test]
fn a_peer_that_exceeds_its_credit_stops_the_feed() {
    let mut world = World::new(false, 0);
    let mut update = world.inbound.next_update();
    update.credit *= 2;
    world.update("n2", &update);
    (0..3).for_each(|_| world.apply(&Event::Write(CHUNK_BYTES_MAX)));
    world.apply(&SEND);
    world.apply(&Event::Deliver(usize::MAX));
    assert_eq!(world.inbound.stop, Some(Stop::NotUnderstood));
}

#[test]
fn the_feeds_of_each_peer_are_bounded_and_those_of_vanished_readers_expire() {
    let mut world = World::new(false, 0);
    let open = |feed| InboundFeed::new(feed, Scope::default(), STREAM, 0).next_update();
    let idle = FeedStatus::Idle { frames: 0 };
    for feed in 1..=2 * READERS_MAX as u64 {
        assert_eq!(world.update("n2", &open(feed)), idle);
    }
    assert_eq!(world.update("n2", &open(0)), FeedStatus::TooMany);
    assert_eq!(world.update("n3", &open(0)), idle);
    world.apply(&Event::Expire);
    assert_eq!(world.update("n2", &open(0)), idle);
}

#[test]
fn a_feed_finds_no_stream_of_another_scope() {
    let open = InboundFeed::new(0, "other".parse().unwrap(), STREAM, 0).next_update();
    assert_eq!(
        World::new(false, 0).update("n2", &open),
        FeedStatus::NoStream
    );
}

#[test]
fn feeds_are_encoded_as_documented() {
    let open = InboundFeed::new(5, "s".parse().unwrap(), 3, 9).next_update();
    assert_eq!(
        *FeedUpdates(vec![open]).encode(),
        [13, 1, 5, 3, 0, 1, b's', 9, 0, 0x80, 0x80, 4, 0]
    );
    let statuses = vec![FeedStatus::Idle { frames: 6 }, FeedStatus::Closed];
    assert_eq!(*FeedStatuses(statuses).encode(), [12, 2, 0, 6, 2]);
    let mut world = World::new(true, 0);
    for event in [Event::Update, Event::Write(1), SEND] {
        world.apply(&event);
    }
    assert_eq!(
        world.lane.frames.borrow()[0],
        [0, 9, 7, 0, 0, 0, 1, 0, 0, 1, 0]
    );
}
