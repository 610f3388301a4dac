//! Expiry, renewal, and changes of the rules while users are connected.

use super::*;

#[tokio::test]
async fn connection_ends_with_its_token_unless_it_is_renewed() {
    let server = Server::start().await;
    let mut expiring = server.connect(&token_of("alice")).await;
    let mut renewing = server.connect(&token_of("alice")).await;
    let later = now() + 6_000;
    let of_bob = token_with(json!({ "sub": "bob", "exp": later }));
    assert_eq!(
        request(&mut expiring, "token", &of_bob).await["code"],
        "denied"
    );
    let narrower = token_with(json!({ "exp": later, "publish": [] }));
    let answer = request(&mut renewing, "token", &narrower).await;
    assert!(answer["expires_in_ms"].as_u64().unwrap() > 600_000);
    assert!(!may(&mut renewing, "PUB ask.alice").await);
    assert!(may(&mut expiring, "PUB ask.alice").await);

    skip_eleven_minutes().await;
    assert!(
        expiring
            .rest()
            .await
            .ends_with("-ERR 'User Authentication Expired'\r\n")
    );
    assert_eq!(
        request(&mut renewing, "token", "").await["identity"],
        "user:alice"
    );
}

#[tokio::test]
async fn changes_of_roles_and_keys_reach_connected_users() {
    let server = Server::start().await;
    let mut stale = server.connect(&token_of("alice")).await;
    let mut rotating = server.connect(&token_of("alice")).await;
    stale.tell("SUB lobby 1\r\n").await;
    let secret = SECRET.to_uppercase();
    let new_key = json!({ "name": "new", "roles": ["chat"], "secret": secret });
    server.configure(|settings| {
        settings["roles"]["chat"]["subscribe"] = json!([]);
        settings["token_keys"] = json!([settings["token_keys"][0], new_key]);
    });
    assert!(stale.line().await.contains("Subscription to \"lobby\""));

    let key = EncodingKey::from_secret(secret.as_bytes());
    let token = jsonwebtoken::encode(&Header::default(), &claims(json!({})), &key).unwrap();
    request(&mut rotating, "token", &token).await;
    server.configure(|settings| settings["token_keys"] = json!([new_key]));
    assert!(
        stale
            .rest()
            .await
            .contains("key of the token has been removed")
    );
    assert_eq!(request(&mut rotating, "token", "").await["role"], "chat");

    server.configure(|settings| {
        settings["token_keys"] = json!([new_key]);
        settings["roles"]["chat"]["scope"] = "other".into();
    });
    assert!(rotating.rest().await.contains("another scope"));
}
