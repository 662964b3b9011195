//! Leases, which holds have replaced. No new entry has a lease command.
//!
//! A replica applies old entries again, and their trims must have the same results as before. So
//! leases change as they always did, until the first entry under
//! [`RULES_WITH_HOLDS`](super::commands::RULES_WITH_HOLDS) turns them into cursors.
//!
//! Each holder has at most one lease. Each grant has a number, to which renewals and the release
//! refer. Repeated and late requests change nothing.

use std::collections::{BTreeMap, VecDeque};

use quipu_protocol::{Offset, OffsetRange, Timestamp, stored};

use super::offsets::MAX_OFFSET;
use crate::machine::MachineError;
use crate::types::Hold;

/// Limits that the former versions had. They determine the results of old entries.
const MAX_LEASES: usize = 100;
const MAX_LEASE_HOLDER_BYTES: usize = 256;
const REMEMBERED_GRANTS: usize = 64;
const REMEMBERED_RENEWALS: usize = 8;

/// The leases of one log, by holder.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Leases {
    held: BTreeMap<String, Held>,
    /// The number of the last grant.
    granted: u64,
    /// The last grants, oldest first.
    recent: VecDeque<Granted>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Held {
    grant: u64,
    offset: Offset,
    until: Timestamp,
    /// Request ids of the last renewals, oldest first.
    recent: VecDeque<u64>,
}

/// A past grant, even if its lease has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Granted {
    request_id: u64,
    grant: u64,
    holder: String,
}

impl Leases {
    /// Removes the leases that have expired by `now`.
    pub(super) fn expire(&mut self, now: Timestamp) {
        self.held.retain(|_, held| held.until > now);
    }

    /// Grants or renews a lease, unless the request is invalid, repeated or late.
    pub(super) fn hold(&mut self, wanted: stored::HoldLease, now: Timestamp, range: OffsetRange) {
        let stored::HoldLease { holder, offset, ms, grant, request_id, after } = wanted;
        let held = self.held.get(&holder);
        let is_new = match grant {
            0 => self.is_new_request(&holder, request_id, after),
            _ => {
                held.is_some_and(|held| held.grant == grant && (request_id == 0 || !held.recent.contains(&request_id)))
            }
        };
        let offset = offset.map(Offset::new).or(held.map(|held| held.offset)).unwrap_or(range.start());
        let is_valid = (1..=MAX_LEASE_HOLDER_BYTES).contains(&holder.len())
            && (held.is_some() || self.held.len() < MAX_LEASES)
            && (range.start()..=range.end()).contains(&offset);
        if !is_new || !is_valid {
            return;
        }
        let until = Timestamp::new(now.get().saturating_add(i64::try_from(ms).unwrap_or(i64::MAX)));
        let held = match self.held.remove(&holder).filter(|_| grant != 0) {
            Some(mut held) => {
                remember(&mut held.recent, request_id, REMEMBERED_RENEWALS);
                Held { offset, until, ..held }
            }
            None => {
                self.granted += 1;
                let grant = self.granted;
                remember(&mut self.recent, Granted { request_id, grant, holder: holder.clone() }, REMEMBERED_GRANTS);
                Held { grant, offset, until, recent: VecDeque::new() }
            }
        };
        self.held.insert(holder, held);
    }

    /// True if all grants after the number `after` are remembered, and none of them went to this
    /// request or to its holder.
    fn is_new_request(&self, holder: &str, request_id: u64, after: u64) -> bool {
        let mut newer = self.recent.iter().filter(|granted| granted.grant > after);
        let is_known = self.granted.saturating_sub(after) <= self.recent.len() as u64;
        is_known && !newer.any(|it| it.holder == holder || (request_id != 0 && it.request_id == request_id))
    }

    /// Releases the holder's lease if `grant` is its current grant.
    pub(super) fn release(&mut self, holder: &str, grant: u64) {
        if self.held.get(holder).is_some_and(|held| held.grant == grant) {
            self.held.remove(holder);
        }
    }

    /// Removes the leases of offsets before the log's start.
    pub(super) fn trim(&mut self, start: Offset) {
        self.held.retain(|_, held| held.offset >= start);
    }

    /// All leases by holder, in the form of holds.
    pub(super) fn holds(&self) -> impl Iterator<Item = Hold> {
        self.held.iter().map(|(holder, held)| Hold {
            cursor: holder.clone(),
            offset: held.offset,
            until: held.until,
            is_checkpoint: false,
        })
    }

    /// Writes the leases into a snapshot.
    pub(super) fn snapshot(&self, snapshot: &mut stored::LogState) {
        let lease = |(holder, held): (&String, &Held)| stored::Lease {
            holder: holder.clone(),
            offset: held.offset.get(),
            until: held.until.get(),
            grant: held.grant,
            recent: held.recent.iter().copied().collect(),
        };
        let granted = |granted: &Granted| stored::LeaseGrant {
            request_id: granted.request_id,
            grant: granted.grant,
            holder: granted.holder.clone(),
        };
        snapshot.leases = self.held.iter().map(lease).collect();
        snapshot.lease_grants = self.granted;
        snapshot.recent_grants = self.recent.iter().map(granted).collect();
    }

    /// Takes the leases out of a snapshot that contains the log's start and end.
    pub(super) fn from_snapshot(snapshot: &mut stored::LogState) -> Result<Self, MachineError> {
        let refuse = |reason: String| MachineError::new("the leases of a log's snapshot", reason);
        let (leases, granted) = (std::mem::take(&mut snapshot.leases), snapshot.lease_grants);
        if leases.len() > MAX_LEASES || snapshot.recent_grants.len() > REMEMBERED_GRANTS {
            return Err(refuse(format!("{} leases and {} grants", leases.len(), snapshot.recent_grants.len())));
        }
        if granted == u64::MAX {
            return Err(refuse(format!("grant {granted} leaves no other")));
        }
        let is_given = |grant: u64| (1..=granted).contains(&grant);
        let mut recent = VecDeque::new();
        for stored::LeaseGrant { request_id, grant, holder } in std::mem::take(&mut snapshot.recent_grants) {
            let follows = recent.back().is_none_or(|before: &Granted| before.grant + 1 == grant);
            if !is_given(grant) || !follows || holder.len() > MAX_LEASE_HOLDER_BYTES {
                return Err(refuse(format!("grant {grant} is none of {granted}, or out of order")));
            }
            recent.push_back(Granted { request_id, grant, holder });
        }
        if recent.back().map_or(0, |last| last.grant) != granted {
            return Err(refuse(format!("grant {granted} is not remembered")));
        }
        let mut held = BTreeMap::new();
        for stored::Lease { holder, offset, until, grant, recent } in leases {
            if holder.is_empty() || holder.len() > MAX_LEASE_HOLDER_BYTES || offset > MAX_OFFSET {
                return Err(refuse(format!("a lease of {} bytes of name at {offset} is none", holder.len())));
            }
            if offset < snapshot.start || offset > snapshot.end {
                return Err(refuse(format!("{holder:?} holds {offset} of {}..{}", snapshot.start, snapshot.end)));
            }
            if !is_given(grant) || recent.len() > REMEMBERED_RENEWALS {
                return Err(refuse(format!("{holder:?} holds grant {grant} with {} renewals", recent.len())));
            }
            let (offset, until) = (Offset::new(offset), Timestamp::new(until));
            if held.insert(holder.clone(), Held { grant, offset, until, recent: recent.into() }).is_some() {
                return Err(refuse(format!("{holder:?} holds two")));
            }
        }
        Ok(Self { held, granted, recent })
    }
}

/// Appends an element. Removes the first one if there would be more than `most`.
fn remember<T>(recent: &mut VecDeque<T>, one: T, most: usize) {
    if recent.len() == most {
        recent.pop_front();
    }
    recent.push_back(one);
}

#[cfg(test)]
mod tests;
