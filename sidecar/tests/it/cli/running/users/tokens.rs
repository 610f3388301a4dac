//! The shapes of tokens and keys that providers issue, and the warnings about their settings.

use tidings_servers::auth::hash_token;

use super::provider::set_of;
use super::*;

#[tokio::test]
async fn tokens_of_common_providers_get_their_role() {
    let signer = Signer::rsa("signing");
    let encryption = Signer::new("encryption").jwk(json!({ "use": "enc" }));
    let keys = json!([{ "kty": "AKP" }, encryption, signer.jwk(json!({ "use": "sig" }))]);
    let provider = Provider::start(&json!({ "keys": keys }));
    let settings = [
        (
            "auth0",
            "audience = 'api'\nrole_claim = 'https://app.example/roles'",
        ),
        ("clerk", "default_role = 'chat'"),
        (
            "keycloak",
            "audience = 'account'\nrole_claim = 'realm_access.roles'\ndefault_role = 'chat'",
        ),
        ("entra", "audience = 'api'\nrole_claim = 'roles'"),
        ("firebase", "audience = 'project'\ndefault_role = 'chat'"),
        (
            "supabase",
            "audience = 'authenticated'\ndefault_role = 'chat'",
        ),
    ];
    let settings = settings
        .map(|(issuer, more)| key_of(&provider, issuer, &format!("{more}\nuser_prefix = ''")));
    let site = Site::start(&settings.concat());
    let keycloak =
        |roles| json!({ "iss": "keycloak", "aud": "account", "realm_access": { "roles": roles } });
    let entra = |roles| json!({ "iss": "entra", "aud": "api", "roles": roles });
    for (mut claims, expected) in [
        (
            json!({ "iss": "auth0", "sub": "auth0|7", "aud": ["api", "userinfo"], "https://app.example/roles": ["staff"] }),
            "user:auth0%7C7 staff",
        ),
        (json!({ "iss": "clerk", "azp": "app" }), "user:ann chat"),
        (keycloak(json!(["offline_access"])), "user:ann chat"),
        (keycloak(json!(["chat", "staff"])), "user:ann staff"),
        (keycloak(json!(7)), "`role_claim`"),
        (entra(json!(["Reader", "staff"])), "user:ann staff"),
        (entra(json!(["Reader"])), "may not grant"),
        (entra(json!(null)), "`role_claim`"),
        (json!({ "iss": "firebase", "aud": "project" }), "ann chat"),
        (json!({ "iss": "firebase", "aud": "other" }), "`aud`"),
        (
            json!({ "iss": "supabase", "aud": "authenticated", "role": "authenticated" }),
            "user:ann chat",
        ),
        (json!({ "iss": "clerk/" }), "`iss`"),
        (json!({ "iss": null }), "`iss`"),
    ] {
        claims["role"] = claims["role"].take();
        let token = signer.token_with(json!({ "typ": "JWT", "x5t": "a" }), claims);
        assert_has(&site.log_in(&token).await, expected);
    }
}

#[tokio::test]
async fn users_of_two_issuers_stay_apart() {
    let [ours, theirs] = ["same", "same"].map(Signer::new);
    let keys = [("ours", &ours), ("theirs", &theirs)].map(|(issuer, signer)| {
        let provider = Provider::start(&set_of(&[signer]));
        key_of(&provider, issuer, &format!("user_prefix = '{issuer}-'"))
    });
    let site = Site::start(&keys.concat());
    let token = |signer: &Signer, issuer| signer.token_with(json!({}), json!({ "iss": issuer }));
    for (token, expected) in [
        (token(&ours, "ours"), "user:ours-ann chat"),
        (token(&theirs, "theirs"), "user:theirs-ann chat"),
        (token(&theirs, "ours"), "`iss`"),
    ] {
        assert_has(&site.log_in(&token).await, expected);
    }
    let mut client = site.connect(&token(&theirs, "theirs")).await.unwrap();
    let said = client.ask("PUB ask.ours-ann 0\r\n\r\n").await;
    assert_has(&said.concat(), "Permissions Violation");
    let answer = request(&mut client, "token", &token(&ours, "ours")).await;
    assert_has(&answer.to_string(), "another user");
}

#[tokio::test]
async fn jwk_verifies_only_what_its_members_allow() {
    let signer = Signer::rsa("key");
    for (members, admitted) in [
        (json!({ "alg": "PS256" }), "PS256"),
        (json!({ "use": "sig", "key_ops": ["verify"] }), "RS256"),
        (json!({ "alg": "RSA-OAEP" }), ""),
        (json!({ "use": "enc" }), ""),
        (json!({ "key_ops": ["encrypt"] }), ""),
    ] {
        let jwk = signer.jwk(members);
        let set = json!({ "keys": [jwk] });
        for settings in [format!("public_key = '{jwk}'"), format!("jwks = '{set}'")] {
            let site = Site::start(&key(&settings));
            for algorithm in ["RS256", "PS256"] {
                let token = signer.token_with(json!({ "alg": algorithm }), json!({}));
                let is_admitted = site.connect(&token).await.is_ok();
                assert_eq!(is_admitted, algorithm == admitted, "{algorithm} {settings}");
            }
        }
    }
}

fn site_of(signer: &Signer) -> Site {
    Site::start(&key(&format!("public_key = '{}'", signer.jwk(json!({})))))
}

#[tokio::test]
async fn token_for_another_purpose_is_not_a_login() {
    let signer = Signer::new("key");
    let site = site_of(&signer);
    let logout = json!({ "events": { "http://schemas.openid.net/event/backchannel-logout": {} } });
    for (media_type, claims, expected) in [
        ("logout+jwt", json!({}), "another purpose"),
        ("application/Logout+JWT", json!({}), "another purpose"),
        ("JWT", logout, "another purpose"),
        ("at+jwt", json!({}), "user:ann"),
        ("chat+jwt", json!({ "events": ["concert"] }), "user:ann"),
    ] {
        let token = signer.token_with(json!({ "typ": media_type }), claims);
        assert_has(&site.log_in(&token).await, expected);
    }
}

#[tokio::test]
async fn white_space_may_precede_the_header() {
    let signer = Signer::new("key");
    let site = site_of(&signer);
    for space in [" ", "\t", "\n", "\r\n"] {
        let token = signer.sign(&format!(r#"{space}{{"alg":"EdDSA"}}"#), json!({}));
        assert_eq!(site.log_in(&token).await, "user:ann chat");
        assert_eq!(
            site.log_in(&(space.to_owned() + &token)).await,
            "user:ann chat"
        );
    }
}

#[tokio::test]
async fn token_connects_up_to_its_limit_and_a_longer_one_learns_why_not() {
    let signer = Signer::new("key");
    let site = site_of(&signer);
    for (bytes, expected) in [
        (3_700, "user:ann"),
        (5_900, "user:ann"),
        (6_200, "longer than 8 KiB"),
        (10_000, "maximum control line exceeded"),
    ] {
        let token = signer.token_with(json!({}), json!({ "groups": "g".repeat(bytes) }));
        assert_has(&site.log_in(&token).await, expected);
    }
}

/// Returns whether `policy check` accepts the rules, and what it says about them.
fn check(rules: &str) -> (bool, String) {
    let directory = TempDir::new().unwrap();
    let file = path(&directory, "policy.toml");
    let hash = hash_token("backend");
    let backend = format!(
        "[[identities]]\nname = 'b'\nrole = 'b'\ntoken = '{hash}'\n[roles.b]\nwork = '>'\n"
    );
    fs::write(&file, [rules, ROLES, &backend].concat()).unwrap();
    let output = tidings(&["policy", "check", &file]).output().unwrap();
    (output.status.success(), text(&output.stderr))
}

#[test]
fn policy_check_warns_of_placeholders_and_weak_keys() {
    let secret = |text: &str, more| key(&format!("secret = '{text}'\n{more}"));
    let hidden = "0123456789abcdef0123456789abcdef";
    let remote = |issuer, more| {
        key(&format!(
            "jwks_url = 'https://login.example/keys'\nissuer = '{issuer}'\n{more}"
        ))
    };
    let two_issuers = |first, second| remote("a", first) + &remote("b", second);
    let encryption = Signer::new("key").jwk(json!({ "use": "enc" }));
    for (rules, expected) in [
        ("[roles.r]\npublish = 'a.{User}'\n".to_owned(), "a.{User}"),
        ("[roles.r]\nsubscribe = 'a.${user}'\n".into(), "a.${user}"),
        ("[roles.r]\nwork.deny = ['{{user}}']\n".into(), "{{user}}"),
        (secret(&format!("${{{hidden}}}"), ""), "like a variable"),
        (secret(hidden, "algorithm = 'HS512'"), "64 bytes"),
        (secret(hidden, "algorithm = 'HS384'"), "48 bytes"),
        (key(&format!("public_key = '{encryption}'")), "nobody"),
        (remote("a", "").replace("https", "http"), "use https://"),
        (two_issuers("user_prefix = 'a-'", "user_prefix = 'b-'"), ""),
        (two_issuers("user_prefix = ''", "user_prefix = ''"), ""),
        (secret(hidden, ""), ""),
    ] {
        let (is_valid, said) = check(&rules);
        assert_has(&said, expected);
        assert_eq!(said.is_empty(), expected.is_empty(), "{rules}: {said}");
        assert!(is_valid && !said.contains(hidden), "{rules}: {said}");
    }
    for prefix in ["", "user_prefix = 'b-'"] {
        let (is_valid, said) = check(&two_issuers("", prefix));
        assert!(!is_valid && said.contains("`user_prefix`"), "{said}");
    }
}

#[test]
fn policy_check_says_what_a_key_lacks() {
    let set = set_of(&[&Signer::new("key")]);
    let private = json!({ "keys": [{ "kty": "oct", "k": "c2VjcmV0" }] });
    let short = Signer::rsa("short").jwk(json!({ "n": format!("f{}w", "_".repeat(340)) }));
    for (settings, expected) in [
        (format!("public_key = '{short}'"), "2,048 to 8,192 bits"),
        ("secret = '${SECRET}'".to_owned(), "like a variable"),
        (format!("public_key = '{set}'"), "`jwks_file`"),
        (format!("jwks = '{private}'"), "only public keys"),
        (format!("jwks = '{set}'\ndefault_role = 'b'"), "to `roles`"),
        ("jwks_url = 'https://a.example'".into(), "needs `issuer`"),
        ("jwks_url = 'file:///a'\nissuer = 'a'".into(), "https://"),
    ] {
        let (is_valid, said) = check(&key(&settings));
        assert!(!is_valid, "{settings}");
        assert_has(&said, expected);
    }
}
