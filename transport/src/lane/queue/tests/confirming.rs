//! Confirmations, and the frames that a new link sends again.

use super::*;

fn confirm(queue: &mut LaneQueue, link: u64, bytes: usize) -> Result<usize, ConfirmError> {
    queue.confirm(number(link), bytes as u64, Duration::ZERO, Instant::now())
}

proptest! {
    /// Each link is cut after some bytes, and confirms some of those that arrived.
    #[test]
    fn every_frame_arrives_once_and_in_order_wherever_links_break(
        links in prop::collection::vec(
            (prop::collection::vec(0_usize..30_000, 0..12), 0.0..1.0, 0.0..1.0),
            0..12,
        ),
    ) {
        let mut queue = queue(usize::MAX);
        let (mut sent, mut received) = (Vec::new(), Vec::new());
        let mut carry = |queue: &mut LaneQueue, link: u64, arrives: f64, confirms: f64| {
            let mut next = attach(queue, link).first as usize;
            assert!(next <= received.len(), "frames were lost");
            let mut batch = Vec::new();
            while let Taken::Frames { .. } = queue.take(number(link), Limit::Window, &mut batch) {}
            let mut stream = batch.concat();
            stream.truncate((stream.len() as f64 * arrives) as usize);
            confirm(queue, link, (stream.len() as f64 * confirms) as usize).unwrap();
            let mut decoder = FrameDecoder::new(1 << 20);
            decoder.feed(stream.into());
            while let Some(item) = decoder.next().unwrap() {
                if let LaneItem::Frame(frame) = item {
                    received.extend((next == received.len()).then_some(frame));
                    next += 1;
                }
            }
        };
        let mut link = 0;
        for (sizes, arrives, confirms) in links {
            for size in sizes {
                let header = sent.len().to_be_bytes();
                queue.push(1, Frames::one(&header, &vec![7; size].into())).unwrap();
                sent.push([&header[..], &vec![7; size]].concat());
            }
            link += 1;
            carry(&mut queue, link, arrives, confirms);
        }
        while queue.progress(1).has_frames {
            link += 1;
            carry(&mut queue, link, 1.0, 1.0);
        }
        prop_assert!(received == sent);
        prop_assert_eq!((queue.taken, queue.unconfirmed.bytes), (sent.len() as u64, 0));
    }
}

#[test]
fn full_window_keeps_frames_queued_until_the_peer_confirms() {
    let mut queue = queue(usize::MAX);
    attach(&mut queue, 1);
    for _ in 0..1_000 {
        queue.add(1, 1_000).unwrap();
    }
    let take = |queue: &mut LaneQueue, limit| queue.take(number(1), limit, &mut Vec::new());
    while take(&mut queue, Limit::Window) != Taken::Blocked {}
    assert!(queue.frames > 800, "{}", queue.frames);
    assert_eq!(confirm(&mut queue, 2, 60_000), Ok(0), "another link");
    assert!(confirm(&mut queue, 1, 1 << 20).is_err());
    assert_eq!(confirm(&mut queue, 1, 60_000), Ok(60_000));
    assert_eq!(take(&mut queue, Limit::LinkFull), Taken::Blocked);
    assert_ne!(take(&mut queue, Limit::Window), Taken::Blocked);
}

#[test]
fn quiet_lane_with_unconfirmed_frames_may_use_the_reserve_of_the_budget() {
    let budget = Arc::new(Budget::new(8 << 20));
    let mut queue = LaneQueue::new(usize::MAX, &budget);
    attach(&mut queue, 1);
    budget.take(7 << 20);
    for _ in 0..10 {
        queue.add(1, 100).unwrap();
        drain(&mut queue, number(1));
    }
}

#[test]
fn frames_that_were_given_up_leave_a_jump_in_the_numbers() {
    let mut queue = queue(100);
    attach(&mut queue, 1);
    queue.add(1, 1).unwrap();
    drain(&mut queue, number(1));
    queue.add(1, 1).unwrap();
    assert_eq!(attach(&mut queue, 2).first, 0);
    assert_eq!(queue.shut(), 1, "the peer counts the one that was sent");
    assert_eq!(queue.unconfirmed.bytes, 0);
    let taken = queue.take(number(2), Limit::Window, &mut Vec::new());
    assert_eq!(taken, Taken::Detached);
    assert_eq!(attach(&mut queue, 3).first, 1);
}
