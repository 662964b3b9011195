//! Segment files: preparation, checks, and open handles.
//!
//! A segment gets its full length and its header, and is synced, before the manifest lists
//! it. Its space is reserved with `fallocate`, or by writing zeros if the file system lacks
//! that. It is never sparse: a full disk would stop the journal in the middle of a commit.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;

use super::config::Owner;
use super::error::OpenError;
use super::format::{
    CommitHeader, FIRST_COMMIT, SECTOR, SECTOR_BYTES, SegmentHeader, SegmentHeaderError, UNREADABLE, VERSION,
};
use super::manifest::{DIRECTORY, Segment};
use crate::disk::{ALIGNMENT, Access, AlignedBuffer, Disk, FileId, is_unreadable};

/// Size of one write when a segment is filled with zeros, in bytes.
const PREPARE_BYTES: usize = 1024 * 1024;

/// Content of a new segment. Kept in memory: allocating and clearing it for each segment
/// takes as long as writing a part of the segment.
static ZEROS: LazyLock<AlignedBuffer> = LazyLock::new(|| AlignedBuffer::zeroed(PREPARE_BYTES));

/// Upper bound for the end of a segment's first commit header, in bytes: with the maximum
/// number of smallest frames in one commit.
const FIRST_COMMIT_BYTES: usize = 1024 * 1024;

/// Number of sealed segments that are kept open for reading.
const OPEN_FILES: usize = 64;

/// Path of segment `id`.
pub(super) fn path(id: u64) -> String {
    format!("{DIRECTORY}/{id:08}.segment")
}

/// The number in a segment file's name.
pub(super) fn id_of(name: &str) -> Option<u64> {
    name.strip_suffix(".segment")?.parse().ok()
}

/// Method by which a new segment got its space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Preparation {
    /// Its blocks are reserved, but were never written.
    Allocated,
    /// It was filled with zeros.
    Zeroed,
}

/// Creates a segment file and makes it durable, name included. On an error the file is
/// removed. Adds each completed write to `writes`.
pub(super) fn prepare(
    disk: &dyn Disk,
    segment: &Segment,
    owner: &Owner,
    writes: &AtomicU64,
) -> io::Result<Preparation> {
    let path = path(segment.id);
    let file = disk.create(&path, Access::Direct)?;
    let written = initialize(disk, file, segment, owner, writes);
    disk.close(file);
    let prepared = written.and_then(|preparation| disk.sync_directory(DIRECTORY).map(|()| preparation));
    if prepared.is_err() {
        // No manifest lists it. If this fails, the next start removes it.
        let _ = disk.remove(&path);
    }
    prepared
}

fn initialize(
    disk: &dyn Disk,
    file: FileId,
    segment: &Segment,
    owner: &Owner,
    writes: &AtomicU64,
) -> io::Result<Preparation> {
    let preparation = match disk.allocate(file, segment.bytes) {
        Ok(()) => Preparation::Allocated,
        Err(error) if error.kind() == io::ErrorKind::Unsupported => {
            fill(disk, file, segment, writes)?;
            Preparation::Zeroed
        }
        Err(error) => return Err(error),
    };
    write_header(disk, file, segment, owner)?;
    writes.fetch_add(1, Ordering::Relaxed);
    Ok(preparation)
}

fn fill(disk: &dyn Disk, file: FileId, segment: &Segment, writes: &AtomicU64) -> io::Result<()> {
    let chunk = PREPARE_BYTES as u64;
    let mut byte = 0;
    while segment.bytes - byte >= chunk {
        disk.write_at(file, byte, &ZEROS)?;
        writes.fetch_add(1, Ordering::Relaxed);
        byte += chunk;
    }
    let rest = usize::try_from(segment.bytes - byte).expect("less than a mebibyte");
    if rest > 0 {
        disk.write_at(file, byte, &AlignedBuffer::zeroed(rest))?;
    }
    Ok(())
}

/// Writes a segment's header sector and makes the file durable.
pub(super) fn write_header(disk: &dyn Disk, file: FileId, segment: &Segment, owner: &Owner) -> io::Result<()> {
    let header = SegmentHeader {
        owner: *owner,
        segment: segment.id,
        epoch: segment.epoch,
        nonce: segment.nonce,
        bytes: segment.bytes,
    };
    disk.write_at(file, 0, &AlignedBuffer::padded(&header.encode()))?;
    disk.sync(file)
}

/// Reuses the file of segment `old` as `segment`, which has the same length and a new
/// nonce: the old content becomes invalid. No read may use `old`, and no manifest may
/// list it. Durable on return, name included.
pub(super) fn reuse(disk: &dyn Disk, old: u64, segment: &Segment, owner: &Owner) -> io::Result<()> {
    let file = disk.open(&path(old), Access::Direct)?;
    let written = write_header(disk, file, segment, owner);
    disk.close(file);
    // The header is written before the rename. Otherwise the file would seem to be a used
    // segment that no manifest lists.
    written?;
    disk.rename(&path(old), &path(segment.id))?;
    disk.sync_directory(DIRECTORY)
}

/// Returns whether the file of segment `id`, which no manifest lists, was written to
/// nevertheless. A half prepared file was not, whatever it contains.
pub(super) fn holds_commits(disk: &dyn Disk, id: u64) -> Result<bool, OpenError> {
    let path = path(id);
    let failed = |source| OpenError::disk("read", &path, source);
    let file = disk.open(&path, Access::Direct).map_err(failed)?;
    let mut start = AlignedBuffer::zeroed(FIRST_COMMIT_BYTES);
    let read = disk.read_at(file, 0, &mut start);
    disk.close(file);
    start.resize(read.map_err(failed)?);
    let header = match SegmentHeader::decode(&start) {
        Err(SegmentHeaderError::Damaged) => return Ok(false),
        Err(SegmentHeaderError::Newer { found }) => {
            return Err(OpenError::NewerVersion { path, found, known: VERSION });
        }
        Ok(header) => header,
    };
    let first = start.get(ALIGNMENT..);
    let available = header.bytes.saturating_sub(FIRST_COMMIT);
    Ok(first.and_then(|first| CommitHeader::decode(header.nonce, FIRST_COMMIT, first, available)).is_some())
}

/// An open segment file, closed when the last reference is dropped.
pub(super) struct SegmentFile {
    disk: Arc<dyn Disk>,
    file: FileId,
    /// Its segment.
    pub(super) segment: Segment,
}

impl SegmentFile {
    /// Opens a listed segment without checking it.
    pub(super) fn open(disk: &Arc<dyn Disk>, segment: Segment) -> io::Result<Self> {
        let file = disk.open(&path(segment.id), Access::Direct)?;
        Ok(Self { disk: disk.clone(), file, segment })
    }

    /// Its handle, for submitted operations.
    pub(super) fn id(&self) -> FileId {
        self.file
    }

    /// Makes all writes to it durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.disk.sync(self.file)
    }

    /// Reads the sectors that hold `start..end` into `buffer`. Returns the buffer's
    /// offset in the segment.
    pub(super) fn read_sectors(&self, start: u64, end: u64, buffer: &mut AlignedBuffer) -> io::Result<u64> {
        let aligned = start / SECTOR * SECTOR;
        let length = end.next_multiple_of(SECTOR) - start / SECTOR * SECTOR;
        buffer.resize(usize::try_from(length).map_err(|_| io::ErrorKind::FileTooLarge)?);
        let read = self.disk.read_at(self.file, aligned, buffer)?;
        if (read as u64) < end - aligned {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                format!("{} ends at byte {}", path(self.segment.id), aligned + read as u64),
            ));
        }
        Ok(aligned)
    }

    /// Reads like [`read_sectors`](Self::read_sectors), for callers that verify
    /// checksums. A sector that the disk fails to read twice is filled with
    /// [`UNREADABLE`], and so is everything after it.
    pub(super) fn read_checked(&self, start: u64, end: u64, buffer: &mut AlignedBuffer) -> io::Result<u64> {
        match self.read_sectors(start, end, buffer) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof || is_unreadable(&error) => {}
            read => return read,
        }
        let aligned = start / SECTOR * SECTOR;
        buffer.fill(UNREADABLE);
        let mut sector = AlignedBuffer::new();
        for (number, place) in buffer.chunks_mut(SECTOR_BYTES).enumerate() {
            let byte = aligned + number as u64 * SECTOR;
            match self.read_sectors(byte, byte + SECTOR, &mut sector) {
                Ok(_) => place.copy_from_slice(&sector),
                Err(error) => {
                    tracing::warn!(%error, path = path(self.segment.id), byte, "a sector cannot be read");
                    break;
                }
            }
        }
        Ok(aligned)
    }

    /// Checks that this is the file that the manifest lists. A damaged header is no
    /// error, since the manifest contains the same data: returns false then.
    pub(super) fn check(&self, owner: &Owner) -> Result<bool, OpenError> {
        let path = path(self.segment.id);
        let failed = |source| OpenError::disk("read", &path, source);
        let found = self.disk.length(self.file).map_err(failed)?;
        if found != self.segment.bytes {
            return Err(OpenError::SegmentLength { path, found, wanted: self.segment.bytes });
        }
        let mut sector = AlignedBuffer::new();
        self.read_checked(0, SECTOR, &mut sector).map_err(failed)?;
        let header = match SegmentHeader::decode(&sector) {
            Err(SegmentHeaderError::Damaged) => return Ok(false),
            Err(SegmentHeaderError::Newer { found }) => {
                return Err(OpenError::NewerVersion { path, found, known: VERSION });
            }
            Ok(header) => header,
        };
        if !owner.accepts(&header.owner) {
            return Err(OpenError::Foreign { path, found: header.owner, wanted: *owner });
        }
        if (header.segment, header.bytes) != (self.segment.id, self.segment.bytes) {
            return Err(OpenError::WrongSegment { path, reason: "its number or length differs" });
        }
        if (header.epoch, header.nonce) != (self.segment.epoch, self.segment.nonce) {
            return Err(OpenError::WrongSegment { path, reason: "it is from another use of the file" });
        }
        Ok(true)
    }
}

impl Drop for SegmentFile {
    fn drop(&mut self) {
        self.disk.close(self.file);
    }
}

/// Segment files for reads, opened on demand. Beyond [`OPEN_FILES`] the least recently
/// used is closed.
pub(super) struct SegmentFiles {
    disk: Arc<dyn Disk>,
    open: Mutex<Opened>,
}

#[derive(Default)]
struct Opened {
    /// Each open file with the value of `uses` at its last use, by segment.
    files: BTreeMap<u64, (u64, Arc<SegmentFile>)>,
    /// Number of lookups so far.
    uses: u64,
}

impl SegmentFiles {
    pub(super) fn new(disk: Arc<dyn Disk>) -> Self {
        Self { disk, open: Mutex::default() }
    }

    /// Drops the handle of segment `id`. Running reads keep the file open.
    pub(super) fn remove(&self, id: u64) {
        self.open.lock().files.remove(&id);
    }

    /// The file of `segment`.
    pub(super) fn get(&self, segment: Segment) -> io::Result<Arc<SegmentFile>> {
        let mut opened = self.open.lock();
        opened.uses += 1;
        let now = opened.uses;
        if let Some((used, file)) = opened.files.get_mut(&segment.id) {
            *used = now;
            return Ok(file.clone());
        }
        let file = Arc::new(SegmentFile::open(&self.disk, segment)?);
        if opened.files.len() >= OPEN_FILES {
            let oldest = opened.files.iter().min_by_key(|(_, (used, _))| *used).map(|(id, _)| *id);
            if let Some(id) = oldest {
                opened.files.remove(&id);
            }
        }
        opened.files.insert(segment.id, (now, file.clone()));
        Ok(file)
    }
}
