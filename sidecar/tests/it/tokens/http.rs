//! Tokens in HTTP requests, and from web pages.

use tokio::time::timeout;

use super::*;

#[tokio::test]
async fn event_source_takes_its_token_from_the_url_and_ends_with_it() {
    let server = Server::start().await;
    let get = async |path: &str, token: &str| {
        let route = format!("GET /v1/{path}access_token={token}");
        server.http(&route).send().await.unwrap()
    };
    let token = token_of("alice");
    assert_eq!(get("nodes?", "backend").await.status(), 401);
    let messages = get("topics/lobby/messages?", &token).await;
    let watch = get("watch?topic=lobby&", &token).await;
    skip_eleven_minutes().await;
    for response in [messages, watch] {
        let events = timeout(crate::DEADLINE, response.text())
            .await
            .unwrap()
            .unwrap();
        let last = "event: unauthorized\ndata: {\"error\":\"the token has expired\"}\n\n";
        assert!(events.ends_with(last), "{events}");
    }
}

#[tokio::test]
async fn feed_continues_under_a_new_key_while_responses_of_the_old_one_end() {
    let server = Server::start().await;
    let secret = SECRET.to_uppercase();
    let new_key = json!({ "name": "new", "roles": ["chat"], "secret": secret });
    server
        .configure(|settings| settings["token_keys"] = json!([settings["token_keys"][0], new_key]));
    let feed = || server.http("GET /v1/topics/lobby/messages");
    let mut old = feed().bearer_auth(token_of("alice")).send().await.unwrap();
    let first = old.chunk().await.unwrap().unwrap();
    let id = str::from_utf8(&first)
        .unwrap()
        .lines()
        .find_map(|line| line.strip_prefix("id: "))
        .unwrap();

    let key = EncodingKey::from_secret(secret.as_bytes()).unwrap();
    let token = jsonwebtoken::encode(&Header::default(), &claims(json!({})), &key).unwrap();
    server
        .http("POST /v1/topics/ask.alice")
        .bearer_auth(&token)
        .send()
        .await
        .unwrap();
    server.configure(|settings| settings["token_keys"] = json!([new_key]));
    let rest = timeout(crate::DEADLINE, old.text()).await.unwrap().unwrap();
    assert!(rest.contains("has been removed"), "{rest}");
    let mut new = feed()
        .bearer_auth(&token)
        .header("last-event-id", id)
        .send()
        .await
        .unwrap();
    assert_eq!(new.chunk().await.unwrap().unwrap(), first);
}

#[tokio::test]
async fn page_may_post_only_from_an_allowed_origin_with_a_signed_token() {
    let server = Server::start().await;
    let token = token_of("alice");
    for (origin, token, status) in [
        (ORIGIN, &*token, 200),
        (ORIGIN, "ey.ey.ey", 401),
        (ORIGIN, "undefined", 401),
        (ORIGIN, "", 401),
        (ORIGIN, "backend", 401),
        ("https://other.example", &token, 403),
    ] {
        let request = server.http("POST /v1/topics/ask.alice").bearer_auth(token);
        let response = request.header("origin", origin).send().await.unwrap();
        assert_eq!(response.status(), status, "{origin}");
        let is_readable = response
            .headers()
            .contains_key("access-control-allow-origin");
        assert_eq!(is_readable, status != 403);
    }
    for (names, is_allowed) in [
        ("authorization,content-type", true),
        ("tidings-page", false),
    ] {
        let request = server
            .http("OPTIONS /v1/jobs/cancel")
            .header("origin", ORIGIN);
        let response = request
            .header("access-control-request-headers", names)
            .send()
            .await
            .unwrap();
        assert_eq!(
            response.headers()["access-control-allow-headers"] == names,
            is_allowed
        );
    }
}

#[tokio::test]
async fn user_gets_replies_over_mcp_but_cannot_redirect_them() {
    let server = Server::start().await;
    let call = async |tool: &str, arguments: Value| {
        let params = json!({ "name": tool, "arguments": arguments });
        let body = json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params });
        let request = server
            .http("POST /mcp")
            .bearer_auth(token_of("alice"))
            .json(&body)
            .header("accept", "application/json, text/event-stream")
            .header("mcp-protocol-version", "2025-11-25");
        request.send().await.unwrap().text().await.unwrap()
    };
    let redirected =
        json!({ "topic": "ask.alice", "payload": "?", "reply_to": "_INBOX.user:bob.r" });
    let said = call("publish", redirected).await;
    assert!(said.contains("outside its own inbox"), "{said}");

    let (backend, mut inbox) = server.session();
    backend.subscribe(&"ask.*".parse().unwrap()).unwrap();
    let answering = timeout(crate::DEADLINE, async {
        backend.answer(&inbox.recv().await.unwrap(), "sunny")
    });
    let question = json!({ "topic": "ask.alice", "payload": "?", "timeout_seconds": 30 });
    let (said, _) = tokio::join!(call("request", question), answering);
    assert!(said.contains("sunny"), "{said}");
}

#[tokio::test]
async fn denial_says_how_a_name_with_dots_enters_topics() {
    let server = Server::start().await;
    let post = async |user: &str, name: &str| {
        let request = server.http(&format!("POST /v1/topics/ask.{name}"));
        request.bearer_auth(token_of(user)).send().await.unwrap()
    };
    let hint = "ann%2Elee in topics, and ann%252Elee in URLs";
    let denial = post("ann.lee", "ann.lee").await;
    assert_eq!(denial.status(), 403);
    assert!(denial.text().await.unwrap().contains(hint));
    assert_eq!(post("ann.lee", "ann%252Elee").await.status(), 200);
    assert!(
        !post("bob", "ann")
            .await
            .text()
            .await
            .unwrap()
            .contains("URL")
    );

    let mut client = server.connect(&token_of("ann.lee")).await;
    let answer = request(&mut client, "stream.find.chat.ann.lee.1", "").await;
    assert!(answer.to_string().contains(hint), "{answer}");
    let said = client
        .ask("SUB $TIDINGS.refusals 1\r\nSUB chat.ann.lee.1 2\r\n")
        .await;
    assert!(said.concat().contains(hint), "{said:?}");
}
