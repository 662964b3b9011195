//! Writes the file of a sorted segment, and merges consecutive small frames on the way.
//!
//! The commits of the file are numbered from 1. Its header is written last, because it contains the file's length.

use std::io;
use std::sync::Arc;

use crate::disk::{Access, AlignedBuffer, Disk, FileId};
use crate::journal::config::Owner;
use crate::journal::entry::{Entry, ReplicaKey};
use crate::journal::format::{FIRST_COMMIT, Position, frame_length};
use crate::journal::frame::{self, Change, CommitEncoder, Frame};
use crate::journal::index::{FrameRef, SnapshotRef, SortedFrames};
use crate::journal::manifest::{DIRECTORY, Segment, Sorting};
use crate::journal::segment;

/// Size from which the waiting frames are written as a commit, in bytes. An append may have to wait for this write.
const COMMIT_BYTES: u64 = 256 << 10;

/// The file of a sorted segment that is being written. It is closed when this is dropped.
pub(super) struct SortedWriter {
    disk: Arc<dyn Disk>,
    file: FileId,
    nonce: u64,
    /// End of the last commit.
    end: Position,
    commits: u64,
    /// Maximum length of a merged frame, in bytes.
    max_merged_bytes: u64,
    /// The frame that further entries may still join.
    merging: Option<Merging>,
    /// Frames of the next commit, and their length in bytes.
    waiting: Vec<(ReplicaKey, Frame)>,
    waiting_bytes: u64,
    buffer: AlignedBuffer,
    written: SortedFrames,
}

struct Merging {
    key: ReplicaKey,
    entries: Vec<Entry>,
    payload_bytes: u64,
}

impl SortedWriter {
    /// Creates the file of segment `id`, which no manifest lists.
    pub(super) fn create(disk: &Arc<dyn Disk>, id: u64, nonce: u64, max_merged_bytes: u64) -> io::Result<Self> {
        let file = disk.create(&segment::path(id), Access::Direct)?;
        Ok(Self {
            disk: Arc::clone(disk),
            file,
            nonce,
            end: Position { segment: id, byte: FIRST_COMMIT },
            commits: 0,
            max_merged_bytes,
            merging: None,
            waiting: Vec::new(),
            waiting_bytes: 0,
            buffer: AlignedBuffer::new(),
            written: SortedFrames::default(),
        })
    }

    /// Number of commits that were written so far.
    pub(super) fn commits(&self) -> u64 {
        self.commits
    }

    /// Adds the entries of one frame of the source. They join the frame before them if they continue it, and fit.
    pub(super) fn add_entries(&mut self, key: ReplicaKey, entries: Vec<Entry>) -> io::Result<()> {
        let payload_bytes = frame::payload_bytes(&entries);
        if let Some(merging) = &mut self.merging {
            let next_index = merging.entries.last().map(|last| last.id.index.next());
            let continues = merging.key == key && next_index == entries.first().map(|first| first.id.index);
            let length = frame_length(merging.entries.len() + entries.len(), merging.payload_bytes + payload_bytes);
            if continues && length <= self.max_merged_bytes {
                merging.entries.extend(entries);
                merging.payload_bytes += payload_bytes;
                return Ok(());
            }
        }
        self.end_merging()?;
        self.merging = Some(Merging { key, entries, payload_bytes });
        Ok(())
    }

    /// Adds a frame as it is.
    pub(super) fn add_frame(&mut self, key: ReplicaKey, frame: Frame) -> io::Result<()> {
        self.waiting_bytes += frame.length();
        self.waiting.push((key, frame));
        if self.waiting_bytes >= COMMIT_BYTES {
            self.commit()?;
        }
        Ok(())
    }

    /// Writes the rest, and makes the file durable, name included. Returns its segment, and the locations in it.
    pub(super) fn finish(mut self, owner: &Owner, sorting: Sorting) -> io::Result<(Segment, SortedFrames)> {
        self.end_merging()?;
        if !self.waiting.is_empty() || self.commits == 0 {
            self.commit()?;
        }
        let Position { segment: id, byte: bytes } = self.end;
        let segment = Segment { id, epoch: 1, nonce: self.nonce, bytes, sealed: Some(bytes), sorting: Some(sorting) };
        segment::write_header(self.disk.as_ref(), self.file, &segment, owner)?;
        self.disk.sync_directory(DIRECTORY)?;
        Ok((segment, std::mem::take(&mut self.written)))
    }

    fn end_merging(&mut self) -> io::Result<()> {
        match self.merging.take() {
            Some(Merging { key, entries, .. }) => self.add_frame(key, Frame::Relocated(entries)),
            None => Ok(()),
        }
    }

    /// Writes the waiting frames, and records the locations of entries and snapshots.
    fn commit(&mut self) -> io::Result<()> {
        self.commits += 1;
        self.waiting_bytes = 0;
        let frames = u32::try_from(self.waiting.len()).expect("a commit's frames are bounded by its bytes");
        let buffer = std::mem::take(&mut self.buffer);
        let mut encoder = CommitEncoder::new(buffer, self.nonce, self.end.byte, self.commits, frames);
        for (key, frame) in self.waiting.drain(..) {
            let (byte, length) = encoder.push(key, &frame);
            let place = Position { segment: self.end.segment, byte };
            match frame.change() {
                Change::Relocated { first, count, terms } => {
                    let row = FrameRef { first, count, length, place, terms };
                    self.written.entries.entry(key).or_default().push(row);
                }
                Change::Snapshot(at) => {
                    self.written.snapshots.insert(key, SnapshotRef { at, place, length });
                }
                _ => {}
            }
        }
        self.buffer = encoder.finish(self.end);
        self.disk.write_at(self.file, self.end.byte, &self.buffer)?;
        self.end.byte += self.buffer.len() as u64;
        Ok(())
    }
}

impl Drop for SortedWriter {
    fn drop(&mut self) {
        self.disk.close(self.file);
    }
}
