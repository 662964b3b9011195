//! Parts of the journal's format that faults need: positions of commits, and retired replicas.

use std::collections::BTreeSet;

use quipu_protocol::{LogId, ReplicaId};
use quipu_storage::MemoryDisk;
use quipu_storage::disk::ALIGNMENT;
use quipu_storage::journal::ReplicaKey;

/// First bytes of a commit, at a multiple of [`ALIGNMENT`].
const COMMIT_MAGIC: &[u8] = b"QCMT";
/// First bytes of a frame, at a multiple of 8.
const FRAME_MAGIC: &[u8] = b"QFRM";
/// Length of a frame's header, without its descriptors: one for each entry.
const FRAME_HEADER: u64 = 88;
/// Length of a descriptor.
const DESCRIPTOR: u64 = 16;
/// Length of a commit's header.
pub(crate) const COMMIT_HEADER: u64 = 64;
/// Length of the item that lists a frame behind the header of its commit.
const DIRECTORY_ITEM: usize = 24;
/// Kind of a frame that retires its replica.
const RETIRE: u8 = 7;

/// A segment that holds commits.
#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub(crate) path: String,
    /// Positions of the commits.
    pub(crate) commits: Vec<u64>,
    /// Upper bound for the end of the last commit. Only zeros follow.
    pub(crate) end: u64,
}

/// A bit of a frame's payload.
pub(crate) struct Place {
    pub(crate) segment: u64,
    pub(crate) path: String,
    pub(crate) byte: u64,
    pub(crate) bit: u8,
}

/// Chooses a bit of an entry's payload in a segment that is not the newest. `below` draws a number
/// below its argument.
pub(crate) fn sealed_payload(disk: &MemoryDisk, mut below: impl FnMut(u64) -> u64) -> Option<Place> {
    let mut segments = written(disk);
    segments.pop()?;
    let segment = segments.get(usize::try_from(below(segments.len() as u64)).ok()?)?;
    let bytes = disk.content(&segment.path)?;
    let number = |at: usize, length: usize| {
        let field = bytes.get(at..at + length)?;
        Some(field.iter().rev().fold(0_u64, |number, byte| number << 8 | u64::from(*byte)))
    };
    let payloads = (0..bytes.len()).step_by(8).filter_map(|at| {
        // A frame's kind is one that holds entries, and it has a payload.
        let is_frame = bytes.get(at..at + 4)? == FRAME_MAGIC && [1, 8].contains(&number(at + 16, 1)?);
        let (count, length) = (number(at + 20, 4)?, number(at + 64, 8)?);
        let start = at as u64 + FRAME_HEADER + count * DESCRIPTOR;
        (is_frame && length > 0 && start + length <= segment.end).then_some((start, length))
    });
    let payloads: Vec<(u64, u64)> = payloads.collect();
    let (start, length) = *payloads.get(usize::try_from(below(payloads.len() as u64)).ok()?)?;
    let byte = start + below(length);
    let number = segment.path.rsplit('/').next()?.strip_suffix(".segment")?.parse().ok()?;
    Some(Place { segment: number, path: segment.path.clone(), byte, bit: u8::try_from(below(8)).ok()? })
}

/// Replicas that the journal has retired.
pub(crate) fn retired(disk: &MemoryDisk) -> BTreeSet<ReplicaKey> {
    let mut retired = BTreeSet::new();
    for segment in written(disk) {
        let Some(bytes) = disk.content(&segment.path) else { continue };
        let from = |at: u64| bytes.get(usize::try_from(at).ok()?..);
        for commit in segment.commits {
            let (Some(header), Some(directory)) = (from(commit), from(commit + COMMIT_HEADER)) else { continue };
            let frames = u32::from_le_bytes(header[56..60].try_into().expect("four bytes are four bytes"));
            for item in directory.chunks_exact(DIRECTORY_ITEM).take(frames as usize).filter(|item| item[20] == RETIRE) {
                let number = |at: usize| u64::from_le_bytes(item[at..at + 8].try_into().expect("eight bytes"));
                retired.insert(ReplicaKey { group: LogId::new(number(0)), replica: ReplicaId::new(number(8)) });
            }
        }
    }
    retired
}

/// The segments that hold commits, the newest last.
pub(crate) fn written(disk: &MemoryDisk) -> Vec<Segment> {
    let paths = disk.list_files().into_iter().filter(|path| path.ends_with(".segment"));
    let segments = paths.filter_map(|path| {
        let bytes = disk.content(&path)?;
        let sectors = bytes.chunks(ALIGNMENT).enumerate().filter(|(_, sector)| sector.starts_with(COMMIT_MAGIC));
        let commits: Vec<u64> = sectors.map(|(at, _)| (at * ALIGNMENT) as u64).collect();
        let end = bytes.iter().rposition(|byte| *byte != 0)? as u64 + 1;
        Some(Segment { path, commits, end }).filter(|segment| !segment.commits.is_empty())
    });
    segments.collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quipu_protocol::{ClusterId, Incarnation, NodeId, Term};
    use quipu_storage::MemoryKv;
    use quipu_storage::journal::{Journal, JournalConfig, MIN_SEGMENT_BYTES, Owner, Vote};

    use super::*;
    use crate::environment::random::SeededRandom;

    #[test]
    fn retired_replicas_are_found_in_journal_files() {
        let disk = Arc::new(MemoryDisk::new(1));
        let owner = Owner { cluster: ClusterId::new(1), node: NodeId::new(1), incarnation: Incarnation::new(1) };
        let config = JournalConfig { segment_bytes: MIN_SEGMENT_BYTES, ..JournalConfig::default() };
        let (kv, random) = (Arc::new(MemoryKv::new()), Arc::new(SeededRandom::new(1, 1)));
        let (journal, _) = Journal::open(Arc::clone(&disk) as _, kv, random, config, owner).expect("a new journal");
        let key = |replica| ReplicaKey { group: LogId::new(5), replica: ReplicaId::new(replica) };
        for replica in 1..=3 {
            journal.save_vote(key(replica), Vote { term: Term::new(1), ..Vote::default() }, Box::new(|_| {}));
        }
        assert_eq!(retired(&disk), BTreeSet::new());
        journal.retire(key(2), Box::new(|retired| retired.expect("it is there")));
        assert_eq!(retired(&disk), BTreeSet::from([key(2)]));
    }
}
