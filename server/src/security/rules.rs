//! The node's copy of the access rules, and its age.

use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::access::{Action, Resource};
use quipu_protocol::{LogName, UserName, point, v1};
use quipu_state::AccessRules;

use super::Security;

/// Pause before the catalog's leader is asked. All callers until then share the request, so that
/// denied calls cause a bounded load.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(5);
/// Longest wait for the catalog's leader.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

impl Security {
    /// Returns the rules as this node knows them.
    pub(crate) fn rules(&self) -> Arc<AccessRules> {
        self.connections.rules()
    }

    /// Returns the time since which the rules may have changed unnoticed; `None` if it is unknown.
    pub(crate) fn rules_age(&self) -> Option<Duration> {
        let as_of = (*self.rules_as_of.lock())?;
        Some(self.clock.monotonic().saturating_sub(as_of))
    }

    /// Returns true if the rules are new enough to allow a call.
    pub(super) fn has_fresh_rules(&self) -> bool {
        self.max_rules_age.is_none_or(|limit| self.rules_age().is_some_and(|age| age <= limit))
    }

    /// Copies the rules from the local catalog, and closes the connections that they no longer allow.
    ///
    /// `confirmed` is a monotonic time at which the caller knows the local catalog to have been up to date, if there is
    /// one.
    pub(crate) fn update_rules(&self, confirmed: Option<Duration>) {
        // The lock is held throughout, so that older rules never replace newer ones.
        let mut as_of = self.rules_as_of.lock();
        let local = self.node.access_rules();
        if let Some(local) = &local {
            *as_of = (*as_of).max(local.as_of).max(confirmed);
        }
        let has_changed = self.connections.enforce(local.map(|local| local.rules));
        if has_changed {
            self.quotas.retain_users_of(&self.rules());
            self.guesses.retain_users_of(&self.rules());
            self.stored_bytes.clear();
        }
    }

    /// Returns true if it is certain that `user` may not perform `action` on `log`.
    pub(crate) async fn denies(&self, user: &UserName, action: Action, log: &LogName) -> bool {
        let denies = || !self.rules().rights(user).is_some_and(|rights| rights.allows(action, Resource::Log(log)));
        denies() && self.catch_up().await.is_ok() && denies()
    }

    /// Waits until the rules contain every change that was acknowledged before the call.
    pub(crate) async fn catch_up(&self) -> Result<(), v1::Error> {
        let arrived = self.clock.monotonic();
        let caught_up = async {
            let _alone = self.catching_up.lock().await;
            // Another caller may have caught up while this one waited for the lock.
            if *self.rules_as_of.lock() > Some(arrived) {
                return true;
            }
            self.clock.sleep(CATCH_UP_PAUSE).await;
            let began = self.clock.monotonic();
            if Box::pin(self.node.refresh_catalog()).await.is_err() {
                return false;
            }
            self.update_rules(Some(began));
            true
        };
        match self.clock.timeout(CATCH_UP_TIMEOUT, caught_up).await {
            Ok(true) => Ok(()),
            Ok(false) | Err(_) => {
                point!("rules-unconfirmed");
                Err(v1::Error::unavailable(
                    "this node cannot confirm users and permissions: it does not reach a majority of the catalog",
                ))
            }
        }
    }
}
