//! Requests that a JSON parser rejects or would change, in `tidings mcp serve` and over HTTP.

use std::io::{BufRead, Write};

use crate::cli::process::{Node, Running, tidings};

#[tokio::test]
async fn every_unreadable_request_is_answered_with_its_id() {
    let node = Node::start(&[]);
    let mut serve = tidings(&["mcp", "serve", "--http", &node.http]);
    let (input, mut host) = std::io::pipe().unwrap();
    serve.stdin(input);
    let mut server = Running::start(serve);
    let mut lines = server.stdout().lines();
    let http = tidings_servers::tls::client::http_builder()
        .no_proxy()
        .build()
        .unwrap();
    let mut expect = async |request: &[u8], wanted: &str| {
        host.write_all(&[request, b"\n"].concat()).unwrap();
        let post = http
            .post(format!("http://{}/mcp", node.http))
            .header("accept", "application/json, text/event-stream")
            .header("content-type", "application/json");
        let over_http = post.body(request.to_vec()).send().await.unwrap();
        for response in [
            over_http.text().await.unwrap(),
            lines.next().unwrap().unwrap(),
        ] {
            assert!(response.contains(wanted), "{response} lacks {wanted}");
        }
    };
    let publish = |payload: &[u8]| {
        let head = br#"{"jsonrpc":"2.0","method":"tools/call","params":{"name":"publish","arguments":{"topic":"a","keep":true,"payload":"#;
        [head, payload, br#"}},"id":7}"#].concat()
    };
    let batch = |request: &[u8]| [b"[", request, b"]"].concat();
    let not_json = r#""id":7,"error":{"code":-32700"#;
    let deep = "[".repeat(200) + &"]".repeat(200);
    for payload in [
        br#"{"id":1,"\udc00":1}"#,
        deep.as_bytes(),
        b"NaN",
        b"\"\xff\"",
        b"\"\t\"",
    ] {
        expect(&publish(payload), not_json).await;
    }
    expect(&batch(&publish(br#""\ud83d""#)), not_json).await;
    expect(br#"{"id":7,"method":"pi"#, not_json).await;
    expect(
        br#"{"jsonrpc":"2.0","id":7}"#,
        r#""id":7,"error":{"code":-32600"#,
    )
    .await;
    expect(
        br#"{"jsonrpc":"2.0","id":7,"method":"tools/call","params":1}"#,
        r#""id":7"#,
    )
    .await;
    let long = r#""id":123456789012345678901234"#;
    expect(
        format!(r#"{{"jsonrpc":"2.0",{long},"method":"ping"}}"#).as_bytes(),
        long,
    )
    .await;

    expect(&batch(&publish(b"[1.10, 1e400]")), r#""isError":false"#).await;
    let get = br#"{"jsonrpc":"2.0","id":8,"method":"tools/call","params":{"name":"get","arguments":{"topic":"a"}}}"#;
    expect(get, "[1.10,1e400]").await;
}
