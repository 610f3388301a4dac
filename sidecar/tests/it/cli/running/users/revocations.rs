//! A backend revokes the tokens of a user.

use rustix::process::Signal;
use tidings::config::{Net, SystemNet};

use super::super::certificates::{Ca, addr, has_links, metric};
use super::super::process::{Running, complaint, printed, until};
use super::*;

/// Nodes that have the backend's key, and admit it without credentials.
struct Cluster {
    ca: Ca,
    signer: Signer,
}

impl Cluster {
    fn new() -> Self {
        let ca = Ca::create();
        ca.certify("n1", &[]);
        ca.certify("n2", &[]);
        let signer = Signer::new("backend");
        Self { ca, signer }
    }

    fn settings(&self) -> String {
        let jwk = self.signer.jwk(json!({}));
        key(&format!("public_key = '{jwk}'")) + BACKEND
    }

    fn start(&self, name: &str, seed: Option<&Site>) -> Site {
        let seed = seed.map(|site| addr(&site.node));
        let seeds: Vec<_> = seed.iter().flat_map(|addr| ["--seed", addr]).collect();
        let start = |arguments: &[&str]| self.ca.start(name, &[arguments, &seeds].concat());
        Site::start_by(start, TempDir::new().unwrap(), &self.settings())
    }

    /// Starts two nodes, and waits until the first one knows the second.
    fn pair(&self) -> [Site; 2] {
        let first = self.start("n1", None);
        let second = self.start("n2", Some(&first));
        has_links(&first.node, 1);
        until("both nodes are live", || {
            first.node.nodes().iter().all(|node| node["live"] == true)
        });
        [first, second]
    }

    fn token_with(&self, claims: Value) -> String {
        self.signer.token_with(json!({}), claims)
    }

    /// Sends a revocation that must succeed.
    async fn revoke_with(&self, site: &Site, claims: Value) -> Value {
        let (status, answer) = send(site, &revocation(&self.signer, claims)).await;
        assert_eq!(status, 200, "{answer}");
        answer
    }

    /// Returns a token that was signed this many seconds ago.
    fn token(&self, user: &str, age: u64) -> String {
        let claims = json!({ "sub": user, "iat": now() - age });
        self.signer.token_with(json!({}), claims)
    }

    /// Revokes the tokens of a user that are older than about 1,000 s.
    async fn revoke(&self, site: &Site, user: &str) -> Value {
        let claims = json!({ "sub": user, "iat": now() - 1_000 });
        self.revoke_with(site, claims).await
    }
}

const EARLIER: u64 = 2_000;
const LATER: u64 = 0;
const DAY: u64 = 86_400;

fn now() -> u64 {
    SystemNet.unix_time().as_secs()
}

fn revocation(signer: &Signer, claims: Value) -> String {
    signer.token_with(json!({ "typ": "revocation+jwt" }), claims)
}

async fn send(site: &Site, token: &str) -> (u16, Value) {
    let request = site.http("POST /v1/revocations");
    let response = request.json(&json!({ "token": token })).send().await;
    let response = response.unwrap();
    (response.status().as_u16(), response.json().await.unwrap())
}

#[tokio::test]
async fn revocation_ends_the_connections_of_one_user_on_all_nodes() {
    let cluster = Cluster::new();
    let first = cluster.start("n1", None);
    let second = cluster.start("n2", Some(&first));
    has_links(&first.node, 1);
    let earlier = cluster.token("ann", EARLIER);
    let later = cluster.token("ann", LATER);
    let mut here = first.connect(&earlier).await.unwrap();
    let mut there = second.connect(&earlier).await.unwrap();
    let mut renewed = second.connect(&later).await.unwrap();
    let of_bob = cluster.token("bob", EARLIER);
    let mut bob = second.connect(&of_bob).await.unwrap();
    // The request with the later token keeps the login of both requests alive.
    let follow = async |token| {
        let request = second.http("GET /v1/topics/news/messages");
        request.bearer_auth(token).send().await.unwrap()
    };
    let events = follow(&earlier).await;
    let _later_events = follow(&later).await;

    let confirmed = json!({ "identity": "user:ann", "unconfirmed": [] });
    eventually(async || (cluster.revoke(&first, "ann").await == confirmed).then_some(())).await;
    for site in [&first, &second] {
        assert_has(&site.log_in(&earlier).await, "revoked");
        assert_has(&site.log_in(&cluster.signer.token()).await, "revoked");
        assert_eq!(site.log_in(&later).await, "user:ann chat");
    }
    assert_has(&here.rest().await, "has been revoked");
    assert_has(&there.rest().await, "has been revoked");
    let events = timeout(DEADLINE, events.text()).await.unwrap().unwrap();
    assert_has(&events, "has been revoked");
    let answer = request(&mut renewed, "token", &earlier).await;
    assert_has(&answer.to_string(), "revoked");
    assert_eq!(request(&mut bob, "token", "").await["identity"], "user:bob");
}

#[tokio::test]
async fn revocations_reach_a_later_node_and_outlast_a_restart() {
    let cluster = Cluster::new();
    let first = cluster.start("n1", None);
    // The last of these is on the second page.
    for number in 100..=200 {
        cluster.revoke(&first, &number.to_string()).await;
    }
    drop(first);
    let first = cluster.start("n1", None);
    let token = cluster.token("200", EARLIER);
    assert_has(&first.log_in(&token).await, "revoked");

    let second = cluster.start("n2", Some(&first));
    let refusal = eventually(async || second.try_connect(&token).await.err()).await;
    assert_has(&refusal, "Authorization Violation");
    assert_has(&second.log_in(&token).await, "revoked");
}

#[tokio::test]
async fn only_a_signed_revocation_counts() {
    let cluster = Cluster::new();
    let site = cluster.start("n1", None);
    let signer = &cluster.signer;
    let token = cluster.token("ann", EARLIER);
    let valid = json!({ "iat": now() });
    for (refused, cause) in [
        (revocation(&Signer::new("x"), valid.clone()), "signature"),
        (cluster.token("ann", LATER), "`typ`"),
        (revocation(signer, json!({})), "`iat`"),
        (revocation(signer, json!({ "iat": now() * 1000 })), "`iat`"),
        (revocation(signer, json!({ "iat": now() / 1000 })), "`iat`"),
        (
            revocation(signer, json!({ "iat": now(), "sid": "" })),
            "`sid`",
        ),
        (revocation(signer, json!({ "x": "x".repeat(2000) })), "KiB"),
    ] {
        let (status, answer) = send(&site, &refused).await;
        assert_eq!(status, 400);
        assert_has(&answer.to_string(), cause);
    }
    assert_eq!(site.log_in(&token).await, "user:ann chat");
    let as_login = site.log_in(&revocation(signer, valid)).await;
    assert_has(&as_login, "another purpose");
}

#[tokio::test]
async fn revocation_lasts_as_long_as_a_token_can_whatever_its_expiry() {
    let cluster = Cluster::new();
    let first = cluster.start("n1", None);
    let days_ago = |days| now() - days * DAY;
    let token = cluster.token_with(json!({ "iat": days_ago(365) }));
    for days in [300, 200, 366] {
        let claims = json!({ "iat": days_ago(days), "exp": days_ago(days - 1) });
        cluster.revoke_with(&first, claims).await;
        assert_has(&first.log_in(&token).await, "revoked");
    }
    let between = cluster.token_with(json!({ "iat": days_ago(250) }));
    assert_has(&first.log_in(&between).await, "revoked");
    let outlasting = cluster.token_with(json!({ "sub": "bob", "iat": days_ago(400) }));
    assert_has(&first.log_in(&outlasting).await, "a year after `iat`");

    drop(first);
    let first = cluster.start("n1", None);
    assert_has(&first.log_in(&between).await, "revoked");
    let second = cluster.start("n2", Some(&first));
    eventually(async || second.try_connect(&between).await.err()).await;
}

#[tokio::test]
async fn revocation_of_a_login_spares_the_other_logins_of_its_user() {
    let cluster = Cluster::new();
    let [first, second] = cluster.pair();
    let iat = now();
    let token = |sid, jti| cluster.token_with(json!({ "iat": iat, "sid": sid, "jti": jti }));
    let earlier = cluster.token("ann", EARLIER);
    cluster.revoke(&first, "ann").await;
    let mut phone = second.connect(&token("phone", "1")).await.unwrap();
    let mut laptop = second.connect(&token("laptop", "2")).await.unwrap();

    for claims in [
        json!({ "iat": iat, "sid": "phone", "jti": "2" }),
        json!({ "iat": iat - 5, "jti": "3" }),
    ] {
        let answer = cluster.revoke_with(&first, claims).await;
        assert_eq!(answer["unconfirmed"], json!([]));
    }
    let check = async |site: &Site| {
        assert_eq!(site.log_in(&token("new", "5")).await, "user:ann chat");
        assert_eq!(site.log_in(&token("laptop", "2")).await, "user:ann chat");
        for revoked in [&token("phone", "4"), &token("laptop", "3"), &earlier] {
            assert_has(&site.log_in(revoked).await, "revoked");
        }
        let of_bob = cluster.token_with(json!({ "sub": "bob", "sid": "phone" }));
        assert_eq!(site.log_in(&of_bob).await, "user:bob chat");
    };
    check(&second).await;
    assert_has(&phone.rest().await, "has been revoked");
    assert_eq!(request(&mut laptop, "token", "").await["role"], "chat");

    // A node that has confirmed has the revocations on its own disk, and passes them on.
    drop((first, second));
    let second = cluster.start("n2", None);
    check(&second).await;
    cluster.ca.certify("n3", &[]);
    let third = cluster.start("n3", Some(&second));
    until("the new node has all revocations", || {
        metric(&third.node, "tidings_token_revocations") >= 3.0
    });
    check(&third).await;
}

#[tokio::test]
async fn sign_out_ends_only_the_http_responses_of_its_own_login() {
    let cluster = Cluster::new();
    let site = cluster.start("n1", None);
    let follow = async |jti, seconds| {
        let token = cluster.token_with(json!({ "jti": jti, "exp": now() + seconds }));
        let request = site.http("GET /v1/topics/news/messages");
        request.bearer_auth(token).send().await.unwrap()
    };
    let mut staying = follow("staying", 600).await;
    // Both requests share a login, which relies on the token that lasts longer.
    let leaving = follow("leaving", 900).await;
    let claims = json!({ "iat": now(), "jti": "leaving" });
    cluster.revoke_with(&site, claims).await;
    let events = timeout(DEADLINE, leaving.text()).await.unwrap().unwrap();
    assert_has(&events, "has been revoked");

    site.node.publish(&["news", "afterwards"]);
    let mut events = String::new();
    while !events.contains("afterwards") {
        let chunk = timeout(DEADLINE, staying.chunk()).await.unwrap().unwrap();
        events += &text(&chunk.expect("the response goes on"));
    }
}

#[tokio::test]
async fn revocation_succeeds_only_once_it_is_stored() {
    let cluster = Cluster::new();
    let [first, second] = cluster.pair();
    // Not even root can write to a directory.
    let obstacles = ["n1-data", "n2-data"].map(|data| cluster.ca.file(data, "revocations.jsonl"));
    for obstacle in &obstacles {
        fs::create_dir(obstacle).unwrap();
    }
    let token = cluster.token("ann", EARLIER);
    let signed = revocation(&cluster.signer, json!({ "iat": now() }));
    let (status, answer) = send(&first, &signed).await;
    assert_eq!(status, 503);
    assert_has(&answer.to_string(), "cannot store");
    for site in [&first, &second] {
        assert_has(&site.log_in(&token).await, "revoked");
    }

    fs::remove_dir(&obstacles[0]).unwrap();
    let (status, answer) = send(&first, &signed).await;
    assert_eq!((status, &answer["unconfirmed"]), (200, &json!(["n2"])));
    drop((first, second));
    let first = cluster.start("n1", None);
    assert_has(&first.log_in(&token).await, "revoked");
}

#[tokio::test]
async fn node_without_a_data_directory_needs_a_peer_that_stores_the_revocation() {
    let cluster = Cluster::new();
    let tls = cluster.ca.at("n1");
    let own = ["--listen", "127.0.0.1:0", "--tls-dir", &tls];
    let start = |arguments: &[&str]| Node::start(&[arguments, &own].concat());
    let first = Site::start_by(start, TempDir::new().unwrap(), &cluster.settings());
    let signed = revocation(&cluster.signer, json!({ "iat": now() }));
    let (status, answer) = send(&first, &signed).await;
    assert_eq!(status, 503);
    assert_has(&answer.to_string(), "`data_dir`");
    assert_has(
        &first.log_in(&cluster.token("ann", EARLIER)).await,
        "revoked",
    );

    let _second = cluster.start("n2", Some(&first));
    eventually(async || (send(&first, &signed).await.0 == 200).then_some(())).await;
}

#[tokio::test]
async fn revocation_does_not_wait_for_a_node_that_has_left() {
    let cluster = Cluster::new();
    let [first, second] = cluster.pair();
    second.node.running.signal(Signal::TERM);
    until("the second node has left", || {
        first.node.nodes().iter().any(|node| node["live"] == false)
    });
    assert_eq!(
        cluster.revoke(&first, "ann").await["unconfirmed"],
        json!([])
    );
}

#[tokio::test]
async fn node_does_not_start_without_its_stored_revocations() {
    let cluster = Cluster::new();
    let site = cluster.start("n1", None);
    cluster.revoke(&site, "ann").await;
    cluster.revoke(&site, "bob").await;
    drop(site);
    let is_refused = |cause: &str| {
        let mut run = tidings(&["run", "--client=none", "--http=none", "--data-dir"]);
        run.arg(cluster.ca.at("n1-data"));
        let (code, said) = Running::start(run).end();
        assert_eq!(code, Some(1));
        assert_has(&said, cause);
    };
    let file = cluster.ca.file("n1-data", "revocations.jsonl");
    let whole = fs::read_to_string(&file).unwrap();
    for (damaged, cause) in [
        (whole.replacen("\"}\n", "\n", 1), "line 2 is damaged"),
        (whole.clone() + "x", "line 3 is damaged"),
        ("\0".repeat(whole.len()), "no intact line"),
    ] {
        fs::write(&file, damaged).unwrap();
        is_refused(cause);
    }
    fs::remove_file(&file).unwrap();
    fs::create_dir(&file).unwrap();
    is_refused("revocations.jsonl; repair the file");
    fs::write(cluster.ca.file("n1-data", "revoked-users.json"), "[{").unwrap();
    is_refused("revoked-users.json; repair the file");
}

#[tokio::test]
async fn stored_revocations_outlast_an_upgrade_a_torn_write_and_a_compaction() {
    let cluster = Cluster::new();
    let file = |name| cluster.ca.file("n1-data", name);
    let time = |secs| json!({ "secs": secs, "nanos": 0 });
    let of_release_0_6 = json!([{
        "issued_at": time(now() - 1_000), "expires_at": time(now() - 400), "identity": "user:eve", "token": "x",
    }]);
    fs::create_dir(cluster.ca.at("n1-data")).unwrap();
    fs::write(file("revoked-users.json"), of_release_0_6.to_string()).unwrap();
    fs::write(file("revocations.jsonl"), "\n{\"issued_at\":{\"se").unwrap();
    let site = cluster.start("n1", None);
    cluster.revoke(&site, "bob").await;
    drop(site);

    let site = cluster.start("n1", None);
    for age in (0..150).rev() {
        cluster
            .revoke_with(&site, json!({ "iat": now() - 2 * age }))
            .await;
    }
    drop(site);
    let stored = fs::read_to_string(file("revocations.jsonl")).unwrap();
    assert!(stored.lines().count() < 100);
    let site = cluster.start("n1", None);
    for (user, age) in [("eve", EARLIER), ("bob", EARLIER), ("ann", 200)] {
        assert_has(&site.log_in(&cluster.token(user, age)).await, "revoked");
    }
}

#[tokio::test]
async fn command_revokes_one_login() {
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    let cluster = Cluster::new();
    let public = key(&format!("public_key = '''{}'''", pair.public_key_pem()));
    let start = |arguments: &[&str]| cluster.ca.start("n1", arguments);
    let site = Site::start_by(
        start,
        TempDir::new().unwrap(),
        &(public + &cluster.settings()),
    );
    let file = cluster.ca.at("private.pem");
    fs::write(&file, pair.serialize_pem()).unwrap();
    for claim in ["sid", "jti"] {
        let flag = format!("--{claim}=7");
        let command = [
            "revoke",
            "ann",
            &flag,
            "--key-file",
            &file,
            "--http",
            &site.node.http,
        ];
        assert_has(&printed(&command), "one login of user:ann");
        for (id, outcome) in [
            (json!("7"), "revoked"),
            (json!(7), "revoked"),
            (json!("8"), "chat"),
        ] {
            let token = cluster.token_with(json!({ claim: id }));
            assert_has(&site.log_in(&token).await, outcome);
        }
    }
}

#[tokio::test]
async fn nats_client_passes_a_revocation_on() {
    let cluster = Cluster::new();
    let site = cluster.start("n1", None);
    let mut ann = site.connect(&cluster.token("ann", EARLIER)).await.unwrap();
    let mut bob = site.connect(&cluster.token("bob", EARLIER)).await.unwrap();
    let refusal = request(&mut bob, "revoke", &cluster.token("ann", LATER)).await;
    assert_eq!(refusal["code"], "invalid");
    let signed = revocation(&cluster.signer, json!({ "iat": now() }));
    let answer = request(&mut bob, "revoke", &signed).await;
    assert_eq!(answer, json!({ "identity": "user:ann", "unconfirmed": [] }));
    assert_has(&ann.rest().await, "has been revoked");
}

#[test]
fn secret_file_that_admits_users_also_revokes_them() {
    let directory = TempDir::new().unwrap();
    let file = path(&directory, "secret");
    let saved = format!("\u{feff}{}\r\n", "s".repeat(32));
    fs::write(&file, &saved).unwrap();
    let data_dir = format!("data_dir = '{}'\n", path(&directory, "data"));
    let site = Site::start(&(data_dir + &key(&format!("secret_file = '{file}'")) + BACKEND));
    let command = [
        "revoke",
        "ann",
        "--http",
        &site.node.http,
        "--key-file",
        &file,
    ];
    assert_has(&printed(&command), "user:ann");

    let utf_16: Vec<u8> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(&file, utf_16).unwrap();
    assert_has(&printed(&command), "user:ann");
}

#[test]
fn command_signs_a_revocation_with_each_kind_of_key() {
    let rsa = fs::read_to_string("../identity/tests/files/rsa2048-key.pem").unwrap();
    let generate = |algorithm| rcgen::KeyPair::generate_for(algorithm).unwrap();
    let pairs = [
        rcgen::KeyPair::from_pem(&rsa).unwrap(),
        generate(&rcgen::PKCS_ED25519),
        generate(&rcgen::PKCS_ECDSA_P256_SHA256),
        generate(&rcgen::PKCS_ECDSA_P384_SHA384),
    ];
    let secret = "s".repeat(32);
    let mut keys = vec![(format!("secret = '{secret}'"), secret + "\n")];
    keys.extend(pairs.iter().map(|pair| {
        let public = format!("public_key = '''{}'''", pair.public_key_pem());
        (public, pair.serialize_pem())
    }));
    let rules = "issuer = 'i'\naudience = 'a'\nuser_prefix = 'p-'";
    let entries: Vec<_> = keys
        .iter()
        .map(|(public, _)| key(&format!("{public}\n{rules}")))
        .collect();
    let directory = TempDir::new().unwrap();
    let data_dir = format!("data_dir = '{}'\n", path(&directory, "data"));
    let site = Site::start(&(data_dir + &entries.concat() + BACKEND));
    let file = path(&directory, "key");
    let command = [
        "revoke",
        "ann.lee",
        "--http",
        &site.node.http,
        "--key-file",
        &file,
        "--issuer=i",
        "--audience=a",
    ];
    for (_, private) in keys {
        fs::write(&file, private).unwrap();
        assert_has(&printed(&command), "user:p-ann%2Elee");
    }
    for (wrong, cause) in [
        ("x".repeat(32), "signature"),
        (pairs[1].public_key_pem(), "private key"),
    ] {
        fs::write(&file, wrong).unwrap();
        assert_has(&complaint(tidings(&command)), cause);
    }
}
