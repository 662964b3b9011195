//! Raft's rules, checked at the moment of each step, and not by their rare consequences.
//!
//! ```text
//!   a disk completes a sync ─▶ its frames ─▶ on_stored ─▶ stable storage of each replica
//!                                                              ▲ compared with
//!   a replica votes, acknowledges, commits, applies ─▶ on_point
//! ```
//!
//! Stable storage is known from the bytes that the disks have synced, and never from what a node says about
//! itself. A copy that a fault destroys later still counts: its replica has kept the rule.

mod claims;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::{LogId, ReplicaId, Term};
use quipu_storage::journal::{EntryId, ReplicaKey, ReplicaState, Vote};

use crate::commits::{Change, Entry, State};
use crate::violation::{Violation, require};

/// Everything that the replicas of a cluster have stored and claimed.
#[derive(Default)]
pub(crate) struct Rules {
    groups: BTreeMap<LogId, Group>,
    /// Time at which each replica has last accepted a request of a leader.
    followed_at: BTreeMap<ReplicaId, Duration>,
    /// Largest difference between the clocks of two hosts.
    tick: Duration,
    /// True if a client may repeat a batch without a producer, although its outcome is unknown.
    has_blind_retries: bool,
    /// True once a disk has synced a command to a work queue.
    has_queue_commands: bool,
}

#[derive(Default)]
struct Group {
    /// Every entry that was ever stored. They form a tree.
    entries: BTreeMap<EntryId, Stored>,
    /// The entry of each batch without a producer, by the batch's hash.
    unnumbered: BTreeMap<u64, EntryId>,
    leaders: BTreeMap<Term, ReplicaId>,
    /// Last committed entry.
    committed: Option<EntryId>,
    /// Last entry that the leader of each term has committed.
    committed_in: BTreeMap<Term, EntryId>,
    /// Time of the first commit in each term.
    established_at: BTreeMap<Term, Duration>,
    replicas: BTreeMap<ReplicaId, Replica>,
    /// Newest membership that a replica has begun to use in each term.
    memberships: BTreeMap<Term, EntryId>,
    /// Times at which changes of the membership have failed.
    failed_steps: Vec<Duration>,
}

struct Stored {
    hash: u64,
    previous: Option<EntryId>,
    /// The newest membership up to this entry: its id, and its sets of voters.
    membership: Arc<(EntryId, Vec<Vec<u64>>)>,
    holders: Vec<ReplicaId>,
    /// Those that stored it before they knew of a later term.
    holders_in_term: Vec<ReplicaId>,
    is_committed: bool,
    /// Hash of the state after it, once a replica has stored that.
    state: Option<u64>,
}

#[derive(Default)]
struct Replica {
    /// Without `durable`.
    state: ReplicaState,
    /// Its last entry when it stored each vote, by term and candidate.
    votes: BTreeMap<(Term, ReplicaId), Option<EntryId>>,
    granted: BTreeMap<Term, ReplicaId>,
}

fn about(key: ReplicaKey) -> impl FnOnce(Violation) -> Violation {
    move |violation| Violation { details: format!("{key}: {}", violation.details), ..violation }
}

impl Rules {
    pub(crate) fn new(tick: Duration, has_blind_retries: bool) -> Self {
        Self { tick, has_blind_retries, ..Self::default() }
    }

    /// Checks a frame that has reached stable storage.
    pub(crate) fn on_stored(&mut self, key: ReplicaKey, change: Change) -> Result<(), Violation> {
        if let Change::Entries(entries) = &change {
            self.has_queue_commands |= entries.iter().any(|entry| entry.has_queue_command);
        }
        let group = self.groups.entry(key.group).or_default();
        group.store(key.replica, change, self.has_blind_retries).map_err(about(key))
    }

    /// Returns true once a disk has synced a command to a work queue.
    pub(crate) const fn has_queue_commands(&self) -> bool {
        self.has_queue_commands
    }

    /// Records that a fault has taken the entries after `last` from a replica. Those that are committed stay so, and
    /// each later leader needs them.
    pub(crate) fn on_restored(&mut self, key: ReplicaKey, last: Option<EntryId>) {
        let group = self.groups.entry(key.group).or_default();
        let stable = group.replicas.get(&key.replica).and_then(|replica| replica.state.last);
        if last.is_some_and(|last| group.leads_to(last, stable)) {
            group.replicas.entry(key.replica).and_modify(|replica| replica.state.last = last);
        }
    }

    /// Checks a state that a replica could restart with.
    pub(crate) fn on_saved(&mut self, key: ReplicaKey, state: &State) -> Result<(), Violation> {
        self.groups.entry(key.group).or_default().check_state(state).map_err(about(key))
    }

    /// The stable state of a replica, and the ids and hashes of its entries, the last one first.
    pub(crate) fn stable(&self, key: ReplicaKey) -> (ReplicaState, Vec<(EntryId, u64)>) {
        let group = &self.groups[&key.group];
        let state = group.replicas[&key.replica].state;
        let kept = group.branch(state.last).take_while(|id| state.purged.is_none_or(|purged| purged.index < id.index));
        (state, kept.map(|id| (id, group.entries[&id].hash)).collect())
    }
}

impl Group {
    fn store(&mut self, replica: ReplicaId, change: Change, may_repeat: bool) -> Result<(), Violation> {
        let state = &mut self.replicas.entry(replica).or_default().state;
        match change {
            Change::Entries(entries) => {
                for entry in entries {
                    self.append(replica, entry, may_repeat)?;
                }
            }
            Change::Relocated(mut entries) => {
                // A repair leaves the purged entries of its frame empty.
                entries.retain(|entry| state.purged.is_none_or(|purged| purged.index < entry.id.index));
                for entry in &entries {
                    self.check_content(entry)?;
                }
            }
            Change::Vote(vote) => self.store_vote(replica, vote)?,
            Change::Truncate(last) => {
                state.last = last.or(state.purged);
                let kept = state.last.max(state.snapshot);
                let known = state.committed;
                require("committed-never-changes", kept >= known, || {
                    format!("truncates to {kept:?}, and has committed {known:?}")
                })?;
            }
            Change::Purge(id) => {
                state.purged = state.purged.max(Some(id));
                state.last = state.last.filter(|last| last.index > id.index).or(Some(id));
                require("purged-entries-have-a-snapshot", state.snapshot >= Some(id), || {
                    format!("purges {id}; {state:?}")
                })?;
            }
            Change::Snapshot(snapshot) => {
                state.snapshot = state.snapshot.max(Some(snapshot.applied));
                self.check_state(&snapshot)?;
            }
            Change::Committed(id) => {
                state.committed = state.committed.max(Some(id));
                self.check_committed(id, "will restart with")?;
            }
            Change::Retire | Change::Other => {}
        }
        Ok(())
    }

    fn append(&mut self, replica: ReplicaId, mut entry: Entry, may_repeat: bool) -> Result<(), Violation> {
        let id = entry.id;
        let state = &mut self.replicas.entry(replica).or_default().state;
        let previous = state.last.replace(id);
        let term = state.vote.unwrap_or_default().term;
        let inherited =
            previous.and_then(|previous| self.entries.get(&previous)).map(|entry| Arc::clone(&entry.membership));
        let stored = self.entries.entry(id).or_insert_with(|| Stored {
            hash: entry.hash,
            previous,
            membership: entry.voters.take().map(|voters| Arc::new((id, voters))).or(inherited).unwrap_or_default(),
            holders: Vec::new(),
            holders_in_term: Vec::new(),
            is_committed: false,
            state: None,
        });
        stored.holders.push(replica);
        if term == id.term {
            stored.holders_in_term.push(replica);
        }
        require("logs-match", stored.previous == previous, || {
            format!("{id} follows {previous:?}, and elsewhere {:?}", stored.previous)
        })?;
        require("terms-go-up", previous < Some(id) && id.term <= term, || {
            format!("stores {id} after {previous:?}, in term {term}")
        })?;
        for batch in entry.unnumbered.iter().filter(|_| !may_repeat) {
            let first = *self.unnumbered.entry(*batch).or_insert(id);
            require("refused-appends-are-in-no-entry", first == id, || {
                format!("a batch of {first} was sent again, and is in {id}")
            })?;
        }
        self.check_content(&entry)
    }

    fn check_content(&self, Entry { id, hash, .. }: &Entry) -> Result<(), Violation> {
        require("logs-match", self.entries.get(id).is_some_and(|entry| entry.hash == *hash), || {
            format!("{id} differs from its first copy")
        })
    }

    fn check_state(&mut self, State { applied, membership, hash }: &State) -> Result<(), Violation> {
        self.check_committed(*applied, "stores a state as of")?;
        let entry = self.entries.get_mut(applied).expect("it is committed");
        require("stored-states-follow-the-entries", *entry.membership == *membership, || {
            format!("stores the membership {membership:?} as of {applied}, and not {:?}", entry.membership)
        })?;
        require("stored-states-follow-the-entries", entry.state.get_or_insert(*hash) == hash, || {
            format!("its state as of {applied} differs from the first one that was stored")
        })
    }

    fn store_vote(&mut self, id: ReplicaId, vote: Vote) -> Result<(), Violation> {
        let replica = self.replicas.entry(id).or_default();
        let term = vote.term;
        let candidate = vote.voted_for.unwrap_or_default();
        let before = replica.state.vote.replace(vote).unwrap_or_default();
        let last = replica.state.last.max(replica.state.snapshot);
        replica.votes.entry((term, candidate)).or_insert(replica.state.last);
        require("votes-are-kept", before.term <= term, || format!("stores {vote:?} after {before:?}"))?;
        if !vote.committed {
            return Ok(());
        }
        let leader = *self.leaders.entry(term).or_insert(candidate);
        require("one-leader-a-term", leader == candidate, || format!("{candidate} and {leader} lead in term {term}"))?;
        let Some((_, needed)) = self.committed_in.range(..term).next_back().filter(|_| leader == id) else {
            return Ok(());
        };
        require("leader-has-all-that-is-committed", self.leads_to(*needed, last), || {
            format!("leads in term {term} without {needed}")
        })
    }

    fn check_committed(&self, id: EntryId, verb: &str) -> Result<(), Violation> {
        let is_committed = self.entries.get(&id).is_some_and(|entry| entry.is_committed);
        require("only-committed-entries-take-effect", is_committed, || {
            format!("{verb} {id}; committed is {:?}", self.committed)
        })
    }

    /// `last` and the entries before it.
    fn branch(&self, last: Option<EntryId>) -> impl Iterator<Item = EntryId> {
        std::iter::successors(last, |id| self.entries.get(id)?.previous.filter(|previous| previous.index < id.index))
    }

    /// True if a log that ends with `last` contains `entry`.
    fn leads_to(&self, entry: EntryId, last: Option<EntryId>) -> bool {
        self.branch(last).find(|id| id.index <= entry.index) == Some(entry)
    }

    /// True if `replica` has stored `entry`, or a snapshot that includes it.
    fn has_stored(&self, replica: ReplicaId, entry: EntryId) -> bool {
        let is_covered = || self.replicas.get(&replica).is_some_and(|known| known.state.snapshot >= Some(entry));
        self.entries
            .get(&entry)
            .is_some_and(|stored| stored.holders.contains(&replica) || (stored.is_committed && is_covered()))
    }
}
