//! Applies the events of a plan.

use std::time::Duration;

use tidings::assured::{AssuredOptions, WaitFor};
use tidings::errors::{BroadcastError, PresenceError, SubscribeError};
use tidings::topics::TopicInfo;
use tidings::{Scope, Topic};

use crate::clients::agent::Agent;
use crate::host::NodeInstance;
use crate::journal::TraceEvent;
use crate::journal::job_event::JobEvent;
use crate::plan;
use crate::plan::event::PlanEvent;
use crate::simulation::Simulation;

impl Simulation {
    /// Applies an event. Records a violation if it is an expectation that does not hold.
    pub(crate) async fn apply(&mut self, event: &PlanEvent) -> anyhow::Result<()> {
        self.count_before_event(event);
        if event.is_fault() {
            // Record the traffic first, because a node that dies takes its counters with it.
            self.check_links();
            if matches!(event, PlanEvent::Drain { .. }) {
                // Draining takes time, and the first host affects the others before the last is done.
                self.record_fault(event)?;
            }
            self.apply_fault(event).await?;
            if event.is_of_network() {
                self.record_paths();
            }
            return self.record_fault(event);
        }
        // No simulated time passes between events of the same
        // moment. So other nodes see their effects only later.
        self.apply_to_agent(event);
        if let Err(wrong) = self.check_expectation(event) {
            self.env
                .journal
                .record_violation(format!("expectation: {wrong}"));
        }
        Ok(())
    }

    pub(super) fn record_fault(&self, event: &PlanEvent) -> anyhow::Result<()> {
        let is_unsound =
            matches!(event, PlanEvent::Path { conditions, .. } if !conditions.is_sound());
        let event = toml::to_string(event)?.trim_end().replace('\n', ", ");
        let cut = self.env.network.is_cut();
        // The fault may hit a relay, and so cut the paths that lead through it.
        let lossy = cut || is_unsound || !self.env.plan.topology.is_whole();
        self.env
            .journal
            .record(TraceEvent::Fault { event, cut, lossy });
        Ok(())
    }

    async fn apply_fault(&mut self, event: &PlanEvent) -> anyhow::Result<()> {
        let Self { env, hosts, .. } = self;
        match event {
            PlanEvent::Split { groups } => env.network.split(groups),
            PlanEvent::Isolate { host } => env.network.isolate(*host),
            PlanEvent::BlockUdp { host } => env.network.block_udp(*host),
            PlanEvent::Rejoin { host } => env.network.rejoin(*host),
            PlanEvent::OneWay { from, to } => env.network.cut_one_way(*from, *to),
            PlanEvent::Heal => env.network.heal(),
            PlanEvent::Path {
                from,
                to,
                conditions,
            } => {
                env.network.set(*from, *to, conditions);
                self.record_for_jobs(JobEvent::PathsChanged);
            }
            PlanEvent::CrashInCommit { host, operations } => {
                self.crash_in_commit(*host, *operations).await;
            }
            PlanEvent::Crash { host } => hosts[*host].crash(env),
            PlanEvent::Leave { host } => hosts[*host].leave(env),
            PlanEvent::Drain {
                hosts,
                then,
                only_leaves,
            } => self.drain(hosts, *then, *only_leaves).await?,
            PlanEvent::DrainStreams { host } => self.drain_streams(*host),
            PlanEvent::Freeze { host } => hosts[*host].freeze(env, true),
            PlanEvent::Starve { host, pause_ms } => {
                hosts[*host].starve(env, *pause_ms, &mut self.random)
            }
            PlanEvent::Thaw { host } => hosts[*host].freeze(env, false),
            PlanEvent::Start { host } => self.start(*host).await?,
            _ => {}
        }
        Ok(())
    }

    /// Performs the action of an agent. An agent on a frozen host does nothing.
    fn apply_to_agent(&mut self, event: &PlanEvent) {
        match event {
            PlanEvent::Subscribe {
                host,
                agent,
                pattern,
                times,
            } => {
                let pattern = plan::pattern(pattern);
                let Some(agent) = self.agent(*host, *agent) else {
                    return;
                };
                for _ in 0..*times {
                    let subscribed = agent.subscribe(&pattern);
                    if let Err(error) = subscribed
                        && !matches!(error, SubscribeError::Ended)
                    {
                        let text = format!("host {host} refuses a member: {error}");
                        return self.env.journal.record_violation(text);
                    }
                }
            }
            PlanEvent::Update {
                host,
                agent,
                pattern,
                metadata,
            } => {
                let (pattern, metadata) = (plan::pattern(pattern), plan::metadata(metadata));
                let Some(agent) = self.agent(*host, *agent) else {
                    return;
                };
                let updated = agent.update(&pattern, &metadata);
                // An agent without such a membership has no metadata to update.
                if let Err(error) = updated
                    && !matches!(error, PresenceError::Ended | PresenceError::NotSubscribed)
                {
                    let text = format!("host {host} refuses an update: {error}");
                    self.env.journal.record_violation(text);
                }
            }
            PlanEvent::Unsubscribe {
                host,
                agent,
                pattern,
                times,
            } => {
                let pattern = plan::pattern(pattern);
                let Some(agent) = self.agent(*host, *agent) else {
                    return;
                };
                (0..*times).for_each(|_| agent.unsubscribe(&pattern));
            }
            PlanEvent::Everywhere {
                host,
                agent,
                within_s,
            } => {
                let limit = Duration::from_secs_f64(*within_s);
                let Some(waiting) = self
                    .agent(*host, *agent)
                    .map(|agent| agent.wait_for_subscriptions(limit))
                else {
                    return;
                };
                if let Some(instance) = self.hosts[*host].instance() {
                    instance.tasks.spawn(waiting);
                }
            }
            PlanEvent::Describe {
                host,
                topic,
                description,
            } => {
                let topic = plan::topic(topic);
                let Some(instance) = self.hosts[*host].active() else {
                    return;
                };
                let info = TopicInfo {
                    description: Some(description.clone()).filter(|text| !text.is_empty()),
                    ..TopicInfo::default()
                };
                if let Err(error) = instance
                    .node
                    .describe_topic(&Scope::default(), &topic, info)
                {
                    let text = format!("host {host} refuses a description of {topic}: {error}");
                    self.env.journal.record_violation(text);
                }
            }
            PlanEvent::Die { host, agent } => {
                let run = self.hosts[*host].active_mut();
                if let Some(agent) = run.and_then(|instance| instance.agents.remove(agent)) {
                    agent.die();
                }
                self.restore_agents(*host);
            }
            PlanEvent::Pause { host, agent } => self.set_reading(*host, *agent, None),
            PlanEvent::Resume {
                host,
                agent,
                pause_ms,
            } => {
                self.set_reading(*host, *agent, Some(Duration::from_millis(*pause_ms)));
            }
            PlanEvent::Publish {
                host,
                agent,
                topic,
                times,
                bytes,
                reach,
                refused,
            } => {
                let topic = plan::topic(topic);
                let batch = self.env.plan.batch;
                let Some(agent) = self.agent(*host, *agent) else {
                    return;
                };
                let published = agent.publish_all(&topic, *bytes, *reach, *times, batch);
                let has_ended = matches!(published, Err(BroadcastError::Ended));
                // A disconnected session refuses every message, which is no violation.
                if published.is_err() != *refused && !has_ended {
                    let text = format!(
                        "host {host} published on {topic} with an unexpected result: {published:?}"
                    );
                    self.env.journal.record_violation(text);
                }
            }
            PlanEvent::Assure {
                host,
                agent,
                topic,
                times,
                bytes,
                timeout_ms,
                acknowledged,
            } => {
                let topic = plan::topic(topic);
                for _ in 0..*times {
                    self.assure(
                        (*host, *agent),
                        &topic,
                        *bytes,
                        (*timeout_ms, *acknowledged),
                    );
                }
            }
            PlanEvent::Flood {
                host,
                agent,
                topic,
                times,
                bytes,
            } => {
                let topic = plan::topic(topic);
                let Some(instance) = self.hosts[*host].active_mut() else {
                    return;
                };
                // The agent publishes on its own from now on.
                if instance.agent(&self.env, (*host, *agent)).is_some()
                    && let Some(agent) = instance.agents.remove(agent)
                {
                    let flood = agent.flood(topic, *times, *bytes, self.env.plan.batch);
                    instance.tasks.spawn(flood);
                }
            }
            _ => self.apply_to_client(event),
        }
    }

    /// Lets an agent publish an assured message, with its
    /// timeout and whether agents must acknowledge it.
    pub(crate) fn assure(
        &mut self,
        (host, number): (usize, usize),
        topic: &Topic,
        bytes: usize,
        (timeout_ms, acknowledged): (u64, bool),
    ) {
        if self.agent(host, number).is_none() {
            return;
        }
        let options = AssuredOptions {
            timeout: Duration::from_millis(timeout_ms)
                .try_into()
                .expect("a plan's timeouts are within bounds"),
            wait_for: match acknowledged {
                true => WaitFor::Acknowledged,
                false => WaitFor::Taken,
            },
        };
        let Some(NodeInstance { agents, tasks, .. }) = self.hosts[host].instance_mut() else {
            return;
        };
        let Some(agent) = agents.get_mut(&number) else {
            return;
        };
        let published = agent.assure(topic, bytes, options, tasks);
        // The limits on open assured messages are no violation, nor is a disconnected session.
        let is_bounded = |error: &BroadcastError| {
            matches!(
                error,
                BroadcastError::Ended
                    | BroadcastError::TooManyAssured { .. }
                    | BroadcastError::NoRoom
            )
        };
        if let Err(error) = published
            && !is_bounded(&error)
        {
            let text = format!("host {host} refuses an assured message: {error}");
            self.env.journal.record_violation(text);
        }
    }

    fn set_reading(&mut self, host: usize, agent: usize, pause: Option<Duration>) {
        if let Some(agent) = self.hosts[host]
            .instance()
            .and_then(|instance| instance.agents.get(&agent))
        {
            agent.set_reading(pause);
        }
    }

    fn agent(&mut self, host: usize, agent: usize) -> Option<&mut Agent> {
        let instance = self.hosts[host].active_mut()?;
        instance.agent(&self.env, (host, agent))
    }
}
