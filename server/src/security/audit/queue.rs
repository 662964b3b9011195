//! The records that wait for their append, and the limits that keep one user from displacing others.
//!
//! | record of | is accepted |
//! |---|---|
//! | a denial, a failed call, a failed login | within a rate for each user, and up to half of the queue |
//! | a login, a refusal by a quota | up to seven eighths |
//! | a call that has or may have an effect | always, unless the queue is full. The call itself needs room in its user's share |
//!
//! Sizes are counted in units of 1 KiB, at least one for each record.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::{UserName, v1};
use quipu_raft::RateLimiter;

use super::record::{Event, Outcome};

/// Size of the queue.
pub(super) const MAX_UNITS: u64 = 8_192;
/// Room in the queue for the calls of one user who is not an administrator.
const USER_UNITS: u64 = 1_024;
/// Fill level from which the calls of such users, and the records of logins, are no longer accepted. The rest of the
/// queue is left for administrators.
const ALL_USERS_UNITS: u64 = MAX_UNITS / 8 * 7;
/// Size of one append. The largest record is smaller.
const BATCH_UNITS: u64 = 512;
/// Burst allowance for the records of rejections. A user may cause one unit of them per second, and may save up unused
/// allowance for this long.
const REJECTION_BURST: Duration = Duration::from_secs(600);
/// Time in which a [`Repeated`] event gets no further record.
const REPEAT_INTERVAL: Duration = Duration::from_secs(3_600);
/// Number of [`Repeated`] events that are remembered. When it is reached, all are dropped.
const REMEMBERED_EVENTS: usize = 16_384;

/// The records that wait for their append, oldest first.
#[derive(Default)]
pub(super) struct Queue {
    waiting: VecDeque<Waiting>,
    units: u64,
    /// Units of each user's administrative calls: waiting records, and one for each running call.
    shares: BTreeMap<UserName, u64>,
    /// Number of records that were appended.
    appended: u64,
    /// Rate limiters for the records of rejections, by user. All failed logins, and all callers that are not users,
    /// share the key `None`.
    rejections: BTreeMap<Option<UserName>, RateLimiter>,
    /// Time of the last record of each repeated event.
    recent: BTreeMap<Repeated, Duration>,
    dropped_by_user: BTreeMap<UserName, u64>,
    /// Records that were dropped since the node started, and how many of them the log reports.
    dropped: u64,
    reported: u64,
}

/// Identifies an event that is recorded at most once an hour. The bytes are the id of the key or secret for a login,
/// and the name of the call or quota for a refusal by a quota.
type Repeated = (UserName, Bytes);

/// Numbers of records since the node started. Invariant: `appended <= accepted`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) appended: u64,
    pub(super) accepted: u64,
}

struct Waiting {
    record: Bytes,
    since: Duration,
    /// The user in whose share of the queue this record counts.
    share: Option<UserName>,
}

impl Queue {
    pub(super) fn of(records: Vec<Bytes>, now: Duration) -> Self {
        let units = records.iter().map(units_of).sum();
        let waiting = records.into_iter().map(|record| Waiting { record, since: now, share: None }).collect();
        Self { waiting, units, ..Self::default() }
    }

    /// Adds a record. Returns false if it is dropped.
    pub(super) fn push(&mut self, event: &Event<'_>, outcome: Outcome, record: Bytes, now: Duration) -> bool {
        let units = units_of(&record);
        let user = event.user().cloned();
        let (has_room, share) = match outcome {
            Outcome::LoginFailed => (self.admits_rejection(None, units, now), None),
            Outcome::Denied | Outcome::Failed => (self.admits_rejection(user, units, now), None),
            Outcome::Login | Outcome::OverQuota => (self.units < ALL_USERS_UNITS, None),
            Outcome::Begun | Outcome::Ok | Outcome::Unknown | Outcome::Dropped => {
                (self.units + units <= MAX_UNITS, user)
            }
        };
        if !has_room {
            self.dropped += 1;
            // A failed login is not attributed to a user, because a client can claim any name.
            if let Some(user) = event.user()
                && outcome != Outcome::LoginFailed
            {
                *self.dropped_by_user.entry(user.clone()).or_default() += 1;
            }
            return false;
        }
        if let Some(user) = &share {
            *self.shares.entry(user.clone()).or_default() += units;
        }
        self.units += units;
        self.waiting.push_back(Waiting { record, since: now, share });
        true
    }

    /// Returns true if the record of a denial or a failure is accepted, and charges it to the rate of `user` then.
    fn admits_rejection(&mut self, user: Option<UserName>, units: u64, now: Duration) -> bool {
        if !self.rejections.contains_key(&user) {
            // A limiter that imposes no wait is the same as a new one, so it can be removed to bound the map.
            self.rejections.retain(|_, bucket| !bucket.wait(now, Duration::ZERO).is_zero());
        }
        let bucket = self.rejections.entry(user).or_default();
        let admits = self.units + units <= MAX_UNITS / 2 && bucket.wait(now, REJECTION_BURST).is_zero();
        if admits {
            bucket.charge(now, units, 1);
        }
        admits
    }

    /// Returns true if `event` has a recent record.
    pub(super) fn is_recent(&self, event: &Repeated, now: Duration) -> bool {
        self.recent.get(event).is_some_and(|at| now < *at + REPEAT_INTERVAL)
    }

    pub(super) fn remember(&mut self, event: Repeated, now: Duration) {
        if self.recent.len() >= REMEMBERED_EVENTS {
            self.recent.clear();
        }
        self.recent.insert(event, now);
    }

    /// Returns the users whose records were dropped since the last call, as text to append to a message: `, 3 of alice,
    /// 1 of bob`.
    pub(super) fn take_dropped_users(&mut self) -> String {
        let users = std::mem::take(&mut self.dropped_by_user).into_iter();
        users.flat_map(|(user, count)| [format!(", {count} of "), user.to_string()]).collect()
    }

    /// Counts a running call in the share of `user`, if that has room.
    pub(super) fn reserve(&mut self, user: &UserName) -> Result<(), v1::Error> {
        if self.units >= ALL_USERS_UNITS || self.shares.get(user).is_some_and(|units| *units >= USER_UNITS) {
            return Err(v1::Error::overloaded("the user's waiting audit records", USER_UNITS));
        }
        *self.shares.entry(user.clone()).or_default() += 1;
        Ok(())
    }

    /// Subtracts `units` from the share of `user`.
    pub(super) fn release(&mut self, user: &UserName, units: u64) {
        let Some(share) = self.shares.get_mut(user) else { return };
        *share = share.saturating_sub(units);
        if *share == 0 {
            self.shares.remove(user);
        }
    }

    /// Returns the records of the next append, and the number of dropped ones that the log does not report yet.
    pub(super) fn next_batch(&self) -> (Vec<Bytes>, u64) {
        let mut units = 0;
        let mut batch = Vec::new();
        for record in self.records() {
            units += units_of(&record);
            if units > BATCH_UNITS && !batch.is_empty() {
                break;
            }
            batch.push(record);
        }
        (batch, self.dropped - self.reported)
    }

    /// Removes the first `count` records after their append. `reported` is the number of dropped records that the same
    /// append has reported.
    pub(super) fn on_appended(&mut self, count: usize, reported: u64) {
        let appended: Vec<Waiting> = self.waiting.drain(..count).collect();
        for Waiting { record, share, .. } in appended {
            self.units -= units_of(&record);
            if let Some(user) = share {
                self.release(&user, units_of(&record));
            }
        }
        self.appended += count as u64;
        self.reported += reported;
    }

    pub(super) fn records(&self) -> impl Iterator<Item = Bytes> {
        self.waiting.iter().map(|waiting| waiting.record.clone())
    }

    pub(super) fn progress(&self) -> Progress {
        Progress { appended: self.appended, accepted: self.appended + self.waiting.len() as u64 }
    }

    /// Time since which the oldest record waits.
    pub(super) fn waiting_since(&self) -> Option<Duration> {
        self.waiting.front().map(|waiting| waiting.since)
    }

    pub(super) const fn has_unreported(&self) -> bool {
        self.dropped > self.reported
    }

    pub(super) const fn units(&self) -> u64 {
        self.units
    }

    pub(super) const fn dropped(&self) -> u64 {
        self.dropped
    }
}

fn units_of(record: &Bytes) -> u64 {
    record.len().div_ceil(1 << 10).max(1) as u64
}
