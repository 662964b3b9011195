//! Tokens and keys, with a provider that is a file, and a clock that jumps.

use std::fs;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quipu_protocol::environment::Task;
use ring::hmac;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;
use crate::config::KeysLocation;

const ISSUER: &str = "https://login.example.com";

struct Story {
    provider: Arc<Provider>,
    directory: TempDir,
    _task: Task,
}

fn key_pair(key: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[key; 32]).expect("a seed")
}

fn jwk(key: u8) -> Value {
    json!({"kty": "OKP", "crv": "Ed25519", "kid": key.to_string(), "x": URL_SAFE_NO_PAD.encode(key_pair(key).public_key())})
}

fn assemble(header: &Value, claims: &Value, sign: impl Fn(&[u8]) -> Vec<u8>) -> Token {
    let message = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    format!("{message}.{}", URL_SAFE_NO_PAD.encode(sign(message.as_bytes()))).parse().expect("a token")
}

fn signed(key: u8, header: &Value, claims: &Value) -> Token {
    assemble(header, claims, |message| key_pair(key).sign(message).as_ref().to_vec())
}

fn header(key: u8) -> Value {
    json!({"alg": "EdDSA", "kid": key.to_string()})
}

impl Story {
    /// Starts with a provider that has the key 1.
    async fn start() -> Self {
        let environment = quipu_fakes::environment(1);
        let directory = tempfile::tempdir().expect("a directory");
        let config = OauthConfig {
            issuer: ISSUER.to_owned(),
            audience: "quipu".to_owned(),
            user_claim: "sub".to_owned(),
            keys: KeysLocation::File(directory.path().join("keys")),
            ca_file: None,
        };
        fs::write(directory.path().join("keys"), json!({"keys": [jwk(1)]}).to_string()).expect("is written");
        let provider = Arc::new(Provider::new(&config, &Settings::default(), &environment));
        let task = environment.tasks.spawn("oauth-keys", Box::pin(Arc::clone(&provider).follow_keys(|| ())));
        provider.clock.sleep(2 * MIN_LOAD_INTERVAL).await;
        Self { provider, directory, _task: task }
    }

    fn publish(&self, document: &Value) {
        fs::write(self.directory.path().join("keys"), document.to_string()).expect("is written");
    }

    fn now(&self) -> i64 {
        self.provider.clock.wall().get() / 1_000
    }

    fn claims(&self) -> Value {
        json!({"iss": ISSUER, "aud": "quipu", "sub": "ann", "exp": self.now() + 60})
    }

    async fn verify(&self, token: &Token) -> Result<(), TokenError> {
        self.provider.verify(token).await.map(drop)
    }

    /// Logs in with a token of `key`, and returns the signal of that key's withdrawal.
    async fn log_in_by(&self, key: u8) -> CancellationToken {
        let token = signed(key, &header(key), &self.claims());
        let (_, key_withdrawn) = self.provider.verify(&token).await.expect("is accepted");
        key_withdrawn
    }

    async fn verify_token_of(&self, key: u8) -> Result<(), TokenError> {
        self.verify(&signed(key, &header(key), &self.claims())).await
    }
}

#[tokio::test(start_paused = true)]
async fn each_claim_is_checked_with_the_tolerated_skew() {
    let story = Story::start().await;
    let now = story.now();
    for (name, value, expected) in [
        ("iss", json!(format!("{ISSUER}/")), Err(TokenError::OtherIssuer)),
        ("aud", json!(["other", "quipu"]), Ok(())),
        ("aud", json!(["other"]), Err(TokenError::OtherAudience)),
        ("aud", Value::Null, Err(TokenError::OtherAudience)),
        ("exp", json!(now - 28), Ok(())),
        ("exp", json!(now - 30), Err(TokenError::Expired)),
        ("exp", json!(1e300), Ok(())),
        ("exp", json!("never"), Err(TokenError::Malformed)),
        ("exp", Value::Null, Err(TokenError::NoExpiry)),
        ("nbf", json!(now + 30), Ok(())),
        ("nbf", json!(now + 32), Err(TokenError::NotYetValid)),
        ("nbf", json!((now + 32).to_string()), Err(TokenError::Malformed)),
        ("sub", json!("a\nb"), Err(TokenError::NoUser)),
        ("sub", Value::Null, Err(TokenError::NoUser)),
    ] {
        let mut claims = story.claims();
        claims[name] = value;
        claims.as_object_mut().expect("an object").retain(|_, value| !value.is_null());
        assert_eq!(story.verify(&signed(1, &header(1), &claims)).await, expected, "{claims}");
    }
}

#[tokio::test(start_paused = true)]
async fn forged_tokens_are_refused() {
    let story = Story::start().await;
    let claims = story.claims();
    let public_as_secret = hmac::Key::new(hmac::HMAC_SHA256, key_pair(1).public_key().as_ref());
    let by_hmac = |message: &[u8]| hmac::sign(&public_as_secret, message).as_ref().to_vec();
    for (token, expected) in [
        (assemble(&json!({"alg": "none", "kid": "1"}), &claims, |_| Vec::new()), TokenError::UnsupportedHeader),
        (assemble(&json!({"alg": "HS256", "kid": "1"}), &claims, by_hmac), TokenError::UnsupportedHeader),
        (assemble(&header(1), &claims, |_| Vec::new()), TokenError::WrongSignature),
        (signed(1, &json!({"alg": "EdDSA", "kid": "1", "crit": ["b64"]}), &claims), TokenError::UnsupportedHeader),
        (signed(1, &json!({"alg": "ES256", "kid": "1"}), &claims), TokenError::WrongSignature),
        (signed(2, &header(1), &claims), TokenError::WrongSignature),
        (signed(2, &json!({"alg": "EdDSA", "jwk": jwk(2)}), &claims), TokenError::UnknownKey),
    ] {
        assert_eq!(story.verify(&token).await, Err(expected), "{}", token.expose());
    }
}

#[tokio::test(start_paused = true)]
async fn new_key_is_accepted_at_once_and_a_withdrawn_one_ends_with_the_next_refresh() {
    let story = Story::start().await;
    story.publish(&json!({"keys": [jwk(1), {"kty": "future"}, jwk(2)]}));
    assert_eq!(story.verify_token_of(2).await, Ok(()));

    let mut for_encryption = jwk(1);
    for_encryption["use"] = json!("enc");
    story.publish(&json!({"keys": [for_encryption, jwk(2)]}));
    assert_eq!(story.verify_token_of(1).await, Ok(()));
    story.provider.clock.sleep(story.provider.refresh_interval + 2 * MIN_LOAD_INTERVAL).await;
    assert_eq!(story.verify_token_of(1).await, Err(TokenError::UnknownKey));
}

#[tokio::test(start_paused = true)]
async fn failing_provider_leaves_its_keys_in_use_and_no_other_token_is_refused_for_good() {
    let story = Story::start().await;
    story.publish(&json!("out of order"));
    story.provider.clock.sleep(10 * story.provider.refresh_interval).await;
    assert_eq!(story.verify_token_of(1).await, Ok(()));
    assert_eq!(story.verify_token_of(2).await, Err(TokenError::KeysUnavailable));
    assert!(story.provider.keys_age() >= Some(10 * story.provider.refresh_interval));
}

#[tokio::test(start_paused = true)]
async fn login_outlasts_a_refresh_and_ends_with_its_key() {
    let story = Story::start().await;
    let by_first = story.log_in_by(1).await;
    story.publish(&json!({"keys": [jwk(1), jwk(2)]}));
    let by_second = story.log_in_by(2).await;
    assert!(!by_first.is_cancelled());

    let mut with_reused_id = jwk(3);
    with_reused_id["kid"] = json!("1");
    story.publish(&json!({"keys": [with_reused_id, jwk(2)]}));
    story.provider.clock.sleep(story.provider.refresh_interval + 2 * MIN_LOAD_INTERVAL).await;
    assert!(by_first.is_cancelled() && !by_second.is_cancelled());
}

#[tokio::test(start_paused = true)]
async fn keys_end_after_a_long_outage_and_return_with_the_provider() {
    let story = Story::start().await;
    let key_withdrawn = story.log_in_by(1).await;
    story.publish(&json!("out of order"));
    story.provider.clock.sleep(story.provider.max_keys_age.expect("a limit") + 2 * MIN_LOAD_INTERVAL).await;
    assert!(key_withdrawn.is_cancelled() && story.provider.failure().is_some());
    assert_eq!(story.verify_token_of(1).await, Err(TokenError::KeysUnavailable));

    story.publish(&json!({"keys": [jwk(1)]}));
    story.provider.clock.sleep(2 * MIN_LOAD_INTERVAL).await;
    assert!(!story.log_in_by(1).await.is_cancelled());
    assert_eq!(story.provider.failure(), None);
}

#[tokio::test(start_paused = true)]
async fn flood_of_unknown_keys_causes_one_load_in_each_interval() {
    let story = Story::start().await;
    let clock = &story.provider.clock;
    let end = clock.monotonic() + 10 * MIN_LOAD_INTERVAL;
    let mut loads = Vec::new();
    while clock.monotonic() < end {
        story.verify_token_of(9).await.expect_err("the key is unknown");
        loads.extend(story.provider.loaded.borrow().tried_at);
        clock.sleep(Duration::from_millis(10)).await;
    }
    loads.dedup();
    assert!((10..=11).contains(&loads.len()), "{loads:?}");
}
