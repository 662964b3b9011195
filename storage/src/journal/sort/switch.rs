//! Makes the journal use a sorted segment.
//!
//! ```text
//!   checks ─► manifest with it ─► rows, in one batch ─► Kv::flush ─► locations in memory
//!                                 └──── the store fails: whether it has the batch is examined later
//! ```
//!
//! A start that finds a listed sorted segment without rows drops it, and the source is sorted again.
//!
//! Invariant: From the checks until the index is known to name one of the two segments durably, nothing is indexed,
//! repaired or reclaimed, and no entries of the source are relocated.

use std::collections::BTreeSet;
use std::sync::Arc;

use quipu_protocol::point;

use super::{SortError, Stage};
use crate::journal::Shared;
use crate::journal::entry::ReplicaKey;
use crate::journal::index::{self, FileReplica, LiveBytes, SortedFrames};
use crate::journal::manifest::Segment;
use crate::journal::segment;
use crate::journal::write::state::JournalState;
use crate::kv::{Batch, KvError};

/// A sorted segment that is on stable storage.
pub(super) struct Sorted {
    pub(super) source: Segment,
    pub(super) segment: Segment,
    pub(super) frames: SortedFrames,
    /// The replicas of which it has anything.
    pub(super) replicas: BTreeSet<ReplicaKey>,
    /// Length of the source's frames that were copied, in bytes.
    pub(super) copied_bytes: u64,
    /// Value of the journal's counter when the copy began.
    pub(super) repaired_entries: u64,
    /// Number of times that the store had lost rows when the copy began.
    pub(super) losses: u64,
    /// Set once the index is known to lack its rows. Reads with a lower number may have found them before their loss.
    pub(super) barrier: Option<u64>,
}

impl Sorted {
    /// Checks that no frame which was merged has another copy, or may get one soon.
    fn check_unchanged(&self, state: &JournalState) -> Result<(), SortError> {
        if state.counters.repaired_entries != self.repaired_entries {
            return Err(SortError::Changed);
        }
        for key in &self.replicas {
            let Some(replica) = state.replicas.get(key) else { continue };
            if replica.damage().is_some() {
                return Err(SortError::Damaged { key: *key });
            }
            if replica.file.relocated().iter().any(|copy| self.frames.holds(*key, copy.first)) {
                return Err(SortError::Changed);
            }
        }
        Ok(())
    }

    /// Updates the locations of a replica's hard state and snapshot that were in the replaced source.
    fn move_state(&self, key: ReplicaKey, replica: &mut FileReplica) {
        replica.move_state(self.source.id, self.segment.id, self.frames.snapshots.get(&key).copied());
    }
}

impl Shared {
    /// Lists `sorted` and changes the index. After an error, no manifest lists it.
    pub(super) fn switch(self: &Arc<Self>, sorted: Box<Sorted>) -> Result<Stage, SortError> {
        self.check_is_not_collected(sorted.source.id)?;
        // A rebuilt index may not know a replica's last entry exactly. The sorted segment must not claim to know more,
        // because the replacements of later segments then leave out how that entry changed.
        if self.kv.losses() != sorted.losses {
            return Err(KvError::Lost.into());
        }
        let Some(rows) = self.rows_of_switch(&sorted)? else { return Err(SortError::Changed) };
        let mut state = self.lock();
        sorted.check_unchanged(&state)?;
        state.is_switching = true;
        drop(state);
        if let Err(error) = self.list(sorted.segment) {
            // The manifest on the disk may list the file, so it stays until another manifest has replaced that one.
            tracing::warn!(%error, segment = sorted.source.id, "cannot list a sorted journal segment");
            return Ok(self.postpone_switch(sorted));
        }
        point!("sorted-segment-listed");
        if let Err(error) = self.kv.write(rows) {
            tracing::warn!(%error, segment = sorted.source.id, "cannot index a sorted journal segment");
            return Ok(self.postpone_switch(sorted));
        }
        Ok(self.end_switch(sorted))
    }

    /// Tries to end a switch that a failure has interrupted. Returns false if it remains open.
    pub(in crate::journal) fn resolve_switch(self: &Arc<Self>) -> bool {
        if !self.lock().is_switching {
            return true;
        }
        let stage = std::mem::take(&mut self.background().sorter.stage);
        let Stage::Switching(sorted) = stage else { unreachable!("an interrupted switch keeps its sorted segment") };
        let stage = self.end_switch(sorted);
        self.background().sorter.stage = stage;
        !self.lock().is_switching
    }

    /// Removes the file of a sorted segment that no manifest lists, if it exists.
    pub(super) fn remove_unlisted(&self, id: u64) {
        let path = segment::path(id);
        let needs_space = self.lock().low_space.is_some();
        // If it stays, the next start removes it.
        let _ = if needs_space { self.disk.remove(&path) } else { self.disk.remove_gradually(&path) };
    }

    /// Returns the changes to the index; `None` if the index no longer has the entries that were copied.
    fn rows_of_switch(&self, sorted: &Sorted) -> Result<Option<Batch>, KvError> {
        let source_usage = self.background().gc.live_bytes.usage(sorted.source.id);
        let switch = index::Switch {
            source: sorted.source.id,
            source_usage,
            segment: sorted.segment,
            frames: &sorted.frames,
            replicas: &sorted.replicas,
            copied_bytes: sorted.copied_bytes,
        };
        switch.rows(self.kv.as_ref())
    }

    /// Adds a sorted segment to the manifest, and lets reads find it.
    fn list(&self, sorted: Segment) -> std::io::Result<()> {
        let mut background = self.background();
        let mut extended = background.manifest.clone();
        extended.insert(sorted);
        extended.write(self.disk.as_ref())?;
        background.manifest = extended;
        self.lock().segments.insert(sorted.id, sorted);
        Ok(())
    }

    /// Stops everything that relies on the index, until [`resolve_switch`](Self::resolve_switch) succeeds.
    fn postpone_switch(&self, sorted: Box<Sorted>) -> Stage {
        point!("switch-postponed");
        self.background().index_behind = true;
        Stage::Switching(sorted)
    }

    /// Makes the index durable, and then follows it: to the sorted segment if it has its rows, else back to the source.
    fn end_switch(self: &Arc<Self>, mut sorted: Box<Sorted>) -> Stage {
        let durable = self.kv.flush().and_then(|()| LiveBytes::load(self.kv.as_ref()));
        let live_bytes = match durable {
            Ok(live_bytes) => live_bytes,
            Err(error) => {
                tracing::debug!(%error, segment = sorted.source.id, "the index of a sorted segment is not durable");
                return self.postpone_switch(sorted);
            }
        };
        let next = if live_bytes.has(sorted.segment.id) {
            self.adopt(&sorted)
        } else if self.may_be_read(&mut sorted) {
            return self.postpone_switch(sorted);
        } else if let Err(error) = self.unlist(sorted.segment.id) {
            tracing::debug!(%error, segment = sorted.source.id, "cannot drop a sorted segment from the manifest");
            return self.postpone_switch(sorted);
        } else {
            Stage::Idle
        };
        let mut background = self.background();
        background.gc.live_bytes = live_bytes;
        background.index_behind = false;
        self.lock().is_switching = false;
        next
    }

    /// Updates the state in memory after the index has switched to `sorted`.
    fn adopt(&self, sorted: &Sorted) -> Stage {
        point!("segment-sorted");
        let source = sorted.source;
        let mut background = self.background();
        let state = &mut *self.lock();
        state.counters.sorted_bytes += sorted.segment.bytes;
        // Reads that began before may still use the locations in the source.
        let barrier = state.next_read;
        background.sorter.schedule.remove(source.id);
        background.gc.sorted(source.id, sorted.segment, barrier);
        if !sorted.segment.replaces_source() {
            point!("segment-supplemented");
            return Stage::Idle;
        }
        for key in &sorted.replicas {
            let Some(replica) = state.replicas.get_mut(key) else { continue };
            state.state_bytes.track(&mut replica.file, |file| sorted.move_state(*key, file));
            replica.move_snapshot(source.id, sorted.frames.snapshots.get(key).copied());
        }
        // A segment may have been sealed since the checks, with the old locations in its rows.
        for sealed in &mut state.unindexed {
            sealed.state_bytes.rename(source.id, sorted.segment.id);
            for replica in &mut sealed.replicas {
                let key = replica.key();
                sorted.move_state(key, replica.state_mut());
            }
        }
        Stage::Replaced { source, barrier }
    }

    /// Returns whether a read may still use a sorted segment whose rows the store has lost.
    fn may_be_read(&self, sorted: &mut Sorted) -> bool {
        let state = self.lock();
        let barrier = *sorted.barrier.get_or_insert(state.next_read);
        state.reads_before(barrier)
    }

    /// Drops a sorted segment that the index does not name.
    fn unlist(&self, id: u64) -> std::io::Result<()> {
        self.make_space_for_manifest();
        let mut background = self.background();
        let mut shortened = background.manifest.clone();
        shortened.segments.retain(|segment| segment.id != id);
        shortened.write(self.disk.as_ref())?;
        background.manifest = shortened;
        drop(background);
        self.lock().segments.remove(&id);
        self.files.remove(id);
        self.remove_unlisted(id);
        Ok(())
    }
}
