//! Checks the expectations of a scenario.

use tidings::{Metadata, Node, Scope};

use crate::clients::agent::Agent;
use crate::plan;
use crate::plan::event::{DropReason, PlanEvent};
use crate::simulation::Simulation;

impl Simulation {
    /// Checks an event if it is an expectation, and accepts any other.
    pub(crate) fn check_expectation(&self, event: &PlanEvent) -> Result<(), String> {
        let node = |host: usize| self.hosts[host].instance().map(|instance| &instance.node);
        let each = |on: &[usize], what: &str, expected: usize, seen: &dyn Fn(&Node) -> usize| {
            on.iter().try_for_each(|host| match node(*host).map(seen) {
                Some(seen) if seen != expected => {
                    Err(format!("host {host} shows {seen} {what}, not {expected}"))
                }
                Some(_) => Ok(()),
                None => Err(format!("host {host} runs no node")),
            })
        };
        let truth_of = |host: usize, agent: usize| {
            let run = self.hosts[host].instance();
            let session = run
                .and_then(|instance| instance.agents.get(&agent))
                .map(Agent::session);
            session.ok_or(format!("there is no agent {agent} on host {host}"))
        };
        match event {
            PlanEvent::ExpectMembers {
                on,
                scope,
                topic,
                members,
                saying,
            } => {
                let pattern = plan::pattern(topic);
                let what = match saying {
                    Some(saying) => format!("members of {topic} in {scope} with metadata {saying}"),
                    None => format!("members of {topic} in {scope}"),
                };
                let saying = saying.as_deref().map(plan::metadata);
                let seen = |node: &Node| {
                    let members = node.members(scope, &pattern).into_iter();
                    let is_one = |said: &Metadata| saying.as_ref().is_none_or(|expected| expected == said);
                    members.filter(|member| is_one(&member.metadata)).count()
                };
                each(on, &what, *members, &seen)
            }
            PlanEvent::ExpectTold {
                on,
                topic,
                description,
            } => {
                let of = plan::topic(topic);
                let told = |node: &Node| {
                    let record = node.topic_info(&Scope::default(), &of);
                    let told = record.and_then(|record| record.info.description.clone());
                    usize::from(told.unwrap_or_default() == *description)
                };
                each(
                    on,
                    &format!("descriptions {description:?} of {topic}"),
                    1,
                    &told,
                )
            }
            PlanEvent::ExpectTopics { on, topics } => {
                each(on, "topics", *topics, &|node| node.topics().len())
            }
            PlanEvent::ExpectNodes { on, nodes } => {
                let live = |node: &Node| node.nodes().iter().filter(|seen| seen.live).count();
                each(on, "live nodes", *nodes, &live)
            }
            PlanEvent::ExpectReceived {
                host,
                agent,
                messages,
            } => {
                let session = truth_of(*host, *agent)?;
                let received = self
                    .env
                    .journal
                    .truth(|truth| truth.sessions[session].received);
                if received == *messages {
                    return Ok(());
                }
                Err(format!(
                    "agent {agent} of host {host} received {received} messages, not {messages}"
                ))
            }
            PlanEvent::ExpectOutcomes {
                host,
                agent,
                outcome,
                times,
            } => {
                let session = truth_of(*host, *agent)?;
                let counted = self.env.journal.truth(|truth| {
                    let outcomes = truth.outcomes.get(&(session, *outcome));
                    outcomes.copied().unwrap_or_default()
                });
                if counted == *times {
                    return Ok(());
                }
                Err(format!(
                    "{counted} assured messages of agent {agent} of host {host} ended as {outcome}, \
                     not {times}"
                ))
            }
            PlanEvent::ExpectMissed { host, agent, any } => {
                let session = truth_of(*host, *agent)?;
                let missed = self
                    .env
                    .journal
                    .truth(|truth| truth.sessions[session].missed);
                if (missed > 0) == *any {
                    return Ok(());
                }
                Err(format!(
                    "agent {agent} of host {host} missed {missed} messages"
                ))
            }
            PlanEvent::ExpectEverywhere { host, agent, times } => {
                let session = truth_of(*host, *agent)?;
                let was = self
                    .env
                    .journal
                    .truth(|truth| truth.sessions[session].passed_barriers);
                if was == *times {
                    return Ok(());
                }
                Err(format!(
                    "agent {agent} of host {host} passed {was} barriers, not {times}"
                ))
            }
            PlanEvent::ExpectReplies {
                topic,
                ending,
                times,
            } => {
                let of = (plan::topic(topic), *ending);
                let ended = self.env.journal.truth(|truth| {
                    let ended = truth.request_results.get(&of);
                    ended.copied().unwrap_or_default()
                });
                if ended == *times {
                    return Ok(());
                }
                Err(format!(
                    "{ended} questions on {topic} ended as {ending:?}, not {times}"
                ))
            }
            PlanEvent::ExpectRequests {
                on,
                topic,
                at_least,
                at_most,
            } => on.iter().try_for_each(|host| {
                let by = (plan::topic(topic), *host);
                let received = self.env.journal.truth(|truth| {
                    let received = truth.received_requests.get(&by);
                    received.copied().unwrap_or_default()
                });
                if (*at_least..=*at_most).contains(&received) {
                    return Ok(());
                }
                Err(format!(
                    "host {host} received {received} requests on {topic}, not {at_least} to {at_most}"
                ))
            }),
            PlanEvent::ExpectDropped { host, reason, at_least, at_most } => {
                let transport = node(*host).and_then(|node| node.stats().transport);
                let transport = transport.ok_or(format!("host {host} runs no node"))?;
                let dropped = match reason {
                    DropReason::OutboundFull => transport.dropped_outbound_full,
                    DropReason::Congested => transport.dropped_congested,
                    DropReason::PeerForgotten => transport.dropped_peer_forgotten,
                };
                if (*at_least..=at_most.unwrap_or(u64::MAX)).contains(&dropped) {
                    return Ok(());
                }
                Err(format!("host {host} counts {dropped} frames as dropped for {reason:?}"))
            }
            PlanEvent::ExpectAttempts { begun, finished, stopped } => self.env.journal.truth(|truth| {
                let jobs = &truth.jobs;
                if (jobs.begun, jobs.finished, jobs.stopped) == (*begun, *finished, *stopped) {
                    return Ok(());
                }
                Err(format!(
                    "{} attempts have begun, {} finished and {} were stopped, not {begun}, {finished} and {stopped}",
                    jobs.begun, jobs.finished, jobs.stopped
                ))
            }),
            PlanEvent::ExpectJobs { host, .. } if self.hosts[*host].active().is_none() => {
                Err(format!("host {host} cannot list jobs"))
            }
            PlanEvent::ExpectSituation { situation, times } => {
                let mut tallies = self.env.journal.tallies().into_iter();
                let tally = tallies.find(|(name, _)| name == situation);
                match tally.map_or(0, |(_, count)| count) {
                    count if count == *times => Ok(()),
                    count => Err(format!("{situation:?} occurred {count} times, not {times}")),
                }
            }
            PlanEvent::ExpectTicks { at_least, at_most } => {
                let ticks: u64 = self.env.journal.truth(|truth| truth.jobs.ticks.values().sum());
                if (*at_least..=*at_most).contains(&ticks) {
                    return Ok(());
                }
                Err(format!("schedules have run {ticks} times, not {at_least} to {at_most}"))
            }
            PlanEvent::ExpectGap { on, from, to, any } => on.iter().try_for_each(|host| {
                let gap = (*host, *from, *to);
                if self.env.journal.truth(|truth| truth.gaps.contains(&gap)) == *any {
                    return Ok(());
                }
                let reported = if *any { "no gap" } else { "a gap" };
                Err(format!("host {host} has reported {reported} from host {from} to host {to}"))
            }),
            _ => Ok(()),
        }
    }
}
