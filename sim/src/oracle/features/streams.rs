use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::journal::absences::Run;
use crate::journal::name_event::NameEvent;
use crate::journal::{GroundTruth, LinkEnd, Oracle, Phase, StreamItem, Tally, TraceEvent};

/// A follower receives each chunk of a stream once and in order, and then the stream's end, also across
/// outages within the hold and across drains.
///
/// `sim/README.md` lists the rules, and the faults that excuse a breach of each.
#[derive(Debug, Default)]
pub struct Streams {
    streams: Vec<Stream>,
    followers: Vec<Follower>,
    /// The last node of each host, which may be leaving.
    last_runs: BTreeMap<usize, Run>,
    /// The last node that each node has shown on another host, and when it first did.
    shown: BTreeMap<(Run, usize), (Run, Duration)>,
    /// When nodes began to drain their streams.
    draining: BTreeMap<Run, Duration>,
    last_find: Duration,
    /// The ends that followers have just received. They are judged a moment later, because a
    /// follower may hear of an end before the writer or the node's watch has recorded its cause.
    unjudged: Vec<(Duration, usize, StreamItem)>,
    /// The time since when nothing goes wrong, in the quiet phase.
    quiet: Option<Duration>,
    tally: Tally,
}

#[derive(Debug)]
struct Stream {
    run: Run,
    /// The time when its node ended.
    gone: Option<Duration>,
    /// The time when each chunk was pushed.
    pushed: Vec<Duration>,
    end: Option<(Duration, StreamItem)>,
    /// Whether it waits for a reader, and none has begun.
    is_unread: bool,
}

#[derive(Debug)]
struct Follower {
    stream: usize,
    run: Run,
    began: Duration,
    next: u64,
    /// The step at which it last received a chunk, or began.
    step: u64,
    /// Whether it has received a chunk, so that the stream's node knows of it.
    is_known: bool,
    /// When it last received anything, or had a reason to wait.
    silent_since: Duration,
    /// The same, without reports that the node is unreachable.
    lacking_since: Duration,
    ended: Option<Duration>,
    had_outage: bool,
    /// Whether the stream's node has reported that this follower no longer needs it.
    is_drained: bool,
}

impl Stream {
    /// Returns since when there is something to report
    /// to a follower that has received this many chunks.
    fn due(&self, next: u64) -> Option<Duration> {
        let next = usize::try_from(next).unwrap_or(usize::MAX);
        let chunk = self.pushed.get(next).copied();
        chunk.or(self.end.map(|(at, _)| at)).or(self.gone)
    }
}

impl Follower {
    fn is_open(&self, truth: &GroundTruth) -> bool {
        self.ended.is_none() && truth.run(self.run.0) == Some(self.run)
    }

    fn restart_waiting(&mut self, now: Duration) {
        self.silent_since = now;
        self.lacking_since = now;
    }
}

impl fmt::Display for Follower {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the follower of stream {} on host {} at offset {}",
            self.stream, self.run.0, self.next
        )
    }
}

impl Streams {
    fn check_item(
        &mut self,
        number: usize,
        item: StreamItem,
        truth: &GroundTruth,
    ) -> Result<(), String> {
        let now = truth.at;
        let follower = &mut self.followers[number];
        let stream = &self.streams[follower.stream];
        match item {
            StreamItem::Chunk {
                offset,
                is_as_written,
            } => {
                let written = stream.pushed.len() as u64;
                if offset != follower.next || offset >= written || !is_as_written {
                    return Err(format!(
                        "streams: {follower} received {item:?} of {written}"
                    ));
                }
                follower.next += 1;
                follower.step = truth.step;
                follower.is_known = true;
                follower.lacking_since = now;
                // A node that sends chunks of any stream is not unreachable, however full its link is.
                let pair = (follower.run, stream.run);
                for other in &mut self.followers {
                    if (other.run, self.streams[other.stream].run) == pair {
                        other.silent_since = now;
                    }
                }
            }
            StreamItem::Missed => return Err(format!("streams: {follower} misses chunks")),
            StreamItem::Unreachable => {
                follower.silent_since = now;
                let held = truth.absences.held(follower.run, stream.run, now);
                if follower.is_open(truth) && held.is_some_and(|absence| absence.since < now) {
                    return Err(format!("streams: {follower} gets an error within the hold"));
                }
            }
            _ if follower.is_open(truth) => {
                follower.ended = Some(now);
                self.unjudged.push((now, number, item));
            }
            _ => {}
        }
        Ok(())
    }

    fn check_end(
        &self,
        follower: &Follower,
        item: StreamItem,
        at: Duration,
        truth: &GroundTruth,
    ) -> Result<(), String> {
        let stream = &self.streams[follower.stream];
        let written = stream.pushed.len() as u64;
        let end = stream.end.map(|(_, end)| end);
        if end == Some(item) && follower.next >= written {
            self.tally.add("stream followed to its end");
            if follower.had_outage {
                self.tally.add("stream followed through an outage");
            }
            let drains = |run| self.draining.contains_key(run);
            if drains(&stream.run) || drains(&follower.run) {
                self.tally.add("stream followed through a drain");
            }
            return Ok(());
        }
        if !matches!(item, StreamItem::Aborted | StreamItem::Unknown) {
            return Err(format!(
                "streams: {follower} of {written} received {item:?}, not {end:?}"
            ));
        }
        self.tally.add("stream aborted");
        let shown = self.shown.get(&(follower.run, stream.run.0));
        let has_met = follower.run == stream.run
            || shown.is_some_and(|(run, since)| *run == stream.run && *since < at);
        let run_out = truth
            .absences
            .run_out_after(follower.run, stream.run, follower.step, at);
        if follower.is_drained {
            Err(format!(
                "streams: {follower} of {written} is cut off by a drain"
            ))
        } else if stream.gone.is_none() && has_met && run_out.is_none() {
            Err(format!(
                "streams: {follower} received {item:?}, although no hold has expired"
            ))
        } else {
            Ok(())
        }
    }

    /// Checks that no follower waits for something that is there.
    fn check_silence(&mut self, truth: &GroundTruth) -> Result<(), String> {
        for follower in self
            .followers
            .iter_mut()
            .filter(|follower| follower.is_open(truth))
        {
            let stream = &self.streams[follower.stream];
            let shown = self.shown.get(&(follower.run, stream.run.0));
            let is_held = shown.is_some_and(|(run, _)| *run == stream.run)
                && truth
                    .absences
                    .may_be_held(follower.run, stream.run, truth.at);
            if is_held || truth.hosts[follower.run.0].frozen {
                follower.restart_waiting(truth.at);
            }
            follower.had_outage |= stream.gone.is_none()
                && (is_held || truth.absences.present(stream.run, follower.run).is_some());
            let Some(due) = stream.due(follower.next) else {
                continue;
            };
            let elapsed = |since: Duration| truth.at.saturating_sub(since.max(due));
            let lacking = self.quiet.map(|since| follower.lacking_since.max(since));
            // A follower waits as long for a live node that is silent as for one that is down. It does
            // so twice if an empty answer arrives at the end of the first wait.
            let patience = match truth.absences.present(follower.run, stream.run) {
                Some(_) => SILENCE_MAX,
                None => SILENCE_MAX + 2 * truth.absences.hold,
            };
            if elapsed(follower.silent_since) > patience || lacking.map(elapsed) > Some(LACK_MAX) {
                let written = stream.pushed.len();
                return Err(format!(
                    "streams: {follower} of {written} waits without news"
                ));
            }
        }
        Ok(())
    }

    /// Checks that a drain leaves no local client behind, and marks the remote followers that must get the rest.
    fn check_drained(&mut self, run: Run, truth: &GroundTruth) -> Result<(), String> {
        let is_needed =
            |stream: &Stream| stream.run == run && (stream.end.is_none() || stream.is_unread);
        if let Some(number) = self.streams.iter().position(is_needed) {
            return Err(format!(
                "streams: a drain does not wait for stream {number}"
            ));
        }
        for follower in self
            .followers
            .iter_mut()
            .filter(|follower| follower.is_open(truth))
        {
            if follower.run == run && follower.began < truth.at {
                return Err(format!("streams: a drain does not wait for {follower}"));
            }
            let has_run_out = |on, peer| {
                truth
                    .absences
                    .run_out_after(on, peer, 0, truth.at)
                    .is_some()
            };
            follower.is_drained |= self.streams[follower.stream].run == run
                && follower.is_known
                && !has_run_out(run, follower.run)
                && !has_run_out(follower.run, run);
        }
        Ok(())
    }

    /// Checks that a drain ends once all its writers and followers have.
    fn check_draining(&self, run: Run, truth: &GroundTruth) -> Result<(), String> {
        let is_over = |end: Option<Duration>| end.is_some_and(|at| at + DRAIN_MAX < truth.at);
        let mut streams = self.streams.iter().filter(|stream| stream.run == run);
        let mut followers = self
            .followers
            .iter()
            .filter(|follower| follower.run == run || self.streams[follower.stream].run == run);
        // Otherwise the node may not have heard that a follower is done.
        let is_undisturbed = |follower: &Follower| {
            truth.run(follower.run.0) == Some(follower.run) && !truth.was_lossy
        };
        if is_over(
            self.draining
                .get(&run)
                .map(|since| self.last_find.max(*since)),
        ) && truth.hosts.iter().all(|host| !host.was_frozen)
            && streams.all(|stream| !stream.is_unread && is_over(stream.end.map(|(at, _)| at)))
            && followers.all(|follower| is_over(follower.ended) && is_undisturbed(follower))
        {
            return Err(format!(
                "streams: the drain of host {} waits for nothing",
                run.0
            ));
        }
        Ok(())
    }

    fn judge_ends(&mut self, before: Duration, truth: &GroundTruth) -> Result<(), String> {
        while let Some((at, number, item)) = self.unjudged.pop_if(|(at, ..)| *at < before) {
            self.check_end(&self.followers[number], item, at, truth)?;
        }
        Ok(())
    }
}

impl Oracle for Streams {
    fn check_event(&mut self, event: &TraceEvent, truth: &GroundTruth) -> Result<(), String> {
        let now = truth.at;
        self.judge_ends(now, truth)?;
        match *event {
            TraceEvent::Phase { phase } => self.quiet = (phase == Phase::Quiet).then_some(now),
            TraceEvent::Started { host, incarnation } => {
                self.last_runs.insert(host, (host, incarnation));
            }
            TraceEvent::NodeUp {
                on,
                host,
                incarnation,
            } => {
                let new = ((host, incarnation), now);
                let shown = self.shown.entry((self.last_runs[&on], host)).or_insert(new);
                if shown.0 != new.0 {
                    *shown = new;
                }
            }
            TraceEvent::Crashed { host } | TraceEvent::Leaving { host } => {
                for stream in self
                    .streams
                    .iter_mut()
                    .filter(|stream| stream.run.0 == host)
                {
                    stream.gone.get_or_insert(now);
                }
            }
            TraceEvent::Frozen { frozen: false, .. } => {
                // Whenever a starved writer or relay runs, it may pass on an empty answer and no chunk.
                for follower in &mut self.followers {
                    follower.silent_since = now;
                }
            }
            TraceEvent::StreamBegun { host, is_file, .. } => self.streams.push(Stream {
                run: self.last_runs[&host],
                // A writer may get its first turn when its node is already leaving.
                gone: truth.run(host).is_none().then_some(now),
                pushed: Vec::new(),
                end: None,
                is_unread: is_file,
            }),
            TraceEvent::StreamPushed { stream } => self.streams[stream].pushed.push(now),
            TraceEvent::StreamFinished { stream, end } => {
                self.streams[stream].end = Some((now, end))
            }
            TraceEvent::StreamFollowed { stream, host, from } => {
                self.streams[stream].is_unread = false;
                self.followers.push(Follower {
                    stream,
                    run: self.last_runs[&host],
                    began: now,
                    next: from,
                    step: truth.step,
                    is_known: false,
                    silent_since: now,
                    lacking_since: now,
                    ended: None,
                    had_outage: false,
                    is_drained: false,
                });
            }
            TraceEvent::StreamTold { follower, told } => self.check_item(follower, told, truth)?,
            TraceEvent::DrainingStreams { host } => {
                self.draining.insert(self.last_runs[&host], now);
            }
            // A client that has found a name is expected to come back and read.
            TraceEvent::Name {
                event: NameEvent::Finding(_) | NameEvent::Found(_),
                ..
            } => self.last_find = now,
            TraceEvent::DrainedStreams { host } => {
                if let Some(run) = truth.run(host) {
                    self.check_drained(run, truth)?;
                }
            }
            TraceEvent::NodeDown { .. } | TraceEvent::View { .. } => self.check_silence(truth)?,
            _ => {}
        }
        Ok(())
    }

    /// Checks that nothing is overdue.
    fn check_links(
        &mut self,
        host: usize,
        _: &[LinkEnd],
        truth: &GroundTruth,
    ) -> Result<(), String> {
        self.judge_ends(truth.at, truth)?;
        self.check_draining(self.last_runs[&host], truth)?;
        self.check_silence(truth)
    }

    fn finish(&mut self, truth: &GroundTruth) -> Result<(), String> {
        self.judge_ends(Duration::MAX, truth)?;
        self.check_silence(truth)
    }

    fn tally(&self) -> Option<&Tally> {
        Some(&self.tally)
    }
}

/// The longest time that a drain goes on without clients. It waits 4 s for a reader that may come back.
const DRAIN_MAX: Duration = Duration::from_secs(6);
/// The longest silence, besides the hold. A follower waits for three seconds after a node's last
/// answer. That answer may be empty, and may have been held up for as long itself.
const SILENCE_MAX: Duration = Duration::from_millis(6_200);
/// The longest wait for a chunk in the quiet, where no answer is held up.
const LACK_MAX: Duration = Duration::from_millis(4_200);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::absences::Absences;
    use crate::oracle::scene::HOLD;

    /// Host 0 has a stream of two chunks, and host 1 a follower.
    struct Scene {
        truth: GroundTruth,
        streams: Streams,
        wrong: Option<String>,
    }

    impl Scene {
        fn new(phase: Phase) -> Self {
            let mut scene = Self {
                truth: GroundTruth {
                    absences: Absences::new(HOLD),
                    ..GroundTruth::new(2)
                },
                streams: Streams::default(),
                wrong: None,
            };
            for host in 0..2 {
                scene.record(TraceEvent::Started {
                    host,
                    incarnation: 7.into(),
                });
            }
            scene.record(TraceEvent::NodeUp {
                on: 1,
                host: 0,
                incarnation: 7.into(),
            });
            scene.truth.at += Duration::from_secs(1);
            scene.record(TraceEvent::Phase { phase });
            scene.record(TraceEvent::StreamBegun {
                stream: 5,
                host: 0,
                id: "n0-7-1".into(),
                is_file: false,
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

        fn finish(&mut self, end: StreamItem) {
            self.record(TraceEvent::StreamFinished { stream: 0, end });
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
        assert!(ended(StreamItem::Complete, 2, StreamItem::Complete));
        assert!(ended(StreamItem::Failed, 2, StreamItem::Failed));
        assert!(ended(StreamItem::Aborted, 2, StreamItem::Aborted));
        assert!(
            !ended(StreamItem::Complete, 1, StreamItem::Complete),
            "one is missing"
        );
        assert!(!ended(StreamItem::Failed, 2, StreamItem::Complete));
        assert!(!ended(StreamItem::Aborted, 2, StreamItem::Failed));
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
    fn abort_within_the_hold_is_found() {
        let aborted_after = |ms| {
            let mut scene = Scene::new(Phase::Chaos);
            scene.record(TraceEvent::NodeDown {
                on: 1,
                host: 0,
                incarnation: 7.into(),
                members: Vec::new(),
            });
            assert!(scene.holds_after(ms));
            scene.receive(StreamItem::Aborted).holds_after(0)
        };
        assert!(!aborted_after(9_000));
        assert!(aborted_after(10_000));
    }

    #[test]
    fn drain_that_cuts_off_a_writer_or_a_follower_is_found() {
        let mut writing = Scene::new(Phase::Chaos);
        writing.record(TraceEvent::DrainedStreams { host: 0 });
        assert!(!writing.holds_after(0));
        let mut reading = Scene::new(Phase::Chaos);
        reading.chunk(0, true).finish(StreamItem::Complete);
        reading.record(TraceEvent::DrainedStreams { host: 0 });
        reading.record(TraceEvent::Leaving { host: 0 });
        assert!(reading.holds_after(0));
        assert!(!reading.receive(StreamItem::Aborted).holds_after(0));
    }

    #[test]
    fn silence_and_false_unreachable_reports_are_found() {
        assert!(Scene::new(Phase::Chaos).holds_after(26_000));
        assert!(!Scene::new(Phase::Chaos).holds_after(27_000));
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
            !dead.holds_after(27_000),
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
