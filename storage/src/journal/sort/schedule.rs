//! Decides when a segment is sorted.
//!
//! A full segment waits for [`JournalConfig::sort_delay`](crate::journal::JournalConfig::sort_delay), so that entries
//! which are purged at once are never copied. After an attempt that did not sort it, it waits again: the older it is,
//! the longer.
//!
//! A quiet journal may never fill its open segment. So that segment is sealed early if it is worth replacing.
//!
//! Nothing of this is stored. After a start, all segments without a sorted one are examined again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::{LogId, point};

use super::method::{Contents, Decision, Method};
use crate::journal::Shared;
use crate::journal::format::Position;
use crate::journal::index::{self, Share};
use crate::journal::manifest::{Manifest, Segment};
use crate::journal::write::committer::Event;
use crate::kv::KvError;

/// The wait after an attempt is the age of the segment divided by this number, but at least the usual delay.
const AGE_PER_WAIT: u32 = 8;

/// Number of checks in one delay whether the journal is quiet.
const QUIET_CHECKS_PER_DELAY: u32 = 4;

/// A journal is quiet if, between two checks, it writes at most the length of a segment divided by this number.
const QUIET_FRACTION: u64 = 4096;

/// A segment is sealed early only if at least its length divided by this number is used. Each log's entries would
/// otherwise be spread over many small segments.
const MIN_USED_FRACTION: u64 = 8;

/// The segments that may have to be sorted.
#[derive(Default)]
pub(super) struct Schedule {
    pending: BTreeMap<u64, Pending>,
    /// The last segment that was added to `pending`; `None` until the node has asked for the first step.
    noticed_through: Option<u64>,
    /// Time of the last check whether the journal is quiet, and the end of the journal at that time.
    last_check: Option<(Duration, Position)>,
}

#[derive(Clone, Copy)]
struct Pending {
    noticed: Duration,
    due: Duration,
}

/// A segment whose turn has come.
pub(super) struct DueSegment {
    pub(super) segment: Segment,
    /// Time since it was first seen to be full.
    pub(super) age: Duration,
}

impl Schedule {
    /// Number of full segments that wait.
    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    /// Returns whether segment `id` waits for its turn, or will once it is noticed.
    pub(super) fn is_pending(&self, id: u64) -> bool {
        self.pending.contains_key(&id) || self.noticed_through.is_some_and(|noticed| noticed < id)
    }

    pub(super) fn count_due(&self, now: Duration) -> usize {
        self.pending.values().filter(|pending| pending.due <= now).count()
    }

    /// Records that segment `id` needs no further attempt.
    pub(super) fn remove(&mut self, id: u64) {
        self.pending.remove(&id);
    }

    /// Adds the new segments through `indexed` that have no sorted one.
    fn notice(&mut self, manifest: &Manifest, indexed: u64, pending: Pending) {
        let noticed = self.noticed_through.unwrap_or(0);
        let first_new = manifest.segments.partition_point(|segment| segment.id <= noticed);
        let last_new = manifest.segments.partition_point(|segment| segment.id <= indexed);
        for ordinal in first_new..last_new {
            let segment = manifest.segments[ordinal];
            // If the manifest has failed to record the end of a segment, only the first commit of the next one proves
            // that end. So neither may be followed by a sorted segment, or replaced by one.
            let with_previous = &manifest.segments[ordinal.saturating_sub(1)..=ordinal];
            let has_ends = with_previous.iter().all(|segment| segment.sealed.is_some());
            if has_ends && segment.sorting.is_none() && manifest.find(segment.sorted_id()).is_none() {
                self.pending.insert(segment.id, pending);
            }
        }
        self.noticed_through = Some(noticed.max(indexed));
    }

    /// Returns the oldest segment that is due and its age, and schedules its next attempt.
    fn take_due(&mut self, now: Duration, delay: Duration) -> Option<(u64, Duration)> {
        let (id, pending) = self.pending.iter_mut().find(|(_, pending)| pending.due <= now)?;
        let age = now.saturating_sub(pending.noticed);
        pending.due = now + delay.max(age / AGE_PER_WAIT);
        Some((*id, age))
    }

    /// Returns true once in each `interval`, if the journal's `end` has moved by at most `bytes` in it.
    fn has_been_quiet(&mut self, now: Duration, end: Position, interval: Duration, bytes: u64) -> bool {
        let (checked, earlier_end) = *self.last_check.get_or_insert((now, end));
        if now < checked + interval {
            return false;
        }
        self.last_check = Some((now, end));
        earlier_end.segment == end.segment && end.byte - earlier_end.byte <= bytes
    }
}

impl Shared {
    /// Returns the next segment to examine, if one is due.
    pub(super) fn next_due_segment(&self, now: Duration) -> Result<Option<DueSegment>, KvError> {
        if self.background().index_behind || self.kv.has_failed() {
            return Ok(None);
        }
        let indexed = index::indexed(self.kv.as_ref())?.map_or(0, |indexed| indexed.segment);
        let delay = self.config.sort_delay();
        let background = &mut *self.background();
        let schedule = &mut background.sorter.schedule;
        schedule.notice(&background.manifest, indexed, Pending { noticed: now, due: now + delay });
        while let Some((id, age)) = schedule.take_due(now, delay) {
            match background.manifest.find(id) {
                Some(segment) if !background.gc.has_reached(id) => return Ok(Some(DueSegment { segment, age })),
                _ => schedule.remove(id),
            }
        }
        Ok(None)
    }

    /// Seals the open segment if the journal is quiet, and a sorted segment would replace it.
    pub(super) fn seal_if_quiet(self: &Arc<Self>, now: Duration, expires_soon: &dyn Fn(LogId) -> bool) {
        let segment_bytes = self.config.segment_bytes;
        let interval = self.config.sort_delay() / QUIET_CHECKS_PER_DELAY;
        let end = self.lock().committer.end();
        let is_quiet =
            self.background().sorter.schedule.has_been_quiet(now, end, interval, segment_bytes / QUIET_FRACTION);
        // The journal needs another segment at once, and room for the sorted one later.
        let is_worth_a_look = is_quiet && end.byte >= segment_bytes / MIN_USED_FRACTION;
        if !is_worth_a_look || self.check_space_for_sorting(segment_bytes + end.byte).is_err() {
            return;
        }
        let Some(shares) = self.shares_of_open_segment(end.segment) else { return };
        let mut contents = Contents::default();
        for (log, share) in &shares {
            contents.add(*log, share, expires_soon);
        }
        if matches!(contents.decide(end.byte, &self.config), Decision::Sort { method: Method::Replace, .. }) {
            point!("sealed-early");
            self.lock().step(Event::SealWanted);
            self.drive();
        }
    }

    /// Returns the live entries of each log in the open segment `id`; `None` if damage would prevent its sorting.
    fn shares_of_open_segment(&self, id: u64) -> Option<Vec<(LogId, Share)>> {
        let state = self.lock();
        let mut shares = Vec::new();
        for (key, replica) in state.touched_replicas().filter(|(_, replica)| !replica.is_retired()) {
            if replica.damage().is_some() {
                return None;
            }
            let frames = replica.file.frames.iter().filter(|frame| frame.place.segment == id);
            let share = Share::of_frames(frames, replica.file.relocated());
            shares.push((key.group, share.after_purge(replica.purged())));
        }
        Some(shares)
    }
}
