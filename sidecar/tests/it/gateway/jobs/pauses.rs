//! Workers that fall silent, or that put a job off.

use super::*;

#[tokio::test]
async fn silent_worker_keeps_its_jobs_and_gets_new_ones_only_when_it_speaks() {
    let mut config = Config::default();
    config.gateway.ping_interval = Time::of_ms::<1_000>();
    config.gateway.operation_timeout = Time::of_ms::<1_000>();
    let gateway = start_with(config).await;
    let (session, _inbox) = gateway.node.session(SessionOptions::default()).unwrap();
    let submit = async |bytes| {
        let message = Message::new("a".parse().unwrap(), vec![b'x'; bytes]);
        session
            .submit(message, &JobOptions::default())
            .await
            .unwrap()
            .id
    };
    let first = submit(1).await;
    let mut worker = Agent::of(&gateway, "worker").await;
    worker.work("4096.a").await;
    let job = worker.next().await;
    // It falls silent in the middle of a result, and its receive window closes.
    worker
        .client
        .send(format!("PUB {} 4\r\nla", job.reply_to))
        .await;
    submit(1_000_000).await;
    let jobs = session.jobs();
    let until_declined = async {
        loop {
            let id = submit(2).await;
            sleep(Duration::from_millis(500)).await;
            if jobs.get(id).await.unwrap().state == JobState::Waiting {
                return id;
            }
        }
    };
    let declined = timeout(DEADLINE, until_declined).await.unwrap();
    // Longer than TCP's user timeout, which must not apply.
    sleep(Duration::from_secs(6)).await;

    worker.client.send("te\r\n").await;
    let done = timeout(DEADLINE, jobs.wait(first)).await.unwrap().unwrap();
    assert_eq!(done.result.unwrap(), "late");
    let header = format!("Tidings-Job: {declined}");
    while !worker.next().await.has_header(&header) {}
}

#[tokio::test]
async fn silent_worker_without_a_job_is_disconnected() {
    let mut config = Config::default();
    config.gateway.ping_interval = Time::of_ms::<100>();
    let gateway = start_with(config).await;
    let mut worker = gateway.client(QUIET).await;
    worker.send("SUB $TIDINGS.job.work.1.a w\r\n").await;
    assert!(worker.rest().await.contains("Stale Connection"));
}

#[tokio::test]
async fn job_that_is_released_for_a_time_lets_others_pass_and_does_not_fail() {
    let gateway = start().await;
    let mut worker = Agent::of(&gateway, "worker").await;
    let id = worker.submit("a", &["Tidings-Attempts: 1"], "first").await;
    worker.submit("a", &[], "second").await;
    worker.work("1.a").await;
    let release = format!("{}.release", worker.next().await.reply_to);
    for header in ["Tidings-After: soon", "Tidings-After: 31d"] {
        assert_eq!(
            worker.request(&release, &[header], "").await["code"],
            "invalid"
        );
    }
    worker
        .client
        .send(publish(&release, &["Tidings-After: 1h"], ""))
        .await;
    assert_eq!(worker.next().await.payload, "second");
    worker.until_job(&id, "state", "waiting").await;
}
