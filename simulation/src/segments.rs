//! Parts of the journal's format that faults need: positions of commits, and retired replicas.

use std::collections::BTreeSet;

use quipu_storage::MemoryDisk;
use quipu_storage::disk::ALIGNMENT;
use quipu_storage::journal::ReplicaKey;
use twox_hash::XxHash3_64;

use crate::commits::{self, Change, Commit, Frame, number};

pub(crate) const MANIFEST: &str = "journal/MANIFEST";

/// A segment that holds commits.
#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub(crate) path: String,
    /// Positions of the commits, without those of an earlier use of the file.
    pub(crate) commits: Vec<u64>,
    /// End of the last commit.
    pub(crate) end: u64,
}

/// A bit of a frame's payload.
pub(crate) struct Place {
    pub(crate) key: ReplicaKey,
    pub(crate) segment: u64,
    pub(crate) path: String,
    /// Position of the frame.
    pub(crate) frame: u64,
    pub(crate) byte: u64,
    pub(crate) bit: u8,
}

impl Place {
    /// Returns true if `damage` is in the frame of this bit.
    pub(crate) fn explains(&self, damage: quipu_storage::journal::Damage) -> bool {
        damage.segment == self.segment && (self.frame..=self.byte).contains(&damage.byte)
    }
}

impl Segment {
    /// Its frames, each with the position of its commit.
    pub(crate) fn frames(&self, disk: &MemoryDisk) -> Vec<(u64, Frame)> {
        let decode =
            |at: u64| disk.with_content(&self.path, |bytes| Commit::decode(bytes.get(usize::try_from(at).ok()?..)?))?;
        let commits = self.commits.iter().filter_map(|at| Some((*at, decode(*at)?)));
        commits.flat_map(|(at, commit)| commit.frames.into_iter().map(move |frame| (at, frame))).collect()
    }
}

/// Chooses a bit of an entry's payload in a segment that is not the newest. `below` draws a number
/// below its argument.
pub(crate) fn sealed_payload(disk: &MemoryDisk, mut below: impl FnMut(u64) -> u64) -> Option<Place> {
    let mut segments = written(disk);
    segments.pop()?;
    let segment = segments.get(usize::try_from(below(segments.len() as u64)).ok()?)?;
    let mut frames = segment.frames(disk);
    frames.retain(|(_, frame)| !frame.payload.is_empty());
    let (commit, Frame { key, start, payload, .. }) = frames.get(usize::try_from(below(frames.len() as u64)).ok()?)?;
    Some(Place {
        key: *key,
        segment: id_of(&segment.path)?,
        path: segment.path.clone(),
        frame: commit + *start as u64,
        byte: commit + payload.start as u64 + below(payload.len() as u64),
        bit: u8::try_from(below(8)).ok()?,
    })
}

fn id_of(path: &str) -> Option<u64> {
    path.rsplit('/').next()?.strip_suffix(".segment")?.parse().ok()
}

/// True if the manifest has the segment at `path`.
pub(crate) fn is_listed(disk: &MemoryDisk, path: &str) -> bool {
    let id = id_of(path);
    // A header of 56 bytes, and 56 for each segment.
    disk.with_content(MANIFEST, |bytes| (56..bytes.len()).step_by(56).any(|at| number(bytes, at, 8) == id))
        == Some(true)
}

/// Replicas that the journal has retired.
pub(crate) fn retired(disk: &MemoryDisk) -> BTreeSet<ReplicaKey> {
    let frames = written(disk).into_iter().flat_map(|segment| segment.frames(disk));
    frames.filter(|(_, frame)| matches!(frame.change, Change::Retire)).map(|(_, frame)| frame.key).collect()
}

/// The listed segments that hold commits, the newest last. Other files are reclaimed, or are sorted segments that are
/// not in use yet.
pub(crate) fn written(disk: &MemoryDisk) -> Vec<Segment> {
    let examine = |path: &String, bytes: &[u8]| {
        let nonce = number(bytes, 56, 8)?;
        let is_commit = |at: &usize| {
            let checksum = |header: &[u8]| XxHash3_64::oneshot_with_seed(nonce.wrapping_add(*at as u64), &header[16..]);
            commits::header(&bytes[*at..]).is_some_and(|header| number(header, 8, 8) == Some(checksum(header)))
        };
        let commits: Vec<usize> = (0..bytes.len()).step_by(ALIGNMENT).filter(is_commit).collect();
        let end = *commits.last()? as u64 + number(bytes, commits.last()? + 48, 8)?;
        Some(Segment { path: path.clone(), commits: commits.into_iter().map(|at| at as u64).collect(), end })
    };
    let paths = disk.list_files().into_iter().filter(|path| path.ends_with(".segment") && is_listed(disk, path));
    paths.filter_map(|path| disk.with_content(&path, |bytes| examine(&path, bytes))?).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quipu_protocol::{ClusterId, Incarnation, LogId, NodeId, ReplicaId, Term};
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
