//! Corruption that is detected while the journal is open: by a read, the garbage
//! collection or a scrub.
//!
//! ```text
//!   checksum wrong ─► read again, past every cache ─► right: a misread, counted
//!                                                  └► wrong: corruption
//!   corruption ─► recorded for its replica ─► Frame::Damaged ─► damage hook
//! ```
//!
//! Bytes count as corrupt if the disk reports an error of the medium for them twice. Any
//! other error says nothing about the bytes.

use std::sync::Arc;

use quipu_protocol::{Index, point};

use crate::disk::AlignedBuffer;
use crate::journal::Shared;
use crate::journal::entry::{Entry, ReplicaKey};
use crate::journal::error::{Damage, ReadError};
use crate::journal::frame::Frame;
use crate::journal::index::FrameRef;
use crate::journal::manifest::Segment;
use crate::journal::read::checked;
use crate::journal::segment::path;

impl Shared {
    /// Reads a frame's entries from `next` on. Reports damage only if a second read is
    /// wrong, too.
    pub(in crate::journal) fn read_frame(
        &self,
        segment: Segment,
        key: ReplicaKey,
        frame: &FrameRef,
        next: Index,
        buffer: &mut AlignedBuffer,
    ) -> Result<Vec<Entry>, ReadError> {
        match self.read_once(segment, key, frame, next, buffer) {
            Err(ReadError::Damaged { .. }) => self.read_again(segment, key, frame, next),
            read => read,
        }
    }

    /// Reads a frame again after its first read was wrong, into a new buffer.
    pub(in crate::journal) fn read_again(
        &self,
        segment: Segment,
        key: ReplicaKey,
        frame: &FrameRef,
        next: Index,
    ) -> Result<Vec<Entry>, ReadError> {
        let read = self.read_once(segment, key, frame, next, &mut AlignedBuffer::new());
        if read.is_ok() {
            self.count_misread(key);
        }
        read
    }

    fn read_once(
        &self,
        segment: Segment,
        key: ReplicaKey,
        frame: &FrameRef,
        next: Index,
        buffer: &mut AlignedBuffer,
    ) -> Result<Vec<Entry>, ReadError> {
        let bytes = self.frame_bytes(segment, frame, buffer)?;
        checked(key, frame, segment.nonce, bytes, next, bytes::Bytes::copy_from_slice)
    }

    /// The bytes at a frame's location, not verified.
    pub(in crate::journal) fn frame_bytes<'a>(
        &self,
        segment: Segment,
        frame: &FrameRef,
        buffer: &'a mut AlignedBuffer,
    ) -> Result<&'a [u8], ReadError> {
        let disk = |error| ReadError::Disk(Arc::new(error));
        let file = self.files.get(segment).map_err(disk)?;
        // An index row may point behind the end of the segment: then there are no bytes.
        let begin = frame.place.byte.min(segment.bytes);
        let end = begin.saturating_add(frame.length.into()).min(segment.bytes);
        let start = file.read_checked(begin, end, buffer).map_err(disk)?;
        let from = usize::try_from(begin - start).expect("a frame fits into memory");
        let to = usize::try_from(end - start).expect("a frame fits into memory");
        Ok(&buffer[from..to])
    }

    /// Counts a read that was wrong at first, and right when it was repeated.
    pub(in crate::journal) fn count_misread(&self, key: ReplicaKey) {
        point!("misread-retried");
        tracing::warn!(%key, "a read returned wrong bytes, and the right ones when it was repeated");
        self.lock().counters.misreads += 1;
    }

    /// Records damage of a replica permanently, and calls the damage hook.
    pub(in crate::journal) fn record_damage(self: &Arc<Self>, key: ReplicaKey, damage: Damage) {
        let mut state = self.lock();
        let Some(replica) = state.replicas.get_mut(&key).filter(|replica| !replica.is_retired()) else { return };
        let known = replica.damage().is_some();
        replica.findings += 1;
        replica.latest_damage = Some(damage);
        state.once_damaged.insert(key);
        if !known {
            state.counters.damage_found += 1;
            point!("corruption-found");
            tracing::error!(path = path(damage.segment), %key, %damage, "the journal is damaged");
            // If there is no space for the record, the damage is detected again after a
            // start.
            state.try_stage(vec![(key, Frame::Damaged(damage))], 0, Box::new(|_| {}));
        }
        drop(state);
        self.drive();
        if let Some(hook) = self.hooks.damage.get() {
            self.run_callback(|| hook());
        }
    }
}
