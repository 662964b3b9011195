//! Distinguishes voters that run at the same time from the successive starts of one process. Does no I/O.
//!
//! A voter is one start of a replica, so a process that crashes again and again leaves a vote each time. But an earlier
//! start cannot report after a later one has appeared. Voters that have reported since the newest voter appeared are
//! therefore known to be different processes.

use std::collections::{BTreeMap, BTreeSet};

use quipu_protocol::Timestamp;

use super::hashes::Verdict;

/// The consequence of a divergence for one replica. A decision lasts until the divergence is resolved, also if voters leave.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Standing {
    /// There is no divergence, or no majority is certain.
    #[default]
    Open,
    /// A majority of running replicas has had the same state as this replica.
    Confirmed,
    /// More running replicas have had another state than its own.
    Outvoted,
}

impl Standing {
    /// Returns the standing of `voter`, if the `concurrent` voters of the majority suffice to decide it.
    pub(super) fn decided_by(verdict: &Verdict, voter: &String, concurrent: &BTreeSet<String>) -> Option<Self> {
        let running = verdict.majority.iter().filter(|other| concurrent.contains(*other)).count();
        if verdict.majority.contains(voter) {
            (running > verdict.minority.len()).then_some(Self::Confirmed)
        } else {
            (running > verdict.own_votes).then_some(Self::Outvoted)
        }
    }
}

/// The time of each voter's report when this replica first saw it. All times are those of the log's leader.
#[derive(Default)]
pub(super) struct Voters {
    first_seen: BTreeMap<String, Timestamp>,
}

impl Voters {
    /// Records each voter with the time of its present report. Returns those that are known to have run at the same time.
    pub(super) fn concurrent<'a>(&mut self, reports: impl Iterator<Item = (&'a str, Timestamp)>) -> BTreeSet<String> {
        let present: BTreeMap<&str, Timestamp> = reports.collect();
        self.first_seen.retain(|voter, _| present.contains_key(voter.as_str()));
        for (voter, reported_at) in &present {
            self.first_seen.entry((*voter).to_owned()).or_insert(*reported_at);
        }
        let newest = self.first_seen.values().max();
        let since_newest = present.iter().filter(|(_, reported_at)| Some(*reported_at) >= newest);
        since_newest.map(|(voter, _)| (*voter).to_owned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_starts_of_a_process_never_count_beside_its_last_one() {
        let mut voters = Voters::default();
        let mut concurrent = |reports: &[(&str, i64)]| {
            let reports = reports.iter().map(|(voter, time)| (*voter, Timestamp::new(*time)));
            Vec::from_iter(voters.concurrent(reports)).join(" ")
        };
        assert_eq!(concurrent(&[("other", 1), ("first", 2)]), "first");
        assert_eq!(concurrent(&[("other", 3), ("first", 4)]), "first other");
        assert_eq!(concurrent(&[("other", 3), ("first", 5), ("second", 6)]), "second");
        assert_eq!(concurrent(&[("other", 7), ("first", 5), ("second", 8)]), "other second");
    }
}
