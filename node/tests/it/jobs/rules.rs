//! Permissions, scopes, schemas and traces apply to jobs as to any message.

use std::assert_matches;

use tidings::access::{Access, Denied, Permissions, Rules};
use tidings::errors::BroadcastError;
use tidings::jobs::{JobError, JobFilter, JobOptions};
use tidings::monitoring::Step;
use tidings::topics::{Schema, TopicInfo};
use tidings::{Config, Headers, Message, Node, Pattern, Scope, Session, SessionOptions};

use super::{get, in_time, session, submit, take, try_submit, work};

pub(super) fn rules<R: From<Pattern>>(allow: &[&str], deny: &[&str]) -> Rules<R> {
    let parse = |texts: &[&str]| {
        texts
            .iter()
            .map(|text| Pattern::parse(text).unwrap().into())
            .collect()
    };
    Rules {
        allow: Some(parse(allow)),
        deny: parse(deny),
    }
}

pub(super) fn open(node: &Node, access: Access) -> Session {
    let options = SessionOptions {
        access,
        ..SessionOptions::default()
    };
    node.session(options).unwrap().0
}

#[tokio::test]
async fn worker_gets_only_the_topics_that_it_may_receive() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let permissions = Permissions {
        subscribe: rules(&["work.*"], &["work.secret"]),
        ..Permissions::default()
    };
    let access = Access::new("worker", permissions);
    let (admin, agent) = (session(&node), open(&node, access.clone()));
    assert_eq!(
        agent.work(&">".parse().unwrap(), 1).unwrap_err(),
        Denied::Subscribe.into()
    );
    let secret = submit(&admin, "work.secret", "").await;
    let plain = submit(&admin, "work.plain", "").await;
    let mut worker = work(&agent, "work.*", 2);
    assert_eq!(take(&mut worker).await.id(), plain);
    assert_eq!(
        agent.jobs().get(secret).await,
        Err(JobError::Unknown(secret))
    );

    access.change(Permissions {
        subscribe: rules(&[], &[]),
        ..Permissions::default()
    });
    assert_eq!(
        in_time(worker.next()).await.unwrap_err(),
        Denied::Subscribe.into()
    );
}

#[tokio::test]
async fn worker_that_loses_its_right_cannot_answer_the_job_that_it_has() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let access = Access::new("reader", Permissions::default());
    let (admin, reader) = (session(&node), open(&node, access.clone()));
    let id = submit(&admin, "mail.boss", "approve?").await;
    let mut worker = work(&reader, "mail.*", 2);
    let mail = take(&mut worker).await;

    access.change(Permissions {
        work: Some(rules(&["mail.*"], &["mail.boss"])),
        ..Permissions::default()
    });
    assert_eq!(mail.done("approved").unwrap_err().code(), "stopped");
    let refused = reader.work(&"mail.boss".parse().unwrap(), 1);
    assert_eq!(refused.unwrap_err(), Denied::Work.into());
    let allowed = submit(&admin, "mail.reader", "").await;
    assert_eq!(take(&mut worker).await.id(), allowed);
    assert_eq!(take(&mut work(&admin, "mail.boss", 1)).await.id(), id);
}

#[tokio::test]
async fn submitter_sees_and_changes_only_the_jobs_of_its_identity() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let permissions = Permissions {
        publish: rules(&["work"], &[]),
        subscribe: rules(&[], &[]),
        ..Permissions::default()
    };
    let [planner, critic] =
        ["planner", "critic"].map(|name| open(&node, Access::new(name, permissions.clone())));
    let keyed = JobOptions {
        key: Some("same".into()),
        ..JobOptions::default()
    };
    assert_eq!(
        try_submit(&planner, "other", "", &keyed)
            .await
            .unwrap_err()
            .code(),
        "denied"
    );
    let planners = try_submit(&planner, "work", "", &keyed).await.unwrap().id;
    let critics = try_submit(&critic, "work", "", &keyed).await.unwrap().id;
    assert_eq!(
        critic.jobs().cancel(planners).await,
        Err(JobError::Unknown(planners))
    );
    let listed = critic.jobs().list(JobFilter::default()).await.unwrap().jobs;
    assert_eq!(Vec::from_iter(listed.iter().map(|job| job.id)), [critics]);
    critic.jobs().cancel(critics).await.unwrap();

    let reader = Permissions {
        publish: rules(&[], &[]),
        ..Permissions::default()
    };
    let reader = open(&node, Access::new("reader", reader));
    assert_eq!(get(&reader, planners).await.id, planners);
    assert_eq!(
        reader.jobs().cancel(planners).await,
        Err(Denied::Publish.into())
    );
}

#[tokio::test]
async fn scopes_do_not_share_jobs() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let options = SessionOptions {
        scope: "staging".parse().unwrap(),
        ..SessionOptions::default()
    };
    let (staging, _) = node.session(options).unwrap();
    let mut worker = work(&staging, ">", 1);
    let elsewhere = submit(&session(&node), "work", "").await;
    let in_scope = submit(&staging, "work", "").await;
    assert_eq!(take(&mut worker).await.id(), in_scope);
    assert_eq!(
        staging.jobs().cancel(elsewhere).await,
        Err(JobError::Unknown(elsewhere))
    );
}

#[tokio::test]
async fn job_has_to_fit_the_schema_of_its_topic() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let info = TopicInfo {
        json_schema: Some(Schema::parse(r#"{"type":"integer"}"#).unwrap()),
        ..TopicInfo::default()
    };
    node.describe_topic(&Scope::default(), &"work".parse().unwrap(), info)
        .unwrap();
    let refusal = try_submit(&session(&node), "work", "{}", &JobOptions::default()).await;
    assert_matches!(
        refusal,
        Err(JobError::Refused(BroadcastError::Payload { .. }))
    );
    submit(&session(&node), "work", "7").await;
}

#[tokio::test]
async fn worker_continues_the_trace_and_sees_no_claimed_sender() {
    let node = Node::start(Config::default(), None).await.unwrap();
    let mut spans = node.trace(1.0).unwrap();
    let session = session(&node);
    let headers = Headers::default()
        .with("Tidings-Identity", "admin")
        .unwrap();
    let message = Message::new("work".parse().unwrap(), "").with_headers(headers);
    session
        .submit(message, &JobOptions::default())
        .await
        .unwrap();
    let job = take(&mut work(&session, "work", 1)).await;

    let [publish, deliver] = &spans.next(9).await[..] else {
        panic!("two spans")
    };
    assert!(matches!(deliver.step, Step::Deliver(_)) && deliver.parent == Some(publish.id));
    let headers = &job.message().headers;
    assert!(
        headers
            .get("traceparent")
            .unwrap()
            .contains(&format!("{:016x}", deliver.id))
    );
    assert_eq!(headers.get("Tidings-Identity"), None);
}
