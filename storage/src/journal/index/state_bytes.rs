//! Bytes of current hard state and snapshots in each segment.
//!
//! Updated with each frame, so that sealing a segment does not visit every replica.

use std::collections::BTreeMap;

use super::{FileReplica, HardStateSegments, SnapshotRef};
use crate::journal::format::{DIRECTORY_ITEM, FRAME_HEADER};

/// Size of a hard state frame with its item in the commit's directory, in bytes.
const HARD_STATE_FRAME_BYTES: u64 = (FRAME_HEADER + DIRECTORY_ITEM) as u64;

/// Bytes of hard state and snapshots, by segment. A segment without such bytes has no item.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::journal) struct StateBytes(BTreeMap<u64, u64>);

/// Locations of one replica's hard state and snapshot.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Locations(HardStateSegments, Option<SnapshotRef>);

impl StateBytes {
    /// Bytes in segment `id`.
    pub(in crate::journal) fn in_segment(&self, id: u64) -> u64 {
        self.0.get(&id).copied().unwrap_or(0)
    }

    /// The oldest segment that has any hard state or snapshot.
    pub(in crate::journal) fn first_segment(&self) -> Option<u64> {
        self.0.keys().next().copied()
    }

    /// Records that all state of the segment `from` is now in the segment `to`, which had none.
    pub(in crate::journal) fn rename(&mut self, from: u64, to: u64) {
        if let Some(bytes) = self.0.remove(&from) {
            self.0.insert(to, bytes);
        }
    }

    /// Runs `change` on a replica that is counted here, and counts its effect.
    pub(in crate::journal) fn track<T>(
        &mut self,
        replica: &mut FileReplica,
        change: impl FnOnce(&mut FileReplica) -> T,
    ) -> T {
        let before = Locations::of(replica);
        let result = change(replica);
        let after = Locations::of(replica);
        if after != before {
            self.add(after);
            self.subtract(before);
        }
        result
    }

    fn add(&mut self, locations: Locations) {
        for (segment, bytes) in locations.bytes() {
            *self.0.entry(segment).or_default() += bytes;
        }
    }

    fn subtract(&mut self, locations: Locations) {
        for (segment, bytes) in locations.bytes() {
            let counted = self.in_segment(segment);
            assert!(bytes <= counted, "segment {segment} loses {bytes} bytes of state, and has {counted}");
            match counted - bytes {
                0 => self.0.remove(&segment),
                left => self.0.insert(segment, left),
            };
        }
    }
}

impl<'a> FromIterator<&'a FileReplica> for StateBytes {
    fn from_iter<I: IntoIterator<Item = &'a FileReplica>>(replicas: I) -> Self {
        let mut all = Self::default();
        for replica in replicas {
            all.add(Locations::of(replica));
        }
        all
    }
}

impl Locations {
    fn of(replica: &FileReplica) -> Self {
        if replica.retired {
            Self(HardStateSegments::default(), None)
        } else {
            Self(replica.hard_state_segments, replica.snapshot)
        }
    }

    /// Segment and size of each part.
    fn bytes(self) -> impl Iterator<Item = (u64, u64)> {
        let small = self.0.used().map(|segment| (segment, HARD_STATE_FRAME_BYTES));
        small.chain(self.1.map(|snapshot| (snapshot.place.segment, u64::from(snapshot.length))))
    }
}

#[cfg(test)]
mod tests {
    use quipu_protocol::{Index, Term};

    use super::*;
    use crate::journal::entry::EntryId;
    use crate::journal::format::Position;
    use crate::journal::frame::Change;

    #[test]
    fn tracked_bytes_equal_a_count_over_all_replicas() {
        let at = EntryId { term: Term::new(1), index: Index::new(5) };
        let (mut replicas, mut tracked) = ([FileReplica::default(), FileReplica::default()], StateBytes::default());
        // Replica, segment and change of each frame; then the oldest segment with state.
        let frames = [
            (0, 1, Change::Committed(at), 1),
            (1, 1, Change::Snapshot(at), 1),
            (0, 2, Change::Committed(at), 1),
            (1, 3, Change::Snapshot(at), 2),
            (1, 3, Change::Purge(at), 2),
            (0, 4, Change::Retire, 3),
        ];
        for (replica, segment, change, oldest) in frames {
            let place = Position { segment, byte: 4096 };
            assert!(tracked.track(&mut replicas[replica], |file| file.apply(change, place, 700)));
            assert_eq!(tracked, replicas.iter().collect());
            assert_eq!(tracked.first_segment(), Some(oldest));
        }
        assert_eq!(tracked.in_segment(3), 700 + HARD_STATE_FRAME_BYTES);
    }
}
