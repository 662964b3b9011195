//! Calls that a replica of Raft might make, and the checks of their answers.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use quipu_protocol::{Index, ReplicaId, Term};
use quipu_storage::journal::{Entry, EntryId, JournalError, ReadError, ReplicaKey, Vote};

use super::model::{Change, Replica, after};
use super::{Checked, Run};
use crate::violation::require;

/// Callers wait while this many changes are pending, or reads are unanswered.
const MAX_WAITING: usize = 60;

pub(super) enum Answer {
    Written(u64, Result<(), JournalError>),
    Entries(ReplicaKey, Range<Index>, u64, Result<Vec<Entry>, ReadError>),
    Snapshot(ReplicaKey, Result<Option<(EntryId, Bytes)>, ReadError>),
}

impl Run<'_> {
    fn callback<T>(&self, answer: impl FnOnce(T) -> Answer + Send + 'static) -> Box<dyn FnOnce(T) + Send> {
        let answers = Arc::clone(&self.answers);
        Box::new(move |result| answers.lock().push(answer(result)))
    }

    /// Learns of a stop also if no call waits.
    pub(super) fn watch_for_a_stop(&self) {
        let answers = Arc::clone(&self.answers);
        self.journal.set_failed_hook(Box::new(move |reason| {
            answers.lock().push(Answer::Written(0, Err(JournalError::Stopped { reason: reason.into() })));
        }));
    }

    pub(super) fn write(&mut self) -> Checked {
        if self.pending.len() >= MAX_WAITING {
            return Ok(());
        }
        let slot = (self.script.draw().trailing_zeros() as usize / 2).min(self.keys.len() - 1);
        let key = self.keys[slot];
        let none = Replica::default();
        let replica = self.staged.get(&key).unwrap_or(&none);
        let some = replica.entries.get(self.script.below(replica.entries.len().max(1))).map(|entry| entry.id);
        let snapshot = replica.snapshot.as_ref().map(|snapshot| snapshot.0);
        self.term += u64::from(self.script.one_in(8));
        let id = |term, ahead: usize| EntryId {
            term: Term::new(term),
            index: Index::new(replica.end().get() + ahead as u64),
        };
        let change = match (self.script.below(30), some) {
            (0..3, _) => {
                let voted_for = self.script.pick(&[None, Some(ReplicaId::new(self.calls))]);
                Change::Vote(Vote { term: Term::new(self.term), voted_for, committed: self.script.one_in(2) })
            }
            (3..7, Some(from)) if from.index >= after(replica.committed).max(after(snapshot)) => {
                self.term += 1;
                Change::Truncate(from.index)
            }
            (7..10, Some(through)) if self.script.one_in(self.purges_one_in) => Change::Purge(through),
            (10 | 11, Some(at)) if some > snapshot => Change::Snapshot(at, self.script.payload(600)),
            (12, Some(id)) if some > replica.committed => Change::Committed(id),
            (13 | 14, Some(id)) => {
                self.script.trace(format!("{key}: hint {id}"));
                self.journal.save_committed(key, id);
                Change::Committed(id).apply(&mut self.staged, key);
                return Ok(());
            }
            (15, Some(_)) if self.script.one_in(6) => Change::Retire,
            // A follower does the same when it installs a snapshot.
            (16, _) if self.script.one_in(6 * self.purges_one_in) => Change::Purge(id(self.term, self.script.below(3))),
            _ => {
                let is_large = self.script.one_in(self.large_one_in);
                let max_bytes = if is_large { 40_000 } else { self.script.pick(&[40, 400, 4_000]) };
                let entries = (0..=self.script.below(4))
                    .map(|ahead| {
                        self.term += u64::from(self.script.one_in(8));
                        Change::Entry(Entry { id: id(self.term, ahead), payload: self.script.payload(max_bytes) })
                    })
                    .collect();
                return self.stage(key, entries);
            }
        };
        self.stage(key, vec![change])
    }

    /// Makes one call: for several entries, or for one other change.
    pub(super) fn stage(&mut self, key: ReplicaKey, changes: Vec<Change>) -> Checked {
        self.calls += 1;
        let call = self.calls;
        let journal = &self.journal;
        let done = self.callback(move |result| Answer::Written(call, result));
        let entry = |change: &Change| if let Change::Entry(entry) = change { Some(entry.clone()) } else { None };
        match changes[0].clone() {
            Change::Entry(_) => journal.append(key, changes.iter().filter_map(entry).collect(), done),
            Change::Vote(vote) => journal.save_vote(key, vote, done),
            Change::Truncate(from) => journal.truncate(key, from, done),
            Change::Purge(through) => journal.purge(key, through, done),
            Change::Snapshot(at, bytes) => journal.save_snapshot(key, at, bytes, done),
            Change::Committed(id) => journal.sync_committed(key, id, done),
            Change::Retire => journal.retire(key, done),
        }
        let is_refusal = |answer: &mut Answer| match answer {
            Answer::Written(_, Err(JournalError::NoSpace { .. })) => self.faults.space || self.faults.disk,
            Answer::Written(_, Err(JournalError::Index(_))) => self.faults.store,
            _ => false,
        };
        if self.answers.lock().pop_if(is_refusal).is_some() {
            return self.check_state(key);
        }
        for change in changes {
            self.script.trace(format!("{key}: {change}"));
            for used in self.keys.iter_mut().filter(|used| **used == key && matches!(change, Change::Retire)) {
                used.replica = ReplicaId::new(call + 1);
            }
            self.pending.push_back((call, key, change.clone()));
            change.apply(&mut self.staged, key);
        }
        Ok(())
    }

    pub(super) fn read(&mut self) -> Checked {
        let key = self.script.pick(&self.keys);
        self.check_state(key)?;
        let Some(replica) = self.staged.get(&key).filter(|_| self.unanswered_reads < MAX_WAITING) else {
            return Ok(());
        };
        self.unanswered_reads += 1;
        let Some(Entry { id, .. }) = replica.entries.get(self.script.below(replica.entries.len() + 1)) else {
            self.journal.read_snapshot(key, self.callback(move |read| Answer::Snapshot(key, read)));
            return Ok(());
        };
        let range = id.index..Index::new(id.index.get() + self.script.pick(&[1, 3, 1_000]));
        let max_bytes = self.script.pick(&[1, 500, 5_000, u64::MAX]);
        self.journal.read(
            key,
            range.clone(),
            max_bytes,
            self.callback(move |read| Answer::Entries(key, range, max_bytes, read)),
        );
        let found = self.journal.entry_id(key, id.index);
        require(
            "journal-follows-its-model",
            found.as_ref().map_or(self.faults.store, |stored_id| *stored_id == Some(*id)),
            || format!("{key}: the id of {id} is {found:?}"),
        )
    }

    fn check_state(&self, key: ReplicaKey) -> Checked {
        let Some(staged) = self.staged.get(&key) else { return Ok(()) };
        let found = self.journal.replica(key).unwrap_or_default();
        // The frames of one call may be in several commits.
        let mut oldest = self.pending.iter().take_while(|pending| pending.0 == self.pending[0].0);
        let is_backed = found.durable.is_none_or(|id| {
            id.index < after(staged.purged)
                || self.acknowledged.get(&key).is_some_and(|acknowledged| acknowledged.has(id) && staged.has(id))
                || oldest.any(|(_, _, change)| matches!(change, Change::Entry(entry) if entry.id.index > id.index))
        });
        let is_equal = (found.vote, found.purged, found.last) == (staged.vote, staged.purged, staged.last());
        let lags = self.pending.is_empty() && found.durable != found.last;
        require("journal-follows-its-model", is_equal && is_backed && !lags, || {
            format!("{key}: {found:?}; staged is {staged:?}, and acknowledged {:?}", self.acknowledged.get(&key))
        })
    }

    pub(super) fn check_answers(&mut self) -> Checked {
        let answers = std::mem::take(&mut *self.answers.lock());
        for answer in answers {
            self.unanswered_reads -= usize::from(!matches!(answer, Answer::Written(..)));
            match answer {
                // A journal also stops if others take the space that its staged writes need.
                Answer::Written(_, Err(JournalError::Stopped { .. })) if self.faults.disk || self.faults.space => {
                    self.faults.disk = true;
                    return self.restart();
                }
                Answer::Written(call, result) => {
                    let oldest = self.pending.front().map(|pending| pending.0);
                    require("journal-answers-in-order", result.is_ok() && oldest == Some(call), || {
                        format!("call {call} ends with {result:?}, and the oldest one is {oldest:?}")
                    })?;
                    for (_, key, change) in
                        self.pending.drain(..self.pending.partition_point(|pending| pending.0 == call))
                    {
                        change.apply(&mut self.acknowledged, key);
                    }
                }
                Answer::Entries(key, range, max_bytes, read) => self.check_entries(key, &range, max_bytes, &read)?,
                Answer::Snapshot(key, read) => {
                    let expected = self
                        .acknowledged
                        .get(&key)
                        .filter(|_| self.staged.contains_key(&key))
                        .and_then(|replica| replica.snapshot.clone());
                    require(
                        "journal-follows-its-model",
                        read.as_ref().map_or(self.faults.disk, |snapshot| *snapshot == expected),
                        || format!("{key}: its snapshot is {:?}", read.map(|snapshot| snapshot.map(|(at, _)| at))),
                    )?;
                }
            }
        }
        Ok(())
    }

    fn check_entries(
        &self,
        key: ReplicaKey,
        range: &Range<Index>,
        max_bytes: u64,
        read: &Result<Vec<Entry>, ReadError>,
    ) -> Checked {
        // A read that began before a retirement may still succeed.
        let Some(replica) = self.staged.get(&key) else { return Ok(()) };
        let staged = (after(replica.purged) <= range.start).then_some(replica);
        let is_right = match read {
            Ok(entries) => staged.map(|replica| replica.between(range.start, range.end)).is_some_and(|all| {
                let bytes: u64 = entries.iter().map(|entry| entry.payload.len() as u64).sum();
                all.starts_with(entries)
                    && entries.is_empty() == all.is_empty()
                    && (entries.len() == 1 || bytes <= max_bytes)
            }),
            Err(ReadError::Purged { .. }) => staged.is_none(),
            Err(ReadError::Disk(_)) => self.faults.disk,
            Err(ReadError::Index(_)) => self.faults.store,
            Err(_) => false,
        };
        require("journal-follows-its-model", is_right, || {
            let ids = read.as_ref().map(|entries| entries.iter().map(|entry| entry.id.to_string()).collect::<Vec<_>>());
            format!("{key}: a read of {range:?} returns {ids:?}; staged is {staged:?}")
        })
    }
}
