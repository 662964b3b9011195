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
//! - A token of a known key never waits for the provider. While that is down, the last keys stay in use.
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
}

impl Provider {
    pub(super) fn new(config: &OauthConfig, settings: &Settings, environment: &Environment) -> Self {
        Self {
            expected: Expected::new(config, Duration::from_millis(settings.oauth_clock_skew_ms)),
            source: Source::new(config, environment),
            refresh_interval: Duration::from_millis(settings.oauth_refresh_ms),
            clock: Arc::clone(&environment.clock),
            loaded: watch::Sender::default(),
            wanted_at: watch::Sender::default(),
        }
    }

    /// Verifies a token. Its claims are checked first, so that the tokens of other providers cause no load of keys.
    pub(super) async fn verify(&self, token: &Token) -> Result<Grant, TokenError> {
        let grant = self.expected.check(token, self.clock.wall())?;
        let keys = Arc::clone(&self.loaded.borrow().keys);
        match keys.verify(token) {
            Err(TokenError::UnknownKey) => self.newer_keys().await?.verify(token)?,
            outcome => outcome?,
        }
        Ok(grant)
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

    /// Loads the keys now, at each refresh interval, and when a login asks for it. An error is logged only when it
    /// changes. Never returns.
    pub(super) async fn follow_keys(self: Arc<Self>) {
        let mut reported = None;
        loop {
            let began = self.clock.monotonic();
            let failure = self.load(began).await.err().map(|error| error.to_string());
            if let Some(error) = &failure
                && failure != reported
            {
                tracing::warn!(error, "cannot load the keys of the OpenID provider: the former ones stay in use");
            }
            reported = failure;

            self.clock.sleep(MIN_LOAD_INTERVAL).await;
            if reported.is_none() {
                let mut wanted_at = self.wanted_at.subscribe();
                let wanted = async { wanted_at.wait_for(|wanted_at| *wanted_at > began).await.is_ok() };
                let _ = self.clock.timeout(self.refresh_interval.saturating_sub(MIN_LOAD_INTERVAL), wanted).await;
            }
        }
    }

    /// Loads the keys once, and publishes the outcome.
    async fn load(&self, began: Duration) -> Result<(), LoadError> {
        let outcome = self.clock.timeout(LOAD_TIMEOUT, self.source.load()).await;
        match outcome.unwrap_or(Err(LoadError::TimedOut(LOAD_TIMEOUT))) {
            Ok(keys) => {
                let ids = keys.ids();
                let former = self.loaded.send_replace(Loaded {
                    keys: Arc::new(keys),
                    as_of: Some(began),
                    tried_at: Some(began),
                });
                if former.as_of.is_none() || former.keys.ids() != ids {
                    tracing::info!(?ids, "loaded the usable keys of the OpenID provider");
                }
                Ok(())
            }
            Err(error) => {
                self.loaded.send_modify(|loaded| loaded.tried_at = Some(began));
                Err(error)
            }
        }
    }
}
