use std::collections::BTreeMap;
use std::time::Duration;

use crate::journal::{GroundTruth, Oracle, Phase, StreamItem, TraceEvent};
use crate::plan::event::Finish;

/// A follower receives what was written to a stream, or the
/// beginning of it and then that the stream was aborted.
///
/// - *Once and in order*: each chunk follows on the one before,
///   from where the follower began, and is as it was written.
/// - *The end* is that of the stream, after all of its chunks. A follower
///   may learn earlier that the stream was aborted or is unknown. While
///   nothing goes wrong, that happens only if its writer or its node is gone.
/// - *No silence*: while there is something to report, the follower
///   receives something within some seconds, even if only that the node
///   is unreachable. While nothing goes wrong, it receives what there is.
#[derive(Debug, Default)]
pub struct Streams {
    streams: Vec<Stream>,
    followers: Vec<Follower>,
    /// The followers that are not finished, by number.
    open: BTreeMap<usize, Waiting>,
    /// The time since when nothing goes wrong, in the quiet phase.
    quiet: Option<Duration>,
}

#[derive(Debug)]
struct Stream {
    host: usize,
    /// The time when the incarnation of its node ended.
    gone: Option<Duration>,
    /// The time when each chunk was pushed.
    pushed: Vec<Duration>,
    finish: Option<(Duration, Finish)>,
}

#[derive(Debug)]
struct Follower {
    stream: usize,
    host: usize,
    next: u64,
}

/// The times when a follower last received anything, and when
/// it last received more than that the node is unreachable.
#[derive(Debug, Clone, Copy)]
struct Waiting {
    since: Duration,
    for_more: Duration,
}

impl Stream {
    /// Returns since when there is something to report
    /// to a follower that has received this many chunks.
    fn due(&self, next: u64) -> Option<Duration> {
        let next = usize::try_from(next).unwrap_or(usize::MAX);
        let chunk = self.pushed.get(next).copied();
        chunk.or(self.finish.map(|(at, _)| at)).or(self.gone)
    }
}

impl Streams {
    fn check_item(
        &mut self,
        number: usize,
        item: StreamItem,
        truth: &GroundTruth,
    ) -> Result<(), String> {
        let follower = &mut self.followers[number];
        let stream = &self.streams[follower.stream];
        let wrong = |what: String| {
            Err(format!(
                "streams: the follower of stream {} on host {}, after {} chunks, {what}",
                follower.stream, follower.host, follower.next
            ))
        };
        let written = stream.pushed.len() as u64;
        let finish = stream.finish.map(|(_, finish)| finish);
        let began_quiet = self.quiet.is_some_and(|since| {
            self.open
                .get(&number)
                .is_some_and(|waiting| waiting.for_more >= since)
        });
        match item {
            StreamItem::Chunk {
                offset,
                is_as_written,
            } => {
                if offset != follower.next || offset >= written || !is_as_written {
                    let what = format!(
                        "received chunk {offset} of {written} (as written: {is_as_written})"
                    );
                    return wrong(what);
                }
                follower.next += 1;
            }
            StreamItem::Complete | StreamItem::Failed => {
                let expected = match item {
                    StreamItem::Complete => Finish::Finish,
                    _ => Finish::Fail,
                };
                if finish != Some(expected) || follower.next < written {
                    return wrong(format!("of {written}, received {item:?}, not {finish:?}"));
                }
            }
            StreamItem::Aborted | StreamItem::Unknown => {
                let is_so = finish == Some(Finish::Drop) && follower.next >= written;
                if began_quiet && stream.gone.is_none() && !is_so {
                    return wrong(format!(
                        "received {item:?}, although the stream's node still runs"
                    ));
                }
            }
            StreamItem::Missed => return wrong("was told that chunks are missing".into()),
            StreamItem::Unreachable => {}
        }
        match item {
            StreamItem::Chunk { .. } => {
                if let Some(waiting) = self.open.get_mut(&number) {
                    waiting.for_more = truth.at;
                }
                // A node that sends chunks of any stream is not unreachable, however full its link is.
                let hosts = |number: usize| {
                    let follower = &self.followers[number];
                    (follower.host, self.streams[follower.stream].host)
                };
                for (other, waiting) in &mut self.open {
                    if hosts(*other) == hosts(number) {
                        waiting.since = truth.at;
                    }
                }
            }
            StreamItem::Unreachable => {
                if let Some(waiting) = self.open.get_mut(&number) {
                    waiting.since = truth.at;
                }
            }
            _ => {
                self.open.remove(&number);
            }
        }
        Ok(())
    }

    /// Checks that no follower waits for something that is there.
    fn check_silence(&self, truth: &GroundTruth) -> Result<(), String> {
        for (number, waiting) in &self.open {
            let follower = &self.followers[*number];
            let stream = &self.streams[follower.stream];
            let due = stream.due(follower.next);
            if truth.hosts[follower.host].frozen {
                continue;
            }
            let Some(due) = due else { continue };
            let silent = waiting.since.max(due);
            let lacking = self.quiet.map(|since| waiting.for_more.max(due).max(since));
            let elapsed = |since: Duration| truth.at.saturating_sub(since);
            if elapsed(silent) > SILENCE_MAX || lacking.map(elapsed) > Some(LACK_MAX) {
                return Err(format!(
                    "streams: the follower of stream {} on host {} waits without news after {} chunks of {}",
                    follower.stream,
                    follower.host,
                    follower.next,
                    stream.pushed.len()
                ));
            }
        }
        Ok(())
    }

    /// Restarts the waiting times of the followers on this host, or removes them if they are gone.
    fn restart_waiting(&mut self, host: usize, at: Duration, are_gone: bool) {
        let followers = &self.followers;
        self.open.retain(|number, waiting| {
            let is_here = followers[*number].host == host;
            if is_here {
                (waiting.since, waiting.for_more) = (at, at);
            }
            !(is_here && are_gone)
        });
    }
}

impl Oracle for Streams {
    fn check_event(&mut self, event: &TraceEvent, truth: &GroundTruth) -> Result<(), String> {
        match event {
            TraceEvent::Phase { phase } => {
                self.quiet = (*phase == Phase::Quiet).then_some(truth.at)
            }
            TraceEvent::Crashed { host } | TraceEvent::Leaving { host } => {
                self.restart_waiting(*host, truth.at, true);
                let on_host = self
                    .streams
                    .iter_mut()
                    .filter(|stream| stream.host == *host);
                on_host.for_each(|stream| stream.gone = stream.gone.or(Some(truth.at)));
            }
            TraceEvent::Frozen { host, frozen } => {
                self.restart_waiting(*host, truth.at, false);
                if !frozen {
                    // Whenever a starved writer or relay runs, it may pass on an empty answer and no chunk.
                    self.open
                        .values_mut()
                        .for_each(|waiting| waiting.since = truth.at);
                }
            }
            TraceEvent::StreamBegun { host, .. } => self.streams.push(Stream {
                host: *host,
                // A writer may get its first turn when its node is already leaving.
                gone: truth.run(*host).is_none().then_some(truth.at),
                pushed: Vec::new(),
                finish: None,
            }),
            TraceEvent::StreamPushed { stream } => self.streams[*stream].pushed.push(truth.at),
            TraceEvent::StreamFinished { stream, finish } => {
                self.streams[*stream].finish = Some((truth.at, *finish));
            }
            TraceEvent::StreamFollowed { stream, host, from } => {
                let waiting = Waiting {
                    since: truth.at,
                    for_more: truth.at,
                };
                // A follower on a node that is already leaving ends with that node.
                if truth.run(*host).is_some() {
                    self.open.insert(self.followers.len(), waiting);
                }
                self.followers.push(Follower {
                    stream: *stream,
                    host: *host,
                    next: *from,
                });
            }
            TraceEvent::StreamTold { follower, told } => {
                return self.check_item(*follower, *told, truth);
            }
            _ => return self.check_silence(truth),
        }
        Ok(())
    }

    fn finish(&mut self, truth: &GroundTruth) -> Result<(), String> {
        self.check_silence(truth)
    }
}

/// The longest silence. A follower is told that a node is unreachable three seconds after the
/// node's last answer. That answer may be empty, and may have been held up for as long itself.
const SILENCE_MAX: Duration = Duration::from_millis(6_200);
/// The longest wait for a chunk in the quiet, where no answer is held up.
const LACK_MAX: Duration = Duration::from_millis(4_200);

#[cfg(test)]
mod tests {
    use super::*;

    /// Host 0 has a stream of two chunks, and host 1 a follower.
    struct Scene {
        truth: GroundTruth,
        streams: Streams,
        wrong: Option<String>,
    }

    impl Scene {
        fn new(phase: Phase) -> Self {
            let mut scene = Self {
                truth: GroundTruth::new(2),
                streams: Streams::default(),
                wrong: None,
            };
            for host in 0..2 {
                scene.record(TraceEvent::Started {
                    host,
                    incarnation: 7.into(),
                });
            }
            scene.record(TraceEvent::Phase { phase });
            scene.record(TraceEvent::StreamBegun {
                stream: 5,
                host: 0,
                id: "n0-7-1".into(),
            });
            scene.record(TraceEvent::StreamFollowed {
                stream: 0,
                host: 1,
                from: 0,
            });
            (0..2).for_each(|_| scene.record(TraceEvent::StreamPushed { stream: 0 }));
            scene
        }

        fn record(&mut self, event: TraceEvent) {
            let judged = self.streams.check_event(&event, &self.truth);
            self.wrong = self.wrong.take().or(judged.err());
            self.truth.apply(&event);
        }

        fn finish(&mut self, finish: Finish) {
            self.record(TraceEvent::StreamFinished { stream: 0, finish });
        }

        fn receive(&mut self, told: StreamItem) -> &mut Self {
            self.record(TraceEvent::StreamTold { follower: 0, told });
            self
        }

        fn chunk(&mut self, offset: u64, is_as_written: bool) -> &mut Self {
            self.receive(StreamItem::Chunk {
                offset,
                is_as_written,
            })
        }

        /// Returns whether the oracle has found nothing wrong after this much more time.
        fn holds_after(&mut self, ms: u64) -> bool {
            self.truth.at += Duration::from_millis(ms);
            self.wrong = self.wrong.take().or(self.streams.finish(&self.truth).err());
            self.wrong.is_none()
        }
    }

    #[test]
    fn duplicate_missing_or_altered_chunk_is_found() {
        let chaos = || Scene::new(Phase::Chaos);
        assert!(chaos().chunk(0, true).chunk(1, true).holds_after(0));
        assert!(!chaos().chunk(0, true).chunk(0, true).holds_after(0));
        assert!(!chaos().chunk(1, true).holds_after(0));
        assert!(!chaos().chunk(0, false).holds_after(0));
        let mut invented = chaos();
        invented.chunk(0, true).chunk(1, true).chunk(2, true);
        assert!(!invented.holds_after(0));
    }

    #[test]
    fn wrong_end_of_a_stream_is_found() {
        let ended = |finish, chunks, told| {
            let mut scene = Scene::new(Phase::Chaos);
            scene.finish(finish);
            (0..chunks).for_each(|n| {
                scene.chunk(n, true);
            });
            scene.receive(told).holds_after(60_000)
        };
        assert!(ended(Finish::Finish, 2, StreamItem::Complete));
        assert!(ended(Finish::Fail, 2, StreamItem::Failed));
        assert!(ended(Finish::Drop, 2, StreamItem::Aborted));
        assert!(
            ended(Finish::Finish, 1, StreamItem::Aborted),
            "it may be cut off"
        );
        assert!(
            !ended(Finish::Finish, 1, StreamItem::Complete),
            "one is missing"
        );
        assert!(!ended(Finish::Fail, 2, StreamItem::Complete));
        assert!(!ended(Finish::Drop, 2, StreamItem::Failed));
        let mut early = Scene::new(Phase::Chaos);
        early
            .chunk(0, true)
            .chunk(1, true)
            .receive(StreamItem::Complete);
        assert!(!early.holds_after(0));
    }

    #[test]
    fn abort_without_a_fault_is_found() {
        let mut scene = Scene::new(Phase::Quiet);
        assert!(!scene.receive(StreamItem::Aborted).holds_after(0));
        let mut scene = Scene::new(Phase::Quiet);
        scene.record(TraceEvent::Crashed { host: 0 });
        assert!(scene.receive(StreamItem::Aborted).holds_after(60_000));
    }

    #[test]
    fn silence_and_false_unreachable_reports_are_found() {
        assert!(Scene::new(Phase::Chaos).holds_after(6_000));
        assert!(!Scene::new(Phase::Chaos).holds_after(7_000));
        assert!(!Scene::new(Phase::Quiet).holds_after(5_000));
        let mut read = Scene::new(Phase::Chaos);
        assert!(read.chunk(0, true).chunk(1, true).holds_after(60_000));
        let unreachable = |phase| {
            let mut scene = Scene::new(phase);
            scene.holds_after(3_000);
            scene.receive(StreamItem::Unreachable).holds_after(3_000)
        };
        assert!(unreachable(Phase::Chaos));
        assert!(!unreachable(Phase::Quiet));
        let mut dead = Scene::new(Phase::Chaos);
        dead.chunk(0, true).chunk(1, true);
        dead.record(TraceEvent::Crashed { host: 0 });
        assert!(
            !dead.holds_after(7_000),
            "nobody reports that the node is gone"
        );
        let mut frozen = Scene::new(Phase::Chaos);
        frozen.record(TraceEvent::Frozen {
            host: 1,
            frozen: true,
        });
        assert!(frozen.holds_after(60_000));
    }
}
