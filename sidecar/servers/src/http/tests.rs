//! Checks the OpenAPI document against the router.

use std::collections::BTreeSet;

use reqwest::Method;
use serde_json::Value;

use super::*;
use crate::gateway::GatewayConfig;

/// Returns the paths of the router. axum lists them only in its debug output.
fn routed_paths() -> Vec<String> {
    let debug = format!("{:?}", router());
    let (routes, _) = debug.split_once("fallback_router").unwrap();
    let paths = routes.split('"').filter(|text| text.starts_with('/'));
    paths.map(str::to_owned).collect()
}

/// Returns the methods of a path, which the node lists when it refuses another one.
async fn served_methods(base: &str, path: &str) -> Vec<String> {
    let url = format!("{base}{}", path.replace(['{', '}'], ""));
    let request = reqwest::Client::new().request(Method::TRACE, url);
    let response = request.send().await.unwrap();
    assert_eq!(response.status(), StatusCode::METHOD_NOT_ALLOWED, "{path}");
    let allowed = response.headers()["allow"].to_str().unwrap().split(',');
    let methods = allowed.map(|method| method.trim().to_lowercase());
    // axum adds HEAD to every GET.
    methods.filter(|method| method != "head").collect()
}

/// Returns a node and the base of its URLs.
async fn start() -> (Node, String) {
    let node = Node::start(tidings::Config::default(), None).await.unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let base = format!("http://{}", listener.local_addr().unwrap());
    let clients = Clients::new(&node, GatewayConfig::default(), None);
    serve(&node, listener, HttpConfig::default(), &clients, None);
    (node, base)
}

#[tokio::test]
async fn openapi_document_has_every_route_and_no_other() {
    let (_node, base) = start().await;
    let mut served = BTreeSet::new();
    for path in routed_paths() {
        let template = match path.starts_with("/page/") {
            true => "/page/{file}",
            false => &path,
        };
        let methods = served_methods(&base, &path).await;
        served.extend(methods.iter().map(|method| format!("{method} {template}")));
    }

    let response = reqwest::get(format!("{base}/v1/openapi.json"))
        .await
        .unwrap();
    assert_eq!(response.headers()["content-type"], "application/json");
    let document: Value = response.json().await.unwrap();
    let mut described = BTreeSet::new();
    for (path, operations) in document["paths"].as_object().unwrap() {
        let methods = operations.as_object().unwrap().keys();
        described.extend(methods.map(|method| format!("{method} {path}")));
    }
    assert_eq!(served, described);
}

#[tokio::test]
async fn only_the_page_and_the_routes_of_nats_ignore_unknown_parameters() {
    let (_node, base) = start().await;
    let client = reqwest::Client::new();
    let response = client.get(format!("{base}/v1/openapi.json")).send().await;
    let document: Value = response.unwrap().json().await.unwrap();
    let mut lenient = Vec::new();
    for (path, operations) in document["paths"].as_object().unwrap() {
        for method in operations.as_object().unwrap().keys() {
            let url = format!("{base}{}?before=1", path.replace(['{', '}'], ""));
            let request = client.request(method.to_uppercase().parse().unwrap(), url);
            let response = request.send().await.unwrap();
            let is_refused = response.status() == StatusCode::BAD_REQUEST
                && response.text().await.unwrap().contains("`before`");
            lenient.extend((!is_refused).then_some(path.as_str()));
        }
    }
    lenient.sort_unstable();
    let expected = "/ /connz /healthz /nats /page/{file} /routez /subscriptionsz /subsz /varz";
    assert_eq!(lenient.join(" "), expected);
}

#[tokio::test]
async fn query_that_is_not_utf8_is_refused() {
    let (_node, base) = start().await;
    let submit = |key| reqwest::Client::new().post(format!("{base}/v1/topics/a/jobs?key={key}"));
    let status = async |key| submit(key).send().await.unwrap().status();
    assert_eq!(status("caf%C3%A9").await, StatusCode::CREATED);
    assert_eq!(status("caf%E9").await, StatusCode::BAD_REQUEST);
}
