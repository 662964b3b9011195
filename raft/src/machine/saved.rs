//! Saved state of a replica's machine in Kv.
//!
//! ```text
//!   State    group, replica                   MachineState: snapshot as of `applied`
//!   Offsets  group, replica, row key          a row of the machine's
//!   Offsets  group, replica, 8 × 0xff, index  MachineState: a milestone, as of the entry at this index
//! ```
//!
//! Numbers in keys are big-endian, so that a replica's rows are adjacent and sorted. Rows, snapshot
//! and applied id are written in one batch, so that they match after any crash.
//!
//! A *milestone* is an earlier saved state that is kept until its entry is purged. A compaction starts from it instead
//! of reading the entries before it. Any milestone may be missing.

use bytes::Bytes;
use openraft::StoredMembership as RaftStoredMembership;
use prost::Message;
use quipu_formats::stored;
use quipu_protocol::{Index, LogId, ReplicaId, Term, lossless};
use quipu_storage::journal::{EntryId, ReplicaKey};
use quipu_storage::{Batch, Kv, KvError, Space};

use super::{MachineError, Row};
use crate::types::{self, StoredMembership, entry};

/// Number of states that one scan returns.
const STATES: usize = 64;

/// A machine's state as of an entry.
#[derive(Clone, Debug)]
pub(crate) struct SavedState {
    pub(crate) applied: EntryId,
    pub(crate) membership: StoredMembership,
    pub(crate) snapshot: Bytes,
}

/// Key of a row in Kv: the replica's key, followed by the row's own.
pub fn row_key(key: ReplicaKey, row: [u8; 8]) -> [u8; 24] {
    let mut bytes = [0; 24];
    bytes[..16].copy_from_slice(&state_key(key));
    bytes[16..].copy_from_slice(&row);
    bytes
}

/// Key of the milestone at `index`. It follows all rows of the replica.
fn milestone_key(key: ReplicaKey, index: Index) -> Vec<u8> {
    [&row_key(key, [0xff; 8])[..], &index.get().to_be_bytes()].concat()
}

fn state_key(key: ReplicaKey) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&key.group.get().to_be_bytes());
    bytes[8..].copy_from_slice(&key.replica.get().to_be_bytes());
    bytes
}

impl SavedState {
    /// Loads the saved state of `key`, if there is one. The outer error is a failure of Kv, and the inner one a
    /// state that cannot be decoded.
    pub(crate) fn load(kv: &dyn Kv, key: ReplicaKey) -> Result<Result<Option<Self>, MachineError>, KvError> {
        let value = kv.get(Space::State, &state_key(key))?;
        Ok(value.map(Self::decode).transpose())
    }

    /// Adds the state and `rows` to `batch`.
    pub(crate) fn write(&self, key: ReplicaKey, rows: Vec<Row>, batch: &mut Batch) {
        for row in rows {
            batch.put(row.space, row_key(key, row.key).to_vec(), row.value);
        }
        batch.put(Space::State, state_key(key).to_vec(), self.encode());
    }

    /// Loads the newest milestone of `key` that is not after the entry `last`, if there is one.
    pub(crate) fn load_milestone(kv: &dyn Kv, key: ReplicaKey, last: Index) -> Result<Option<Self>, KvError> {
        let found = kv.last_before(Space::Offsets, &milestone_key(key, Index::new(0)), &milestone_key(key, last))?;
        let Some((row, value)) = found else { return Ok(None) };
        match Self::decode(value) {
            Ok(state) if row == milestone_key(key, state.applied.index) => Ok(Some(state)),
            _ => Err(KvError::CorruptRow { key: row }),
        }
    }

    /// Adds the state to `batch` as a milestone.
    pub(crate) fn write_milestone(&self, key: ReplicaKey, batch: &mut Batch) {
        batch.put(Space::Offsets, milestone_key(key, self.applied.index), self.encode());
    }

    /// Encodes the state for Kv and for the journal.
    pub(super) fn encode(&self) -> Vec<u8> {
        let id = |id: EntryId| stored::EntryId { term: id.term.get(), index: id.index.get() };
        stored::MachineState {
            applied: Some(id(self.applied)),
            membership: Some(entry::stored_membership(self.membership.membership())),
            membership_set_at: self.membership.log_id().as_ref().map(|set_at| id(types::entry_id(set_at))),
            snapshot: self.snapshot.clone(),
        }
        .encode_to_vec()
    }

    /// Decodes a state that [`encode`](Self::encode) encoded.
    pub(super) fn decode(value: Bytes) -> Result<Self, MachineError> {
        let refuse = |reason: String| MachineError::new("the saved state of a replica", reason);
        let state: stored::MachineState = lossless::decode(value).map_err(|error| refuse(error.to_string()))?;
        let id = |id: stored::EntryId| EntryId { term: Term::new(id.term), index: Index::new(id.index) };
        let applied = state.applied.map(id).ok_or_else(|| refuse("it names no entry".to_owned()))?;
        let membership = state.membership.unwrap_or_default();
        let set_at = state.membership_set_at.map(|set_at| types::log_id(id(set_at)));
        let membership = match set_at {
            // openraft's default membership has no voters, which no entry may contain.
            None => StoredMembership::default(),
            Some(set_at) => {
                let membership = entry::membership_of(&membership).map_err(|error| refuse(error.to_string()))?;
                RaftStoredMembership::new(Some(set_at), membership)
            }
        };
        Ok(Self { applied, membership, snapshot: state.snapshot })
    }
}

/// Returns true if `value` is a valid saved state. Encoding and decoding it again must not change
/// it.
pub fn read_saved(value: Bytes) -> bool {
    let Ok(saved) = SavedState::decode(value) else { return false };
    let encoded = saved.encode();
    let again = SavedState::decode(encoded.clone().into()).expect("what was written can be read");
    assert!(again.encode() == encoded, "{saved:?} came back as {again:?}");
    true
}

/// Deletes everything that `kv` stores for `key`.
pub fn remove(kv: &dyn Kv, key: ReplicaKey) -> Result<(), KvError> {
    let mut batch = Batch::new();
    forget(key, &mut batch);
    kv.write(batch)
}

/// Replicas that have a saved state in `kv`.
pub fn keys(kv: &dyn Kv) -> Result<Vec<ReplicaKey>, KvError> {
    // One past the last possible key.
    let end = [0xff; 17];
    let mut start = Vec::new();
    let mut keys = Vec::new();
    // Each page continues at the smallest key after the last one, which is that key with a zero byte appended.
    loop {
        let page = kv.scan(Space::State, &start, &end, STATES)?;
        keys.extend(page.iter().filter_map(|(key, _)| read_state_key(key)));
        match page.last() {
            Some((last, _)) if page.len() == STATES => start = [&last[..], &[0]].concat(),
            _ => return Ok(keys),
        }
    }
}

fn read_state_key(key: &[u8]) -> Option<ReplicaKey> {
    let group = key.first_chunk::<8>()?;
    let replica = key.get(8..)?.try_into().ok()?;
    let group = u64::from_be_bytes(*group);
    let replica = u64::from_be_bytes(replica);
    Some(ReplicaKey { group: LogId::new(group), replica: ReplicaId::new(replica) })
}

/// Adds the deletion of everything that is stored for `key`.
pub(crate) fn forget(key: ReplicaKey, batch: &mut Batch) {
    batch.delete(Space::State, state_key(key).to_vec());
    // No entry has the highest index, so the range covers all rows and all milestones.
    batch.delete_range(Space::Offsets, row_key(key, [0; 8]).to_vec(), milestone_key(key, Index::new(u64::MAX)));
}

/// Adds the deletion of the milestones of `key` through the entry `last`.
pub(crate) fn forget_milestones(key: ReplicaKey, last: Index, batch: &mut Batch) {
    batch.delete_range(Space::Offsets, milestone_key(key, Index::new(0)), milestone_key(key, last.next()));
}
