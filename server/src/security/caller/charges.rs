//! Charges a caller's requests and answers to its user's quotas.

use std::time::Duration;

use quipu_protocol::{LogName, point, v1};

use super::Caller;
use crate::security::quotas::{MAX_DELAY, Traffic};
use crate::security::{Security, count};

/// The state of a quota when a request was charged to it.
pub(super) struct Charged<'a> {
    pub(super) security: &'a Security,
    /// The limit, in bytes per period.
    rate: u64,
    /// Time for which the request has to wait.
    pub(super) wait: Duration,
}

impl Caller {
    /// Returns the user's quota for `traffic`, in bytes per period; `None` if there is no limit, or the caller is no
    /// user.
    pub(crate) fn rate(&self, traffic: Traffic) -> Option<u64> {
        self.0.as_ref()?.security.rules().limit(self.user()?, traffic.quota()).amount()
    }

    /// Charges `bytes` of records or chunks to the user's quota of stored bytes.
    pub(crate) fn store(&self, log: &LogName, bytes: u64) -> Result<(), v1::Error> {
        let Some((call, user)) = self.0.as_ref().zip(self.user()) else { return Ok(()) };
        let charged = call.security.charge_stored(user, log, bytes);
        if let Err(error) = &charged {
            self.record_over_quota(error);
        }
        charged
    }

    /// Charges `bytes` to the user's quota, and returns the time that they have to wait: at most a second.
    ///
    /// # Errors
    /// If they would have to wait longer. Nothing is charged then.
    pub(crate) fn reserve(&self, traffic: Traffic, bytes: u64) -> Result<Duration, v1::Error> {
        let Some(Charged { security, rate, wait }) = self.charge_within(traffic, bytes, MAX_DELAY) else {
            return Ok(Duration::ZERO);
        };
        if wait > MAX_DELAY {
            point!("quota-exceeded");
            count(&security.counters.throttled);
            let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
            let error = v1::Error::throttled(traffic.quota().name(), self.rate(traffic).unwrap_or(rate), wait_ms);
            self.record_over_quota(&error);
            return Err(error);
        }
        if !wait.is_zero() {
            count(&security.counters.delayed);
        }
        Ok(wait)
    }

    /// Charges `bytes` like [`reserve`](Self::reserve), and waits for the time that it returns.
    pub(crate) async fn pace(&self, traffic: Traffic, bytes: u64) -> Result<(), v1::Error> {
        let wait = self.reserve(traffic, bytes)?;
        if let Some(call) = &self.0
            && !wait.is_zero()
        {
            call.security.clock.sleep(wait).await;
        }
        Ok(())
    }

    /// Charges `bytes` that were already transferred. This call never waits or fails, but the user's later requests are
    /// delayed to make up for them.
    pub(crate) fn charge(&self, traffic: Traffic, bytes: u64) {
        self.charge_within(traffic, bytes, Duration::MAX);
    }

    /// Charges `bytes`, unless they would have to wait longer than `patience`. Returns `None` without a quota.
    pub(super) fn charge_within(&self, traffic: Traffic, bytes: u64, patience: Duration) -> Option<Charged<'_>> {
        let rate = traffic.enforced(self.rate(traffic)?);
        let security = &*self.0.as_ref()?.security;
        let user = self.user()?.clone();
        let wait = security.quotas.reserve((user, traffic), rate, bytes, security.clock.monotonic(), patience);
        Some(Charged { security, rate, wait })
    }
}
