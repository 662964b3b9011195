//! The values of the index's rows (see [`super`]). Numbers are little-endian, as in the
//! journal itself. An invalid row is decoded as `None`.

use bytes::BufMut;
use quipu_protocol::{Index, ReplicaId, Term};

use super::{FileReplica, FrameRef, HardStateSegments, Share, SnapshotRef, Terms, keys};
use crate::journal::config::MAX_SEGMENT_BYTES;
use crate::journal::entry::{EntryId, Vote};
use crate::journal::error::{Damage, DamagedPart};
use crate::journal::format::{MAX_COUNTER, Position, counter};

/// Usage of a segment: bytes of its frames with entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::journal) struct SegmentUsage {
    /// All frames that were ever written to it.
    pub(in crate::journal) entry_bytes: u64,
    /// Frames that have a row.
    pub(in crate::journal) live_bytes: u64,
    /// Sequence of the segment's last commit.
    pub(in crate::journal) last_commit: u64,
}

/// The last segment that the index covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::journal) struct Indexed {
    pub(in crate::journal) segment: u64,
    pub(in crate::journal) nonce: u64,
    /// End of the segment's last commit.
    pub(in crate::journal) end: u64,
    /// Sequence of the segment's last commit.
    pub(in crate::journal) sequence: u64,
    /// Bytes of all frames of entries that were written to it.
    pub(in crate::journal) entry_bytes: u64,
}

pub(super) fn frame(frame: &FrameRef) -> Vec<u8> {
    let mut row = Vec::with_capacity(36);
    row.put_u64_le(frame.place.segment);
    row.put_u64_le(frame.place.byte);
    row.put_u32_le(frame.length);
    row.put_u32_le(frame.count);
    match &frame.terms {
        Terms::One(term) => put_run(&mut row, frame.count, *term),
        Terms::Runs(runs) => {
            for (count, term) in runs.iter() {
                put_run(&mut row, *count, *term);
            }
        }
    }
    row
}

fn put_run(row: &mut Vec<u8>, count: u32, term: Term) {
    row.put_u32_le(count);
    row.put_u64_le(term.get());
}

/// Decodes the row of a frame. A valid frame has at least one entry, and its runs cover the terms of all entries.
pub(super) fn read_frame(key: &[u8], row: &[u8]) -> Option<FrameRef> {
    let first = keys::read_first(key)?;
    let mut row = Reader(row);
    let place = Position { segment: row.u64()?, byte: row.u64()? };
    let length = row.u32()?;
    let count = row.u32()?;
    let mut runs = Vec::new();
    let mut covered = 0;
    while !row.0.is_empty() {
        let entries = row.u32()?;
        let term = Term::new(row.u64()?);
        covered += u64::from(entries);
        runs.push((entries, term));
    }
    if count == 0 || covered < u64::from(count) {
        return None;
    }
    let terms = match runs[..] {
        [] => return None,
        [(_, term)] => Terms::One(term),
        _ => Terms::Runs(runs.into()),
    };
    // The index after the frame's last entry must not overflow.
    first.get().checked_add(u64::from(count))?;
    Some(FrameRef { first, count, length, place, terms })
}

pub(super) fn replica(replica: &FileReplica) -> Vec<u8> {
    let mut row = Vec::with_capacity(80);
    put_option(&mut row, replica.vote, |row, vote| {
        row.put_u64_le(vote.term.get());
        put_option(row, vote.voted_for, |row, replica| row.put_u64_le(replica.get()));
        row.put_u8(u8::from(vote.committed));
    });
    for id in [replica.purged, replica.last, replica.committed] {
        put_option(&mut row, id, put_id);
    }
    put_option(&mut row, replica.damage, |row, damage| {
        row.put_u64_le(damage.segment);
        row.put_u64_le(damage.byte);
        put_option(row, damage.index, |row, index| row.put_u64_le(index.get()));
        row.put_u8(damage.part.code());
    });
    put_option(&mut row, replica.snapshot, |row, snapshot| {
        put_id(row, snapshot.at);
        row.put_u64_le(snapshot.place.segment);
        row.put_u64_le(snapshot.place.byte);
        row.put_u32_le(snapshot.length);
    });
    let HardStateSegments { vote, purged, committed, damage } = replica.hard_state_segments;
    for segment in [vote, purged, committed, damage] {
        row.put_u64_le(segment);
    }
    // These two flags are stored, because a replay that was interrupted continues from this row.
    row.put_slice(&[replica.anchored, replica.has_unrepairable].map(u8::from));
    row
}

fn put_id(row: &mut Vec<u8>, id: EntryId) {
    row.put_u64_le(id.term.get());
    row.put_u64_le(id.index.get());
}

fn put_option<T>(row: &mut Vec<u8>, value: Option<T>, put: impl FnOnce(&mut Vec<u8>, T)) {
    row.put_u8(u8::from(value.is_some()));
    if let Some(value) = value {
        put(row, value);
    }
}

pub(super) fn read_replica(row: &[u8]) -> Option<FileReplica> {
    let mut row = Reader(row);
    let vote = row.option(|row| {
        Some(Vote {
            term: Term::new(row.u64()?),
            voted_for: row.option(|row| Some(ReplicaId::new(row.u64()?)))?,
            committed: row.u8()? != 0,
        })
    })?;
    let purged = row.option(Reader::id)?;
    let last = row.option(Reader::id)?;
    let committed = row.option(Reader::id)?;
    let damage = row.option(|row| {
        Some(Damage {
            segment: row.u64()?,
            byte: row.u64()?,
            index: row.option(|row| Some(Index::new(row.u64()?)))?,
            part: DamagedPart::of(row.u8()?)?,
        })
    })?;
    let snapshot = row.option(|row| {
        Some(SnapshotRef {
            at: row.id()?,
            place: Position { segment: row.u64()?, byte: row.u64()? },
            length: row.u32()?,
        })
    })?;
    let hard_state_segments =
        HardStateSegments { vote: row.u64()?, purged: row.u64()?, committed: row.u64()?, damage: row.u64()? };
    let anchored = row.u8()? != 0;
    let has_unrepairable = row.u8()? != 0;
    let mut replica = FileReplica {
        vote,
        purged,
        committed,
        last,
        damage,
        snapshot,
        hard_state_segments,
        anchored,
        has_unrepairable,
        ..FileReplica::default()
    };
    replica.end_no_earlier_than_purged();
    Some(replica)
}

pub(super) fn usage(usage: SegmentUsage) -> Vec<u8> {
    let mut row = Vec::with_capacity(24);
    row.put_u64_le(usage.entry_bytes);
    row.put_u64_le(usage.live_bytes);
    row.put_u64_le(usage.last_commit);
    row
}

pub(super) fn read_usage(row: &[u8]) -> Option<SegmentUsage> {
    let mut row = Reader(row);
    Some(SegmentUsage {
        entry_bytes: row.amount()?,
        live_bytes: row.amount()?,
        last_commit: row.u64()?.min(MAX_COUNTER),
    })
}

pub(super) fn share(share: &Share) -> Vec<u8> {
    let mut row = Vec::with_capacity(68);
    row.put_u64_le(share.entries.start.get());
    row.put_u64_le(share.entries.end.get());
    for amount in [share.small_frames, share.small_bytes, share.other_bytes] {
        row.put_u64_le(amount);
    }
    put_option(&mut row, share.truncated, |row, index| row.put_u64_le(index.get()));
    put_option(&mut row, share.last, put_id);
    row.put_u8(share.is_repaired.into());
    row.put_u8(share.is_retired.into());
    row
}

pub(super) fn read_share(row: &[u8]) -> Option<Share> {
    let mut row = Reader(row);
    Some(Share {
        entries: Index::new(row.u64()?)..Index::new(row.u64()?),
        small_frames: row.amount()?,
        small_bytes: row.amount()?,
        other_bytes: row.amount()?,
        truncated: row.option(|row| Some(Index::new(row.u64()?)))?,
        // The index after the last entry must not overflow.
        last: row.option(|row| row.id().filter(|last| last.index.get() < u64::MAX))?,
        is_repaired: row.u8()? != 0,
        is_retired: row.u8()? != 0,
    })
}

/// Version of all rows. Rows of another version are rebuilt.
const VERSION: u64 = 3;

pub(super) fn indexed(indexed: &Indexed) -> Vec<u8> {
    let mut row = Vec::with_capacity(48);
    row.put_u64_le(VERSION);
    for number in [indexed.segment, indexed.nonce, indexed.end, indexed.sequence, indexed.entry_bytes] {
        row.put_u64_le(number);
    }
    row
}

pub(super) fn read_indexed(row: &[u8]) -> Option<Indexed> {
    let mut row = Reader(row);
    if row.u64()? != VERSION {
        return None;
    }
    Some(Indexed {
        segment: row.u64()?,
        nonce: row.u64()?,
        end: row.u64()?,
        sequence: counter(row.u64()?)?,
        entry_bytes: row.amount()?,
    })
}

/// Reads a row from front to back, never past its end.
struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn u8(&mut self) -> Option<u8> {
        let (first, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(*first)
    }

    fn u32(&mut self) -> Option<u32> {
        let (number, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(u32::from_le_bytes(*number))
    }

    fn u64(&mut self) -> Option<u64> {
        let (number, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(u64::from_le_bytes(*number))
    }

    /// A number of bytes or frames in one segment. Its bound keeps sums from overflowing.
    fn amount(&mut self) -> Option<u64> {
        Some(self.u64()?.min(MAX_SEGMENT_BYTES))
    }

    fn id(&mut self) -> Option<EntryId> {
        Some(EntryId { term: Term::new(self.u64()?), index: Index::new(self.u64()?) })
    }

    /// `None` if the value is invalid, `Some(None)` if it is absent.
    fn option<T>(&mut self, read: impl FnOnce(&mut Self) -> Option<T>) -> Option<Option<T>> {
        match self.u8()? {
            0 => Some(None),
            1 => read(self).map(Some),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::entry::ReplicaKey;

    const KEY: ReplicaKey = ReplicaKey { group: quipu_protocol::LogId::new(1), replica: ReplicaId::new(2) };

    fn read(count: u32, terms: Terms) -> Option<FrameRef> {
        let place = Position { segment: 3, byte: 4096 };
        let written = FrameRef { first: Index::new(7), count, length: 160, place, terms };
        let read = read_frame(&keys::frame(KEY, 7), &frame(&written));
        assert!(read.is_none() || read == Some(written));
        read
    }

    #[test]
    fn row_of_a_frame_survives_a_round_trip() {
        assert!(read(1, Terms::One(Term::new(5))).is_some());
        let runs = [(2, Term::new(5)), (3, Term::new(6))];
        for count in 1..=5 {
            assert!(read(count, Terms::Runs(runs.into())).is_some(), "{count}");
        }
    }

    #[test]
    fn impossible_numbers_are_brought_into_their_bounds() {
        let huge = read_usage(&[0xff; 24]).expect("it is long enough");
        assert_eq!([huge.entry_bytes, huge.live_bytes], [MAX_SEGMENT_BYTES; 2]);
        assert_eq!(huge.last_commit, MAX_COUNTER);
        let id = |index| Some(EntryId { term: Term::new(1), index: Index::new(index) });
        let row = replica(&FileReplica { purged: id(9), last: id(5), ..FileReplica::default() });
        assert_eq!(read_replica(&row).and_then(|replica| replica.last), id(9));
    }

    #[test]
    fn index_with_a_sequence_that_could_overflow_is_invalid() {
        let row = |sequence| indexed(&Indexed { segment: 1, nonce: 2, end: 4096, sequence, entry_bytes: 0 });
        assert!(read_indexed(&row(MAX_COUNTER)).is_some());
        assert!(read_indexed(&row(u64::MAX)).is_none());
    }

    #[test]
    fn invalid_row_of_a_frame_is_refused() {
        assert_eq!(read(0, Terms::One(Term::new(5))), None);
        assert_eq!(read(6, Terms::Runs([(2, Term::new(5)), (3, Term::new(6))].into())), None);
    }
}
