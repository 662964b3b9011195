//! Opens a journal: recovers what the disk holds, and prepares the segment to continue in.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;
use quipu_protocol::environment::Random;

use super::format::{FIRST_COMMIT, Position};
use super::gc::relocate::GcState;
use super::index::LiveBytes;
use super::manifest::{DIRECTORY, Manifest, PATH, Segment};
use super::read::buffers::SpanBuffers;
use super::read::queue::ReadQueue;
use super::read::sweep::Sweeps;
use super::replay::index_store::IndexStore;
use super::replay::{self, Replayed};
use super::segment::{self, SegmentFile, SegmentFiles};
use super::sort::Sorter;
use super::write::committer::{Committer, Event, Resume};
use super::write::state::JournalState;
use super::{Background, Hooks, Journal, JournalConfig, OpenError, Owner, ReplayReport, Shared};
use crate::disk::Disk;
use crate::kv::Kv;

impl Journal {
    /// Opens the journal on `disk`, or creates one. Segments that `kv` does not cover yet
    /// are scanned.
    ///
    /// # Errors
    /// See [`OpenError`]. Damage of single replicas is no error: see
    /// [`damage`](Self::damage).
    pub fn open(
        disk: Arc<dyn Disk>,
        kv: Arc<dyn Kv>,
        random: Arc<dyn Random>,
        config: JournalConfig,
        owner: Owner,
    ) -> Result<(Self, ReplayReport), OpenError> {
        Self::reopen(disk, kv, random, config, owner, 0)
    }

    /// Opens a journal that is known to have held commit `remembered` (see
    /// [`ReplayReport::last_commit`]); 0 if unknown.
    ///
    /// # Errors
    /// [`OpenError::Older`] if the journal ends before that commit. Nothing is written to
    /// it then: the next commit would reuse the number, and the next start would not
    /// detect the loss.
    pub fn reopen(
        disk: Arc<dyn Disk>,
        kv: Arc<dyn Kv>,
        random: Arc<dyn Random>,
        config: JournalConfig,
        owner: Owner,
        remembered: u64,
    ) -> Result<(Self, ReplayReport), OpenError> {
        config.check()?;
        Self::open_with_any_config(disk, kv, random, config, owner, remembered)
    }

    /// [`reopen`](Self::reopen) without a check of `config`, for tests and simulations with tiny segments.
    #[doc(hidden)]
    pub fn open_with_any_config(
        disk: Arc<dyn Disk>,
        kv: Arc<dyn Kv>,
        random: Arc<dyn Random>,
        config: JournalConfig,
        owner: Owner,
        remembered: u64,
    ) -> Result<(Self, ReplayReport), OpenError> {
        let (mut manifest, unused) = manifest_of(disk.as_ref(), &owner)?;
        // The last process may have been killed between its rename of the manifest and the sync. The replay adds the
        // listed segments to the index, so no power cut may bring an older manifest back from here on.
        disk.sync_directory(DIRECTORY).map_err(|source| OpenError::disk("sync", DIRECTORY, source))?;
        let listed = manifest.clone();
        let recovered = replay::run(&disk, kv.as_ref(), &owner, &mut manifest)?;
        let found = recovered.report.last_commit;
        if found < remembered {
            return Err(OpenError::Older { found, remembered });
        }
        // The journal can be opened: only from here on may its files change.
        for path in unused.into_iter().map(segment::path) {
            disk.remove(&path).map_err(|source| OpenError::disk("remove", &path, source))?;
        }
        let open = recovered.resume.map(|resume| resume.place.segment);
        let mut dropped = drop_unfit_spares(&mut manifest, open, config.segment_bytes);
        let needless = end_switches(&mut manifest, &recovered.live_bytes);
        if !needless.is_empty() {
            // Replay may just have written the rows of the sorted segment. Their loss would cost a scan of all segments.
            let _ = kv.flush();
        }
        dropped.extend(needless);
        let resume = match recovered.resume {
            Some(resume) => resume,
            None => begin_segment(disk.as_ref(), random.as_ref(), &config, &mut manifest, &recovered)?,
        };
        if manifest != listed {
            manifest.write(disk.as_ref()).map_err(|source| OpenError::disk("write", PATH, source))?;
        }
        for id in dropped {
            // The manifest no longer lists the file. If it cannot be removed now, the next start removes it.
            let _ = disk.remove(&segment::path(id));
        }
        let mut state = JournalState::new(
            Committer::new(resume),
            recovered.replicas,
            recovered.touched,
            recovered.entry_bytes,
            &config,
        );
        state.segments = manifest.segments.iter().map(|segment| (segment.id, *segment)).collect();
        for segment in manifest.segments.iter().filter(|segment| segment.id >= resume.place.segment) {
            let file = SegmentFile::open(&disk, *segment);
            let file = file.map_err(|source| OpenError::disk("open", &segment::path(segment.id), source))?;
            state.writable.insert(segment.id, Arc::new(file));
            if segment.id > resume.place.segment {
                state.step(Event::SpareReady { segment: segment.id, bytes: segment.bytes });
            }
        }
        // Callers rely on the recovered data from here on, so it needs a mark.
        state.step(Event::MarkWanted);
        let gc = GcState::new(recovered.live_bytes);
        let store = Arc::new(IndexStore::new(kv));
        let shared = Arc::new(Shared {
            state: Mutex::new(state),
            files: SegmentFiles::new(disk.clone()),
            disk,
            kv: Arc::clone(&store) as Arc<dyn Kv>,
            store,
            random,
            config,
            owner,
            hooks: Hooks::default(),
            reads: ReadQueue::default(),
            span_buffers: SpanBuffers::default(),
            sweeps: Sweeps::new(config.frame_cache_bytes),
            last_commit: Arc::new(AtomicU64::new(found)),
            prepare_writes: AtomicU64::new(0),
            background: Mutex::new(Background { manifest, index_behind: false, gc, sorter: Sorter::default() }),
        });
        shared.drive();
        Ok((Self { shared }, recovered.report))
    }
}

/// Returns the manifest on the disk, or that of a new journal, and the numbers of the segment files that it does
/// not list. Those files were never used or were reclaimed, and the caller must remove them. Fails if one of them
/// is in use: the manifest is outdated then.
fn manifest_of(disk: &dyn Disk, owner: &Owner) -> Result<(Manifest, Vec<u64>), OpenError> {
    let failed = |operation, source| OpenError::disk(operation, DIRECTORY, source);
    disk.create_directory(DIRECTORY).map_err(|source| failed("create", source))?;
    let names = disk.list(DIRECTORY).map_err(|source| failed("list", source))?;
    let mut files = names.iter().filter_map(|name| segment::id_of(name));
    let Some(mut manifest) = Manifest::read(disk)? else {
        if files.next().is_some() {
            return Err(OpenError::ManifestMissing { path: PATH.into() });
        }
        let manifest = Manifest::new(*owner);
        manifest.write(disk).map_err(|source| OpenError::disk("write", PATH, source))?;
        return Ok((manifest, Vec::new()));
    };
    if !owner.accepts(&manifest.owner) {
        return Err(OpenError::Foreign { path: PATH.into(), found: manifest.owner, wanted: *owner });
    }
    if owner.is_complete() {
        manifest.owner = *owner;
    }
    // Segments are reclaimed in order, and leave the manifest before their file changes. So an unlisted file below
    // the first listed one was reclaimed, whatever it contains. So was one that a sorted segment has replaced.
    let first = manifest.segments.first().map_or(0, |segment| segment.id);
    let unused: Vec<u64> = files.filter(|id| manifest.segments.iter().all(|segment| segment.id != *id)).collect();
    for &id in &unused {
        let is_reclaimed = id < first || manifest.is_replaced(id);
        // A sorted segment has nothing that its listed source lacks.
        let is_copy = id.is_multiple_of(2) && manifest.find(id.saturating_sub(1)).is_some();
        if !is_reclaimed && !is_copy && segment::holds_commits(disk, id)? {
            return Err(OpenError::ManifestOlder { path: segment::path(id) });
        }
        manifest.next_segment = manifest.next_segment.max(id.saturating_add(1));
    }
    Ok((manifest, unused))
}

/// Removes the spare segments after the `open` one from the manifest if their length is not `wanted`. Returns their
/// numbers.
fn drop_unfit_spares(manifest: &mut Manifest, open: Option<u64>, wanted: u64) -> Vec<u64> {
    let Some(open) = open else { return Vec::new() };
    let unfit = |segment: &Segment| segment.id > open && segment.bytes != wanted;
    let dropped = manifest.segments.iter().filter(|segment| unfit(segment)).map(|segment| segment.id).collect();
    manifest.segments.retain(|segment| !unfit(segment));
    dropped
}

/// Ends each switch to a sorted segment that the last process has left open. If the index does not name the sorted
/// segment, that is removed from the manifest. Otherwise a source that it replaces is. Returns the removed numbers.
fn end_switches(manifest: &mut Manifest, live_bytes: &LiveBytes) -> Vec<u64> {
    let mut dropped = Vec::new();
    for sorted in manifest.segments.iter().filter(|segment| segment.sorting.is_some()) {
        let Some(source) = manifest.find(sorted.id - 1) else { continue };
        if !live_bytes.has(sorted.id) {
            dropped.push(sorted.id);
        } else if sorted.replaces_source() {
            dropped.push(source.id);
        }
    }
    manifest.segments.retain(|segment| !dropped.contains(&segment.id));
    dropped
}

/// Prepares the segment that the journal continues in, on this thread.
fn begin_segment(
    disk: &dyn Disk,
    random: &dyn Random,
    config: &JournalConfig,
    manifest: &mut Manifest,
    recovered: &Replayed,
) -> Result<Resume, OpenError> {
    let id = manifest.take_number();
    let segment = Segment::empty(id, 1, random.next(), config.segment_bytes);
    let prepared = segment::prepare(disk, &segment, &manifest.owner, &AtomicU64::new(0));
    prepared.map_err(|source| OpenError::disk("prepare", &segment::path(id), source))?;
    manifest.segments.push(segment);
    let place = Position { segment: id, byte: FIRST_COMMIT };
    let Segment { bytes, .. } = segment;
    Ok(Resume { place, bytes, sequence: recovered.sequence, mark: recovered.mark, unmarked: false })
}
