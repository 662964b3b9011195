//! Reads the view of the journal's callers, which includes everything that is staged.

use std::ops::RangeBounds;

use quipu_protocol::{Index, LogId, ReplicaId};

use super::{JournalState, Located};
use crate::journal::entry::{EntryId, ReplicaKey, ReplicaState, Vote};
use crate::journal::{index, peers};
use crate::kv::{Kv, KvError};

impl JournalState {
    pub(in crate::journal) fn vote(&self, key: ReplicaKey) -> Option<Vote> {
        self.replicas.get(&key).filter(|replica| !replica.retired)?.vote
    }

    /// State of a replica, as callers see it.
    pub(in crate::journal) fn replica(&self, key: ReplicaKey) -> Option<ReplicaState> {
        let replica = self.replicas.get(&key).filter(|replica| !replica.retired)?;
        Some(ReplicaState {
            vote: replica.vote,
            purged: replica.purged,
            last: replica.tail.last(),
            durable: replica.tail.durable(self.synced),
            committed: replica.committed,
            snapshot: replica.snapshot.map(|snapshot| snapshot.at),
        })
    }

    /// All replicas that callers see.
    pub(in crate::journal) fn keys(&self) -> Vec<ReplicaKey> {
        self.keys_in(..)
    }

    /// All replicas of one group that callers see.
    pub(in crate::journal) fn keys_of(&self, group: LogId) -> Vec<ReplicaKey> {
        let key = |replica| ReplicaKey { group, replica: ReplicaId::new(replica) };
        self.keys_in(key(0)..=key(u64::MAX))
    }

    fn keys_in(&self, range: impl RangeBounds<ReplicaKey>) -> Vec<ReplicaKey> {
        let kept = self.replicas.range(range).filter(|(_, replica)| !replica.retired);
        kept.map(|(key, _)| *key).filter(peers::is_replica).collect()
    }

    /// Locates the id of the entry at `index`.
    pub(in crate::journal) fn locate(&self, key: ReplicaKey, index: Index) -> Located {
        let Some(replica) = self.replicas.get(&key).filter(|replica| !replica.retired) else {
            return Located::Nowhere;
        };
        if replica.tail.last().is_none_or(|last| last.index < index) {
            return Located::Nowhere;
        }
        if let Some(purged) = replica.purged.filter(|purged| index <= purged.index) {
            return if purged.index == index { Located::Known(purged) } else { Located::Nowhere };
        }
        let known = replica.tail.entry_id(index);
        let known = known.or_else(|| replica.file.frame_of(index).and_then(|frame| frame.entry_id(index)));
        let known = known.or_else(|| replica.moved_frame_of(index).and_then(|frame| frame.entry_id(index)));
        match known {
            Some(id) => Located::Known(id),
            None if replica.file.memory_start().is_some_and(|start| start <= index) => Located::Nowhere,
            None => Located::Indexed,
        }
    }

    pub(in crate::journal) fn entry_id(
        &self,
        key: ReplicaKey,
        index: Index,
        kv: &dyn Kv,
    ) -> Result<Option<EntryId>, KvError> {
        match self.locate(key, index) {
            Located::Nowhere => Ok(None),
            Located::Known(id) => Ok(Some(id)),
            Located::Indexed => Ok(index::frame_of(kv, key, index)?.and_then(|frame| frame.entry_id(index))),
        }
    }
}
