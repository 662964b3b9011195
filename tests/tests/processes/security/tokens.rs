//! The SDK, the command line and the console log in with the tokens of an OpenID provider, whose keys are in a file.

use std::fs;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quipu_sdk::{Client, ClientConfig, Login, ProducerConfig, ReaderConfig, Token, system};
use quipu_tests::{Browser, Cluster, Secured, eventually, within};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::json;

const HOUR: Duration = Duration::from_secs(3_600);
const EXPIRED: &str = "the token has expired";

fn key() -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[1; 32]).expect("a seed")
}

fn token(user: &str, lifetime: Duration) -> Token {
    let now = system::environment().clock.wall().get().unsigned_abs() / 1_000;
    let claims = json!({"iss": "shop", "aud": "quipu", "sub": "7", "email": user, "exp": now + lifetime.as_secs()});
    let message = [json!({"alg": "EdDSA"}), claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    format!("{message}.{}", URL_SAFE_NO_PAD.encode(key().sign(message.as_bytes()))).parse().expect("a token")
}

/// Starts a node with the log `orders`, which the user `ann@example.org` may append to and read.
async fn start() -> Secured {
    let cluster = Secured::of(Cluster::of(1).with_http().setting("oauth.clock_skew_ms", 0).prepare()).await;
    let keys = json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "x": URL_SAFE_NO_PAD.encode(key().public_key())}]});
    let file = cluster.directory().join("jwks.json");
    fs::write(&file, keys.to_string()).expect("is written");
    let jwks = format!("oauth.jwks={}", file.display());
    for setting in
        ["oauth.refresh_ms=5000", "oauth.issuer=shop", "oauth.audience=quipu", "oauth.user_claim=email", &jwks]
    {
        cluster.node(1).add_flags(&["--set", setting]);
    }
    cluster.start_all().await;
    cluster.create("orders").await;
    cluster.succeeds(cluster.quipu(["user", "create", "ann@example.org", "--no-secret"])).await;
    cluster.succeeds(cluster.quipu(["access", "grant", "ann@example.org", "append,read", "orders"])).await;
    cluster
}

fn client(cluster: &Secured, login: Login) -> Client {
    let environment = system::environment_with_tls(cluster.path("public")).expect("the CAs");
    Client::new(ClientConfig::new([cluster.bootstrap()]).login(Some(login)), environment).expect("a client")
}

#[tokio::test(flavor = "multi_thread")]
async fn command_line_acts_as_the_user_of_its_token_and_never_as_admin() {
    let cluster = start().await;
    let file = cluster.directory().join("token");
    let path = file.to_str().expect("a path in UTF-8");
    let append_with = |token: Token| {
        cluster.secrets().mark("a token", token.expose());
        fs::write(&file, format!("{}\n", token.expose())).expect("is written");
        // The administrator's certificate is in the directory of the CAs, and must not be presented.
        cluster.quipu(["append", "orders", "--oauth-token-file", path]).input("one\n")
    };
    cluster.succeeds(append_with(token("ann@example.org", HOUR))).await;
    cluster
        .fails(cluster.quipu(["user", "list", "--oauth-token-file", path]))
        .await
        .complains_of("lacks the permission");
    cluster.fails(append_with(token("ann@example.org", Duration::ZERO))).await.complains_of(EXPIRED);
    cluster.fails(append_with(token("bob", HOUR))).await.complains_of("quipu user create bob");
    cluster.fails(append_with(token("admin", HOUR))).await.complains_of("certificate only");
    fs::remove_file(&file).expect("is removed");
    cluster.has_leaked_nothing().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stream_ends_with_its_token_unless_that_is_renewed() {
    let cluster = start().await;
    let orders = "orders".parse().expect("a name");
    let first = token("ann@example.org", Duration::from_secs(8));
    let (renewed, newest) = tokio::sync::watch::channel(first.clone());
    let renewing = client(&cluster, Login::with_tokens(move || newest.borrow().clone()));
    let idle = client(&cluster, Login::with_tokens(move || first.clone()));
    let producer = renewing.producer(&orders, ProducerConfig::default()).expect("a producer");
    within(producer.append(vec![producer.record("before")])).await.expect("is acknowledged");
    let follow = |client: &Client| client.reader(&orders, ReaderConfig::default().follow(true)).expect("a reader");
    let (mut continuing, mut ending) = (follow(&renewing), follow(&idle));
    for reader in [&mut continuing, &mut ending] {
        within(reader.next()).await.expect("is read").expect("a record");
    }

    renewed.send_replace(token("ann@example.org", HOUR));
    let error = within(ending.next()).await.expect_err("its token ends");
    assert!(format!("{error:?}").contains(EXPIRED), "{error:?}");
    within(producer.append(vec![producer.record("after")])).await.expect("is acknowledged");
    assert_eq!(within(continuing.next()).await.expect("is read").expect("a record").value, Some("after".into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn stream_ends_when_the_key_of_its_token_is_withdrawn() {
    let cluster = start().await;
    let orders = "orders".parse().expect("a name");
    let forged = token("ann@example.org", 10_000 * HOUR);
    let thief = client(&cluster, Login::with_tokens(move || forged.clone()));
    let producer = thief.producer(&orders, ProducerConfig::default()).expect("a producer");
    within(producer.append(vec![producer.record("before")])).await.expect("is acknowledged");
    let mut reader = thief.reader(&orders, ReaderConfig::default().follow(true)).expect("a reader");
    within(reader.next()).await.expect("is read").expect("a record");

    fs::write(cluster.directory().join("jwks.json"), json!({"keys": []}).to_string()).expect("is written");
    within(reader.next()).await.expect_err("its login ends");
}

#[tokio::test(flavor = "multi_thread")]
async fn console_session_ends_with_its_token() {
    let Some(browser) = Browser::start().await else { return };
    let cluster = start().await;
    let logs = format!("https://{}/logs", cluster.http_of(cluster.node(1)));
    browser.opens(&logs).await;
    browser.types("bearer", token("ann@example.org", Duration::from_secs(15)).expose()).await;
    browser.follows("Use the token").await;
    browser.shows("Log out ann@example.org").await;

    let status =
        async |options: &str| browser.evaluates(&format!("fetch('/logs', {options}).then(page => page.status)")).await;
    eventually(
        "the session ends",
        async || if status("{}").await == 401 { Ok(()) } else { Err("it lasts".to_owned()) },
    )
    .await;
    let of_proxy = json!({"headers": {"authorization": format!("Bearer {}", token("ann@example.org", HOUR).expose())}});
    assert_eq!(status(&of_proxy.to_string()).await, 200);
}
