//! A model of the journal as a map, and a random script of operations that both execute.
//!
//! Operations take effect in the order in which they were staged. So a journal that is
//! opened again always holds the state of the model after some prefix of them, which
//! includes all acknowledged ones.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::rig::{LOW_SPACE_BYTES, Memory, Promise, TestJournal, entries, entry, id, key, vote};
use crate::disk::Lane;
use crate::journal::{Entry, EntryId, JournalError, ReplicaKey, Vote};

/// One operation on one replica.
#[derive(Clone, Debug)]
pub(super) enum Operation {
    Append(Vec<Entry>),
    Vote(Vote),
    Truncate(u64),
    Purge(EntryId),
    Snapshot(EntryId, Bytes),
    Retire,
}

/// One replica, as a map.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Replica {
    vote: Option<Vote>,
    purged: Option<EntryId>,
    snapshot: Option<(EntryId, Bytes)>,
    entries: BTreeMap<u64, Entry>,
}

impl Replica {
    fn last(&self) -> Option<EntryId> {
        self.entries.values().next_back().map(|entry| entry.id).or(self.purged)
    }
}

/// All replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Model {
    replicas: BTreeMap<ReplicaKey, Replica>,
}

impl Model {
    fn apply(&mut self, key: ReplicaKey, operation: &Operation) {
        let replica = self.replicas.entry(key).or_default();
        match operation {
            Operation::Append(entries) => {
                replica.entries.extend(entries.iter().map(|entry| (entry.id.index.get(), entry.clone())));
            }
            Operation::Vote(vote) => replica.vote = Some(*vote),
            Operation::Truncate(from) => drop(replica.entries.split_off(from)),
            Operation::Purge(through) => {
                replica.entries = replica.entries.split_off(&(through.index.get() + 1));
                replica.purged = Some(*through);
            }
            Operation::Snapshot(at, snapshot) => {
                if replica.snapshot.as_ref().is_none_or(|(before, _)| before.index <= at.index) {
                    replica.snapshot = Some((*at, snapshot.clone()));
                }
            }
            Operation::Retire => drop(self.replicas.remove(&key)),
        }
    }

    /// Reads the content of `journal`.
    pub(super) fn of(journal: &TestJournal) -> Self {
        let replica = |key: ReplicaKey| {
            let state = journal.0.replica(key).expect("a replica that is listed is there");
            assert_eq!(journal.0.damage(key), None, "{key} was not damaged");
            let read = journal.read_all(key).unwrap_or_else(|error| panic!("{key}: {error}"));
            let entries: BTreeMap<_, _> = read.into_iter().map(|entry| (entry.id.index.get(), entry)).collect();
            let snapshot = journal.read_snapshot(key).unwrap_or_else(|error| panic!("{key}: {error}"));
            assert_eq!(snapshot.as_ref().map(|(at, _)| *at), state.snapshot, "{key}");
            let replica = Replica { vote: state.vote, purged: state.purged, snapshot, entries };
            assert_eq!(replica.last(), state.last, "{key} ends with its last entry");
            for entry in replica.entries.values() {
                assert_eq!(journal.0.entry_id(key, entry.id.index).unwrap(), Some(entry.id), "{key}");
            }
            (key, replica)
        };
        Self { replicas: journal.0.replicas().into_iter().map(replica).collect() }
    }
}

/// A running script: the staged operations, and how many of them are acknowledged.
pub(super) struct Script {
    rng: StdRng,
    /// Content of the journal when it was opened.
    base: Model,
    /// Content with everything staged.
    staged: Model,
    operations: Vec<(ReplicaKey, Operation)>,
    promises: Vec<Promise<Result<(), JournalError>>>,
    done: usize,
    term: u64,
    /// The groups with a replica; another one takes the place of one that was
    /// retired.
    groups: [u64; 3],
    /// True if all but the first group purge often.
    trims: bool,
    /// True if the journal finds too little free space.
    is_low: bool,
    /// Monotonic time for the next step of the sorting; `None` if nothing is sorted.
    sorting_time: Option<Duration>,
    /// The journal's counter after the last operation.
    sorted_bytes: u64,
}

impl Script {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            rng: StdRng::seed_from_u64(seed),
            base: Model::default(),
            staged: Model::default(),
            operations: Vec::new(),
            promises: Vec::new(),
            done: 0,
            term: 1,
            groups: [1, 2, 3],
            trims: false,
            is_low: false,
            sorting_time: None,
            sorted_bytes: 0,
        }
    }

    /// A script in which two groups keep little, and the third one keeps all.
    pub(super) fn that_trims(seed: u64) -> Self {
        Self { trims: true, ..Self::new(seed) }
    }

    /// A script like [`that_trims`](Self::that_trims) that also checks the space now and
    /// then, and finds it below the mark. Segments are prepared nevertheless: staged
    /// writes are not refused.
    pub(super) fn that_is_low(seed: u64) -> Self {
        Self { is_low: true, ..Self::that_trims(seed) }
    }

    /// The same script, with steps of the sorting between its operations.
    pub(super) fn with_sorting(self) -> Self {
        Self { sorting_time: Some(Duration::ZERO), ..self }
    }

    /// Executes up to `steps` operations, with emergency collections in between if space
    /// is low.
    pub(super) fn run(&mut self, journal: &TestJournal, memory: &Memory, steps: usize) {
        if !self.is_low {
            return self.run_on(journal, memory, steps);
        }
        for _ in 0..steps / 10 {
            self.run_on(journal, memory, 10);
            for _ in 0..4 {
                find_low_space(journal, memory);
            }
            // A segment may be needed by now.
            let _ = journal.0.check_space();
        }
    }

    /// Executes up to `steps` operations; ends when the journal stops.
    fn run_on(&mut self, journal: &TestJournal, memory: &Memory, steps: usize) {
        let stopped = Arc::new(AtomicBool::new(false));
        let noticed = stopped.clone();
        journal.0.set_failed_hook(Box::new(move |_| noticed.store(true, Ordering::Relaxed)));
        memory.disk.hold();
        if self.is_low {
            find_low_space(journal, memory);
        }
        for _ in 0..steps {
            match self.rng.random_range(0..10) {
                0 => journal.0.mark_idle(),
                1..=3 => drop(memory.disk.step(Lane::Background)),
                4..=7 => drop(memory.disk.step(Lane::Commit)),
                _ => {}
            }
            if let Some(now) = &mut self.sorting_time {
                *now += Duration::from_millis(200);
                journal.sort(*now, Arc::new(|_| false));
                memory.disk.step(Lane::Background);
            }
            // Later operations would never be durable.
            if stopped.load(Ordering::Relaxed) {
                break;
            }
            self.stage(journal);
        }
        memory.disk.release();
        self.sorted_bytes = journal.0.counters().sorted_bytes;
        self.count_done();
    }

    fn stage(&mut self, journal: &TestJournal) {
        let slot = self.rng.random_range(0..self.groups.len());
        let key = key(self.groups[slot]);
        let replica = self.staged.replicas.get(&key).cloned().unwrap_or_default();
        let next = replica.last().map_or(0, |last| last.index.get() + 1);
        let first = replica.purged.map_or(0, |purged| purged.index.get() + 1);
        self.term += self.rng.random_range(0..5) / 4;
        let draw = self.rng.random_range(0..20);
        let draw = if self.trims && draw > 6 && draw < 12 && slot > 0 { 3 } else { draw };
        let operation = match draw {
            0 | 1 => Operation::Vote(vote(self.term, self.rng.random_range(0..9))),
            2 if next > first => Operation::Truncate(self.rng.random_range(first..next)),
            3 if next > first => {
                let lowest = if self.trims { first.max(next.saturating_sub(4)) } else { first };
                let through = self.rng.random_range(lowest..next);
                Operation::Purge(replica.entries[&through].id)
            }
            // A snapshot that is ahead of the log.
            4 if self.rng.random_range(0..4) == 0 => Operation::Purge(id(self.term, next + 5)),
            5 if next > 0 => {
                let committed = self.rng.random_range(0..next);
                journal.0.save_committed(key, id(self.term, committed));
                return;
            }
            6 if self.rng.random_range(0..4) == 0 => {
                self.groups[slot] += 3;
                Operation::Retire
            }
            7 | 12 if next > first => {
                let at = replica.entries[&self.rng.random_range(first..next)].id;
                let bytes = self.rng.random_range(1..300);
                Operation::Snapshot(at, entry(self.term, next, bytes).payload)
            }
            _ => {
                let count = self.rng.random_range(1..4);
                let bytes = if self.rng.random() { 40 } else { self.rng.random_range(0..5000) };
                Operation::Append(entries(self.term, next..next + count, bytes))
            }
        };
        self.promises.push(match &operation {
            Operation::Append(entries) => journal.append(key, entries.clone()),
            Operation::Vote(vote) => journal.save_vote(key, *vote),
            Operation::Truncate(from) => journal.truncate(key, *from),
            Operation::Purge(through) => journal.purge(key, *through),
            Operation::Snapshot(at, snapshot) => journal.save_snapshot(key, *at, snapshot.clone()),
            Operation::Retire => journal.retire(key),
        });
        self.staged.apply(key, &operation);
        self.operations.push((key, operation));
    }

    /// Counts acknowledged operations. None may follow one that is not acknowledged.
    fn count_done(&mut self) {
        let outcomes: Vec<_> = self.promises.drain(..).map(|promise| promise.now()).collect();
        let done = outcomes.iter().take_while(|outcome| matches!(outcome, Some(Ok(())))).count();
        assert!(outcomes[done..].iter().all(|outcome| !matches!(outcome, Some(Ok(())))), "done in order");
        self.done += done;
    }

    /// Length of the sorted segments that the journal has written, in bytes.
    pub(super) fn sorted_bytes(&self) -> u64 {
        self.sorted_bytes
    }

    /// Number of acknowledged operations.
    pub(super) fn done(&self) -> usize {
        self.done
    }

    /// Checks a journal that was opened again; the script continues from its content.
    pub(super) fn check(&mut self, journal: &TestJournal, context: &str) {
        let found = Model::of(journal);
        let mut expected = self.base.clone();
        let mut candidates = vec![expected.clone()];
        for (key, operation) in &self.operations {
            expected.apply(*key, operation);
            candidates.push(expected.clone());
        }
        // The last match counts, since operations without effect may lie between.
        let kept = (self.done..candidates.len()).rev().find(|kept| alike(&candidates[*kept], &found));
        let Some(kept) = kept else {
            let too_early = (0..self.done).rev().find(|kept| alike(&candidates[*kept], &found));
            panic!(
                "{context}: {} operations were done of {} staged; found what {too_early:?} of them give",
                self.done,
                self.operations.len()
            );
        };
        self.base = candidates.swap_remove(kept);
        self.staged = self.base.clone();
        self.operations.clear();
        self.promises.clear();
        self.done = 0;
    }

    /// Checks a running journal against everything that was staged.
    pub(super) fn check_staged(&self, journal: &TestJournal) {
        let found = Model::of(journal);
        assert!(alike(&self.staged, &found), "a running journal shows everything staged");
    }
}

/// Makes the journal check the space while it is low.
fn find_low_space(journal: &TestJournal, memory: &Memory) {
    memory.disk.limit_bytes(Some(memory.disk.size() + LOW_SPACE_BYTES));
    // Fails if the disk has failed.
    let _ = journal.0.check_space();
    memory.disk.limit_bytes(None);
}

/// Returns whether both hold the same. An empty replica counts as none.
fn alike(one: &Model, other: &Model) -> bool {
    let held = |model: &Model| {
        let nothing = Replica::default();
        let replicas = model.replicas.iter().filter(move |(_, replica)| **replica != nothing);
        replicas.map(|(key, replica)| (*key, replica.clone())).collect::<BTreeMap<_, _>>()
    };
    held(one) == held(other)
}
