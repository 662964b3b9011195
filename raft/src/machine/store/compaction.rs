//! Compaction: moves the snapshot in the journal forward, so that the entries before it can be
//! purged.
//!
//! ```text
//!   snapshot at P ── apply entries (P, Q] ──► snapshot at Q, on stable storage in the journal
//!                                               └─► openraft's snapshot at Q ─► purge entries through Q
//! ```
//!
//! P is the newest [milestone](crate::machine::saved) that is not after Q, or else the snapshot in the journal. Without
//! milestones, a log with retention would read every entry from the disk once more, only to purge it.
//!
//! # Invariants
//! - `purged <= compaction point`: the effect of purged entries is in the snapshot in the
//!   journal, even if Kv is lost.
//! - The snapshot ends before the entry with the first retained record, so that a replica that
//!   installs it receives that entry.

use std::io;
use std::sync::atomic::Ordering;

use openraft::{EntryPayload, StoredMembership as RaftStoredMembership};
use quipu_formats::peer::Retained;
use quipu_protocol::Index;
use quipu_storage::journal::{EntryId, Journal, ReplicaKey};
use quipu_storage::{Batch, Space};

use super::Shared;
use crate::log_store;
use crate::machine::saved::{self, SavedState, row_key};
use crate::machine::{CompactionPoint, Machine, Row};
use crate::types::{self, StoredMembership, entry};

/// A snapshot with more bytes than this is written only if as many bytes of entries can be
/// purged. Otherwise a catalog of many logs would be written again and again.
const LARGE_SNAPSHOT_BYTES: u64 = 1 << 20;

/// Smallest size of entries in bytes that is worth a snapshot while the disk is nearly full.
const LOW_SPACE_STEP_BYTES: u64 = 16 << 10;

/// Maximum size of one read of entries in bytes.
const READ_BYTES: u64 = 1 << 20;

/// Loads the replica's newest snapshot from the journal.
pub(in crate::machine) async fn load(journal: &Journal, key: ReplicaKey) -> io::Result<Option<SavedState>> {
    let Some((at, bytes)) = log_store::read_snapshot(journal, key).await? else { return Ok(None) };
    let saved = SavedState::decode(bytes).map_err(io::Error::other)?;
    assert_eq!(saved.applied, at, "a snapshot is as of the entry that it is kept under");
    Ok(Some(saved))
}

/// Size of purgeable entries that is worth a new snapshot: `step`, but at least the size
/// `last_bytes` of the last snapshot if that is large.
fn worthwhile(step: u64, last_bytes: u64) -> u64 {
    if last_bytes > LARGE_SNAPSHOT_BYTES { step.max(last_bytes) } else { step }
}

impl<M: Machine> Shared<M> {
    /// Compacts the replica if entries of at least `step` bytes can be purged. Returns the new
    /// compaction point, or `None` if nothing is due.
    pub(crate) async fn compact_if_due(&self, step: u64) -> io::Result<Option<EntryId>> {
        let step = self.step(step);
        let to = match M::COMPACTION_POINT {
            // Compaction would delete no records here, and its snapshot would need space.
            CompactionPoint::Applied if self.journal.low_space().is_some() => None,
            CompactionPoint::Applied if self.since_compaction.load(Ordering::Relaxed) < step => None,
            CompactionPoint::Applied => self.applied_now(),
            CompactionPoint::Trimmed => self.purgeable(step)?,
        };
        match to {
            Some(to) => self.compact_to(to).await.map(Some),
            None => Ok(None),
        }
    }

    /// Size of purgeable entries that is worth a new snapshot. On a nearly full disk the threshold is lowered, so
    /// that the trims of many small logs free space too.
    fn step(&self, configured: u64) -> u64 {
        let last_bytes = self.snapshot_bytes.load(Ordering::Relaxed);
        let limit =
            if self.journal.low_space().is_some() { LOW_SPACE_STEP_BYTES.max(2 * last_bytes) } else { u64::MAX };
        worthwhile(configured.min(limit), last_bytes)
    }

    /// Returns a value that changes whenever more entries may have become purgeable.
    pub(crate) fn purge_trigger(&self) -> impl Copy + Eq + use<M> {
        let (trigger, reach) = self.view(|machine| (machine.purge_trigger(), machine.reach()));
        (trigger, self.reported_start().min(reach), self.journal.low_space().is_some())
    }

    /// Data that the group still needs, as of the last entry applied here.
    pub(crate) fn still_needed(&self) -> Option<Retained> {
        let state = self.state.read();
        Some(Retained { applied: state.applied.as_ref()?.index, ..state.machine.still_needed()? })
    }

    /// Records the result of [`still_needed`](Self::still_needed) on another replica, unless a newer one is known.
    /// It stems from committed entries, so it holds even if its sender does not lead any more.
    pub(crate) fn on_report(&self, retained: Retained) {
        let mut reported = self.reported.lock();
        if reported.as_ref().is_some_and(|before| before.applied >= retained.applied) {
            return;
        }
        let has_new_start = reported.as_ref().is_none_or(|before| before.start < retained.start);
        *reported = Some(retained);
        if has_new_start {
            self.reported_trim.notify_one();
        }
    }

    /// The newest report of another replica.
    pub fn reported(&self) -> Option<Retained> {
        self.reported.lock().clone()
    }

    /// Records that this node has the records before `end` outside of the journal.
    pub fn on_archived(&self, end: u64) {
        if self.archived_end.fetch_max(end, Ordering::Relaxed) < end {
            self.reported_trim.notify_one();
        }
    }

    /// Offset before which this node has the records outside of the journal; 0 until
    /// [`on_archived`](Self::on_archived) is called.
    pub fn archived_end(&self) -> u64 {
        self.archived_end.load(Ordering::Relaxed)
    }

    /// Offset before which the journal need not keep records, because a leader has reported their trim or they are
    /// archived; 0 if neither is the case.
    fn reported_start(&self) -> u64 {
        self.reported.lock().as_ref().map_or(0, |reported| reported.start).max(self.archived_end())
    }

    /// Waits until a leader's report or the archive has raised [`reported_start`](Self::reported_start).
    pub(crate) async fn trim_is_reported(&self) {
        self.reported_trim.notified().await;
    }

    /// Returns true if a running replica of a log would purge entries now.
    pub fn has_purgeable(&self, step: u64) -> bool {
        let step = self.step(step);
        self.unpurged().is_some() || self.purgeable(step).is_ok_and(|last| last.map(|last| last.index) > self.purged())
    }

    /// True if saving the state is worth its cost. A small state always is. A large one is worth it once the
    /// entries since the last save are as large as the state.
    pub(crate) fn is_worth_saving(&self) -> bool {
        self.state.read().unsaved >= worthwhile(0, self.snapshot_bytes.load(Ordering::Relaxed))
    }

    /// Ensures that a restart does not bring back an older state than the current one: a start
    /// applies the entries that the journal has as committed. Writes no snapshot.
    pub(crate) async fn keep(&self) -> io::Result<()> {
        let Some(now) = self.applied_now() else { return Ok(()) };
        // The journal has no entries for the state of an installed snapshot.
        let snapshot = self.journal.replica(self.key).and_then(|held| held.snapshot);
        if snapshot.is_some_and(|snapshot| snapshot.index >= now.index) {
            return Ok(());
        }
        log_store::sync_committed(&self.journal, self.key, now).await
    }

    fn applied_now(&self) -> Option<EntryId> {
        self.state.read().applied.as_ref().map(types::entry_id)
    }

    /// Last purgeable entry, if entries of at least `step` bytes can be purged.
    fn purgeable(&self, step: u64) -> io::Result<Option<EntryId>> {
        let (purgeable, applied) = {
            let state = self.state.read();
            let purgeable =
                state.machine.purgeable(&*self.kv, self.key, self.reported_start()).map_err(io::Error::other)?;
            (purgeable, state.applied.as_ref().map(types::entry_id))
        };
        let Some(purgeable) = purgeable.filter(|purgeable| purgeable.bytes >= step) else { return Ok(None) };
        let last = match purgeable.first_needed {
            None => applied,
            Some(needed) => match needed.get().checked_sub(1) {
                None => None,
                Some(last) => self.journal.entry_id(self.key, Index::new(last)).map_err(io::Error::other)?,
            },
        };
        assert!(last <= applied, "compaction point {last:?} would be past applied {applied:?}");
        Ok(last)
    }

    /// Writes a snapshot of the applied entry `to` into the journal. Returns the new compaction
    /// point.
    pub(crate) async fn compact_to(&self, to: EntryId) -> io::Result<EntryId> {
        let compaction_point = || self.journal.replica(self.key).and_then(|state| state.snapshot);
        if let Some(existing) = compaction_point().filter(|existing| existing.index >= to.index) {
            return Ok(existing);
        }
        let state = match M::COMPACTION_POINT {
            CompactionPoint::Applied => Some(self.current_state()?),
            CompactionPoint::Trimmed => self.replay(to).await?,
        };
        let Some(state) = state else { return Ok(compaction_point().unwrap_or(to)) };
        self.since_compaction.store(0, Ordering::Relaxed);
        let encoded = state.encode();
        self.snapshot_bytes.store(encoded.len() as u64, Ordering::Relaxed);
        log_store::save_snapshot(&self.journal, self.key, state.applied, encoded.into()).await?;
        quipu_protocol::point!("compaction-point-advanced");
        self.remove_obsolete_rows(&state)?;
        Ok(state.applied)
    }

    /// Current state in its saved form.
    fn current_state(&self) -> io::Result<SavedState> {
        let state = self.state.read();
        let applied = state.applied.as_ref().map(types::entry_id);
        let applied = applied.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "nothing was applied yet"))?;
        Ok(SavedState { applied, membership: state.membership.clone(), snapshot: state.intact().snapshot() })
    }

    /// Computes the state as of `to`: loads the newest state that is not after it, and applies the entries between the
    /// two. Returns `None` if the snapshot in the journal is already at `to` or later.
    async fn replay(&self, to: EntryId) -> io::Result<Option<SavedState>> {
        let in_journal = load(&self.journal, self.key).await?;
        // A snapshot was installed meanwhile.
        if in_journal.as_ref().is_some_and(|saved| saved.applied.index >= to.index) {
            return Ok(None);
        }
        let compaction_point = in_journal.as_ref().map(|saved| saved.applied.index);
        let Some(milestone) = self.milestone_between(compaction_point, to.index) else {
            return self.replay_from(in_journal, to, None).await.map(Some);
        };
        quipu_protocol::point!("compaction-began-at-a-milestone");
        if milestone.applied == to {
            return Ok(Some(milestone));
        }
        self.replay_from(Some(milestone), to, None).await.map(Some)
    }

    /// Returns the newest milestone after `compaction_point` that is not after `last`. A milestone is only a shortcut,
    /// so one that cannot be read counts as missing.
    fn milestone_between(&self, compaction_point: Option<Index>, last: Index) -> Option<SavedState> {
        let milestone = match SavedState::load_milestone(&*self.kv, self.key, last) {
            Ok(milestone) => milestone?,
            Err(error) => {
                tracing::debug!(key = %self.key, %error, "a compaction does without a milestone");
                return None;
            }
        };
        let at = milestone.applied;
        let is_in_journal = self.journal.entry_id(self.key, at.index).is_ok_and(|entry| entry == Some(at));
        (compaction_point < Some(at.index) && is_in_journal).then_some(milestone)
    }

    /// Rewrites the rows that Kv has lost, up to the last saved state. Until that is done, reads of old offsets
    /// fail.
    pub(crate) async fn restore_rows(&self) -> io::Result<()> {
        // The count of losses is read first. If Kv loses data again during the restore, the count differs
        // afterwards, and the restore is repeated.
        let losses = self.kv.losses();
        let (saved, losses_when_complete) = {
            let saving = self.saving.lock();
            (saving.saved, saving.losses)
        };
        if M::COMPACTION_POINT != CompactionPoint::Trimmed || losses_when_complete == losses {
            return Ok(());
        }
        if let Some(to) = saved {
            let in_journal = load(&self.journal, self.key).await?;
            let compaction_point = in_journal.as_ref().map_or(Index::new(0), |saved| saved.applied.index);
            // The replay starts at the state that has survived in Kv, unless the journal's snapshot is newer.
            let surviving =
                SavedState::load(&*self.kv, self.key).map_err(io::Error::other)?.map_err(io::Error::other)?;
            let from = surviving.filter(|surviving| compaction_point <= surviving.applied.index).or(in_journal);
            if from.as_ref().is_none_or(|from| from.applied.index < to.index) {
                self.write_rows(from, to, losses).await?;
            }
        }
        let mut saving = self.saving.lock();
        // A snapshot may have been installed meanwhile.
        if saving.saved == saved {
            saving.losses = losses;
        }
        Ok(())
    }

    /// Applies the entries after `from` through `to`, and writes the resulting rows and state to Kv. The writes
    /// fail if Kv's count of losses is no longer `losses`.
    async fn write_rows(&self, from: Option<SavedState>, to: EntryId, losses: u64) -> io::Result<()> {
        let new_batch = || {
            let mut batch = Batch::new();
            batch.expect_losses(losses);
            batch
        };
        let store_rows = |rows: Vec<Row>| {
            let mut batch = new_batch();
            for row in rows {
                batch.put(row.space, row_key(self.key, row.key).to_vec(), row.value);
            }
            self.kv.write(batch).map_err(io::Error::other)
        };
        let state = self.replay_from(from, to, Some(&store_rows)).await?;
        // The state is written after its rows, so that no crash leaves it without them.
        let mut batch = new_batch();
        state.write(self.key, Vec::new(), &mut batch);
        self.kv.write(batch).map_err(io::Error::other)?;
        tracing::info!(key = %self.key, through = %to, "rows that the metadata store had lost are written again");
        Ok(())
    }

    /// Applies the entries after the state `from` through `to`, and returns the resulting state. `None` stands for
    /// the state before the first entry. `store_rows` receives the resulting rows in portions.
    async fn replay_from(
        &self,
        from: Option<SavedState>,
        to: EntryId,
        store_rows: Option<&(dyn Fn(Vec<Row>) -> io::Result<()> + Send + Sync)>,
    ) -> io::Result<SavedState> {
        let machine = self.state.read().machine.blank();
        Self::replay_into(machine, &self.journal, self.key, from, to, store_rows).await
    }

    /// Does the work of [`replay_from`](Self::replay_from) for any replica. `machine` has applied nothing.
    pub(super) async fn replay_into(
        mut machine: M,
        journal: &Journal,
        key: ReplicaKey,
        from: Option<SavedState>,
        to: EntryId,
        store_rows: Option<&(dyn Fn(Vec<Row>) -> io::Result<()> + Send + Sync)>,
    ) -> io::Result<SavedState> {
        let mut membership = StoredMembership::default();
        let mut next = Index::new(0);
        if let Some(from) = from {
            machine.install(&from.snapshot).map_err(io::Error::other)?;
            membership = from.membership;
            next = from.applied.index.next();
        }
        let mut applied = None;
        while next <= to.index {
            let range = next.get()..to.index.next().get();
            let entries = log_store::read(journal, key, range, READ_BYTES).await.map_err(io::Error::other)?;
            if entries.is_empty() {
                return Err(io::Error::new(io::ErrorKind::NotFound, format!("entry {next} is gone")));
            }
            for stored in entries {
                let id = stored.id;
                match entry::from_stored(stored)?.payload {
                    EntryPayload::Blank => {}
                    EntryPayload::Membership(set) => {
                        membership = RaftStoredMembership::new(Some(types::log_id(id)), set);
                    }
                    EntryPayload::Normal(command) => {
                        machine.apply(id, &command.body()).map_err(io::Error::other)?;
                    }
                }
                next = id.index.next();
                applied = Some(id);
            }
            if let Some(applied) = applied {
                // The machine may then drop these rows from memory: they are stored, or the caller needs none.
                if let Some(store_rows) = store_rows {
                    store_rows(machine.rows())?;
                }
                machine.saved(applied);
            }
        }
        assert_eq!(applied, Some(to), "a replay ends with the entry that it was for");
        Ok(SavedState { applied: to, membership, snapshot: machine.snapshot() })
    }

    /// Reports the new state at the compaction point to the machine, and deletes the rows and milestones that it makes
    /// obsolete.
    fn remove_obsolete_rows(&self, state: &SavedState) -> io::Result<()> {
        let rows = self.state.write().machine.compaction_point_moved(&state.snapshot).map_err(io::Error::other)?;
        // Only a log has rows and milestones.
        if M::COMPACTION_POINT != CompactionPoint::Trimmed {
            return Ok(());
        }
        let mut batch = Batch::new();
        saved::forget_milestones(self.key, state.applied.index, &mut batch);
        for rows in rows {
            let start = row_key(self.key, rows.start);
            let end = row_key(self.key, rows.end);
            batch.delete_range(Space::Offsets, start.to_vec(), end.to_vec());
        }
        if let Err(error) = self.kv.write(batch) {
            // The next compaction deletes them.
            tracing::warn!(key = %self.key, %error, "rows of purged entries stay in the metadata");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_snapshot_is_written_once_as_many_bytes_are_purgeable() {
        assert_eq!(worthwhile(1, LARGE_SNAPSHOT_BYTES), 1);
        assert_eq!(worthwhile(1, LARGE_SNAPSHOT_BYTES + 1), LARGE_SNAPSHOT_BYTES + 1);
        assert_eq!(worthwhile(4 << 20, 3 << 20), 4 << 20);
    }
}
