//! Reads sealed segments, to detect corruption before the data is needed.
//!
//! Reads live entries and the newest snapshots. Dead data is not needed, and a running
//! journal has votes, purge points and other hard state in memory.
//!
//! Each frame is a read of its own. So a small frame counts as a large one, and a rate in bytes also limits the number
//! of reads, which the appends need on a slow disk.

use std::sync::Arc;

use quipu_protocol::{Index, point};

use super::SurveyDone;
use crate::disk::AlignedBuffer;
use crate::journal::Shared;
use crate::journal::config::LARGE_FRAME_BYTES;
use crate::journal::entry::ReplicaKey;
use crate::journal::error::{DamagedPart, ReadError};
use crate::journal::index::{self, SnapshotRef};
use crate::journal::manifest::Segment;
use crate::journal::read::queue::ReadClass;
use crate::journal::write::state::{Liveness, Replica};

/// Position of a scrub.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubPosition {
    segment: u64,
    /// The replica and the index at which the scrub of entries continues. `None` is the start of the segment, where
    /// its snapshots are read.
    at: Option<(ReplicaKey, Index)>,
}

/// Result of one portion of a scrub.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Scrubbed {
    /// Bytes read.
    pub bytes: u64,
    /// Bytes that count for a rate: those that were read, but at least 16 KiB for each read.
    pub counted_bytes: u64,
    /// Number of corrupt frames.
    pub corrupt_frames: u64,
    /// Position to continue at; `None` when all sealed segments were read.
    pub next: Option<ScrubPosition>,
}

impl Scrubbed {
    fn count_read(&mut self, length: u32) {
        self.bytes += u64::from(length);
        self.counted_bytes += u64::from(length).max(LARGE_FRAME_BYTES);
    }
}

/// Called once with the result.
pub type ScrubDone = Box<dyn FnOnce(Result<Scrubbed, ReadError>) + Send>;

impl Shared {
    /// See [`Journal::scrub`](crate::journal::Journal::scrub).
    pub(in crate::journal) fn scrub(self: &Arc<Self>, from: Option<ScrubPosition>, max_bytes: u64, done: ScrubDone) {
        // A portion ends once it has reached its size, so one byte makes it read at least one frame.
        let max_bytes = max_bytes.max(1);
        let scrub = move |shared: &Arc<Self>| shared.scrub_portion(from, max_bytes);
        self.queue_read(ReadClass::Background, scrub, |_, scrubbed| done(scrubbed));
    }

    /// See [`Journal::scrub_replica`](crate::journal::Journal::scrub_replica).
    pub(in crate::journal) fn scrub_replica(self: &Arc<Self>, key: ReplicaKey, from: Index, done: SurveyDone) {
        let scrub = move |shared: &Arc<Self>| {
            let survey = shared.survey_portion(key, from)?;
            let mut findings = survey.corrupt_ranges.iter().map(|corrupt| corrupt.damage);
            if let Some(damage) = findings.find(|damage| damage.part != DamagedPart::Missing) {
                shared.record_damage(key, damage);
            }
            Ok(survey)
        };
        self.queue_read(ReadClass::Background, scrub, |_, survey| done(survey));
    }

    fn scrub_portion(self: &Arc<Self>, from: Option<ScrubPosition>, max_bytes: u64) -> Result<Scrubbed, ReadError> {
        let mut scrubbed = Scrubbed::default();
        let Some((segment, at, next)) = self.to_scrub(from)? else { return Ok(scrubbed) };
        if at.is_none() {
            for (key, snapshot) in self.snapshots_in(segment.id) {
                scrubbed.count_read(snapshot.length);
                self.record_result(key, self.snapshot(key, &snapshot).map(drop), &mut scrubbed)?;
            }
        }
        let portion = self.live_frames(segment.id, at, max_bytes)?;
        let mut buffer = AlignedBuffer::new();
        let mut next_frame = portion.next;
        for (key, frame) in portion.frames {
            if scrubbed.counted_bytes >= max_bytes {
                next_frame = Some((key, frame.first));
                break;
            }
            let is_live =
                self.lock().replicas.get(&key).is_some_and(|replica| replica.liveness(&frame) == Liveness::Live);
            if is_live {
                scrubbed.count_read(frame.length);
                let read = self.read_frame(segment, key, &frame, frame.first, &mut buffer);
                self.record_result(key, read.map(drop), &mut scrubbed)?;
            }
        }
        scrubbed.next = match next_frame {
            Some(at) => Some(ScrubPosition { segment: segment.id, at: Some(at) }),
            None => next.map(|segment| ScrubPosition { segment, at: None }),
        };
        let mut state = self.lock();
        state.counters.scrubbed_bytes += scrubbed.bytes;
        state.counters.scrub_passes += u64::from(scrubbed.next.is_none());
        Ok(scrubbed)
    }

    /// The segment to continue in, the position there, and the next segment.
    #[expect(clippy::type_complexity, reason = "it is taken apart at once")]
    fn to_scrub(
        &self,
        from: Option<ScrubPosition>,
    ) -> Result<Option<(Segment, Option<(ReplicaKey, Index)>, Option<u64>)>, ReadError> {
        let Some(indexed) = index::indexed(self.kv.as_ref())? else { return Ok(None) };
        let first = from.map_or(0, |from| from.segment);
        let state = self.lock();
        let mut remaining = state.segments.range(first..=indexed.segment.max(first)).map(|(_, segment)| *segment);
        let Some(segment) = remaining.next().filter(|segment| segment.id <= indexed.segment) else { return Ok(None) };
        let at = from.filter(|from| from.segment == segment.id).and_then(|from| from.at);
        Ok(Some((segment, at, remaining.next().map(|segment| segment.id))))
    }

    /// The newest snapshots that are in segment `id`.
    fn snapshots_in(&self, id: u64) -> Vec<(ReplicaKey, SnapshotRef)> {
        let state = self.lock();
        let snapshots = state.replicas.iter().filter_map(|(key, replica)| Some((*key, Replica::snapshot(replica)?)));
        snapshots.filter(|(_, snapshot)| snapshot.place.segment == id).collect()
    }

    /// Records the result of one read. The scrub continues after corrupt and unreadable
    /// frames.
    fn record_result(
        self: &Arc<Self>,
        key: ReplicaKey,
        read: Result<(), ReadError>,
        scrubbed: &mut Scrubbed,
    ) -> Result<(), ReadError> {
        match read {
            Err(ReadError::Damaged { damage, .. }) => {
                point!("scrub-found-corruption");
                scrubbed.corrupt_frames += 1;
                self.lock().counters.scrub_findings += 1;
                self.record_damage(key, damage);
                Ok(())
            }
            // Neither is corruption: the data was purged or retired since, or the disk
            // could not read.
            Err(ReadError::Missing { .. }) => Ok(()),
            Err(ReadError::Disk(error)) => {
                tracing::warn!(%error, %key, "a scrub cannot read a frame");
                Ok(())
            }
            read => read,
        }
    }
}
