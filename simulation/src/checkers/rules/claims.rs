//! Compares what replicas say and do with their stable storage.

use std::time::Duration;

use quipu_protocol::{ReplicaId, Term};
use quipu_storage::journal::{EntryId, ReplicaKey};

use super::{Group, Rules, about, require};
use crate::points::Point;
use crate::violation::Violation;

/// So many changes of one membership do not fail within a tick, unless they are repeated without a pause.
const STEPS_OF_A_STORM: usize = 10;

impl Rules {
    /// Checks a point that a node reaches at `now`, which includes suspensions.
    pub(crate) fn on_point(&mut self, now: Duration, point: &Point) -> Result<(), Violation> {
        let key = point.key();
        let replica = point.replica;
        let duration = Duration::from_millis(point.ms);
        let group = self.groups.entry(key.group).or_default();
        let checked = match (point.name.as_str(), point.entry) {
            ("vote-granted", last) => group.on_granted(replica, point.term.unwrap_or_default(), point.candidate, last),
            ("entries-acknowledged" | "heartbeat-answered", last) => {
                self.followed_at.insert(replica, now);
                return self.check_durable(key, last, "acknowledges");
            }
            ("commit-advanced", Some(id)) => {
                group.established_at.entry(id.term).or_insert(now);
                group.on_committed(replica, id, point.term)
            }
            ("membership-appended", Some(id)) => {
                group.memberships.entry(id.term).and_modify(|newest| *newest = id.max(*newest)).or_insert(id);
                Ok(())
            }
            ("session-renewed", _) => {
                let successor = group
                    .established_at
                    .iter()
                    .find(|(term, at)| Some(**term) > point.term && **at + self.tick < duration);
                require("deposed-leaders-renew-nothing", successor.is_none(), || {
                    format!("renews a session in {:?} for a request of {duration:?}, after {successor:?}", point.term)
                })
            }
            ("entry-applied", Some(id)) => group.check_committed(id, "applies"),
            ("state-saved", Some(id)) => require("saved-state-is-backed", group.has_stored(replica, id), || {
                format!("saves its state as of {id}")
            }),
            ("follower-counted", _) => {
                let claimed = now.saturating_sub(duration);
                let last = self.followed_at.get(&replica).copied().unwrap_or_default();
                let details =
                    || format!("replica {replica} counts as a follower at {claimed:?}, and last answered at {last:?}");
                return require(
                    "answers-count-for-their-request",
                    claimed <= last + self.tick + Duration::from_millis(1),
                    details,
                );
            }
            ("group-time-advanced", _) => {
                return require("group-time-counts-no-jump", duration <= now + self.tick, || {
                    format!("one entry adds {duration:?}, {now:?} into the run")
                });
            }
            ("membership-step-failed", _) => {
                group.failed_steps.retain(|at| *at + self.tick >= now);
                group.failed_steps.push(now);
                require("failed-steps-pause", group.failed_steps.len() < STEPS_OF_A_STORM, || {
                    "its membership fails to change again and again".to_owned()
                })
            }
            _ => Ok(()),
        };
        checked.map_err(about(key))
    }

    /// Checks that a replica has stored the entry `last`, for which it vouches.
    pub(crate) fn check_durable(&self, key: ReplicaKey, last: Option<EntryId>, verb: &str) -> Result<(), Violation> {
        let Some(last) = last else { return Ok(()) };
        let is_stored = self.groups.get(&key.group).is_some_and(|group| group.has_stored(key.replica, last));
        require("acknowledged-entries-are-stored", is_stored, || {
            format!("{key} {verb} {last}, which its disk has not synced")
        })
    }
}

impl Group {
    fn on_granted(
        &mut self,
        voter: ReplicaId,
        term: Term,
        candidate: ReplicaId,
        last: Option<EntryId>,
    ) -> Result<(), Violation> {
        let voter = self.replicas.entry(voter).or_default();
        let own = voter.votes.get(&(term, candidate)).copied();
        let first = *voter.granted.entry(term).or_insert(candidate);
        let vote = format!("votes for replica {candidate} in term {term}");
        require("granted-votes-are-stored", own.is_some(), || format!("{vote}, which its disk has not synced"))?;
        require("one-vote-a-term", first == candidate, || format!("{vote}, after a vote for {first}"))?;
        require("no-vote-for-a-shorter-log", last >= own.flatten(), || {
            let [last, own] = [last, own.flatten()].map(Option::unwrap_or_default);
            format!("{vote}, whose log ends with {last}; its own has {own}")
        })
    }

    /// Checks the commit index `id` of a replica, which may lead in `term`.
    fn on_committed(&mut self, replica: ReplicaId, id: EntryId, term: Option<Term>) -> Result<(), Violation> {
        if self.entries.get(&id).is_some_and(|entry| entry.is_committed) {
            return Ok(());
        }
        let holders = self.entries.get(&id).map(|entry| (&entry.holders, &entry.membership.1));
        require(
            "committed-is-durable-on-a-majority",
            self.has_majority(id, |voter| self.has_stored(voter, id)),
            || format!("commits {id}; holders and voters: {holders:?}"),
        )?;
        // A leader that is deposed just as it commits reports that only after its next write, maybe in a new term.
        let is_late_report = || {
            self.leaders.get(&id.term) == Some(&replica)
                && self.has_majority(id, |voter| self.entries[&id].holders_in_term.contains(&voter))
        };
        require("commits-are-of-the-own-term", term.is_none_or(|term| term == id.term) || is_late_report(), || {
            format!("commits {id} as the leader of term {}", term.unwrap_or_default())
        })?;
        let before = self.committed.replace(id);
        require("committed-never-changes", before.is_none_or(|earlier| self.leads_to(earlier, Some(id))), || {
            format!("commits {id} after {before:?}")
        })?;
        self.committed_in.insert(id.term, id);
        for new in self.branch(Some(id)).take_while(|ancestor| Some(*ancestor) != before).collect::<Vec<_>>() {
            self.entries.entry(new).and_modify(|entry| entry.is_committed = true);
        }
        Ok(())
    }

    fn has_majority(&self, id: EntryId, holds: impl Fn(ReplicaId) -> bool) -> bool {
        let Some((set_at, sets)) = self.entries.get(&id).map(|entry| &*entry.membership) else { return false };
        // A leader counts by its newest membership. A majority of one voter less, or more, may be half of these voters.
        let is_replaced = sets.len() == 1 && self.memberships.get(&id.term).is_some_and(|newest| *newest > id);
        let agrees = |set: &Vec<u64>| {
            set.iter().filter(|voter| holds(ReplicaId::new(**voter))).count() * 2 + usize::from(is_replaced) > set.len()
        };
        // Once a joint membership is committed, its leader may go on with one set before any disk shows that.
        if Some(*set_at) <= self.committed { sets.iter().any(agrees) } else { sets.iter().all(agrees) }
    }
}
