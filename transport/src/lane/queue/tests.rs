mod confirming;

use proptest::prelude::*;

use super::*;
use crate::lane::publisher_queue::SHARED_BYTES_MIN;
use crate::wire::frame::{FrameDecoder, LENGTH_BYTES, LaneItem};

impl LaneQueue {
    /// Queues a frame of this size, without a header.
    fn add(&mut self, publisher: u64, bytes: usize) -> Result<Headroom, SendError> {
        self.push(
            publisher,
            Frames::one(&[], &vec![bytes as u8; bytes].into()),
        )
    }
}

fn queue(bytes_max: usize) -> LaneQueue {
    LaneQueue::new(bytes_max, &Arc::new(Budget::new(usize::MAX)))
}

fn number(counter: u64) -> LinkNumber {
    LinkNumber::new(1.into(), counter)
}

fn attach(queue: &mut LaneQueue, link: u64) -> LaneHeader {
    queue.attach(number(link), 0, usize::MAX)
}

fn drain(queue: &mut LaneQueue, writer: LinkNumber) -> (u64, Vec<Bytes>) {
    let (mut frames, mut batch) = (0, Vec::new());
    while let Taken::Frames { frames: n, .. } = queue.take(writer, Limit::None, &mut batch) {
        frames += n;
    }
    (frames, batch)
}

/// Returns the bodies of the frames in these chunks.
fn decoded(batch: Vec<Bytes>) -> Vec<Bytes> {
    let mut decoder = FrameDecoder::new(1 << 20);
    let mut frames = Vec::new();
    for chunk in batch {
        decoder.feed(chunk);
        while let Some(piece) = decoder.next().unwrap() {
            match piece {
                LaneItem::Frame(frame) => frames.push(frame),
                LaneItem::Notice(_) => panic!("nothing was dropped"),
            }
        }
    }
    frames
}

proptest! {
    #[test]
    fn frames_leave_whole_and_those_of_a_publisher_in_order(
        sizes in prop::collection::vec((0..4_u64, 0usize..70_000), 1..40),
        takes in prop::collection::vec(any::<bool>(), 40),
    ) {
        let mut queue = queue(usize::MAX);
        attach(&mut queue, 1);
        let mut batch = Vec::new();
        for (index, ((publisher, size), take)) in sizes.iter().zip(takes).enumerate() {
            let head = [*publisher as u8, index as u8];
            queue.push(*publisher, Frames::one(&head, &vec![7; *size].into())).unwrap();
            if take {
                queue.take(number(1), Limit::None, &mut batch);
            }
        }
        let (_, rest) = drain(&mut queue, number(1));
        batch.extend(rest);
        prop_assert_eq!(queue.taken, sizes.len() as u64);
        prop_assert_eq!((queue.frames, queue.bytes), (0, 0));
        let received = decoded(batch);
        for publisher in 0..4 {
            let sent = sizes.iter().enumerate().filter(|(_, (sender, _))| *sender == publisher);
            let sent: Vec<_> = sent.map(|(index, (_, size))| (index as u8, size + 2)).collect();
            let arrived = received.iter().filter(|frame| frame[0] == publisher as u8);
            let arrived: Vec<_> = arrived.map(|frame| (frame[1], frame.len())).collect();
            prop_assert_eq!(arrived, sent);
        }
    }

    /// The frame of a quiet publisher leaves before any other publisher has sent more than a
    /// turn and a frame, however long the backlogs are.
    #[test]
    fn a_quiet_publisher_does_not_wait_for_the_backlogs_of_others(
        backlogs in prop::collection::vec((1usize..60, 1usize..200_000), 1..5),
    ) {
        let mut queue = queue(usize::MAX);
        attach(&mut queue, 1);
        for (publisher, (count, size)) in backlogs.iter().enumerate() {
            for _ in 0..*count {
                queue.add(publisher as u64, *size).unwrap();
            }
        }
        // The other publishers are in the middle of their backlogs.
        queue.take(number(1), Limit::None, &mut Vec::new());
        queue.push(99, Frames::one(b"quiet", &Bytes::new())).unwrap();
        let (_, batch) = drain(&mut queue, number(1));
        let before = decoded(batch).into_iter().take_while(|frame| frame.as_ref() != b"quiet");
        let before: usize = before.map(|frame| frame.len() + LENGTH_BYTES).sum();
        let turns: usize = backlogs
            .iter()
            .map(|(_, size)| TURN_BYTES_MAX + TURN_BYTES_MAX.max(size + LENGTH_BYTES))
            .sum();
        prop_assert!(before <= turns, "{before} bytes went before, of {turns}");
    }

    #[test]
    fn busy_publishers_send_the_same_number_of_bytes(
        sizes in prop::collection::vec(1usize..300_000, 2..5),
    ) {
        let mut queue = queue(usize::MAX);
        attach(&mut queue, 1);
        let mut sent = vec![0; sizes.len()];
        for _ in 0..60 {
            for (publisher, size) in sizes.iter().enumerate() {
                while queue.publishers.get(&(publisher as u64)).map_or(0, |waiting| waiting.bytes) < 1 << 20 {
                    let payload = vec![0; *size].into();
                    queue.push(publisher as u64, Frames::one(&[publisher as u8], &payload)).unwrap();
                }
            }
            let mut batch = Vec::new();
            queue.take(number(1), Limit::None, &mut batch);
            for frame in decoded(batch) {
                sent[usize::from(frame[0])] += frame.len() + LENGTH_BYTES;
            }
        }
        let (least, most) = (sent.iter().min().unwrap(), sent.iter().max().unwrap());
        prop_assert!(most - least <= 3 * 300_000, "{sent:?}");
    }
}

#[test]
fn a_full_queue_refuses_the_new_frame_and_keeps_the_old() {
    let mut queue = queue(30);
    assert_eq!(queue.add(1, 6), Ok(Headroom::Plenty));
    assert_eq!(queue.add(1, 6), Ok(Headroom::Scarce));
    assert_eq!(queue.add(1, 6), Err(SendError::Full));
    // The other half is left for other publishers.
    assert_eq!(queue.add(2, 6), Ok(Headroom::Scarce));
    assert_eq!(queue.add(3, 0), Err(SendError::Full));
    assert_eq!((queue.frames, queue.bytes), (3, 30));
    attach(&mut queue, 1);
    assert_eq!(drain(&mut queue, number(1)).0, 3);
    assert_eq!(queue.add(1, 6), Ok(Headroom::Plenty));
}

#[test]
fn a_publisher_makes_up_for_a_long_frame_while_it_is_quiet() {
    for (pause, expected) in [(0, 38..=40), (5, 0..=1)] {
        let mut queue = queue(usize::MAX);
        attach(&mut queue, 1);
        let turn = queue.turn_bytes();
        queue.add(1, 40 * turn).unwrap();
        for _ in 0..400 {
            queue.add(2, turn).unwrap();
        }
        for _ in 0..=pause {
            queue.take(number(1), Limit::None, &mut Vec::new());
        }
        queue.add(1, 1).unwrap();
        let (_, batch) = drain(&mut queue, number(1));
        let before = decoded(batch)
            .iter()
            .take_while(|frame| frame.len() > 1)
            .count();
        assert!(expected.contains(&before), "{before} after {pause}");
    }
}

#[test]
fn flooding_publishers_leave_room_for_the_next_one() {
    let mut queue = queue(1 << 20);
    let mut flooding: Vec<u64> = (0..100).collect();
    while !flooding.is_empty() {
        flooding.retain(|publisher| queue.add(*publisher, 1_000).is_ok());
    }
    assert!(queue.add(100, 5_000).is_ok());
}

#[test]
fn lanes_take_no_more_than_the_rest_of_the_budget() {
    let budget = Arc::new(Budget::new(1 << 20));
    let lane = || LaneQueue::new(usize::MAX, &budget);
    let (mut one, mut other, mut third) = (lane(), lane(), lane());
    let fill = |lane: &mut LaneQueue| {
        let mut scarce_at = None;
        while let Ok(pushed) = lane.add(1, 1_000) {
            if pushed == Headroom::Scarce {
                scarce_at.get_or_insert(lane.bytes);
            }
        }
        (scarce_at.unwrap(), lane.bytes)
    };
    let (scarce_at, full_at) = fill(&mut one);
    assert!((400_000..500_000).contains(&full_at), "{full_at}");
    assert!(
        (full_at / 3..full_at / 3 * 2).contains(&scarce_at),
        "{scarce_at}"
    );
    let (_, full_at) = fill(&mut other);
    assert!((200_000..250_000).contains(&full_at), "{full_at}");
    attach(&mut one, 1);
    let sent = drain(&mut one, number(1)).1.concat().len() as u64;
    one.confirm(number(1), sent, Duration::ZERO, Instant::now())
        .unwrap();
    other.shut();
    assert_eq!(budget.held(), 0);
    assert!(fill(&mut third).1 >= 400_000);
}

#[test]
fn short_pieces_of_many_publishers_are_written_together() {
    let mut queue = queue(1 << 20);
    attach(&mut queue, 1);
    for publisher in 0..1_000 {
        queue.add(publisher, 100).unwrap();
    }
    let (frames, batch) = drain(&mut queue, number(1));
    assert_eq!(frames, 1_000);
    assert!(batch.len() <= 10, "{} pieces", batch.len());
    assert_eq!(decoded(batch).len(), 1_000);
}

#[test]
fn a_large_payload_is_not_copied() {
    let mut queue = queue(1 << 20);
    attach(&mut queue, 1);
    let large = Bytes::from(vec![0; SHARED_BYTES_MIN]);
    queue.push(1, Frames::one(&[], &large)).unwrap();
    let (_, batch) = drain(&mut queue, number(1));
    assert_eq!(batch[1].as_ptr(), large.as_ptr());
}

#[test]
fn only_the_latest_link_takes_frames() {
    let mut queue = queue(100);
    attach(&mut queue, 1);
    attach(&mut queue, 2);
    queue.add(1, 1).unwrap();
    let mut batch = Vec::new();
    assert_eq!(
        queue.take(number(1), Limit::None, &mut batch),
        Taken::Detached
    );
    assert_eq!(
        queue.take(number(2), Limit::None, &mut batch),
        Taken::Frames {
            frames: 1,
            bytes: 5
        }
    );
    assert_eq!(queue.take(number(2), Limit::None, &mut batch), Taken::Empty);
}

#[test]
fn a_forgotten_peer_gets_nothing_until_it_is_kept_again() {
    let mut queue = queue(100);
    queue.add(1, 1).unwrap();
    queue.add(1, 1).unwrap();
    assert_eq!(queue.shut(), 2);
    assert_eq!(queue.add(1, 1), Err(SendError::Forgotten));
    queue.reopen();
    assert_eq!(queue.bytes, 0);
    assert!(queue.add(1, 1).is_ok());
}

#[test]
fn drops_are_reported_before_the_next_frame_and_on_the_next_link() {
    let mut queue = queue(30);
    attach(&mut queue, 1);
    let reported = |queue: &mut LaneQueue| {
        let (mut batch, mut pieces) = (Vec::new(), Vec::new());
        let mut decoder = FrameDecoder::new(1 << 20);
        while let Taken::Frames { .. } = queue.take(number(1), Limit::None, &mut batch) {}
        for bytes in batch {
            decoder.feed(bytes);
            while let Some(piece) = decoder.next().unwrap() {
                pieces.push(piece);
            }
        }
        pieces
    };
    assert_eq!(queue.add(1, 40), Err(SendError::Full));
    assert_eq!(
        reported(&mut queue),
        [LaneItem::Notice(Notice::Withheld(1))],
        "nothing else waits"
    );
    queue.add(1, 6).unwrap();
    queue.add(1, 6).unwrap();
    queue.add(1, 6).unwrap_err();
    queue.withhold(1);
    assert_eq!(
        reported(&mut queue)[0],
        LaneItem::Notice(Notice::Withheld(2))
    );
    assert_eq!(reported(&mut queue), []);

    queue.add(1, 6).unwrap();
    queue.shut();
    queue.add(1, 6).unwrap_err();
    assert_eq!(
        reported(&mut queue),
        [LaneItem::Notice(Notice::Withheld(2))]
    );
    queue.note_absence();
    assert_eq!(
        reported(&mut queue),
        [LaneItem::Notice(Notice::Withheld(0))]
    );
    queue.withhold(1);
    let header = queue.attach(number(1), 3, usize::MAX);
    let withheld = Withheld {
        frames: 6,
        absences: 1,
    };
    assert_eq!(
        (header.lane, header.first, header.withheld),
        (3, 2, withheld)
    );
    assert_eq!(reported(&mut queue), [], "the header has reported it");
}

#[test]
fn a_restarted_peer_is_numbered_anew() {
    let mut queue = queue(100);
    attach(&mut queue, 1);
    queue.add(1, 1).unwrap();
    drain(&mut queue, number(1));
    queue.add(1, 1).unwrap();
    assert_eq!(queue.restart(), 1);
    assert_eq!(
        attach(&mut queue, 2),
        LaneHeader {
            lane: 0,
            first: 0,
            withheld: Withheld::default()
        }
    );
}

#[test]
fn frames_with_one_header_are_queued_or_withheld_together() {
    let mut queue = queue(30);
    attach(&mut queue, 1);
    let frames = Frames {
        header: b"h",
        payload: &Bytes::from_static(b"a"),
        more: &[b"", b"bc"],
    };
    queue.push(1, frames).unwrap();
    let (count, batch) = drain(&mut queue, number(1));
    assert_eq!(count, 3);
    assert_eq!(decoded(batch), ["ha", "h", "hbc"]);
    queue.push(1, frames).unwrap();
    assert_eq!(queue.push(2, frames), Err(SendError::Full));
    assert_eq!((queue.frames, queue.withheld.frames), (3, 3));
}
