//! Requests and answers.

use std::assert_matches;

use super::*;

/// Answers each question with the name of this agent and the text of the question.
fn answer(name: &'static str, session: Session, mut inbox: Inbox) {
    tokio::spawn(async move {
        while let Ok(delivery) = inbox.recv().await {
            if let Delivery::Message { message, .. } = &delivery {
                let text = format!("{name} {}", String::from_utf8_lossy(&message.payload));
                session.answer(&delivery, text).unwrap();
            }
        }
    });
}

#[tokio::test]
async fn a_request_is_answered_from_another_node_and_its_inbox_is_not_a_member() {
    let cluster = cluster(3).await;
    let nodes = cluster.nodes();
    let (answerer, inbox) = open_session(&nodes[1]);
    join(&answerer, "sum", "");
    answer("n2", answerer, inbox);
    shown(&cluster, "sum", 1).await;
    let (asker, _inbox) = open_session(&nodes[0]);
    for number in 0..50 {
        let answered = asker
            .request(message("sum", number), DEADLINE)
            .await
            .unwrap();
        assert_eq!(answered.payload, format!("n2 {number}"));
    }
    for node in nodes {
        assert_eq!(node.topics().len(), 1, "{:?}", node.topics());
    }
    // The answers went to the asker's node only.
    assert_eq!(nodes[2].stats().received, 0);
    cluster.leave().await;
}

#[tokio::test]
async fn further_answers_to_a_request_do_not_count_as_a_full_mailbox() {
    let cluster = cluster(1).await;
    let node = &cluster.nodes()[0];
    let (session, _inbox) = open_session(node);
    let answer_twice = async |request: Message| {
        for text in ["first", "second"] {
            session.broadcast(Message::new(request.reply_to.clone().unwrap(), text))?;
        }
        Ok::<_, RequestError>(true)
    };
    let answered = session.request_through(message("sum", ""), DEADLINE, answer_twice);
    assert_eq!(answered.await.unwrap().payload, "first");
    let stats = node.stats();
    assert_eq!(stats.dropped_mailbox_full, 0);
    assert_eq!(stats.dropped_session_ended, 1);
    cluster.leave().await;
}

#[tokio::test]
async fn a_request_can_be_passed_on_and_answered_from_a_third_node() {
    let cluster = cluster(3).await;
    let nodes = cluster.nodes();
    let (second, mut asked) = open_session(&nodes[1]);
    join(&second, "sum", "");
    tokio::spawn(async move {
        while let Ok(Delivery::Message { message: asked, .. }) = asked.recv().await {
            let mut on = message("third", "on behalf");
            on.reply_to = asked.reply_to.clone();
            second.broadcast(on).unwrap();
        }
    });
    let (third, inbox) = open_session(&nodes[2]);
    join(&third, "third", "");
    answer("n3", third, inbox);
    shown(&cluster, "sum", 1).await;
    shown(&cluster, "third", 1).await;
    let (asker, _inbox) = open_session(&nodes[0]);
    for _ in 0..20 {
        let answered = asker.request(message("sum", ""), DEADLINE).await.unwrap();
        assert_eq!(answered.payload, "n3 on behalf");
    }
    assert_eq!(nodes[1].stats().received, 20, "the answers went straight");
    // n2 has not heard of this inbox, so it sends the message to all nodes.
    let (waiting, mut inbox) = open_session(&nodes[0]);
    join(&waiting, "_INBOX.waiting.>", "");
    let (other, _inbox) = open_session(&nodes[1]);
    let receipt = other
        .broadcast(message("_INBOX.waiting.7", "found"))
        .unwrap();
    assert_eq!(receipt.nodes, 2, "it may be anywhere");
    let found = timeout(DEADLINE, inbox.recv()).await.unwrap().unwrap();
    assert_matches!(found, Delivery::Message { message, .. } if message.payload == "found");
    cluster.leave().await;
}

#[tokio::test]
async fn subscribing_to_another_clients_inbox_diverts_no_answers() {
    let cluster = cluster(3).await;
    let [on, elsewhere, answers] = cluster.nodes() else {
        panic!("three")
    };
    let (server, mut questions) = open_session(answers);
    join(&server, "ask", "");
    shown(&cluster, "ask", 1).await;
    let ask = |session: &Session, text: &str| {
        let mut question = message("ask", text);
        question.reply_to = Some("_INBOX.x.1".parse().unwrap());
        session.broadcast(question).unwrap();
    };
    let (asker, mut inbox) = open_session(on);
    join(&asker, "_INBOX.x.*", "");
    ask(&asker, "who?");
    let question = timeout(DEADLINE, questions.recv()).await.unwrap().unwrap();
    let (other, mut overheard) = open_session(elsewhere);
    join(&other, "_INBOX.x.1", "");
    ask(&other, "me!");
    timeout(DEADLINE, questions.recv()).await.unwrap().unwrap();
    let to = question.asker().unwrap();
    server.answer_to(&to, Headers::default(), "you").unwrap();
    for inbox in [&mut inbox, &mut overheard] {
        let answer = timeout(DEADLINE, inbox.recv()).await.expect("it comes");
        let Delivery::Message { message, .. } = answer.unwrap() else {
            panic!("nothing is missed");
        };
        assert_eq!(message.payload, "you");
    }
    // This also works after the client has moved and its old node has no such inbox any more.
    drop((asker, inbox));
    server.answer_to(&to, Headers::default(), "again").unwrap();
    timeout(DEADLINE, overheard.recv()).await.unwrap().unwrap();
    cluster.leave().await;
}

#[tokio::test]
async fn an_answer_finds_a_client_that_has_moved_from_a_node_that_drains() {
    let cluster = cluster(3).await;
    let [drains, takes, answers] = cluster.nodes() else {
        panic!("three")
    };
    let (server, mut questions) = open_session(answers);
    join(&server, "ask", "");
    shown(&cluster, "ask", 1).await;
    let (asker, inbox) = open_session(drains);
    join(&asker, "_INBOX.x.*", "");
    let mut question = message("ask", "who?");
    question.reply_to = Some("_INBOX.x.1".parse().unwrap());
    asker.broadcast(question).unwrap();
    let question = timeout(DEADLINE, questions.recv()).await.unwrap().unwrap();
    drains.announce_listeners(ClientListeners::default().draining());
    drop((asker, inbox));
    let (moved, mut inbox) = open_session(takes);
    join(&moved, "_INBOX.x.*", "");
    // Repeat until the answering node knows that the other one is draining.
    let to = question.asker().unwrap();
    let comes = async {
        loop {
            server.answer_to(&to, Headers::default(), "you").unwrap();
            sleep(Duration::from_millis(10)).await;
            if inbox.try_recv().unwrap().is_some() {
                break;
            }
        }
    };
    timeout(DEADLINE, comes).await.expect("it comes");
    cluster.leave().await;
}

#[tokio::test]
async fn a_request_that_nobody_gets_or_answers_fails_with_the_reason() {
    let cluster = cluster(2).await;
    let nodes = cluster.nodes();
    let (asker, _inbox) = open_session(&nodes[0]);
    let nobody = asker.request(message("sum", ""), DEADLINE).await;
    let topic = "sum".parse().unwrap();
    assert_eq!(nobody, Err(RequestError::NoResponders { topic }));
    let (silent, _inbox) = open_session(&nodes[1]);
    join(&silent, "sum", "");
    shown(&cluster, "sum", 1).await;
    let limit = Duration::from_millis(50);
    let late = asker.request(message("sum", ""), limit).await;
    let topic = "sum".parse().unwrap();
    assert_eq!(late, Err(RequestError::TimedOut { topic, limit }));
    cluster.leave().await;
}

#[tokio::test]
async fn gather_asks_all_members_and_names_those_that_did_not_answer() {
    let _clock = SteadyClock::start();
    let cluster = cluster(3).await;
    let nodes = cluster.nodes();
    for (node, name) in nodes.iter().zip(["n1", "n2", "n3"]) {
        let (session, inbox) = open_session(node);
        join(&session, "state", "");
        answer(name, session, inbox);
    }
    let (silent, _kept) = open_session(&nodes[1]);
    let silent_member = join(&silent, "state", "");
    let (dies, _kept_too) = open_session(&nodes[2]);
    let dying_member = join(&dies, "state", "");
    shown(&cluster, "state", 5).await;
    let (asker, _inbox) = open_session(&nodes[0]);
    let asked = asker.gather(message("state", "?"), Time::of_ms::<1_500>());
    let dying = async {
        sleep(Duration::from_millis(100)).await;
        drop(dies);
    };
    let (gathered, ()) = tokio::join!(asked, dying);
    let gathered = gathered.unwrap();
    let mut texts: Vec<_> = gathered
        .answers
        .iter()
        .map(|answer| String::from_utf8_lossy(&answer.message.payload).into_owned())
        .collect();
    texts.sort_unstable();
    assert_eq!(texts, ["n1 ?", "n2 ?", "n3 ?"]);
    let silent: HashMap<_, _> = gathered
        .silent
        .iter()
        .map(|silent| (silent.member, silent.outcome))
        .collect();
    assert_eq!(silent.len(), 2, "{gathered:?}");
    assert_eq!(silent[&dying_member], Outcome::Died);
    assert_matches!(
        silent[&silent_member],
        Outcome::Taken | Outcome::TimedOut,
        "{silent:?}"
    );
    cluster.leave().await;
}

#[tokio::test]
async fn gather_does_not_wait_for_members_that_answered_left_or_died() {
    let cluster = cluster(2).await;
    let nodes = cluster.nodes();
    for node in nodes {
        let (session, inbox) = open_session(node);
        join(&session, "state", "");
        answer("n", session, inbox);
    }
    shown(&cluster, "state", 2).await;
    let (asker, _inbox) = open_session(&nodes[0]);
    let hour = Time::of_ms::<600_000>();
    let gathered = timeout(DEADLINE, asker.gather(message("state", "?"), hour)).await;
    let gathered = gathered.expect("it waits no longer than for them").unwrap();
    assert_eq!((gathered.answers.len(), gathered.silent.len()), (2, 0));
    let nobody = asker.gather(message("nothing", "?"), hour).await.unwrap();
    assert_eq!((nobody.answers.len(), nobody.silent.len()), (0, 0));
    cluster.leave().await;
}

#[tokio::test]
async fn failed_responder_fails_a_request_and_is_listed_apart_by_gather() {
    let cluster = cluster(1).await;
    let node = &cluster.nodes()[0];
    let (responder, mut inbox) = open_session(node);
    join(&responder, "sum", "");
    tokio::spawn(async move {
        while let Ok(question) = inbox.recv().await {
            let headers = tidings::Headers::default().with("Nats-Service-Error", "overflow");
            responder
                .answer_with(&question, headers.unwrap(), "")
                .unwrap();
        }
    });
    let (asker, _inbox) = open_session(node);
    let failure = asker
        .request(message("sum", ""), DEADLINE)
        .await
        .unwrap_err();
    assert_eq!(
        failure.to_string(),
        "the responder on sum has failed: overflow"
    );
    let gathered = asker.gather(message("sum", ""), DEADLINE.try_into().unwrap());
    let gathered = gathered.await.unwrap();
    assert_eq!((gathered.answers.len(), gathered.failed.len()), (0, 1));
    let options = tidings::assured::AssuredOptions {
        wait_for: tidings::assured::WaitFor::Acknowledged,
        timeout: Time::of_ms::<200>(),
    };
    let assured = asker.broadcast_assured(message("sum", ""), options);
    assert!(!assured.unwrap().await.is_complete());
    cluster.leave().await;
}
