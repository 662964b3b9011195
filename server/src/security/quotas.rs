//! Quotas of bytes per second or day, for each user on this node.
//!
//! A user may send one period's worth of bytes in a burst. Beyond that, a request waits until the user's earlier bytes
//! fit the rate. A request that would wait for more than a second is refused.
//!
//! A request's own size delays only later requests. So even a batch that is larger than the quota passes eventually.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::UserName;
use quipu_protocol::access::Quota;
use quipu_raft::RateLimiter;
use quipu_state::AccessRules;

/// Bytes per second of [`Traffic::UrgentAudit`].
const URGENT_AUDIT_RATE: u64 = 1 << 10;
/// Longest delay of a request.
pub(super) const MAX_DELAY: Duration = Duration::from_secs(1);

/// Kind of bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Traffic {
    Append,
    Read,
    Audit,
    /// Records of calls that may end an emergency, once the quota for all records is used up.
    UrgentAudit,
}

impl Traffic {
    pub(super) const fn quota(self) -> Quota {
        match self {
            Self::Append => Quota::AppendRate,
            Self::Read => Quota::ReadRate,
            Self::Audit | Self::UrgentAudit => Quota::AuditBytes,
        }
    }

    /// Bytes per period, for a user with this `quota`.
    pub(super) fn enforced(self, quota: u64) -> u64 {
        if self == Self::UrgentAudit { URGENT_AUDIT_RATE } else { quota }
    }

    /// Returns the period to which the quota refers. Unused quota can be saved up for one period.
    const fn period_seconds(self) -> u64 {
        match self {
            Self::Append | Self::Read | Self::UrgentAudit => 1,
            Self::Audit => 24 * 3_600,
        }
    }
}

/// The buckets of the users that have used a quota.
#[derive(Default)]
pub(super) struct ByteQuotas(Mutex<BTreeMap<(UserName, Traffic), Bucket>>);

#[derive(Default)]
struct Bucket {
    /// The rate at which `limiter` was charged.
    rate: u64,
    limiter: RateLimiter,
}

impl ByteQuotas {
    /// Returns the time for which a request has to wait. Charges its `bytes`, unless that time exceeds `patience`.
    pub(super) fn reserve(
        &self,
        (user, traffic): (UserName, Traffic),
        rate: u64,
        bytes: u64,
        now: Duration,
        patience: Duration,
    ) -> Duration {
        let mut buckets = self.0.lock();
        let seconds = traffic.period_seconds();
        let bucket = buckets.entry((user, traffic)).or_default();
        // The limiter is reset when the quota changes. Otherwise a wait that was computed at the old rate would keep
        // delaying a user whose quota was raised.
        if bucket.rate != rate {
            *bucket = Bucket { rate, limiter: RateLimiter::default() };
        }
        let wait = bucket.limiter.wait(now, Duration::from_secs(seconds));
        if wait <= patience {
            bucket.limiter.charge(now, bytes.saturating_mul(seconds), rate);
        }
        wait
    }

    /// Drops the buckets of deleted users.
    pub(super) fn retain_users_of(&self, rules: &AccessRules) {
        self.0.lock().retain(|(user, _), _| rules.user(user).is_some());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_pass_within_the_burst_then_wait_then_are_not_charged() {
        let (quotas, ms) = (ByteQuotas::default(), Duration::from_millis);
        let reserve = |rate, at| quotas.reserve((UserName::admin(), Traffic::Append), rate, 500, ms(at), MAX_DELAY);
        assert_eq!([0; 7].map(|at| reserve(1_000, at)), [0, 0, 0, 500, 1_000, 1_500, 1_500].map(ms));
        assert_eq!(reserve(1_000, 1_500), ms(0));
        assert_eq!(reserve(1_000, 1_500), ms(500));
        assert_eq!(reserve(2_000, 1_500), ms(0), "a new rate starts without a debt");
    }
}
