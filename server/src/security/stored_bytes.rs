//! The quota of stored bytes, for each user on this node.
//!
//! A user is charged for the whole size of each log that it may write to.
//!
//! A permission can be granted without the user's consent, so another user could exhaust its quota by granting it a
//! large log. To prevent that, logs that a [sponsor](Rights::sponsors_of) has opened to the user count only when the user
//! writes to such logs.
//!
//! The sizes of a user's logs are added up about once a second, and only if all logs on the node together exceed the
//! quota. Between two counts, the bytes that the user writes are added to the last count.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::access::{Limit, Quota};
use quipu_protocol::{LogName, UserName, v1};
use quipu_state::Rights;

use super::{Security, count};

/// Time for which a count is used, in ms.
const COUNT_MS: u64 = 1_000;

/// The counts of the users that have written since the rules last changed.
#[derive(Default)]
pub(super) struct StoredBytes(Mutex<BTreeMap<Account, Count>>);

/// A user, and the [sponsors](Rights::sponsors_of) of a log.
type Account = (UserName, BTreeSet<UserName>);

#[derive(Clone, Copy)]
struct Count {
    valid_until: Duration,
    /// False if `stored` began as the size of all logs.
    is_exact: bool,
    stored: u64,
    limit: u64,
}

/// The precision that a new [`Count`] needs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Precision {
    /// The size of all logs on the node will do, if that is below the limit.
    UpperBound,
    Exact,
}

impl StoredBytes {
    /// Drops all counts. It is called when quotas or permissions may have changed.
    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }
}

impl Security {
    /// Charges `bytes` that the user `name` is about to store in `log`. The request that crosses the limit still passes.
    pub(super) fn charge_stored(&self, name: &UserName, log: &LogName, bytes: u64) -> Result<(), v1::Error> {
        let rules = self.rules();
        let Some(rights) = rules.rights(name) else { return Ok(()) };
        let limit = rules.limit(name, Quota::StoredBytes);
        if limit == Limit::Unlimited {
            return Ok(());
        }

        // The logs are counted without the lock.
        let sponsors = rights.sponsors_of(log);
        let account = (name.clone(), sponsors.clone());
        let known = self.stored_bytes.0.lock().get(&account).copied();
        let fresh = match known.filter(|known| self.clock.monotonic() < known.valid_until) {
            None => Some(self.count_stored(rights, &sponsors, limit, Precision::UpperBound)),
            // An upper bound that has reached the limit is no reason to refuse.
            Some(known) if !known.is_exact && known.stored >= known.limit => {
                Some(self.count_stored(rights, &sponsors, limit, Precision::Exact))
            }
            Some(_) => None,
        };

        let mut counts = self.stored_bytes.0.lock();
        if let Some(fresh) = fresh {
            counts.insert(account.clone(), fresh);
        }
        let Some(Count { stored, limit, .. }) = counts.get_mut(&account) else { return Ok(()) };
        if *stored >= *limit {
            count(&self.counters.throttled);
            return Err(v1::Error::too_many_stored_bytes(*stored, *limit, COUNT_MS));
        }
        *stored = stored.saturating_add(bytes);
        Ok(())
    }

    /// Counts the bytes that a user with these `rights` is charged for.
    ///
    /// If `limit` names no amount, the user may fill three quarters of the space available to it, which is its stored
    /// bytes plus the disk's spare bytes.
    fn count_stored(
        &self,
        rights: Rights<'_>,
        sponsors: &BTreeSet<UserName>,
        limit: Limit,
        precision: Precision,
    ) -> Count {
        let (used, spare) = self.node.reports().used_and_spare_bytes();
        let valid_until = self.clock.monotonic() + Duration::from_millis(COUNT_MS);
        // Without spare space, the default limit does not apply. The append is then refused for the full disk, with a
        // more helpful error.
        let share = |stored: u64| spare.filter(|spare| *spare > 0).map(|spare| stored.saturating_add(spare) / 4 * 3);
        let limit = |stored| limit.amount().or_else(|| share(stored)).unwrap_or(u64::MAX);
        if precision == Precision::UpperBound && used < limit(used) {
            return Count { valid_until, is_exact: false, stored: used, limit: limit(used) };
        }
        let stored = self.node.reports().stored_bytes(|log| rights.may_write_by(sponsors, log));
        Count { valid_until, is_exact: true, stored, limit: limit(stored) }
    }
}
