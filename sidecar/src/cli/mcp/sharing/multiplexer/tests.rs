use std::time::Duration;

use super::calls::TOKEN;
use super::*;

fn ready() -> Multiplexer {
    let mut multiplexer = Multiplexer::with_handshake();
    let capabilities = json!({ "logging": {}, "tasks": {}, "resources": { "subscribe": true } });
    multiplexer.on_server(Rpc::result(
        &1.into(),
        json!({ "capabilities": capabilities }),
    ));
    multiplexer.outbox.to_server.clear();
    multiplexer
}

fn request(method: &str, params: Value) -> Rpc {
    Rpc::notification(method, params).with_id("same")
}

fn delivered(multiplexer: &mut Multiplexer, path: &[&str]) -> Value {
    let messages = multiplexer.outbox.to_callers.drain(..);
    messages
        .map(|(session, message)| json!([session, message.get(path)]))
        .collect()
}

fn discovery() -> Value {
    json!({ "supportedVersions": [revision::STATELESS], "capabilities": {} })
}

fn stateless() -> Multiplexer {
    let mut multiplexer = Multiplexer::new();
    answer_all(&mut multiplexer, &discovery());
    multiplexer
}

fn listen(uri: &str) -> Rpc {
    request(LISTEN, opening::own_params()).with(FILTER, json!({ revision::URIS: [uri] }))
}

fn subscribe(uri: &str) -> Rpc {
    request("resources/subscribe", json!({ "uri": uri }))
}

fn last_sent(multiplexer: &mut Multiplexer) -> Rpc {
    multiplexer.outbox.to_server.pop().unwrap()
}

fn answer_all(multiplexer: &mut Multiplexer, result: &Value) {
    for request in std::mem::take(&mut multiplexer.outbox.to_server) {
        multiplexer.on_server(Rpc::result(&request.get(&["id"]), result));
    }
}

fn acknowledge(multiplexer: &mut Multiplexer) -> Value {
    let request = last_sent(multiplexer);
    let listen = Listen {
        id: request.get(&["id"]),
        filter: request.get(FILTER),
    };
    multiplexer.on_server(listen.acknowledgement());
    listen.id
}

#[test]
fn equal_ids_and_tokens_of_two_callers_stay_apart() {
    let mut multiplexer = ready();
    for session in [7, 8] {
        multiplexer.on_caller(
            session,
            request("tools/call", json!({ "_meta": { "progressToken": "t" } })),
        );
    }
    let calls = std::mem::take(&mut multiplexer.outbox.to_server);
    for id in [calls[1].get(&["id"]), "same".into()] {
        multiplexer.on_caller(7, Rpc::notification(CANCELLED, json!({ "requestId": id })));
    }
    let cancelled: Vec<_> = multiplexer
        .outbox
        .to_server
        .iter()
        .map(|one| one.get(CANCELLED_ID))
        .collect();
    assert_eq!(cancelled, [calls[0].get(&["id"])]);
    for call in &calls {
        multiplexer.on_server(Rpc::notification(
            "notifications/progress",
            json!({ "progressToken": call.get(TOKEN) }),
        ));
    }
    assert_eq!(
        delivered(&mut multiplexer, &["params", "progressToken"]),
        json!([[8, "t"]])
    );
    for call in &calls {
        multiplexer.on_server(Rpc::result(&call.get(&["id"]), json!({})));
    }
    assert_eq!(delivered(&mut multiplexer, &["id"]), json!([[8, "same"]]));
}

#[test]
fn what_belongs_to_no_caller_is_neither_offered_nor_delivered() {
    let mut multiplexer = ready();
    multiplexer.on_caller(7, request("initialize", json!({})));
    multiplexer.on_caller(7, Rpc::notification("notifications/initialized", json!({})));
    multiplexer.on_server(Rpc::notification("notifications/message", json!({})));
    multiplexer.on_server(request("sampling/createMessage", json!({})));
    let offered = json!([[7, { "resources": { "subscribe": true } }]]);
    assert_eq!(
        delivered(&mut multiplexer, &["result", "capabilities"]),
        offered
    );
    assert_eq!(
        multiplexer.outbox.to_server[0].get(&["error", "code"]),
        METHOD_NOT_FOUND
    );
}

#[test]
fn subscription_serves_both_revisions_and_ends_with_its_last_session() {
    let mut multiplexer = ready();
    multiplexer.on_caller(7, subscribe("a"));
    multiplexer.on_caller(7, subscribe("a"));
    multiplexer.on_caller(8, listen("a"));
    multiplexer.on_caller(9, request("resources/unsubscribe", json!({ "uri": "a" })));
    answer_all(&mut multiplexer, &json!({}));
    multiplexer.outbox.to_callers.clear();
    multiplexer.on_server(revision::updated(&"a".into()));
    assert_eq!(
        delivered(&mut multiplexer, LISTEN_ID),
        json!([[7, null], [8, "same"]])
    );
    multiplexer.end(7);
    assert!(multiplexer.outbox.to_server.is_empty());
    multiplexer.end(8);
    assert!(last_sent(&mut multiplexer).is("resources/unsubscribe"));
}

#[test]
fn no_caller_learns_the_uri_of_another() {
    let mut multiplexer = ready();
    multiplexer.on_caller(7, subscribe("a"));
    multiplexer.on_caller(8, subscribe("a/secret"));
    answer_all(&mut multiplexer, &json!({}));
    multiplexer.outbox.to_callers.clear();
    multiplexer.on_caller(
        9,
        listen("a/secret").change_meta(|meta| {
            meta.set(CALLER, 9);
            meta.set("other", 1);
        }),
    );
    multiplexer.on_server(revision::updated(&"a/secret".into()));
    let refused = last_sent(&mut multiplexer);
    assert_eq!(refused.get(&["params", "_meta"]), json!({ CALLER: 9 }));
    multiplexer.on_server(Rpc::error(&refused.get(&["id"]), INVALID_PARAMS, ""));
    assert_eq!(
        delivered(&mut multiplexer, URI),
        json!([[7, "a"], [8, "a/secret"], [9, null]])
    );
}

#[test]
fn escapes_in_keys_do_not_hide_a_progress_token() {
    let mut multiplexer = ready();
    let call = r#"{"jsonrpc":"2.0","id":1,"method":"a","params":{"\ud83d":1,"_meta":{"progress\u0054oken":99}}}"#;
    multiplexer.on_caller(7, Rpc::parse(call.into()).unwrap());
    let sent = last_sent(&mut multiplexer);
    assert_eq!(sent.get(TOKEN), sent.get(&["id"]));
}

#[test]
fn slow_server_without_a_handshake_serves_listens_itself() {
    let mut multiplexer = Multiplexer::new();
    multiplexer.on_tick(Instant::now());
    multiplexer.on_tick(Instant::now() + Duration::from_secs(60));
    let handshake = last_sent(&mut multiplexer);
    multiplexer.on_server(Rpc::error(&handshake.get(&["id"]), METHOD_NOT_FOUND, ""));
    assert!(multiplexer.is_discovering());
    answer_all(&mut multiplexer, &discovery());
    multiplexer.on_caller(7, listen("a"));
    acknowledge(&mut multiplexer);
    assert_eq!(delivered(&mut multiplexer, LISTEN_ID), json!([[7, "same"]]));
}

#[test]
fn host_with_a_handshake_can_use_a_server_without_one() {
    for code in [-32601, -32602, -32022] {
        let mut multiplexer = Multiplexer::with_handshake();
        let handshake = last_sent(&mut multiplexer);
        multiplexer.on_server(Rpc::error(&handshake.get(&["id"]), code, ""));
        assert!(!multiplexer.is_discovering(), "a restart would not help");
        answer_all(&mut multiplexer, &discovery());
        multiplexer.on_caller(7, request("initialize", json!({})));
        assert_eq!(delivered(&mut multiplexer, &["error"]), json!([[7, null]]));
    }
}

#[test]
fn subscription_outlasts_the_listen_that_serves_it() {
    let mut multiplexer = stateless();
    multiplexer.on_caller(7, subscribe("a"));
    let first = acknowledge(&mut multiplexer);
    multiplexer.on_server(Rpc::result(&first, json!({})));
    multiplexer.on_tick(Instant::now());
    let second = acknowledge(&mut multiplexer);
    assert_eq!(
        delivered(&mut multiplexer, URI),
        json!([[7, null], [7, "a"]])
    );
    multiplexer.end(7);
    assert_eq!(last_sent(&mut multiplexer).get(CANCELLED_ID), second);
}

#[test]
fn only_the_asked_host_can_answer_and_a_cancelled_call_is_not_resumed() {
    let mut multiplexer = stateless();
    multiplexer.on_caller(
        7,
        request(
            "initialize",
            json!({ "capabilities": { "elicitation": {} } }),
        ),
    );
    multiplexer.on_caller(7, request("tools/call", json!({})));
    let questions = json!({ "name": { "method": "elicitation/create" } });
    answer_all(
        &mut multiplexer,
        &json!({ "resultType": "input_required", "inputRequests": questions }),
    );
    let question = delivered(&mut multiplexer, &["id"])[1][1].take();
    multiplexer.on_caller(8, Rpc::result(&question, json!({})));
    multiplexer.on_caller(
        7,
        Rpc::notification(CANCELLED, json!({ "requestId": "same" })),
    );
    multiplexer.on_caller(7, Rpc::result(&question, json!({})));
    assert!(
        multiplexer
            .outbox
            .to_server
            .iter()
            .all(|sent| sent.is(CANCELLED))
    );
    assert_eq!(
        delivered(&mut multiplexer, CANCELLED_ID),
        json!([[7, question]])
    );
}

#[test]
fn endless_rounds_fail_the_call() {
    let mut multiplexer = stateless();
    multiplexer.on_caller(7, request("tools/call", json!({})));
    for _ in 0..100 {
        answer_all(
            &mut multiplexer,
            &json!({ "resultType": "input_required", "requestState": "busy" }),
        );
        multiplexer.on_tick(Instant::now());
    }
    assert_eq!(
        delivered(&mut multiplexer, &["error", "code"]),
        json!([[7, INTERNAL_ERROR]])
    );
}
