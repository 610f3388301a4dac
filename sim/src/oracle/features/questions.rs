use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidings::assured::Outcome;
use tidings::{MemberId, Pattern, QueueGroup, Topic};

use crate::journal::{GroundTruth, Oracle, SessionNumber, TraceEvent};
use crate::oracle::calm::Calm;
use crate::plan::Plan;
use crate::plan::event::{RequestKind, RequestResult};

/// Every request ends with a reply, or with the reason why there is none.
///
/// - *In time*: the request ends within its limit, as long as the requester's node runs.
/// - *Once*: only members of the topic receive it, each once, and one of each queue group.
/// - *The reply* answers this request, and comes from a member that has received it.
/// - *No responders* is reported only if the node showed no member.
/// - *All members*: the result of a request to all names each member that was shown,
///   as one that has replied or as one that has not. Of each queue group it names one.
///
/// A reply is due if nothing goes wrong meanwhile, and if a member that was shown
/// subscribed well before the request and stays. That holds even if others of its
/// queue group leave at that moment, because their nodes forward the request.
#[derive(Debug, Default)]
pub struct Questions {
    /// The memberships of servers.
    members: BTreeMap<MemberId, Server>,
    questions: BTreeMap<u64, Request>,
    calm: Calm,
}

#[derive(Debug)]
struct Server {
    session: SessionNumber,
    pattern: Pattern,
    queue: Option<QueueGroup>,
    since: Duration,
    /// The time when it left or died.
    until: Option<(Duration, Gone)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Gone {
    Left,
    Died,
}

#[derive(Debug)]
struct Request {
    session: SessionNumber,
    topic: Topic,
    asking: RequestKind,
    shown: BTreeSet<MemberId>,
    limit_ms: u64,
    at: Duration,
    /// Whether nothing has gone wrong in this phase, neither before the request nor since.
    is_calm: bool,
    /// Whether the requester's host was frozen or resumed since.
    was_frozen: bool,
    /// The members that received it, each with the member that forwarded it, if any.
    received: BTreeSet<(Option<MemberId>, MemberId)>,
    /// The queue groups that received it, likewise.
    groups: BTreeSet<(Option<MemberId>, QueueGroup)>,
    /// Whether a server has forwarded it, possibly to nobody.
    is_forwarded: bool,
    has_ended: bool,
}

impl Oracle for Questions {
    fn check_event(&mut self, event: &TraceEvent, truth: &GroundTruth) -> Result<(), String> {
        if self.calm.record(event, truth) {
            let questions = self.questions.values_mut();
            questions.for_each(|question| question.is_calm = false);
        }
        match event {
            TraceEvent::Frozen { host, .. } => {
                let here = |question: &&mut Request| truth.sessions[question.session].host == *host;
                let questions = self.questions.values_mut().filter(here);
                questions.for_each(|question| question.was_frozen = true);
            }
            TraceEvent::Subscribed {
                session,
                member,
                pattern,
                queue,
            } => {
                let server = Server {
                    session: *session,
                    pattern: pattern.clone(),
                    queue: queue.clone(),
                    since: truth.at,
                    until: None,
                };
                self.members.insert(*member, server);
            }
            TraceEvent::Unsubscribed { member, .. } => {
                if let Some(server) = self.members.get_mut(member) {
                    server.until = Some((truth.at, Gone::Left));
                }
            }
            TraceEvent::Ended { session, .. } => {
                let servers = self.members.values_mut();
                for server in servers.filter(|server| server.session == *session) {
                    server.until = Some((truth.at, Gone::Died));
                }
            }
            TraceEvent::Asked {
                session,
                topic,
                asking,
                shown,
                limit_ms,
            } => {
                let question = Request {
                    session: *session,
                    topic: topic.clone(),
                    asking: *asking,
                    shown: shown.iter().copied().collect(),
                    limit_ms: *limit_ms,
                    at: truth.at,
                    is_calm: self.calm.holds(),
                    was_frozen: false,
                    received: BTreeSet::new(),
                    groups: BTreeSet::new(),
                    is_forwarded: false,
                    has_ended: false,
                };
                self.questions
                    .insert(truth.request_topics.len() as u64, question);
            }
            TraceEvent::Questioned { .. } => return self.check_received(event),
            TraceEvent::Replied {
                question,
                ending,
                answer,
                took_ms,
            } => {
                let number = *question;
                self.check_end(number, *took_ms)?;
                return self
                    .check_result(number, (*ending, *answer), truth)
                    .map_err(|why| self.describe(number, &why));
            }
            TraceEvent::Gathered {
                question,
                answers,
                silent,
                took_ms,
            } => {
                let number = *question;
                self.check_end(number, *took_ms)?;
                return self
                    .check_gathered(number, answers, silent, truth)
                    .map_err(|why| self.describe(number, &why));
            }
            _ => {}
        }
        Ok(())
    }

    fn finish(&mut self, truth: &GroundTruth) -> Result<(), String> {
        for (number, question) in &self.questions {
            let session = &truth.sessions[question.session];
            let host = &truth.hosts[session.host];
            let lives = host.running == Some(session.incarnation);
            let limit = Duration::from_millis(question.limit_ms) + TOLERANCE;
            let is_over = question.at + limit < truth.at;
            if lives && is_over && !question.has_ended && !question.was_frozen {
                return Err(self.describe(*number, "the requester never got a result"));
            }
        }
        Ok(())
    }
}

impl Questions {
    /// Creates the oracle for the certificates of a plan.
    pub fn new(plan: &Plan) -> Self {
        Self {
            calm: Calm::new(plan),
            ..Self::default()
        }
    }

    fn check_received(&mut self, event: &TraceEvent) -> Result<(), String> {
        let TraceEvent::Questioned {
            question: number,
            via,
            session,
            member,
            topic,
            answers,
        } = event
        else {
            return Ok(());
        };
        let Some(question) = self.questions.get_mut(number) else {
            return Err(format!("questions: question {number} was never asked"));
        };
        question.is_forwarded |= !answers;
        let why = match self.members.get(member) {
            Some(server) if server.session != *session || !server.pattern.matches(topic) => {
                "which is not a member of the topic"
            }
            Some(_) if via.is_none() && *topic != question.topic => "on another topic",
            None => "which is not a member",
            Some(_) if !question.received.insert((*via, *member)) => "for the second time",
            Some(Server {
                queue: Some(queue), ..
            }) if !question.groups.insert((*via, queue.clone())) => {
                "although another member of its queue group has received it"
            }
            Some(_) => return Ok(()),
        };
        let why = format!("session {session} received it for {member}, {why}");
        Err(self.describe(*number, &why))
    }

    /// Checks that a request ended once, and in time.
    fn check_end(&mut self, number: u64, took_ms: u64) -> Result<(), String> {
        let asked = self.questions.get_mut(&number);
        let question = asked.ok_or(format!("questions: question {number} was never asked"))?;
        let is_late = took_ms > question.limit_ms + TOLERANCE.as_millis() as u64;
        let again = std::mem::replace(&mut question.has_ended, true);
        if again || is_late && !question.was_frozen {
            let why = format!("it ended after {took_ms} ms, which is too late or the second time");
            return Err(self.describe(number, &why));
        }
        Ok(())
    }

    /// Checks the result of a request for a single reply.
    fn check_result(
        &self,
        number: u64,
        (ending, answer): (RequestResult, Option<(u64, MemberId)>),
        truth: &GroundTruth,
    ) -> Result<(), String> {
        let question = &self.questions[&number];
        match (ending, answer) {
            (RequestResult::Answered, Some(answer)) => question.check_answer(number, answer),
            (RequestResult::Answered, None) => {
                Err("it was answered, but there is no answer".into())
            }
            (RequestResult::NoResponders, _) if !question.shown.is_empty() => {
                Err("it had no responders, although members were shown".into())
            }
            (RequestResult::Refused, _) if question.is_calm => {
                Err("it was refused, although nothing went wrong".into())
            }
            (RequestResult::Unanswered, _) if self.is_reply_due(question, truth) => {
                Err("it got no answer, although nothing went wrong".into())
            }
            _ => Ok(()),
        }
    }

    /// Checks the result of a request to all members.
    fn check_gathered(
        &self,
        number: u64,
        answers: &[(u64, MemberId)],
        silent: &[(MemberId, Outcome)],
        truth: &GroundTruth,
    ) -> Result<(), String> {
        let question = &self.questions[&number];
        let mut reported = BTreeSet::new();
        for answer in answers {
            question.check_answer(number, *answer)?;
        }
        let answered = answers.iter().map(|(_, member)| *member);
        let silent = || silent.iter().map(|(member, _)| *member);
        for member in answered.chain(silent()) {
            if !reported.insert(member) {
                return Err(format!("member {member} is reported twice"));
            }
        }
        // Members that joined meanwhile may reply, but cannot count as silent.
        if let Some(member) = silent().find(|member| !question.shown.contains(member)) {
            return Err(format!("member {member} is reported, but was not shown"));
        }
        let mut groups: BTreeMap<&QueueGroup, usize> = BTreeMap::new();
        for member in &question.shown {
            // Byzantine members may announce members that do not exist.
            let Some(server) = self.members.get(member) else {
                continue;
            };
            let is_reported = reported.contains(member);
            match &server.queue {
                Some(queue) => *groups.entry(queue).or_default() += usize::from(is_reported),
                None if !is_reported => return Err(format!("member {member} is not reported")),
                None => {}
            }
        }
        let is_wrong = |(_, reported): &(&&QueueGroup, &usize)| match truth.liars {
            0 => **reported != 1,
            _ => **reported > 1,
        };
        if let Some((queue, reported)) = groups.iter().find(is_wrong) {
            return Err(format!(
                "{reported} members of queue group {queue} are reported, not one"
            ));
        }
        let is_one_gone = self.gone_meanwhile(question).next().is_some();
        match silent().next() {
            Some(member) if !is_one_gone && self.is_reply_due(question, truth) => Err(format!(
                "member {member} did not answer, although nothing went wrong"
            )),
            _ => Ok(()),
        }
    }

    /// Returns whether the request must get a reply.
    fn is_reply_due(&self, question: &Request, truth: &GroundTruth) -> bool {
        let is_known = |member: &MemberId| self.members.contains_key(member);
        let gone: Vec<Gone> = self.gone_meanwhile(question).collect();
        let stays = |member: &MemberId| {
            let server = self.members.get(member);
            server.is_some_and(|server| {
                server.until.is_none() && server.since + SETTLED <= question.at
            })
        };
        question.is_calm
            && question.limit_ms >= ENOUGH_MS
            && !question.is_forwarded
            && question.shown.iter().all(is_known)
            // Requests that a dying server has received are lost with it.
            // A node without a member forwards a request only a few times,
            // to nodes that it knows, and one of them may be Byzantine.
            && !gone.contains(&Gone::Died)
            && gone.len() <= LEAVING_MAX
            && (gone.is_empty() || truth.liars == 0)
            && question.shown.iter().any(stays)
    }

    /// Returns how members ended that might have received a request. They
    /// did so after it, or so shortly before it that not all nodes knew.
    fn gone_meanwhile(&self, question: &Request) -> impl Iterator<Item = Gone> {
        let servers = self.members.values();
        let matching = servers.filter(|server| server.pattern.matches(&question.topic));
        let gone = matching.filter_map(|server| server.until);
        gone.filter(|(at, _)| *at + SETTLED > question.at)
            .map(|(_, how)| how)
    }

    fn describe(&self, number: u64, why: &str) -> String {
        let Request {
            session,
            topic,
            asking,
            at,
            shown,
            limit_ms,
            ..
        } = &self.questions[&number];
        format!(
            "questions: question {number}, asked by session {session} on {topic} as {asking:?} at {at:?} with a \
             limit of {limit_ms} ms and {} members shown: {why}",
            shown.len()
        )
    }
}

impl Request {
    /// Checks whether this can be a reply to the request.
    fn check_answer(&self, number: u64, (of, member): (u64, MemberId)) -> Result<(), String> {
        let mut received = self.received.iter();
        if of != number {
            return Err(format!("it got an answer to question {of}"));
        }
        if !received.any(|(_, receiver)| *receiver == member) {
            return Err(format!("member {member} answered, but never received it"));
        }
        Ok(())
    }
}

/// The tolerance for requests that end after their limit.
const TOLERANCE: Duration = Duration::from_millis(20);
/// The longest time until all nodes know of a change, if nothing goes wrong.
const SETTLED: Duration = Duration::from_secs(1);
/// The time in which a reply arrives, if nothing goes wrong.
const ENOUGH_MS: u64 = 1_000;
/// The number of members that may leave at once without
/// exceeding the limit on forwarding a request.
const LEAVING_MAX: usize = 2;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::Phase;
    use crate::oracle::scene;

    fn member(number: u8) -> MemberId {
        MemberId::from_bytes([number; 16])
    }

    type Scene = scene::Scene<Questions>;

    impl Scene {
        /// Session 0 on host 0 sends requests. On host 1, member
        /// 1 is in no queue group, and members 2 and 3 share one.
        fn new() -> Self {
            let mut scene = Self::with_nodes();
            [0, 1, 1, 1].into_iter().for_each(|host| scene.open(host));
            scene.record(TraceEvent::Phase {
                phase: Phase::Chaos,
            });
            for (number, queue) in [(1, None), (2, Some("q")), (3, Some("q"))] {
                scene.subscribe(number.into(), member(number), "ask", queue);
            }
            scene.truth.at = Duration::from_secs(5);
            scene
        }

        fn ask(&mut self, asking: RequestKind, shown: &[u8]) {
            self.record(TraceEvent::Asked {
                session: 0,
                topic: "ask".parse().unwrap(),
                asking,
                shown: shown.iter().copied().map(member).collect(),
                limit_ms: 2_000,
            });
        }

        fn receive(&mut self, number: u8) -> Result<(), String> {
            self.try_record(TraceEvent::Questioned {
                question: 0,
                via: None,
                session: number.into(),
                member: member(number),
                topic: "ask".parse().unwrap(),
                answers: true,
            })
        }

        fn reply(
            &mut self,
            ending: RequestResult,
            answer: Option<(u64, u8)>,
        ) -> Result<(), String> {
            self.try_record(TraceEvent::Replied {
                question: 0,
                ending,
                answer: answer.map(|(of, number)| (of, member(number))),
                took_ms: 1,
            })
        }

        fn gather(&mut self, answers: &[u8], silent: &[u8]) -> Result<(), String> {
            let silent = silent.iter();
            self.try_record(TraceEvent::Gathered {
                question: 0,
                answers: answers.iter().map(|number| (0, member(*number))).collect(),
                silent: silent
                    .map(|number| (member(*number), Outcome::Left))
                    .collect(),
                took_ms: 1,
            })
        }
    }

    #[test]
    fn a_question_without_an_answer_is_found_unless_something_went_wrong() {
        let leave = |number: u8| TraceEvent::Unsubscribed {
            session: number.into(),
            member: member(number),
        };
        let die = TraceEvent::Ended {
            session: 2,
            reason: String::new(),
            cut_off: false,
        };
        let fault = TraceEvent::Fault {
            event: String::new(),
            cut: true,
            lossy: true,
        };
        let all = [1, 2, 3].as_slice();
        for (shown, meanwhile, holds) in [
            (all, vec![], false),
            (&[2, 3], vec![leave(2)], false),
            (&[2, 3], vec![leave(2), leave(3)], true),
            (all, vec![die], true),
            (all, vec![fault], true),
            (&[], vec![], true),
            (&[9], vec![], true),
        ] {
            let mut scene = Scene::new();
            scene.ask(RequestKind::Request, shown);
            meanwhile
                .iter()
                .for_each(|event| scene.record(event.clone()));
            let judged = scene.reply(RequestResult::Unanswered, None);
            assert_eq!(
                judged.is_ok(),
                holds,
                "{shown:?}, {meanwhile:?}: {judged:?}"
            );
        }
    }

    #[test]
    fn no_responders_is_wrong_if_a_member_was_shown() {
        for (shown, holds) in [([].as_slice(), true), (&[1], false)] {
            let mut scene = Scene::new();
            scene.ask(RequestKind::Request, shown);
            assert_eq!(
                scene.reply(RequestResult::NoResponders, None).is_ok(),
                holds
            );
        }
    }

    #[test]
    fn answer_to_another_question_or_from_an_unasked_member_is_found() {
        for (answer, holds) in [((0, 1), true), ((1, 1), false), ((0, 2), false)] {
            let mut scene = Scene::new();
            scene.ask(RequestKind::Request, &[1, 2, 3]);
            scene.receive(1).unwrap();
            let judged = scene.reply(RequestResult::Answered, Some(answer));
            assert_eq!(judged.is_ok(), holds, "{answer:?}");
        }
    }

    #[test]
    fn question_received_twice_or_by_two_of_a_queue_group_is_found() {
        let mut scene = Scene::new();
        scene.ask(RequestKind::Request, &[1, 2, 3]);
        scene.receive(1).unwrap();
        scene.receive(2).unwrap();
        assert!(scene.receive(3).is_err());
        assert!(scene.receive(1).is_err());
        assert!(scene.receive(4).is_err(), "4 is not a member");
    }

    #[test]
    fn gather_must_report_every_member_and_one_of_each_queue_group() {
        for (answers, silent, holds) in [
            ([1, 3].as_slice(), [].as_slice(), true),
            (&[1], &[3], false),
            (&[1], &[], false),
            (&[3], &[], false),
            (&[1, 2, 3], &[], false),
            (&[1, 2], &[1], false),
        ] {
            let mut scene = Scene::new();
            scene.ask(RequestKind::Gather, &[1, 2, 3]);
            scene.receive(1).unwrap();
            for number in [2, 3].iter().filter(|number| answers.contains(number)) {
                let _ = scene.receive(*number);
            }
            let judged = scene.gather(answers, silent);
            assert_eq!(judged.is_ok(), holds, "{answers:?}, {silent:?}: {judged:?}");
        }
    }

    #[test]
    fn request_without_a_result_in_time_is_found() {
        let mut scene = Scene::new();
        scene.ask(RequestKind::Request, &[]);
        assert!(
            scene.oracle.finish(&scene.truth).is_ok(),
            "the limit is not over"
        );
        scene.truth.at += Duration::from_secs(3);
        assert!(scene.oracle.finish(&scene.truth).is_err());
        let late = TraceEvent::Replied {
            question: 0,
            ending: RequestResult::Unanswered,
            answer: None,
            took_ms: 2_500,
        };
        assert!(scene.try_record(late).is_err());
        scene.record(TraceEvent::Crashed { host: 0 });
        assert!(scene.oracle.finish(&scene.truth).is_ok());
    }
}
