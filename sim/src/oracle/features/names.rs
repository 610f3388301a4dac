use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use super::contacts::{Contacts, DECISION, SPREAD};
use crate::journal::absences::Run;
use crate::journal::name_event::NameEvent;
use crate::journal::{GroundTruth, LinkEnd, Oracle, Tally, TraceEvent};
use crate::plan::Plan;
use crate::plan::stream_event::FinderPlan;

/// The TTL of a name is the hold, but at least this.
const TTL_MIN: Duration = Duration::from_secs(5);
/// The interval at which a node renews its names, with the rounding of timers.
const RENEWAL: Duration = Duration::from_millis(1_001);

/// A name has one writer, which clients on all nodes can find and stop, and is free when that writer is gone.
///
/// `sim/README.md` lists the rules, and the faults that excuse a breach of each.
#[derive(Debug)]
pub struct Names {
    contacts: Contacts,
    ttl: Duration,
    writers: BTreeMap<u64, Writer>,
    finders: BTreeMap<u64, Finder>,
    /// When the last freeze of each host began.
    frozen_at: BTreeMap<usize, Duration>,
    /// The writers that must learn of their end in this very moment, each with the client that is the cause, and the reason.
    must_end: Vec<(Duration, u64, u64, String)>,
    tally: Tally,
}

#[derive(Debug)]
struct Writer {
    name: String,
    run: Run,
    asked: Duration,
    opened: Option<Duration>,
    id: Option<String>,
    /// When it finished, was refused or interrupted, or lost its node.
    ended: Option<Duration>,
    /// Whether its node has left at a time when all peers could hear of that.
    has_left: bool,
    /// Whether its node was frozen for so long that the TTL may have passed.
    may_expire: bool,
    /// The nodes that must know of it, each with the last step at which that was certain.
    known_by: BTreeMap<Run, u64>,
    /// The ids of the streams that its node must have known when it asked.
    elders: Vec<String>,
}

#[derive(Debug)]
struct Finder {
    plan: FinderPlan,
    run: Run,
    asked: Duration,
    is_waiting: bool,
    found: Option<String>,
}

impl Oracle for Names {
    fn check_event(&mut self, event: &TraceEvent, truth: &GroundTruth) -> Result<(), String> {
        let now = truth.at;
        self.check_ends(now)?;
        let was_calm = self.contacts.calm_from() < now;
        self.contacts.observe(event, truth);
        match *event {
            TraceEvent::Name { client, ref event } => {
                self.observe(client, event, truth)
                    .map_err(|problem| format!("names: {problem}"))?;
            }
            TraceEvent::Crashed { host } | TraceEvent::Leaving { host } => {
                for writer in self.on(truth.run(host)) {
                    writer.ended.get_or_insert(now);
                    writer.has_left = was_calm && matches!(event, TraceEvent::Leaving { .. });
                }
            }
            TraceEvent::Frozen { host, frozen: true } => _ = self.frozen_at.insert(host, now),
            TraceEvent::Frozen { host, .. }
                if self.frozen_at[&host] + self.ttl <= now + RENEWAL =>
            {
                self.on(truth.run(host))
                    .for_each(|writer| writer.may_expire = true);
            }
            _ => {}
        }
        Ok(())
    }

    /// Also checks that nothing is overdue, once all nodes have reported their links.
    fn check_links(
        &mut self,
        host: usize,
        links: &[LinkEnd],
        truth: &GroundTruth,
    ) -> Result<(), String> {
        self.check_ends(truth.at)?;
        self.contacts.observe_links(host, links, truth);
        if truth.running().any(|(other, _)| other > host) || !self.is_calm_at(truth.at) {
            return Ok(());
        }
        for writer in self.writers.values_mut().filter(|writer| writer.is_open()) {
            writer
                .known_by
                .extend(truth.running().map(|run| (run, truth.step)));
        }
        self.check_overdue(truth)
            .map_err(|problem| format!("names: {problem}"))
    }

    fn tally(&self) -> Option<&Tally> {
        Some(&self.tally)
    }
}

impl Names {
    /// Creates the oracle for the topology and the hold of a plan.
    pub fn new(plan: &Plan) -> Self {
        Self {
            contacts: Contacts::new(plan),
            ttl: Duration::from_secs_f64(plan.hold_s).max(TTL_MIN),
            writers: BTreeMap::new(),
            finders: BTreeMap::new(),
            frozen_at: BTreeMap::new(),
            must_end: Vec::new(),
            tally: Tally::default(),
        }
    }

    fn observe(
        &mut self,
        client: u64,
        event: &NameEvent,
        truth: &GroundTruth,
    ) -> Result<(), String> {
        let writer = self.writers.get(&client).map(|writer| writer.run);
        let run = writer.or(self.finders.get(&client).map(|finder| finder.run));
        match event {
            NameEvent::Opening { host, name } => {
                let writer = truth
                    .run(*host)
                    .map(|run| self.new_writer(run, name, truth.at));
                self.writers.extend(writer.map(|writer| (client, writer)));
            }
            NameEvent::Finding(plan) => {
                let finder = truth.run(plan.host).map(|run| Finder {
                    plan: plan.clone(),
                    run,
                    asked: truth.at,
                    is_waiting: true,
                    found: None,
                });
                self.finders.extend(finder.map(|finder| (client, finder)));
            }
            // A node that is leaving owes its clients nothing.
            _ if !run.is_some_and(|run| is_running(run, truth)) => {}
            NameEvent::Opened(id) => self.grant(client, id, truth),
            NameEvent::Released => self.writer(client).ended = Some(truth.at),
            NameEvent::Lost(code) => {
                // A stream can end while its node still announces it. Its writer then never has the name.
                self.must_end.retain(|(_, _, cause, _)| *cause != client);
                self.writer(client).ended = Some(truth.at);
                let writer = &self.writers[&client];
                if !self.has_cause(writer, code, truth) {
                    return Err(format!("{writer} ends as {code} without a cause"));
                }
            }
            NameEvent::Found(id) => {
                let finder = self.finders.get_mut(&client).expect("it has a run");
                finder.is_waiting = false;
                finder.found.clone_from(id);
                self.check_found(&self.finders[&client], truth)?;
            }
            NameEvent::Stopped { is_confirmed } => {
                let finder = &self.finders[&client];
                if (*is_confirmed || self.is_calm_at(finder.asked))
                    && let Some((number, _)) = self
                        .writers
                        .iter()
                        .find(|(_, writer)| writer.id == finder.found)
                {
                    self.must_end.push((
                        truth.at,
                        *number,
                        client,
                        format!("{finder} has stopped it"),
                    ));
                }
            }
        }
        Ok(())
    }

    fn new_writer(&self, run: Run, name: &str, now: Duration) -> Writer {
        let elders = self
            .of(name)
            .filter(|rival| rival.known_by.contains_key(&run));
        Writer {
            name: name.into(),
            run,
            asked: now,
            opened: None,
            id: None,
            ended: None,
            has_left: false,
            may_expire: false,
            known_by: BTreeMap::new(),
            elders: elders.filter_map(|elder| elder.id.clone()).collect(),
        }
    }

    fn grant(&mut self, client: u64, id: &str, truth: &GroundTruth) {
        let now = truth.at;
        let writer = &self.writers[&client];
        self.tally.add("name granted");
        let last = self.newest(&writer.name);
        if last.is_some_and(|last| !is_running(last.run, truth)) {
            self.tally.add("name granted after the end of its node");
        }
        for (number, rival) in &self.writers {
            if rival.name == writer.name && rival.is_protected_on(writer.run, truth) {
                self.must_end
                    .push((now, *number, client, format!("{writer} has got the name")));
            }
        }
        let connected = truth.running().filter(|run| {
            self.contacts
                .were_connected(writer.run, *run, writer.asked..now)
        });
        let known_by = connected.map(|run| (run, truth.step)).collect();
        let writer = self.writer(client);
        writer.opened = Some(now);
        writer.id = Some(id.into());
        writer.known_by = known_by;
    }

    fn check_ends(&mut self, now: Duration) -> Result<(), String> {
        while let Some((_, number, _, reason)) = self.must_end.pop_if(|(at, ..)| *at < now) {
            let writer = &self.writers[&number];
            if writer.is_open() {
                return Err(format!("names: {writer} goes on, although {reason}"));
            }
        }
        Ok(())
    }

    /// Returns whether a writer may be refused or interrupted with this code.
    fn has_cause(&self, writer: &Writer, code: &str, truth: &GroundTruth) -> bool {
        match code {
            "expired" => writer.may_expire,
            "stopped" => {
                self.tally.add("stream stopped");
                self.finders.values().any(|finder| {
                    finder.plan.stops
                        && finder.plan.name == writer.name
                        && (writer.id.is_none() || finder.found == writer.id || finder.is_waiting)
                })
            }
            "superseded" => {
                self.tally.add("name superseded");
                self.rivals(writer).any(|rival| {
                    rival.ended.is_none_or(|at| at >= writer.asked)
                        && writer
                            .id
                            .as_ref()
                            .is_none_or(|id| !rival.elders.contains(id))
                })
            }
            "taken" if writer.opened.is_none() => {
                if self.rivals(writer).any(|rival| {
                    rival.is_protected_on(writer.run, truth)
                        && truth.absences.present(writer.run, rival.run).is_some()
                }) {
                    self.tally.add("name protected in an outage");
                }
                self.rivals(writer).any(|rival| rival.ended.is_none())
                    || self.rivals(writer).next().is_some()
                        && writer.asked < self.free_from(writer, truth) + SPREAD
            }
            _ => false,
        }
    }

    /// Returns the time from which no fault and no earlier writer has kept the name from this writer.
    fn free_from(&self, writer: &Writer, truth: &GroundTruth) -> Duration {
        let ends = self.rivals(writer).filter_map(|rival| {
            if rival.is_open() {
                return Some(truth.at);
            }
            let ended = rival.ended?;
            let has_left = rival.has_left && self.contacts.sound_from < ended;
            let is_held = !has_left && truth.run(rival.run.0).is_none();
            let down = self.contacts.last_down.get(&rival.run).filter(|_| is_held);
            Some(down.map_or(ended, |down| ended.max(*down + self.ttl)))
        });
        let ready = self.contacts.last_start + self.contacts.search_time(truth);
        ends.fold(ready.max(self.contacts.calm_from()), Duration::max)
    }

    fn check_found(&self, finder: &Finder, truth: &GroundTruth) -> Result<(), String> {
        let name = &finder.plan.name;
        let waited = truth.at - finder.asked;
        if finder.found.is_none() && waited < Duration::from_millis(finder.plan.wait_ms) {
            return Err(format!("{finder} gives up after {waited:?}"));
        }
        if finder.found.is_some() && finder.plan.wait_ms > 0 && waited > SPREAD {
            self.tally.add("name found after a wait");
        }
        // A stream can be found before its writer has the id.
        let is_new =
            finder.found.is_some() && self.of(name).all(|writer| writer.id != finder.found);
        if is_new && self.of(name).any(|writer| writer.id.is_none()) {
            return Ok(());
        }
        // Without a wait, the node asks whether the stream has ended, and a newer one may begin meanwhile.
        if finder.plan.wait_ms == 0
            && self
                .of(name)
                .any(|writer| writer.opened > Some(finder.asked))
        {
            return Ok(());
        }
        let open = self.of(name).find(|writer| writer.is_open());
        let owed = open.or(self
            .newest(name)
            .filter(|writer| self.is_calm_at(writer.asked)));
        if let Some(writer) = owed.filter(|_| self.is_calm_at(finder.asked)) {
            self.tally.add("name owed to a finder");
            if finder.found != writer.id {
                return Err(format!(
                    "{finder} gets {:?}, not {:?}",
                    finder.found, writer.id
                ));
            }
        }
        Ok(())
    }

    fn check_overdue(&self, truth: &GroundTruth) -> Result<(), String> {
        let is_overdue = |since: Duration| since + DECISION < truth.at;
        for writer in self
            .writers
            .values()
            .filter(|writer| writer.ended.is_none())
        {
            let Some(opened) = writer.opened else {
                if is_overdue(self.free_from(writer, truth).max(writer.asked)) {
                    return Err(format!("{writer} waits for a name that is free"));
                }
                continue;
            };
            if let Some(rival) = self.rivals(writer).find(|rival| rival.is_open()) {
                return Err(format!("both {writer} and {rival} remain"));
            }
            if let Some(finder) = self.finders.values().find(|finder| {
                finder.is_waiting
                    && finder.plan.name == writer.name
                    && is_running(finder.run, truth)
                    && is_overdue(finder.asked.max(opened))
            }) {
                return Err(format!("{finder} overlooks {writer}"));
            }
        }
        Ok(())
    }

    /// Returns whether the cluster had settled by this time, and has been calm since.
    fn is_calm_at(&self, time: Duration) -> bool {
        self.contacts.calm_from() + DECISION < time
    }

    fn writer(&mut self, client: u64) -> &mut Writer {
        self.writers.get_mut(&client).expect("a writer asks first")
    }

    fn on(&mut self, run: Option<Run>) -> impl Iterator<Item = &mut Writer> {
        self.writers
            .values_mut()
            .filter(move |writer| Some(writer.run) == run)
    }

    fn of<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a Writer> {
        self.writers
            .values()
            .filter(move |writer| writer.name == name)
    }

    fn newest(&self, name: &str) -> Option<&Writer> {
        let granted = self.of(name).filter(|writer| writer.opened.is_some());
        granted.max_by_key(|writer| writer.opened)
    }

    fn rivals(&self, writer: &Writer) -> impl Iterator<Item = &Writer> {
        self.of(&writer.name)
            .filter(move |other| !std::ptr::eq(*other, writer))
    }
}

impl Writer {
    fn is_open(&self) -> bool {
        self.opened.is_some() && self.ended.is_none()
    }

    /// Returns whether this node must give the name to nobody else.
    fn is_protected_on(&self, run: Run, truth: &GroundTruth) -> bool {
        let is_held = |step: &u64| {
            truth
                .absences
                .run_out_after(run, self.run, *step, truth.at)
                .is_none()
        };
        self.is_open() && self.known_by.get(&run).is_some_and(is_held)
    }
}

impl fmt::Display for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the writer of {} on host {}", self.name, self.run.0)
    }
}

impl fmt::Display for Finder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the finder of {} on host {}", self.plan.name, self.run.0)
    }
}

fn is_running(run: Run, truth: &GroundTruth) -> bool {
    truth.run(run.0) == Some(run)
}
