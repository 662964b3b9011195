//! Repairs corrupt entries with the copies of other replicas.
//!
//! ```text
//!   survey: read all data of the replica ─► corrupt ranges ─► entries from a peer
//!        ▲                                                       │ ids, lengths and checksum
//!        │                                                       ▼ match the frame's header
//!        └──────────────────────────────────── Frame::Relocated, at the journal's end
//!   no corrupt range left ─► Frame::Repaired: recorded damage is cleared
//! ```
//!
//! Of two frames with the same entries the later one counts. Until the index covers it,
//! reads are redirected to it.
//!
//! Invariant: Repaired entries match the ids, lengths and checksum in the header of the damaged frame. A replica counts
//! as damaged until a check of all its entries has found nothing.

pub(super) mod corruption;
pub(super) mod scrub;

use std::sync::Arc;

use bytes::Bytes;
use quipu_protocol::{Index, point};

use super::entry::{Entry, EntryId, ReplicaKey};
use super::error::{Damage, DamagedPart, JournalError, ReadError};
use super::format::{FrameHeader, payload_checksum};
use super::frame::{self, Frame};
use super::index::{self, FrameRef};
use super::manifest::Segment;
use super::read::queue::ReadClass;
use super::read::{NONE, clip, searched_end, update_locations};
use super::{Done, Shared};
use crate::disk::AlignedBuffer;

/// Maximum number of frames that one call surveys.
const SURVEY_FRAMES: usize = 256;
/// Size of the frames after which a call ends, in bytes. At least one frame is surveyed.
const SURVEY_BYTES: u64 = 16 * 1024 * 1024;

/// Result of one call of a survey.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// Corrupt ranges, in order.
    pub corrupt_ranges: Vec<CorruptRange>,
    /// Index at which the next call continues; `None` when the survey is complete.
    pub next: Option<Index>,
}

/// Range of a replica's entries that is corrupt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CorruptRange {
    /// Location and kind of the damage.
    pub damage: Damage,
    /// The first needed entry.
    pub first: Index,
    /// The index after the last one.
    pub end: Index,
    /// Ids of the needed entries, if they are known.
    pub ids: Vec<EntryId>,
    /// True if the remaining data identifies the entries, so that
    /// [`Journal::repair`](super::Journal::repair) can replace them by copies.
    pub repairable: bool,
}

/// Called once with the result.
pub type SurveyDone = Box<dyn FnOnce(Result<Survey, ReadError>) + Send>;

/// Called once, when the copies are on stable storage or the repair has failed.
pub type RepairDone = Box<dyn FnOnce(Result<(), RepairError>) + Send>;

/// Error of a repair. Nothing was changed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RepairError {
    /// The entries are not copies of the damaged ones.
    #[error("entry {index} differs from the damaged one: {reason}")]
    Differs {
        /// Index of the entry.
        index: Index,
        /// Description of the difference.
        reason: &'static str,
    },
    /// The damaged frame cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The entries were not written.
    #[error(transparent)]
    Journal(#[from] JournalError),
}

impl Shared {
    /// See [`Journal::survey`](super::Journal::survey).
    pub(super) fn survey(self: &Arc<Self>, key: ReplicaKey, from: Index, done: SurveyDone) {
        let survey = move |shared: &Arc<Self>| shared.survey_portion(key, from);
        self.queue_read(ReadClass::Internal, survey, |_, survey| done(survey));
    }

    /// See [`Journal::repair`](super::Journal::repair).
    pub(super) fn repair(self: &Arc<Self>, key: ReplicaKey, entries: Vec<Entry>, done: RepairDone) {
        let check = move |shared: &Arc<Self>| shared.check_repair(key, entries);
        self.queue_read(ReadClass::Internal, check, move |shared, checked| match checked {
            Ok(entries) => shared.stage_repaired(key, entries, done),
            Err(error) => done(Err(error)),
        });
    }

    /// Checks the next frames of a replica, from the index `from` on. The first call, with index 0, also checks the
    /// snapshot and reports the damage that replay found.
    fn survey_portion(&self, key: ReplicaKey, from: Index) -> Result<Survey, ReadError> {
        let mut survey = Survey::default();
        // Replay may have found damage to other data than entries, which reading the
        // entries does not show.
        let unrepairable = self.lock().replicas.get(&key).and_then(|replica| replica.unrepairable());
        if let Some(damage) = unrepairable.filter(|_| from == Index::new(0)) {
            let first = damage.index.unwrap_or_default();
            survey.corrupt_ranges.push(CorruptRange {
                damage,
                first,
                end: first.next(),
                ids: Vec::new(),
                repairable: false,
            });
        }
        let snapshot = self.lock().replicas.get(&key).and_then(|replica| replica.snapshot());
        if let Some(snapshot) = snapshot.filter(|_| from == Index::new(0)) {
            match self.snapshot(key, &snapshot) {
                Ok(_) => {}
                Err(ReadError::Damaged { damage, .. }) => survey.corrupt_ranges.push(CorruptRange {
                    damage,
                    first: snapshot.at.index,
                    end: snapshot.at.index.next(),
                    ids: vec![snapshot.at],
                    repairable: false,
                }),
                Err(error) => return Err(error),
            }
        }
        let durable = self.durable_frames(key, from)?;
        let mut bytes = 0;
        let mut buffer = AlignedBuffer::new();
        let mut next = durable.start;
        for frame in &durable.frames {
            if bytes >= SURVEY_BYTES {
                survey.next = Some(next);
                return Ok(survey);
            }
            bytes += u64::from(frame.length);
            let first = frame.first.max(durable.start);
            if durable.anchored && next < first {
                let damage = Damage {
                    segment: frame.place.segment,
                    byte: frame.place.byte,
                    index: Some(next),
                    part: DamagedPart::Missing,
                };
                survey.corrupt_ranges.push(CorruptRange {
                    damage,
                    first: next,
                    end: first,
                    ids: Vec::new(),
                    repairable: false,
                });
            }
            let missing = ReadError::Missing { key, index: frame.first };
            let segment = self.lock().segments.get(&frame.place.segment).copied().ok_or(missing)?;
            match self.read_frame(segment, key, frame, first, &mut buffer) {
                Ok(_) => {}
                Err(ReadError::Damaged { damage, .. }) => {
                    let ids = (first.get()..frame.end().get()).filter_map(|index| frame.entry_id(Index::new(index)));
                    let repairable = damage.part.is_repairable();
                    survey.corrupt_ranges.push(CorruptRange {
                        damage,
                        first,
                        end: frame.end(),
                        ids: ids.collect(),
                        repairable,
                    });
                }
                Err(error) => return Err(error),
            }
            next = frame.end();
        }
        if durable.frames.is_empty() && durable.start < durable.end {
            let damage = Damage { segment: 0, byte: 0, index: Some(durable.start), part: DamagedPart::Missing };
            let DurableFrames { start, end, .. } = durable;
            survey.corrupt_ranges.push(CorruptRange { damage, first: start, end, ids: Vec::new(), repairable: false });
            return Ok(survey);
        }
        survey.next = (next < durable.end).then_some(next);
        Ok(survey)
    }

    /// Some of the frames that a replica has on stable storage, from `from` on.
    fn durable_frames(&self, key: ReplicaKey, from: Index) -> Result<DurableFrames, ReadError> {
        let state = self.lock();
        let replica = state.replicas.get(&key).ok_or(ReadError::UnknownReplica { key })?;
        // The repair of a small frame would end up inside the frame that it is merged into. No further switch of a
        // damaged replica's frames begins.
        if state.is_switching && replica.damage().is_some() {
            return Err(ReadError::Moving);
        }
        let purged = replica.purged();
        let start = purged.map_or(from, |purged| from.max(purged.index.next()));
        // Later entries are in memory, and cannot be corrupt.
        let end = replica.tail.durable(state.synced).map_or(start, |last| last.index.next());
        let mut durable =
            DurableFrames { start, end, frames: Vec::new(), anchored: purged.is_some() || from > Index::new(0) };
        if end <= start {
            return Ok(durable);
        }
        let frames = &replica.file.frames;
        let first = frames.partition_point(|frame| frame.end() <= start);
        let memory = frames.range(first..).take_while(|frame| frame.first < end);
        let memory: Vec<FrameRef> = memory.take(SURVEY_FRAMES).cloned().collect();
        let memory_start = replica.file.memory_start().map_or(end, |start| start.min(end));
        let moved = replica.moved.clone();
        drop(state);
        if start < memory_start {
            let (first, following) = self.indexed_frames(key, start, memory_start)?;
            let searched_until = searched_end(&following, SURVEY_FRAMES, memory_start);
            durable.frames.extend(first.into_iter().chain(following));
            update_locations(&mut durable.frames, &moved, start..searched_until);
            clip(&mut durable.frames, memory_start);
        }
        // No indexed frame is left: continue with those in memory.
        if durable.frames.is_empty() {
            durable.frames = memory;
            update_locations(&mut durable.frames, &moved, NONE);
            clip(&mut durable.frames, end);
        }
        durable.frames.retain(|frame| frame.end() > start && frame.count > 0);
        Ok(durable)
    }

    /// Returns the row of the frame that holds `start`, and some rows that follow it and begin before `until`.
    fn indexed_frames(
        &self,
        key: ReplicaKey,
        start: Index,
        until: Index,
    ) -> Result<(Option<FrameRef>, Vec<FrameRef>), ReadError> {
        let kv = self.kv.as_ref();
        let mut first = index::frame_of(kv, key, start)?;
        loop {
            let after = if first.is_some() { start.next() } else { start };
            let following = index::frames_from(kv, key, after, until, SURVEY_FRAMES)?;
            // If the first frame was merged with its neighbours between the lookups, their entries would seem missing.
            let current = index::frame_of(kv, key, start)?;
            if current == first {
                return Ok((first, following));
            }
            first = current;
        }
    }

    /// Returns the entries as they must be written, if they match the damaged ones.
    fn check_repair(&self, key: ReplicaKey, entries: Vec<Entry>) -> Result<Vec<Entry>, RepairError> {
        let differs = |index, reason| RepairError::Differs { index, reason };
        let Some(first) = entries.first().map(|entry| entry.id.index) else {
            return Err(differs(Index::new(0), "no entry was given"));
        };
        let durable = self.durable_frames(key, first)?;
        let frame = durable.frames.first().filter(|frame| frame.first <= first && durable.start == first);
        let frame = frame.ok_or_else(|| differs(first, "no frame holds it"))?;
        let missing = ReadError::Missing { key, index: first };
        let segment = self.lock().segments.get(&frame.place.segment).copied().ok_or(missing)?;
        self.compare(segment, key, frame, entries)
    }

    /// Compares `entries` with the frame's header, which is intact.
    fn compare(
        &self,
        segment: Segment,
        key: ReplicaKey,
        frame: &FrameRef,
        entries: Vec<Entry>,
    ) -> Result<Vec<Entry>, RepairError> {
        let first = entries[0].id.index;
        let differs = |index, reason| RepairError::Differs { index, reason };
        if entries.len() as u64 != frame.end().get() - first.get() {
            return Err(differs(first, "the frame holds another number of entries"));
        }
        let mut buffer = AlignedBuffer::new();
        let bytes = self.frame_bytes(segment, frame, &mut buffer)?;
        let header = FrameHeader::decode(segment.nonce, frame.place.byte, bytes)
            .filter(|header| header.key == key && header.index == frame.first.get() && header.count >= frame.count)
            .ok_or_else(|| differs(first, "the frame's header is damaged, too"))?;
        let mut given = entries.iter().peekable();
        let mut whole = Vec::new();
        for (index, (term, length)) in (header.index..).zip(header.descriptors(bytes)).take(frame.count as usize) {
            let index = Index::new(index);
            let id = EntryId { term: quipu_protocol::Term::new(term), index };
            // Purged entries are not needed, and no node may have them any more.
            let Some(entry) = given.next_if(|entry| entry.id.index == index) else {
                if index < first {
                    whole.push(Entry { id, payload: Bytes::new() });
                    continue;
                }
                return Err(differs(index, "it is missing"));
            };
            if entry.id != id {
                return Err(differs(index, "its term differs"));
            }
            if entry.payload.len() as u64 != u64::from(length) {
                return Err(differs(index, "its length differs"));
            }
            whole.push(entry.clone());
        }
        // The checksum covers all entries of the frame. It cannot be verified if some
        // were truncated or purged since.
        if entries.len() == header.count as usize {
            let payloads: Vec<u8> = whole.iter().flat_map(|entry| entry.payload.iter().copied()).collect();
            if payload_checksum(segment.nonce, &payloads) != header.payload_checksum {
                return Err(differs(first, "the frame's checksum differs"));
            }
        }
        Ok(whole)
    }

    /// Writes the verified `entries` as a relocated frame, and redirects reads to it once it is durable.
    fn stage_repaired(self: &Arc<Self>, key: ReplicaKey, entries: Vec<Entry>, done: RepairDone) {
        let first = entries.first().map_or(Index::new(0), |entry| entry.id.index);
        let count = entries.len() as u64;
        let bytes = frame::payload_bytes(&entries);
        let shared = self.clone();
        let callback = Box::new(move |outcome: Result<(), JournalError>| {
            if outcome.is_ok() {
                let mut state = shared.lock();
                state.counters.repaired_entries += count;
                state.counters.repaired_bytes += bytes;
                if let Some(replica) = state.replicas.get_mut(&key) {
                    replica.note_moved(first);
                }
                // Data that could not be relocated because of the damage can be now.
                state.may_free = true;
                drop(state);
                point!("frame-repaired");
            }
            done(outcome.map_err(RepairError::from));
        });
        self.stage_for(key, Frame::Relocated(entries), callback);
    }

    /// See [`Journal::clear_damage`](super::Journal::clear_damage).
    pub(super) fn clear_damage(self: &Arc<Self>, key: ReplicaKey, findings: u64, done: Done) {
        let mut state = self.lock();
        let Some(replica) = state.replicas.get_mut(&key) else {
            drop(state);
            return done(Ok(()));
        };
        // Damage remains if it is unrepairable, or if it was found after the caller's survey began.
        let remaining_damage =
            replica.unrepairable().or_else(|| replica.damage().filter(|_| replica.findings != findings));
        if let Some(damage) = remaining_damage {
            drop(state);
            return done(Err(JournalError::Damaged { key, damage }));
        }
        drop(state);
        let shared = self.clone();
        let callback = Box::new(move |outcome: Result<(), JournalError>| {
            let mut state = shared.lock();
            let mut found_since = None;
            if let Some(replica) = state.replicas.get_mut(&key).filter(|_| outcome.is_ok()) {
                replica.damage_at_open = None;
                let latest_damage = replica.latest_damage.take();
                if replica.findings != findings {
                    found_since = latest_damage;
                }
            }
            drop(state);
            if let Some(damage) = found_since {
                shared.record_damage(key, damage);
            }
            done(outcome);
        });
        self.stage_for(key, Frame::Repaired, callback);
    }

    fn stage_for(self: &Arc<Self>, key: ReplicaKey, frame: Frame, done: Done) {
        let staged = self.lock().stage_even_if_damaged(key, frame, done);
        match staged {
            Ok(()) => self.drive(),
            Err((done, error)) => done(Err(error)),
        }
    }
}

/// Frames of a replica on stable storage.
struct DurableFrames {
    /// First index that is examined.
    start: Index,
    /// Index after the last entry on stable storage.
    end: Index,
    frames: Vec<FrameRef>,
    /// True if the entry at `start` must exist.
    anchored: bool,
}
