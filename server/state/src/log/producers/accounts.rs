//! The size of a log's producers, in all and for each user.
//!
//! The unit is a *slot*: a remembered append takes one, and a producer two more.

use std::collections::BTreeMap;

use quipu_protocol::Digest;

use crate::share;

/// Maximum number of slots of a log. Each takes at most 24 bytes in a snapshot, and about 70 in memory.
///
/// A producer with one append takes three slots, for at least five minutes. So a log can accept about 2,200 new
/// producers a second indefinitely, and 1,300 from a single user.
pub const MAX_PRODUCER_SLOTS: usize = 2_500_000;

/// Slots of a producer without its appends.
pub(super) const PRODUCER_SLOTS: usize = 2;

/// A user with at most this many slots counts as small, which is 2,700 producers with one append, or 120 busy ones. A
/// crowded log does not forget the producers of small users.
const SMALL_SLOTS: usize = 8_192;

/// A user, by a hash of its name. Users with the same hash have one share together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Account(pub(super) u32);

impl Account {
    /// All clients of a cluster without access control.
    pub(super) const ANONYMOUS: Self = Self(0);

    pub(super) fn of(user: &str) -> Self {
        if user.is_empty() {
            return Self::ANONYMOUS;
        }
        let hash = Digest::of(user.as_bytes()).to_bytes();
        let number = u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]);
        Self(number.max(Self::ANONYMOUS.0 + 1))
    }
}

/// The slots in use.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Accounts {
    total: usize,
    /// The slots of each account that has any.
    slots: BTreeMap<Account, usize>,
}

impl Accounts {
    pub(super) fn total(&self) -> usize {
        self.total
    }

    /// Returns true if `account` may add a producer with one append.
    pub(super) fn has_room_for_producer(&self, account: Account) -> bool {
        // Even without access control, a fifth of the slots remains for known producers.
        let reserved = self.own(account).max(self.total / 4);
        share::has_room(MAX_PRODUCER_SLOTS, self.total, reserved, PRODUCER_SLOTS + 1)
    }

    /// Returns true if a known producer of `account` may take `more` slots. Only half of the account's slots count
    /// against it here, so that known producers can continue long after new ones are refused.
    pub(super) fn has_reserve(&self, account: Account, more: usize) -> bool {
        share::has_room(MAX_PRODUCER_SLOTS, self.total, self.own(account) / 2, more)
    }

    /// Returns true if a crowded log keeps the idle producers of `account`, because the account is small. This
    /// protection ends when three quarters of all slots are used, which no single user can cause.
    pub(super) fn is_spared(&self, account: Account) -> bool {
        let is_small = account != Account::ANONYMOUS && self.own(account) <= SMALL_SLOTS;
        is_small && self.total <= MAX_PRODUCER_SLOTS / 4 * 3
    }

    /// Records that a producer of `account` has grown or shrunk from `before` slots to `after`.
    pub(super) fn resize(&mut self, account: Account, before: usize, after: usize) {
        if before == after {
            return;
        }
        self.total = self.total + after - before;
        let own = self.slots.entry(account).or_default();
        *own = *own + after - before;
        if *own == 0 {
            self.slots.remove(&account);
        }
    }

    /// Returns the slots that count against the share of `account`. Anonymous clients have no share, only the total
    /// limit.
    fn own(&self, account: Account) -> usize {
        if account == Account::ANONYMOUS { 0 } else { self.slots.get(&account).copied().unwrap_or(0) }
    }
}
