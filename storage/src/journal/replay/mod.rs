//! Recovers the journal's state at start-up, and the position where it continues.
//!
//! ```text
//!   indexed segments │ full, not indexed │ open                     │ spare
//!   not scanned      │ scanned, indexed  │ scanned to its very end  │ in use?
//! ```
//!
//! **Torn or damaged.** One commit is in flight at a time, and it is written only after
//! all before it were synced. Bytes at `P` that are not a valid commit were synced if a
//! valid commit header follows anywhere later, or if the manifest records a later end of
//! the segment: then they are damaged. Otherwise they belong to the commit in flight,
//! which was never acknowledged and is dropped.
//!
//! **A dropped commit stays dropped.** Its header is in its first sector, and the next
//! commit starts at the same byte: the header is overwritten first. The rest of it lies
//! behind the end of the chain, where only valid commit headers count, and it has none.
//! Between two valid headers every sector was synced, so frames can be searched there
//! without their commit's header.
//!
//! **Sorted segments** are complete before they are listed, and their commits have numbers of their own. The manifest
//! says with which number the journal continues after each.
//!
//! **Owner of the damage.** A commit's directory names the replica of each frame. If the commit's header is
//! damaged, the headers of the frames name their replicas. A damaged replica is not started. If the owner of
//! damaged bytes is unknown, no replica is started.

mod finding;
pub(super) mod index_store;
mod rescue;
mod scan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::config::Owner;
use super::entry::ReplicaKey;
use super::error::{Damage, DamagedPart, OpenError};
use super::format::{CommitHeader, FIRST_COMMIT, Kind, Position, SECTOR};
use super::index::{self, FileReplica, Indexed, LiveBytes, SealedReplica};
use super::manifest::{Manifest, Segment};
use super::segment::{SegmentFile, path};
use super::write::committer::Resume;
use super::{ReplayReport, peers};
use crate::disk::Disk;
use crate::kv::Kv;
use finding::{Finding, examine};
use scan::Scanner;

/// Result of replay.
pub(super) struct Replayed {
    pub(super) replicas: BTreeMap<ReplicaKey, FileReplica>,
    /// Replicas with frames in the open segment.
    pub(super) touched: BTreeSet<ReplicaKey>,
    /// Bytes of the frames with entries in the open segment.
    pub(super) entry_bytes: u64,
    /// Position to continue at; `None` if a segment must be prepared first.
    pub(super) resume: Option<Resume>,
    /// Sequence of the next commit.
    pub(super) sequence: u64,
    /// End of the last commit.
    pub(super) mark: Position,
    pub(super) report: ReplayReport,
    pub(super) live_bytes: LiveBytes,
}

/// Recovers the journal that `manifest` lists, and records the ends of full segments in
/// `manifest`.
pub(super) fn run(
    disk: &Arc<dyn Disk>,
    kv: &dyn Kv,
    owner: &Owner,
    manifest: &mut Manifest,
) -> Result<Replayed, OpenError> {
    for segment in &manifest.segments {
        let file = open(disk, *segment)?;
        if !file.check(owner)? {
            tracing::warn!(path = path(segment.id), "a segment's header is damaged; the manifest has the same data");
        }
    }
    let mut replay = Replay::start(disk, kv, manifest)?;
    // A segment is indexed even if the manifest could not record its end.
    if let Some(indexed) = replay.indexed {
        manifest.seal(indexed.segment, indexed.end);
    }
    let segments = manifest.segments.clone();
    let last_full = segments.iter().rposition(|segment| segment.sealed.is_some());
    let first = replay.indexed.map_or(0, |indexed| segments.partition_point(|segment| segment.id <= indexed.segment));
    let mut resume = None;
    for (ordinal, segment) in segments.iter().enumerate().skip(first) {
        let next = segments.get(ordinal + 1);
        match replay.segment(*segment, next)? {
            Ended::Here { byte } if replay.unattributed.is_some() => {
                // Replicas that are created later must not count as damaged at the next
                // start. So this segment is indexed, and not scanned again.
                replay.index(segment, byte)?;
                manifest.seal(segment.id, byte);
            }
            Ended::Here { byte } if last_full < Some(ordinal) => {
                resume = Some(replay.resume(*segment, byte)?);
                break;
            }
            // The next segment may have stayed empty, because an entry needed a longer one.
            Ended::Here { byte: end } | Ended::InNext { end } => {
                replay.index(segment, end)?;
                manifest.seal(segment.id, end);
            }
        }
    }
    replay.finish(resume)
}

/// Result of [`reindex`].
pub(super) struct Reindexed {
    /// Segments that were scanned.
    pub(super) scanned: u64,
    pub(super) live_bytes: LiveBytes,
    /// Replicas with unrepairable damage.
    pub(super) damage: Vec<(ReplicaKey, Damage)>,
}

/// Adds the missing rows of the full segments in `manifest` to `kv`, up to the segment
/// `until`, while the journal is open. Calls `goes_on` before each segment, and ends
/// without a result if that returns false.
pub(super) fn reindex(
    disk: &Arc<dyn Disk>,
    kv: &dyn Kv,
    manifest: &Manifest,
    until: Option<u64>,
    goes_on: impl Fn() -> bool,
) -> Result<Option<Reindexed>, OpenError> {
    let mut replay = Replay::start(disk, kv, manifest)?;
    let indexed = replay.indexed.map_or(0, |indexed| indexed.segment);
    for (ordinal, segment) in manifest.segments.iter().enumerate() {
        if segment.id <= indexed || until.is_some_and(|until| until <= segment.id) {
            continue;
        }
        if !goes_on() {
            return Ok(None);
        }
        let next = manifest.segments.get(ordinal + 1);
        let (Ended::Here { byte: end } | Ended::InNext { end }) = replay.segment(*segment, next)?;
        replay.index(segment, end)?;
    }
    kv.flush()?;
    let lost = |replica: &FileReplica| replica.damage.filter(|damage| !damage.part.is_repairable());
    let damage = replay.replicas.iter().filter_map(|(key, replica)| Some((*key, lost(replica)?)));
    Ok(Some(Reindexed {
        scanned: replay.report.scanned_segments,
        damage: damage.collect(),
        live_bytes: replay.live_bytes,
    }))
}

fn open(disk: &Arc<dyn Disk>, segment: Segment) -> Result<SegmentFile, OpenError> {
    SegmentFile::open(disk, segment).map_err(|source| match source.kind() {
        std::io::ErrorKind::NotFound => OpenError::SegmentMissing { path: path(segment.id) },
        _ => OpenError::disk("open", &path(segment.id), source),
    })
}

/// Returns whether the index is older than the manifest: it has no rows of a sorted segment whose source is gone.
fn lacks_replacement(manifest: &Manifest, indexed: &Indexed, live_bytes: &LiveBytes) -> bool {
    let covered = manifest.segments.iter().take_while(|segment| segment.id <= indexed.segment);
    let mut without_rows = covered.filter(|segment| segment.sorting.is_some() && !live_bytes.has(segment.id));
    without_rows.any(|sorted| manifest.find(sorted.id - 1).is_none())
}

/// End of a segment's chain of commits.
enum Ended {
    /// Nothing was written after this byte.
    Here { byte: u64 },
    /// The journal continued in the next segment.
    InNext { end: u64 },
}

struct Replay<'a> {
    disk: &'a Arc<dyn Disk>,
    kv: &'a dyn Kv,
    indexed: Option<Indexed>,
    replicas: BTreeMap<ReplicaKey, FileReplica>,
    touched: BTreeSet<ReplicaKey>,
    /// Bytes of the frames of entries in the segment being scanned.
    entry_bytes: u64,
    /// Sequence of the last commit; `None` before the first.
    sequence: Option<u64>,
    /// End of the last commit.
    mark: Position,
    /// True if the last commit holds frames, or if a dropped commit lies where the next
    /// one goes.
    unmarked: bool,
    /// Damage whose replica is unknown.
    unattributed: Option<Damage>,
    report: ReplayReport,
    live_bytes: LiveBytes,
}

impl<'a> Replay<'a> {
    /// Starts from the state in the index, if that belongs to this journal.
    fn start(disk: &'a Arc<dyn Disk>, kv: &'a dyn Kv, manifest: &Manifest) -> Result<Self, OpenError> {
        let indexed = index::indexed(kv)?.filter(|indexed| {
            let same = |segment: &Segment| segment.id == indexed.segment && segment.nonce == indexed.nonce;
            // The manifest takes this end over, and would count as damaged with an impossible one.
            manifest.segments.iter().any(|segment| same(segment) && segment.can_end_at(indexed.end))
        });
        let live_bytes = if indexed.is_some() { LiveBytes::load(kv)? } else { LiveBytes::default() };
        let indexed = indexed.filter(|indexed| !lacks_replacement(manifest, indexed, &live_bytes));
        let replicas = if indexed.is_some() { index::replicas(kv)? } else { None };
        let indexed = indexed.filter(|_| replicas.is_some());
        let mut report = ReplayReport::default();
        if indexed.is_none() {
            index::clear(kv)?;
            report.index_rebuilt = manifest.segments.iter().any(|segment| segment.sealed.is_some());
            if report.index_rebuilt {
                quipu_protocol::point!("index-rebuilt");
            }
        }
        let replicas: BTreeMap<_, _> = replicas.unwrap_or_default().into_iter().collect();
        for (key, replica) in &replicas {
            if let Some(damage) = replica.damage {
                report.damage.push((Some(*key), damage));
            }
        }
        Ok(Self {
            disk,
            kv,
            replicas,
            touched: BTreeSet::new(),
            entry_bytes: 0,
            sequence: indexed.map(|indexed| indexed.sequence),
            mark: indexed
                .map_or(Position::default(), |indexed| Position { segment: indexed.segment, byte: indexed.end }),
            unmarked: false,
            unattributed: None,
            live_bytes: if indexed.is_some() { live_bytes } else { LiveBytes::default() },
            indexed,
            report,
        })
    }

    /// Replays one segment.
    fn segment(&mut self, segment: Segment, next: Option<&Segment>) -> Result<Ended, OpenError> {
        let Some(sorting) = segment.sorting else {
            // The commits of a sorted segment prove nothing about the segment before it, whose end the manifest has.
            return self.commits(segment, next.filter(|next| next.sorting.is_none()));
        };
        quipu_protocol::point!("sorted-segment-replayed");
        self.sequence = Some(0);
        let ended = self.commits(segment, None)?;
        self.sequence = Some(sorting.last_commit);
        self.unmarked = false;
        Ok(ended)
    }

    /// Replays the chain of commits in one segment.
    fn commits(&mut self, segment: Segment, next: Option<&Segment>) -> Result<Ended, OpenError> {
        let file = open(self.disk, segment)?;
        let mut scanner = Scanner::new(&file, segment);
        let mut byte = FIRST_COMMIT;
        let ended = loop {
            if segment.sealed == Some(byte) {
                break Ended::InNext { end: byte };
            }
            if let Some(header) = self.commit_at(&mut scanner, byte)? {
                if self.replay(&mut scanner, byte, &header, next)? {
                    byte += header.whole_length();
                    continue;
                }
                scanner.check_readable(byte, byte + header.whole_length())?;
                quipu_protocol::point!("torn-commit-dropped");
                self.report.torn_bytes += header.whole_length();
                // The dropped commit has a valid header. If the journal continued in the
                // next segment, a later start would take it for a synced commit. So a
                // mark is written over it first.
                self.unmarked = true;
                break Ended::Here { byte };
            }
            // Not a commit: the end, or damage with something after it.
            match self.resync(&mut scanner, byte, next)? {
                Resync::Commit { at, sequence } => {
                    self.rescue(&mut scanner, byte, at, Some(sequence))?;
                    byte = at;
                }
                Resync::End { end, sequence } => {
                    self.rescue(&mut scanner, byte, end, sequence)?;
                    break Ended::InNext { end };
                }
                Resync::Nothing => {
                    scanner.check_readable(byte, byte + SECTOR)?;
                    if !scanner.is_zero(byte, (byte + SECTOR).min(segment.bytes))? {
                        quipu_protocol::point!("torn-commit-dropped");
                        self.report.torn_bytes += SECTOR;
                    }
                    break Ended::Here { byte };
                }
            }
        };
        self.report.scanned_segments += 1;
        self.report.scanned_bytes += scanner.read_bytes();
        Ok(ended)
    }

    /// The commit header at `byte`, if it follows the last commit.
    fn commit_at(&self, scanner: &mut Scanner<'_>, byte: u64) -> Result<Option<CommitHeader>, OpenError> {
        let header = scanner.commit_header(byte)?;
        Ok(header.filter(|header| self.sequence.is_none_or(|last| header.sequence == last + 1)))
    }

    /// Applies the commit with `header` at `byte`. Returns false if it is incomplete and
    /// was never synced: then it is dropped.
    fn replay(
        &mut self,
        scanner: &mut Scanner<'_>,
        byte: u64,
        header: &CommitHeader,
        next: Option<&Segment>,
    ) -> Result<bool, OpenError> {
        let findings = examine(scanner, byte, header)?;
        let damaged = findings.iter().any(|finding| finding.damage.is_some());
        if damaged && !self.was_synced(scanner, byte, header, next)? {
            return Ok(false);
        }
        let segment = scanner.segment().id;
        for finding in findings {
            self.apply(segment, finding);
        }
        self.sequence = Some(header.sequence);
        self.unmarked = header.frames > 0;
        self.mark = Position { segment, byte: byte + header.whole_length() };
        Ok(true)
    }

    /// Returns whether something after the commit at `byte` proves that it was synced.
    fn was_synced(
        &self,
        scanner: &mut Scanner<'_>,
        byte: u64,
        header: &CommitHeader,
        next: Option<&Segment>,
    ) -> Result<bool, OpenError> {
        let end = byte + header.whole_length();
        let segment = scanner.segment();
        if segment.sealed.is_some_and(|sealed| sealed >= end) {
            return Ok(true);
        }
        if scanner.next_commit(end, header.sequence)?.is_some() {
            return Ok(true);
        }
        Ok(self.next_start(next, header.sequence)?.is_some())
    }

    /// Decides what the invalid bytes at `byte` are, by searching for the next commit in this segment and in
    /// `next`. They are damage if a later commit exists, and otherwise the end of the journal.
    fn resync(&self, scanner: &mut Scanner<'_>, byte: u64, next: Option<&Segment>) -> Result<Resync, OpenError> {
        let last = self.sequence.unwrap_or(0);
        if let Some((at, header)) = scanner.next_commit(byte, last)? {
            return Ok(Resync::Commit { at, sequence: header.sequence });
        }
        let segment = scanner.segment();
        let next_start = self.next_start(next, last)?;
        if let Some(end) = segment.sealed {
            return Ok(Resync::End { end: end.max(byte), sequence: next_start.map(|next_start| next_start.sequence) });
        }
        let Some(next_start) = next_start else { return Ok(Resync::Nothing) };
        // The next segment's first commit records the end of this one. Without it, all
        // bytes that are not zero are examined.
        let recorded = next_start.mark.filter(|mark| mark.segment == segment.id && mark.byte >= byte);
        let end = match recorded {
            Some(mark) => mark.byte.min(segment.bytes),
            // The only missing commit is the next segment's first one.
            None if next_start.sequence <= last + 1 => byte,
            None if scanner.is_zero(byte, segment.bytes)? => byte,
            None => segment.bytes,
        };
        Ok(Resync::End { end, sequence: Some(next_start.sequence) })
    }

    /// Reads the first commits of `next`, if the journal continued there.
    fn next_start(&self, next: Option<&Segment>, last: u64) -> Result<Option<NextStart>, OpenError> {
        let Some(next) = next else { return Ok(None) };
        let file = open(self.disk, *next)?;
        let mut scanner = Scanner::new(&file, *next);
        let first = scanner.commit_header(FIRST_COMMIT)?.filter(|header| header.sequence > last);
        if let Some(header) = first {
            return Ok(Some(NextStart { mark: Some(header.mark), sequence: header.sequence }));
        }
        if next.sealed.is_none() && scanner.is_zero_window(FIRST_COMMIT)? {
            return Ok(None);
        }
        let later = scanner.next_commit(FIRST_COMMIT, last)?;
        // The first commit is damaged, so at least that one is missing before this
        // header.
        Ok(later.map(|(_, header)| NextStart { mark: None, sequence: header.sequence - 1 }))
    }

    /// Applies the frames that are found in `from..to`, a synced region whose commit headers are damaged. `before`
    /// is the sequence of the first commit after the region, if it is known.
    fn rescue(&mut self, scanner: &mut Scanner<'_>, from: u64, to: u64, before: Option<u64>) -> Result<(), OpenError> {
        let last = self.sequence.unwrap_or(0);
        let rescued = rescue::frames(scanner, from, to, last, before.unwrap_or(u64::MAX))?;
        let before = before.unwrap_or(rescued.sequence.max(last) + 1);
        let segment = scanner.segment().id;
        for finding in rescued.findings {
            self.apply(segment, finding);
        }
        // If sequences are missing without any bytes between, whole commits are lost.
        let lacks_commits = from == to && self.sequence.is_some_and(|last| last + 1 < before);
        if let Some(byte) = rescued.unexplained.or(lacks_commits.then_some(from)) {
            let damage = Damage { segment, byte, index: None, part: DamagedPart::Unattributed };
            self.report.damage.push((None, damage));
            self.unattributed.get_or_insert(damage);
        } else if from < to {
            quipu_protocol::point!("damaged-header-survived");
            self.report.survived_headers += 1;
        }
        self.sequence = before.checked_sub(1);
        self.mark = Position { segment, byte: to };
        Ok(())
    }

    /// Applies one frame to its replica, and records any damage to it.
    fn apply(&mut self, segment: u64, finding: Finding) {
        self.touched.insert(finding.key);
        if [Kind::Entries.code(), Kind::Relocated.code()].contains(&finding.kind) {
            self.entry_bytes += u64::from(finding.length);
        }
        let replica = self.replicas.entry(finding.key).or_default();
        let place = Position { segment, byte: finding.byte };
        let mut damage = finding.damage.map(|part| (part, finding.index));
        if let Some(change) = finding.change
            && !replica.apply(change, place, finding.length)
            && replica.damage.is_none()
        {
            damage = Some((DamagedPart::Missing, finding.index));
        }
        // The loss of a peer's reported commit is harmless: the next report replaces it.
        let Some((part, index)) = damage.filter(|_| peers::is_replica(&finding.key)) else { return };
        let next = replica.last.map(|last| last.index.next());
        let index = index.or(if finding.kind == Kind::Entries.code() { next } else { None });
        let damage = Damage { segment, byte: finding.byte, index, part };
        quipu_protocol::point!("damage-found");
        replica.add_damage(damage);
        self.report.damage.push((Some(finding.key), damage));
    }

    /// If damage of an unknown owner was found, records it for every known replica, including those whose frames
    /// all come after it.
    fn damage_all_replicas(&mut self) {
        let Some(damage) = self.unattributed else { return };
        for (key, replica) in self.replicas.iter_mut().filter(|(key, _)| peers::is_replica(key)) {
            replica.add_damage(damage);
            self.touched.insert(*key);
        }
    }

    /// Moves a full segment's frames into the index.
    fn index(&mut self, segment: &Segment, end: u64) -> Result<(), OpenError> {
        self.damage_all_replicas();
        let touched = std::mem::take(&mut self.touched);
        let sealed: Vec<SealedReplica> =
            touched.into_iter().filter_map(|key| Some(self.replicas.get_mut(&key)?.seal(key, segment.id))).collect();
        let sequence = self.sequence.unwrap_or(0);
        let entry_bytes = std::mem::take(&mut self.entry_bytes);
        let indexed = Indexed { segment: segment.id, nonce: segment.nonce, end, sequence, entry_bytes };
        index::add_segment(self.kv, &mut self.live_bytes, &sealed, indexed)?;
        for replica in self.replicas.values_mut() {
            replica.drop_through(segment.id);
        }
        self.replicas.retain(|_, replica| !replica.retired);
        Ok(())
    }

    /// Syncs the recovered end of the journal before anything relies on it.
    fn resume(&mut self, segment: Segment, byte: u64) -> Result<Resume, OpenError> {
        let file = open(self.disk, segment)?;
        file.sync().map_err(|source| OpenError::disk("sync", &path(segment.id), source))?;
        Ok(Resume {
            place: Position { segment: segment.id, byte },
            bytes: segment.bytes,
            sequence: self.sequence.map_or(1, |last| last + 1),
            mark: self.mark,
            unmarked: self.unmarked,
        })
    }

    fn finish(mut self, resume: Option<Resume>) -> Result<Replayed, OpenError> {
        self.damage_all_replicas();
        if self.unattributed.is_some() {
            self.kv.flush()?;
        }
        self.replicas.values_mut().for_each(FileReplica::end_no_earlier_than_purged);
        self.report.last_commit = self.sequence.unwrap_or(0);
        Ok(Replayed {
            sequence: self.sequence.map_or(1, |last| last + 1),
            mark: self.mark,
            replicas: self.replicas,
            touched: self.touched,
            entry_bytes: self.entry_bytes,
            resume,
            report: self.report,
            live_bytes: self.live_bytes,
        })
    }
}

/// Result of the search for a commit after bytes that are not a valid one.
enum Resync {
    /// Another commit in the same segment.
    Commit { at: u64, sequence: u64 },
    /// No further commit in this segment, which ends there. The next one continues with
    /// `sequence`, if that is known.
    End { end: u64, sequence: Option<u64> },
    /// Nothing at all: these bytes were never synced.
    Nothing,
}

/// Information from the first commits of the next segment.
struct NextStart {
    /// End of this segment; `None` if the next segment's first commit is damaged.
    mark: Option<Position>,
    /// Sequence of the next segment's first commit.
    sequence: u64,
}
