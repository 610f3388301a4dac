//! Key sets from files and URLs, while their provider rotates its keys or is down.

use futures::future::join_all;
use rustix::process::Signal;
use tidings::config::Time;
use tidings_servers::auth::TokenKeysConfig;
use tidings_servers::{Config, Sidecar};
use tokio::time::Instant;

use super::super::certificates::metric;
use super::super::process::{output, until};
use super::provider::set_of;
use super::*;
use crate::clock::SteadyClock;

#[tokio::test]
async fn connections_follow_a_rotation_and_end_with_a_withdrawn_key() {
    let [old, new, next] = ["old", "new", "next"].map(Signer::new);
    let provider = Provider::start(&set_of(&[&old]));
    let site = Site::start(&key_of(&provider, ISSUER, ""));
    let mut stale = site.connect(&old.token()).await.unwrap();
    let mut renewing = site.connect(&old.token()).await.unwrap();

    provider.publish(&set_of(&[&old, &new]));
    let fresh = new.token_with(json!({}), json!({ "role": "staff" }));
    eventually(async || {
        let answer = request(&mut renewing, "token", &fresh).await;
        (answer["role"] == "staff").then_some(())
    })
    .await;
    assert_eq!(request(&mut stale, "token", "").await["role"], "chat");

    provider.publish(&set_of(&[&new, &next]));
    assert_eq!(site.log_in(&next.token()).await, "user:ann chat");
    assert_has(&stale.rest().await, "key of the token has been removed");
    assert_eq!(request(&mut renewing, "token", "").await["role"], "staff");
    assert_has(&site.log_in(&old.token()).await, "not in the key set");
}

#[tokio::test]
async fn known_keys_outlast_a_broken_provider_and_a_reload() {
    let [known, unknown] = ["known", "unknown"].map(Signer::new);
    let other_set = set_of(&[&unknown]);
    let elsewhere = Provider::start(&other_set);
    let answers = [
        String::new(),
        format!("HTTP/1.0 500 Error\r\n\r\n{other_set}"),
        "HTTP/1.0 200 OK\r\n\r\n<h1>Maintenance</h1>".to_owned(),
        format!("HTTP/1.0 200 OK\r\n\r\n{other_set}{}", " ".repeat(1 << 20)),
        format!(
            "HTTP/1.0 302 Found\r\nLocation: {}\r\n\r\n",
            elsewhere.url()
        ),
    ];
    let outages = answers.map(async |answer| {
        let provider = Provider::start(&set_of(&[&known]));
        let site = Site::start(&key_of(&provider, ISSUER, ""));
        let mut client = site.connect(&known.token()).await.unwrap();
        provider.answer(answer);
        let before = provider.requests();
        // The second request shows that the node has finished with the first answer.
        eventually(async || {
            let refusal = site.try_connect(&unknown.token()).await.err().unwrap();
            assert_has(&refusal, "Key Set Unavailable");
            (provider.requests() >= before + 2).then_some(())
        })
        .await;
        site.node.running.says("cannot fetch a key set");
        site.node.running.signal(Signal::HUP);
        site.node.running.says("reloaded identities");
        site.try_connect(&known.token()).await.unwrap();
        assert_eq!(request(&mut client, "token", "").await["role"], "chat");
    });
    join_all(outages).await;
    assert_eq!(elsewhere.requests(), 0);
}

#[tokio::test]
async fn node_that_starts_while_its_provider_is_down_asks_users_to_try_again() {
    let signer = Signer::new("first");
    let provider = Provider::start(&json!("not a key set"));
    let site = Site::start(&key_of(&provider, ISSUER, ""));
    let request = site.http("POST /v1/topics/ask.ann");
    let response = request.bearer_auth(signer.token()).send().await.unwrap();
    assert_eq!(response.status(), 503);
    provider.publish(&set_of(&[&signer]));
    assert_eq!(site.log_in(&signer.token()).await, "user:ann chat");
}

#[tokio::test]
async fn restarted_node_uses_its_stored_keys_until_its_provider_answers() {
    let [old, new] = ["old", "new"].map(Signer::new);
    let provider = Provider::start(&set_of(&[&old]));
    let data = TempDir::new().unwrap();
    let data_dir = format!("data_dir = '{}'\n", data.path().display());
    let settings = data_dir + &key_of(&provider, ISSUER, "");
    let has_stored = async |text| {
        let files = fs::read_dir(&data).unwrap().flatten();
        let mut sets = files
            .map(|file| file.path())
            .filter(|path| path.extension() == Some("json".as_ref()));
        sets.any(|path| fs::read_to_string(path).is_ok_and(|json| json.contains(text)))
            .then_some(())
    };
    let site = Site::start(&settings);
    eventually(async || has_stored("\"old\"").await).await;
    drop(site);

    provider.publish(&set_of(&[&new]));
    let site = Site::start(&settings);
    eventually(async || site.try_connect(&old.token()).await.err()).await;
    eventually(async || has_stored("\"new\"").await).await;
    drop(site);

    provider.hang();
    let site = Site::start(&settings);
    site.try_connect(&new.token()).await.unwrap();
}

#[test]
fn doctor_and_metrics_show_a_key_set_that_cannot_be_fetched_or_read() {
    let provider = Provider::start(&json!({}));
    provider.answer("HTTP/1.0 500 Error\r\n\r\n".into());
    let site = Site::start(&(key_of(&provider, ISSUER, "") + BACKEND));
    let doctor = || {
        let ended = output(&["doctor", "--http", &site.node.http]);
        (ended.status.success(), text(&ended.stdout))
    };
    let shows = |name, count: u8| metric(&site.node, name) as u8 == count;
    until("the fetch fails", || shows("tidings_key_sets_failing", 1));
    let (is_healthy, said) = doctor();
    assert_has(
        &said,
        "\"web\" cannot fetch its key set: the provider answers 500",
    );
    assert!(!is_healthy);

    let signer = Signer::new("good");
    provider.publish(&json!({ "keys": [
        signer.jwk(json!({})),
        signer.jwk(json!({ "kid": "for-encryption", "use": "enc" })),
        signer.jwk(json!({ "kid": "damaged", "x": "?" })),
        signer.jwk(json!({ "kid": null, "crv": "Ed448" })),
    ] }));
    until("the fetch succeeds", || {
        shows("tidings_key_sets_failing", 0)
    });
    assert!(shows("tidings_key_set_unreadable_keys", 2));
    let (is_healthy, said) = doctor();
    assert_has(&said, "of its set: \"damaged\", \"number 4\".");
    assert!(is_healthy, "{said}");
}

#[test]
fn doctor_shows_a_key_set_in_the_settings_that_admits_nobody() {
    let set = json!({ "keys": [Signer::new("damaged").jwk(json!({ "x": "?" }))] });
    let site = Site::start(&(key(&format!("jwks = '{set}'")) + BACKEND));
    let ended = output(&["doctor", "--http", &site.node.http]);
    assert_has(&text(&ended.stdout), "admits nobody");
    assert_has(&text(&ended.stdout), "\"damaged\"");
    assert!(!ended.status.success());
}

#[tokio::test]
async fn tokens_neither_choose_a_url_nor_cause_a_flood_of_fetches() {
    let [known, stranger] = ["known", "stranger"].map(Signer::new);
    let provider = Provider::start(&set_of(&[&known]));
    let elsewhere = Provider::start(&set_of(&[&stranger]));
    let url = elsewhere.url();
    let started = Instant::now();
    // Two keys with one URL share their fetches.
    let site = Site::start(&key_of(&provider, ISSUER, "").repeat(2));
    for round in 0..2 {
        let attempts = (0..50).map(async |number| {
            let names = [json!(url), json!(null), json!(format!("{round}-{number}"))];
            let jwk = stranger.jwk(json!({}));
            let header = json!({ "kid": names[number % 3], "jku": url, "x5u": url, "jwk": jwk });
            let issuer = [ISSUER, &url][number % 2];
            let token = stranger.token_with(header, json!({ "iss": issuer }));
            assert!(site.try_connect(&token).await.is_err());
        });
        join_all(attempts).await;
    }
    assert_eq!(site.log_in(&known.token()).await, "user:ann chat");
    assert_eq!(elsewhere.requests(), 0);
    assert!(provider.requests() <= 1 + started.elapsed().as_secs() / 10);
}

#[tokio::test]
async fn key_set_in_a_file_rotates_with_a_reload() {
    let [old, kept, new] = ["old", "kept", "new"].map(Signer::new);
    let directory = TempDir::new().unwrap();
    let file = path(&directory, "jwks.json");
    fs::write(&file, set_of(&[&old, &kept]).to_string()).unwrap();
    let site = Site::start_in(directory, &key("jwks_file = 'jwks.json'"));
    let mut stale = site.connect(&old.token()).await.unwrap();
    let unnamed = kept.token_with(json!({ "kid": null }), json!({}));
    let mut staying = site.connect(&unnamed).await.unwrap();

    fs::write(&file, set_of(&[&new, &kept]).to_string()).unwrap();
    site.node.running.signal(Signal::HUP);
    assert_has(&stale.rest().await, "has been removed");
    assert_eq!(site.log_in(&new.token()).await, "user:ann chat");
    assert_eq!(request(&mut staying, "token", "").await["role"], "chat");
}

#[tokio::test]
async fn withdrawn_key_ends_its_connections_although_no_token_asks_for_a_fetch() {
    let [old, new] = ["old", "new"].map(Signer::new);
    let provider = Provider::start(&set_of(&[&old]));
    let settings = key_of(&provider, ISSUER, "") + ROLES;
    let mut config = Config {
        client: "127.0.0.1:0".parse().ok(),
        http: None,
        access: toml::from_str(&settings).unwrap(),
        ..Config::default()
    };
    config.gateway.ping_interval = Time::of_ms::<86_400_000>();
    let _clock = SteadyClock::start();
    let node = tidings::Node::start(tidings::Config::default(), None).await;
    let sidecar = Sidecar::open(node.unwrap(), &config).await.unwrap();
    let keys: TokenKeysConfig = toml::from_str(&settings).unwrap();
    let keys = keys.parse(&config.access).unwrap();
    let identities = sidecar.identities();
    identities.replace(&config.access, keys).unwrap();
    eventually(async || (provider.requests() > 0).then_some(())).await;
    let mut client = Client::connect(&sidecar.client_addr().unwrap().to_string()).await;
    let options = json!({ "verbose": false, "auth_token": old.token() });
    client.tell(format!("CONNECT {options}\r\n")).await;

    provider.publish(&set_of(&[&new]));
    // The first step ends the pause after the fetch, and the second the interval.
    for seconds in [20, 300] {
        tokio::time::advance(Duration::from_secs(seconds)).await;
        sleep(Duration::from_millis(10)).await;
    }
    assert_has(&client.rest().await, "has been removed");
}
