//! Checks of one group, by comparison with earlier observations.

use std::collections::BTreeSet;

use quipu_protocol::{Index, LogId, ReplicaId};
use quipu_raft::{GroupStatus, Role};
use quipu_storage::journal::{EntryId, ReplicaKey};

use super::{Election, Entries, GroupHistory, Observation, Replica, RoleChange, index};
use crate::violation::Violation;

impl GroupHistory {
    pub(super) fn observe(
        &mut self,
        key: ReplicaKey,
        status: GroupStatus,
        observed: &Observation<'_>,
        violations: &mut Vec<Violation>,
    ) -> Option<RoleChange> {
        let mut violated = |promise: &str, details: String| {
            violations.push(Violation::new(promise, format!("{}: {details}", describe(key, observed))));
        };
        // A replica that installs a snapshot first writes it to the disk, and then drops the
        // entries below it.
        let snapshot = (observed.dropped)(key).snapshot;
        if let Some(snapshot) = snapshot {
            terms_go_up(key, snapshot, observed, &mut violated);
        }
        let before = self.replicas.remove(&key.replica);
        let before = before.as_ref();
        let restarts = (observed.restarts)(key);
        let started_at = (observed.started_at)(key);
        let is_same = |before: &&Replica| before.boot == observed.boot && before.restarts == restarts;
        let same_boot = before.filter(is_same);
        if let Some(before) = same_boot {
            let old = &before.status;
            if status.term < old.term {
                violated("term-never-goes-back", format!("term {} after {}", status.term, old.term));
            }
            // A replica that has slept knows again what it had applied, as after any restart.
            let known = if before.started_at == started_at { old.committed } else { old.applied };
            if index(status.committed) < index(known) {
                let (now, then) = (status.committed, known);
                violated("commit-never-goes-back", format!("committed {now:?} after {then:?}"));
            }
            if index(status.applied) < index(old.applied) {
                let (now, then) = (status.applied, old.applied);
                violated("applied-never-goes-back", format!("applied {now:?} after {then:?}"));
            }
        } else if let Some(before) = before.filter(|_| !observed.in_doubt) {
            // Entries that were fsynced before the process ended must still exist. A newer leader
            // may have replaced them by entries of a newer term, or be about to: it drops
            // uncommitted entries first.
            let rank = |id: Option<EntryId>| id.map(|id| (id.term, id.index));
            let fsynced = before.status.durable;
            let is_replaced = (observed.followed)(key) > fsynced.map(|id| id.term);
            let kept = if is_replaced { before.status.committed.min(fsynced) } else { fsynced };
            if rank(status.last.max(snapshot)) < rank(kept) {
                let (now, then) = (status.last, kept);
                violated("fsynced-survives", format!("its last entry is {now:?}, and it had fsynced {then:?}"));
            }
        }
        if index(status.applied) > index(status.last).max(index(snapshot)) {
            let (applied, last) = (status.applied, status.last);
            violated("applied-lies-within-the-log", format!("applied {applied:?}, last {last:?}"));
        }
        let compared = same_boot.map_or(0, |before| before.compared);
        let compared = self.compare(key, &status, observed.entries, compared, &mut violated);
        let leads = status.role == Role::Leader;
        let changed = same_boot.is_none_or(|b| b.status.role != status.role || b.status.term != status.term);
        if leads {
            let has_stopped = same_boot.is_none_or(|before| before.unsure);
            if has_stopped && self.leaders.get(&status.term) == Some(&key.replica) {
                violated("stopped-leader-needs-a-new-term", format!("leads in term {} again", status.term));
            }
            let leader = *self.leaders.entry(status.term).or_insert(key.replica);
            if leader != key.replica {
                let term = status.term;
                violated("one-leader-a-term", format!("leads in term {term}, in which replica {leader} led"));
            }
            if changed {
                self.elected(&status);
                self.is_complete(key, &status, observed, &mut violated);
            }
        }
        if !observed.in_doubt {
            self.votes_are_kept(key, &status, &mut violated);
        }
        if let Some(set_at) = status.membership.set_at {
            self.memberships.entry(set_at).or_insert_with(|| status.membership.voters.clone());
        }
        let change = RoleChange { group: key.group, replica: key.replica, role: status.role, term: status.term };
        let replica =
            Replica { node: observed.node, boot: observed.boot, restarts, started_at, status, compared, unsure: false };
        self.replicas.insert(key.replica, replica);
        changed.then_some(change)
    }

    /// Compares the replica's committed entries with those of others.
    fn compare(
        &mut self,
        key: ReplicaKey,
        status: &GroupStatus,
        entries: Entries<'_>,
        from: u64,
        violated: &mut impl FnMut(&str, String),
    ) -> u64 {
        // A replica that installs a snapshot knows that the snapshot's end is committed before it
        // has dropped its own entries below, which may be of another branch.
        let takes_over = index(status.last) < index(status.committed);
        let committed = if takes_over { status.applied } else { status.committed };
        let through = index(committed).map_or(0, |index| index + 1);
        for at in from..through {
            let Ok(Some(id)) = entries(key, Index::new(at)) else { continue };
            let term = *self.committed.entry(at).or_insert(id.term);
            if term != id.term {
                let details = format!("its committed entry {at} is of term {}, another's of term {term}", id.term);
                violated("committed-never-changes", details);
            }
        }
        through.max(from)
    }

    /// Records an election that was won.
    fn elected(&mut self, status: &GroupStatus) {
        let newer = self.election.as_ref().is_none_or(|election| election.term < status.term);
        // The membership that elected the leader, and not one that it has appended since.
        let is_older = status.membership.set_at.is_some_and(|set_at| set_at.term < status.term);
        if newer && let [voters] = &status.membership.voters[..] {
            let voters = if is_older { voters.clone() } else { BTreeSet::new() };
            self.election = Some(Election { term: status.term, voters, without: BTreeSet::new() });
        }
    }

    /// Checks that no voter of an elected leader returns to an older term, wherever it crashes.
    fn votes_are_kept(&mut self, key: ReplicaKey, status: &GroupStatus, violated: &mut impl FnMut(&str, String)) {
        let Some(election) = &mut self.election else { return };
        // A leader that has voted shows its old status until it has stopped replicating. No replica starts as one.
        if status.role == Role::Leader {
            return;
        }
        // A replica that has just started may not have read its own vote yet.
        if status.term.get() == 0 || status.term >= election.term || !election.voters.contains(&key.replica) {
            return;
        }
        let voters = election.voters.len();
        let term = election.term;
        if election.without.insert(key.replica) && (voters - election.without.len()) * 2 <= voters {
            let details = format!(
                "term {} after a leader was elected in term {term}: {} of {voters} voters have not voted for it",
                status.term,
                election.without.len()
            );
            violated("votes-are-kept", details);
        }
    }

    /// Checks that a leader has every entry that was committed before it led.
    fn is_complete(
        &self,
        key: ReplicaKey,
        status: &GroupStatus,
        observed: &Observation<'_>,
        violated: &mut impl FnMut(&str, String),
    ) {
        let Some((at, term)) = self.committed.last_key_value() else { return };
        // Committed since by a newer leader, which this one does not know of yet.
        if *term > status.term {
            return;
        }
        if index((observed.dropped)(key).purged) > Some(*at) {
            return;
        }
        if let Ok(found) = (observed.entries)(key, Index::new(*at))
            && found.is_none_or(|found| found.term != *term)
        {
            let details = format!("leads in term {} and has {found:?} where {term}/{at} is committed", status.term);
            violated("leader-has-all-that-is-committed", details);
        }
    }

    pub(super) fn committed_is_durable(&self, group: LogId, lost: Option<u64>) -> Option<Violation> {
        let committed = |replica: &&Replica| index(replica.status.committed);
        let foremost = self.replicas.values().max_by_key(committed)?;
        let at = foremost.status.committed?;
        let membership = &foremost.status.membership;
        let settled = foremost.status.membership_committed && !membership.is_joint();
        // Committed by this membership or a later one, not by one before it.
        let counts = membership.set_at.is_some_and(|set_at| set_at.index <= at.index);
        let voters = membership.voters.first().filter(|_| settled && counts)?;
        let holds = |voter: &ReplicaId| match self.replicas.get(voter) {
            // Never observed: its node has been down since before the first observation.
            None => true,
            Some(replica) if replica.unsure || Some(replica.node) == lost => true,
            Some(replica) => replica.status.durable.is_some_and(|durable| durable.index >= at.index),
        };
        let has_majority =
            |voters: &BTreeSet<ReplicaId>| 2 * voters.iter().filter(|voter| holds(voter)).count() > voters.len();
        // A leader counts by its newest membership, which this replica may not have yet, and the next leader may truncate.
        let mut newer = self.memberships.iter().filter(|(id, _)| id.term == at.term && id.index > at.index);
        if has_majority(voters) || newer.any(|(_, sets)| sets.iter().all(has_majority)) {
            return None;
        }
        let each: Vec<String> = voters
            .iter()
            .map(|voter| {
                let durable = self.replicas.get(voter).map(|replica| replica.status.durable);
                format!("{voter}: {durable:?}")
            })
            .collect();
        let details = format!("group {group}: {at} is committed; fsynced is {}", each.join(", "));
        Some(Violation::new("committed-is-durable-on-a-majority", details))
    }
}

/// Checks that no entry after the snapshot has an older term than the snapshot.
fn terms_go_up(
    key: ReplicaKey,
    snapshot: EntryId,
    observed: &Observation<'_>,
    violated: &mut impl FnMut(&str, String),
) {
    if let Ok(Some(next)) = (observed.entries)(key, snapshot.index.next())
        && next.term < snapshot.term
    {
        violated("terms-go-up", format!("its entry {next} lies behind its state image, which is of {snapshot}"));
    }
}

fn describe(key: ReplicaKey, observed: &Observation<'_>) -> String {
    format!("group {}, replica {} on node {} (boot {})", key.group, key.replica, observed.node, observed.boot)
}
