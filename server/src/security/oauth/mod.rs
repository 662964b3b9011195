//! Logins with the JWTs of an OpenID provider.
//!
//! ```text
//!   token ─▶ claims: issuer, audience, times, user ─▶ signature ─▶ the user, and the end of its login
//!                                                        │ ▲
//!                                          unknown key   ▼ │ keys
//!                                     at intervals ─▶ follow_keys ─▶ source: HTTPS, or a file
//! ```
//!
//! # Invariants
//! - Only one task asks the provider, at most once in [`MIN_LOAD_INTERVAL`], whatever clients send.
//! - A token of a known key never waits for the provider. While that is down, the last keys stay in use, up to
//!   `oauth.max_keys_age_ms`.
//! - A login ends with the key of its token. The thief of a key could otherwise stay for as long as its own token says.
//! - A token of an unknown key is refused only by keys that were loaded after it arrived. Otherwise the node answers
//!   that it is unavailable, because clients do not retry a refused login.
//! - No address and no key is ever taken from a token.

mod claims;
mod error;
mod https;
mod keys;
mod source;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::access::Token;
use quipu_protocol::environment::{Clock, Environment};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::claims::{Expected, Grant};
use self::keys::Keys;
use self::source::{LoadError, Source};
use crate::config::{OauthConfig, Settings};

pub(super) use self::error::TokenError;

/// Shortest pause between two loads of the keys. It is also the delay before a failed load is repeated.
const MIN_LOAD_INTERVAL: Duration = Duration::from_secs(5);
/// Longest time for one load, including the discovery.
const LOAD_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest time for which a login waits for newer keys.
const NEWER_KEYS_TIMEOUT: Duration = Duration::from_secs(3);

/// An OpenID provider, with its last known keys.
pub(crate) struct Provider {
    expected: Expected,
    source: Source,
    refresh_interval: Duration,
    /// Age from which a failed load ends the keys; `None` if unlimited.
    max_keys_age: Option<Duration>,
    clock: Arc<dyn Clock>,
    loaded: watch::Sender<Loaded>,
    /// Monotonic time at which the last token of an unknown key has arrived.
    wanted_at: watch::Sender<Duration>,
}

/// The outcome of the loads so far. Times are monotonic.
#[derive(Clone, Default)]
struct Loaded {
    keys: Arc<Keys>,
    /// Beginning of the load that has returned `keys`; `None` before the first success.
    as_of: Option<Duration>,
    /// Beginning of the last load that has ended, with or without success.
    tried_at: Option<Duration>,
    /// Reason why the last load has failed, if it has.
    failure: Option<String>,
}

impl Provider {
    pub(super) fn new(config: &OauthConfig, settings: &Settings, environment: &Environment) -> Self {
        Self {
            expected: Expected::new(config, Duration::from_millis(settings.oauth_clock_skew_ms)),
            source: Source::new(config, environment),
            refresh_interval: Duration::from_millis(settings.oauth_refresh_ms),
            max_keys_age: Some(Duration::from_millis(settings.oauth_max_keys_age_ms)).filter(|age| !age.is_zero()),
            clock: Arc::clone(&environment.clock),
            loaded: watch::Sender::default(),
            wanted_at: watch::Sender::default(),
        }
    }

    /// Verifies a token. Its claims are checked first, so that the tokens of other providers cause no load of keys.
    ///
    /// Returns its login, and a signal that is cancelled when its key is withdrawn.
    pub(super) async fn verify(&self, token: &Token) -> Result<(Grant, CancellationToken), TokenError> {
        let grant = self.expected.check(token, self.clock.wall())?;
        let keys = Arc::clone(&self.loaded.borrow().keys);
        let key_withdrawn = match keys.verify(token) {
            Err(TokenError::UnknownKey) => self.newer_keys().await?.verify(token)?,
            outcome => outcome?,
        };
        Ok((grant, key_withdrawn))
    }

    /// Asks for a load, and returns the keys of one that has not begun before this call.
    async fn newer_keys(&self) -> Result<Arc<Keys>, TokenError> {
        let now = self.clock.monotonic();
        self.wanted_at.send_replace(now);
        let mut loads = self.loaded.subscribe();
        let tried = async { loads.wait_for(|loaded| loaded.tried_at >= Some(now)).await.is_ok() };
        let _ = self.clock.timeout(NEWER_KEYS_TIMEOUT, tried).await;
        let loaded = self.loaded.borrow().clone();
        if loaded.as_of >= Some(now) { Ok(loaded.keys) } else { Err(TokenError::KeysUnavailable) }
    }

    /// Time since the keys were last loaded; `None` before the first success.
    pub(crate) fn keys_age(&self) -> Option<Duration> {
        let as_of = self.loaded.borrow().as_of?;
        Some(self.clock.monotonic().saturating_sub(as_of))
    }

    /// Returns the reason why the last load of the keys has failed, if it has.
    pub(crate) fn failure(&self) -> Option<String> {
        self.loaded.borrow().failure.clone()
    }

    /// Returns the settings that decide which tokens are accepted, as `key=value`.
    pub(crate) fn settings(&self) -> Vec<String> {
        self.expected.settings()
    }

    /// Loads the keys now, at each refresh interval, and when a login asks for it. Calls `on_withdrawal` after a key has
    /// ended. Never returns.
    pub(super) async fn follow_keys(self: Arc<Self>, on_withdrawal: impl Fn() + Send) {
        loop {
            let began = self.clock.monotonic();
            let outcome = self.clock.timeout(LOAD_TIMEOUT, self.source.load()).await;
            let is_key_withdrawn = match outcome.unwrap_or(Err(LoadError::TimedOut(LOAD_TIMEOUT))) {
                Ok(keys) => self.on_success(keys, began),
                Err(error) => self.on_failure(&error, began),
            };
            if is_key_withdrawn {
                on_withdrawal();
            }

            self.clock.sleep(MIN_LOAD_INTERVAL).await;
            if self.failure().is_none() {
                let mut wanted_at = self.wanted_at.subscribe();
                let wanted = async { wanted_at.wait_for(|wanted_at| *wanted_at > began).await.is_ok() };
                let _ = self.clock.timeout(self.refresh_interval.saturating_sub(MIN_LOAD_INTERVAL), wanted).await;
            }
        }
    }

    /// Publishes the `keys` of the load that has begun at `began`. Returns true if a former key is not among them.
    fn on_success(&self, mut keys: Keys, began: Duration) -> bool {
        let former = self.loaded.borrow().clone();
        let is_key_withdrawn = keys.take_over_from(&former.keys);
        let ids = keys.ids();
        if former.as_of.is_none() || former.keys.ids() != ids {
            tracing::info!(?ids, "loaded the usable keys of the OpenID provider");
        }
        let loaded = Loaded { keys: Arc::new(keys), as_of: Some(began), tried_at: Some(began), failure: None };
        self.loaded.send_replace(loaded);
        is_key_withdrawn
    }

    /// Publishes the failure of the load that has begun at `began`. An error is logged only when it changes. Returns true
    /// if the former keys have ended, because they are too old.
    fn on_failure(&self, error: &LoadError, began: Duration) -> bool {
        let mut loaded = self.loaded.borrow().clone();
        let error = error.to_string();
        if loaded.failure.as_ref() != Some(&error) {
            tracing::warn!(error, "cannot load the keys of the OpenID provider");
        }
        let is_too_old = self.max_keys_age.is_some_and(|limit| self.keys_age() > Some(limit));
        let is_key_withdrawn = is_too_old && Keys::default().take_over_from(&loaded.keys);
        if is_key_withdrawn {
            tracing::warn!(
                "the keys of the OpenID provider are older than oauth.max_keys_age_ms: no token is accepted"
            );
            loaded.keys = Arc::default();
        }
        loaded.tried_at = Some(began);
        loaded.failure = Some(error);
        self.loaded.send_replace(loaded);
        is_key_withdrawn
    }
}
