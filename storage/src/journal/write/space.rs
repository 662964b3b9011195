//! Free space on the file system, and the mark below which the journal stops growing.
//!
//! On a full file system any write may fail: of a segment, of the metadata, of another
//! program. The journal stops growing before that: below the low-space mark no segment is
//! prepared ahead, and appends are refused. Accepted writes and garbage collection continue
//! in the prepared segments. They may use three quarters of the space below the mark, a
//! segment at a time, if nothing can continue without it. The last quarter is only for writes
//! that were accepted before the space vanished, and for the relocation of the oldest segment.
//!
//! Records from leaders on other nodes have to leave the room that garbage collection needs.
//! Otherwise no trim could free any space.

use std::io;
use std::sync::Arc;

use quipu_protocol::point;

use crate::journal::Shared;
use crate::journal::format::{SECTOR, segment_for};

/// A short segment leaves the length of a usual one, divided by this number, for the manifest and the index.
const LEFT_BY_SHORT_SEGMENT: u64 = 16;

/// The free space is below the required minimum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LowSpace {
    /// Free space, in bytes.
    pub free: u64,
    /// Required free space, in bytes:
    /// [`JournalConfig::low_space_bytes`](crate::journal::JournalConfig::low_space_bytes)
    /// and one segment, so that callers are warned before none can be prepared.
    pub bound: u64,
}

/// Importance of entries that another node sends to a journal whose disk is nearly full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// The entries are accepted only if they leave the room for garbage collection.
    CanWait,
    /// No trim can commit without the entries. They have to leave only the room for small writes.
    BlocksTrims,
}

/// Urgency of preparing a further segment, which decides what space the segment may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::journal) enum Need {
    /// The segment is for later writes. It takes only space above the low-space mark.
    Ahead,
    /// A durable mark or the garbage collection needs the segment. It may take three quarters of the space below
    /// the low-space mark.
    Now,
    /// Accepted writes, or the oldest segment of an emergency collection, need the segment. It may take any space.
    Promised,
}

/// Disk space of a journal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JournalBytes {
    /// Bytes of segments that were written to, live or dead.
    pub written: u64,
    /// Bytes of segments that were not written to yet, and of the reserve files.
    pub reserved: u64,
}

impl Shared {
    /// See [`Journal::has_room`](crate::journal::Journal::has_room).
    pub(in crate::journal) fn has_room(&self, lengths: &[u64], urgency: Urgency) -> bool {
        let state = self.lock();
        let segment_bytes = self.config.segment_bytes;
        let Some(low) = state.low_space else { return true };
        if lengths.iter().any(|length| segment_for(*length) > segment_bytes) {
            return false;
        }
        let kept = match urgency {
            Urgency::CanWait => self.config.room_for_gc(),
            Urgency::BlocksTrims => segment_bytes / 8,
        };
        let further = if state.no_space.is_some() { 0 } else { self.reserve(low) };
        let mut packing = state.committer.packing();
        for length in lengths {
            if !packing.add(*length) {
                packing.roll(segment_bytes);
                packing.add(*length);
            }
        }
        let unused = (state.committer.spares() as u64 + further).checked_sub(packing.segments());
        unused.is_some_and(|unused| unused.saturating_mul(segment_bytes).saturating_add(packing.left()) >= kept)
    }

    /// See [`Journal::bytes`](crate::journal::Journal::bytes).
    pub(in crate::journal) fn bytes(&self) -> io::Result<JournalBytes> {
        let files = self.reserve_file_bytes()?;
        let state = self.lock();
        let all = state.used_bytes();
        let unused = state.committer.available();
        Ok(JournalBytes { written: all.saturating_sub(unused), reserved: unused + files })
    }

    /// Records low space at once if the segment that was just prepared has left too little. Otherwise appends would
    /// use the room for garbage collection until the next periodic check.
    pub(in crate::journal) fn note_low_space(&self) {
        let bound = self.space_bound();
        let Some(free) = self.disk.free_bytes().ok().filter(|free| *free < bound) else { return };
        let low = LowSpace { free, bound };
        if self.lock().low_space.replace(low).is_none() {
            report_low_space(low);
        }
    }

    /// See [`Journal::check_space`](crate::journal::Journal::check_space).
    pub(in crate::journal) fn check_space(self: &Arc<Self>) -> io::Result<()> {
        // No segment is reclaimed while the store or the indexing has failed, so both are retried first.
        self.retry_store();
        self.retry_index();
        self.limit_writes()?;
        let free = self.disk.free_bytes()?;
        let bound = self.space_bound();
        let mut state = self.lock();
        // Space also counts as low if no segment could be prepared, whatever the file system reports. For a file
        // system without a size that is the only sign, and its free space then counts as 0.
        let known_free = if free == u64::MAX { 0 } else { free };
        let low = (free < bound || state.no_space.is_some()).then_some(LowSpace { free: known_free, bound });
        state.capacity = (free < u64::MAX).then(|| state.used_bytes().saturating_add(free).saturating_sub(bound));
        let before = std::mem::replace(&mut state.low_space, low);
        state.has_purged_while_low &= low.is_some();
        // A round that was too large before may be possible now.
        state.may_free |= before.is_some_and(|before| known_free > before.free);
        let makes_room = low.is_some() && !state.emergency_gc_queued;
        if makes_room {
            state.emergency_gc_queued = true;
        }
        drop(state);
        if makes_room {
            self.submit_task(Self::run_emergency_gc, |shared, _| shared.lock().emergency_gc_queued = false);
        }
        match (before, low) {
            (None, Some(low)) => report_low_space(low),
            (Some(_), None) => {
                point!("space-back");
                tracing::info!(free, bound, "the file system has enough free space again");
                // No segment was prepared meanwhile.
                self.drive();
            }
            _ => {}
        }
        self.restore_reserve_files(free);
        // Prepares a segment for refused writes, without waiting for their next attempt.
        if self.check_reserve(free).is_ok() {
            self.retry_spare();
        }
        Ok(())
    }

    /// Calls the space hook if segments can be prepared again without the reserve.
    pub(in crate::journal) fn report_space(self: &Arc<Self>) {
        let has_space = self.disk.free_bytes().is_ok_and(|free| free >= self.space_bound());
        if let Some(hook) = self.hooks.space.get().filter(|_| has_space) {
            self.run_callback(|| hook());
        }
    }

    /// Free space that is required to prepare a segment, in bytes.
    fn space_bound(&self) -> u64 {
        self.config.low_space_bytes.saturating_add(self.config.segment_bytes)
    }

    /// Returns whether a segment of `bytes` may be prepared.
    pub(in crate::journal) fn may_prepare_segment(&self, need: Need, bytes: u64) -> io::Result<bool> {
        // The part of a segment beyond the usual size does not count as free.
        let more = bytes.saturating_sub(self.config.segment_bytes);
        let free = self.disk.free_bytes()?.saturating_sub(more);
        let bound = self.space_bound();
        if free >= bound {
            return Ok(true);
        }
        // Set at once: callers check it before appends that can wait.
        let low = LowSpace { free, bound };
        if self.lock().low_space.replace(low).is_none() {
            report_low_space(low);
        }
        if need != Need::Promised || free < self.config.segment_bytes {
            self.check_reserve(free)?;
        }
        if need != Need::Ahead {
            point!("reserve-used");
            tracing::warn!(free, bound, "a journal segment uses space that low_space_bytes reserves");
        }
        Ok(need != Need::Ahead)
    }

    /// Checks that a segment could be prepared from the reserve.
    pub(in crate::journal) fn check_reserve(&self, free: u64) -> io::Result<()> {
        let least = self.reserve_bound();
        if free >= least {
            return Ok(());
        }
        let reason =
            format!("{free} bytes are free, but a segment requires {least}, including a quarter of low_space_bytes");
        Err(io::Error::new(io::ErrorKind::StorageFull, reason))
    }

    /// Limits new writes to the prepared segments, if the waiting writes may take the
    /// last segment that the reserve allows.
    pub(in crate::journal) fn limit_writes(&self) -> io::Result<()> {
        let free = self.disk.free_bytes()?;
        let mut state = self.lock();
        let taken = if free < self.space_bound() { state.committer.waiting_bytes() } else { 0 };
        let taken = taken.saturating_sub(state.committer.available());
        if let Err(error) = self.check_reserve(free.saturating_sub(taken)) {
            state.no_space.get_or_insert_with(|| error.to_string().into());
        }
        Ok(())
    }

    /// Free space that is required to prepare a segment from the reserve, in bytes.
    fn reserve_bound(&self) -> u64 {
        (self.config.low_space_bytes / 4).saturating_add(self.config.segment_bytes)
    }

    /// Length of the short segment that can be prepared from `free` bytes. It is 0 if they suffice for a usual one.
    pub(in crate::journal) fn short_segment_bytes(&self, free: u64) -> u64 {
        let segment_bytes = self.config.segment_bytes;
        if free >= segment_bytes {
            return 0;
        }
        let usable = free.saturating_sub(segment_bytes / LEFT_BY_SHORT_SEGMENT);
        usable - usable % SECTOR
    }

    /// Number of segments that an emergency collection may prepare from the reserve: from
    /// half of it.
    pub(in crate::journal) fn reserve(&self, low: LowSpace) -> u64 {
        low.free.saturating_sub(self.config.low_space_bytes / 2) / self.config.segment_bytes
    }
}

fn report_low_space(LowSpace { free, bound }: LowSpace) {
    point!("space-low");
    tracing::error!(free, bound, "the file system is nearly full: appends are refused (low_space_bytes)");
}
