//! Checkpoints and their uploads in a log's state. Their chunks are [files](quipu_storage::chunks).
//!
//! ```text
//!   begin ─▶ upload ─┬▶ commit ─▶ checkpoint ─┬▶ deleted
//!             ▲  │   ├▶ aborted               ├▶ beyond keep_checkpoints
//!       renew └──┘   ├▶ expired, or displaced └▶ a forced trim passes it
//!                    ├▶ its writer is fenced
//!                    └▶ a forced trim passes it
//! ```
//!
//! # Invariant
//! `start <= offset <= end` for every checkpoint and upload. A checkpoint is an application's state as of its offset,
//! and is useless without the records after that offset.

use std::collections::BTreeSet;

use quipu_formats::stored;
use quipu_formats::stored::checkpoint_command::Action;
use quipu_protocol::{
    Checkpoint, CheckpointId, Digest, MAX_KEPT_CHECKPOINTS, Offset, OffsetRange, Timestamp, point, v1,
};
use quipu_raft::machine::{GroupTime, MachineError};
use quipu_raft::types::{CheckpointAnswer, CheckpointRefusal, Hold};

use super::pins::PinSequence;

/// Maximum number of running uploads of a log. At the limit, a new upload displaces the one that expires first.
const MAX_UPLOADS: usize = 8;
/// Log time after which an upload ends unless it is renewed, in ms.
pub(crate) const UPLOAD_MS: i64 = 10 * 60 * 1_000;
/// An upload that was not renewed for this much log time, in ms, counts as abandoned, and an exclusive upload may end
/// it. An upload that is in use is renewed after a tenth of [`UPLOAD_MS`].
const ABANDONED_MS: i64 = UPLOAD_MS / 5;

/// The checkpoints and uploads of one log.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LogCheckpoints {
    /// Sorted by offset, and then by id.
    kept: Vec<Checkpoint>,
    /// Sorted by id.
    uploads: Vec<Upload>,
}

/// A checkpoint whose chunks are still being written. It becomes the checkpoint with the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Upload {
    id: CheckpointId,
    offset: Offset,
    /// Id by which a retry of the request that began the upload is recognized; 0 for none.
    request_id: u64,
    /// Log time at which the upload expires unless it is renewed.
    until: Timestamp,
    /// True if it has begun under the log's writer epoch.
    is_of_writer: bool,
}

impl LogCheckpoints {
    /// The checkpoints, from the lowest offset to the highest.
    pub fn kept(&self) -> &[Checkpoint] {
        &self.kept
    }

    /// The checkpoint `id`, if it is kept.
    pub fn get(&self, id: CheckpointId) -> Option<Checkpoint> {
        self.kept.iter().copied().find(|checkpoint| checkpoint.id == id)
    }

    /// Ids of the running uploads.
    pub fn running(&self) -> Vec<CheckpointId> {
        self.uploads.iter().map(|upload| upload.id).collect()
    }

    /// Log time at which the upload `id` ends, if it is running.
    pub(crate) fn expiry(&self, id: CheckpointId) -> Option<Timestamp> {
        self.uploads.iter().find(|upload| upload.id == id).map(|upload| upload.until)
    }

    /// Returns a hold for each checkpoint and each upload, since they all keep the records from their offset on.
    pub(super) fn holds(&self) -> impl Iterator<Item = Hold> {
        let uploads = self.uploads.iter().map(|upload| hold_of("upload", upload.id, upload.offset, upload.until));
        self.holds_except(&[]).chain(uploads)
    }

    /// The holds of the checkpoints that do not have one of these `ids`.
    pub(super) fn holds_except(&self, ids: &[u64]) -> impl Iterator<Item = Hold> {
        let others = self.kept.iter().filter(|checkpoint| !ids.contains(&checkpoint.id.get()));
        others.map(|checkpoint| hold_of("checkpoint", checkpoint.id, checkpoint.offset, Timestamp::new(i64::MAX)))
    }

    /// Ends the uploads that have expired by the log time `now`.
    pub(super) fn expire(&mut self, now: Timestamp) {
        self.uploads.retain(|upload| upload.until > now);
    }

    /// Ends all uploads.
    pub(super) fn end_uploads(&mut self) {
        self.uploads.clear();
    }

    /// Ends the uploads of a writer that has just been fenced. It can neither commit nor abort them, and they would stop
    /// the trims of its successor.
    pub(super) fn end_uploads_of_writer(&mut self) {
        self.uploads.retain(|upload| !upload.is_of_writer);
    }

    /// Removes the checkpoints and uploads whose offsets are before the log's new `start`.
    pub(super) fn trim(&mut self, start: Offset) {
        self.kept.retain(|checkpoint| checkpoint.offset >= start);
        self.uploads.retain(|upload| upload.offset >= start);
    }

    /// If `action` commits an upload that duplicates an existing checkpoint, removes that checkpoint, so that the
    /// duplicate replaces it. Two checkpoints are duplicates if they have the same offset and content. Returns true if
    /// one was removed.
    pub(super) fn remove_first_copy(&mut self, action: &Action) -> bool {
        let Action::Commit(commit) = action else { return false };
        let Some(upload) = self.uploads.iter().find(|upload| upload.id.get() == commit.upload) else { return false };
        let is_equal = |kept: &Checkpoint| kept.offset == upload.offset && kept.root.as_bytes()[..] == commit.root[..];
        let Some(position) = self.kept.iter().position(is_equal) else { return false };
        // The commit would be refused as superseded, so the existing checkpoint has to stay.
        if self.kept.len() - position > commit.keep as usize {
            return false;
        }
        self.kept.remove(position);
        true
    }

    /// Executes a command. A new upload has to begin in `range`, or at its end. `is_of_writer` is true if the command
    /// carries the log's writer epoch.
    ///
    /// # Errors
    /// If the command is malformed, which no leader of this version proposes. A refusal is the inner error.
    pub(super) fn run(
        &mut self,
        action: &Action,
        is_of_writer: bool,
        range: OffsetRange,
        time: GroupTime,
        pins: &mut PinSequence,
    ) -> Result<Result<CheckpointAnswer, CheckpointRefusal>, MachineError> {
        let until = Timestamp::new(time.now().get().saturating_add(UPLOAD_MS));
        Ok(match action {
            Action::Begin(begin) => self.begin(*begin, is_of_writer, range, until, pins).map(CheckpointAnswer::Running),
            Action::Renew(id) => self.renew(CheckpointId::new(*id), until).map(CheckpointAnswer::Running),
            Action::Commit(commit) => {
                let root = Digest::try_from(&commit.root[..]);
                let root = root.map_err(|error| MachineError::new("the commit of a checkpoint", error.to_string()))?;
                self.commit(commit, root, time.by_clock(time.now())).map(CheckpointAnswer::Committed)
            }
            Action::Abort(id) => self.abort(CheckpointId::new(*id)).map(CheckpointAnswer::Aborted),
            Action::Delete(id) => self.delete(CheckpointId::new(*id)).map(CheckpointAnswer::Deleted),
        })
    }

    /// Begins an upload that expires at `until`, and returns its id. A retry gets the id of the first attempt.
    fn begin(
        &mut self,
        stored::BeginUpload { offset, request_id, unless_checkpoint_from }: stored::BeginUpload,
        is_of_writer: bool,
        range: OffsetRange,
        until: Timestamp,
        pins: &mut PinSequence,
    ) -> Result<CheckpointId, CheckpointRefusal> {
        let offset = Offset::new(offset);
        let is_repeated =
            |upload: &&Upload| request_id != 0 && (upload.request_id, upload.offset) == (request_id, offset);
        if let Some(upload) = self.uploads.iter().find(is_repeated) {
            return Ok(upload.id);
        }
        if !(range.start()..=range.end()).contains(&offset) {
            return Err(CheckpointRefusal::OutOfRange(range));
        }
        if let Some(from) = unless_checkpoint_from {
            self.make_exclusive(Offset::new(from), until)?;
        }
        if self.uploads.len() >= MAX_UPLOADS {
            point!("upload-displaced");
            let idlest = self.uploads.iter().min_by_key(|upload| upload.until).map(|upload| upload.id);
            self.uploads.retain(|upload| Some(upload.id) != idlest);
        }
        let id = CheckpointId::new(pins.issue().get());
        self.uploads.push(Upload { id, offset, request_id, until, is_of_writer });
        Ok(id)
    }

    /// Makes way for an exclusive upload that would expire at `until`, by ending all other uploads.
    ///
    /// Refuses if there is already a checkpoint at or after `from`, or if another upload was renewed recently.
    fn make_exclusive(&mut self, from: Offset, until: Timestamp) -> Result<(), CheckpointRefusal> {
        if let Some(newest) = self.kept.last().filter(|newest| newest.offset >= from) {
            return Err(CheckpointRefusal::NotNeeded(newest.id));
        }
        let is_in_use = |upload: &&Upload| upload.until.get() > until.get().saturating_sub(ABANDONED_MS);
        if let Some(other) = self.uploads.iter().find(is_in_use) {
            return Err(CheckpointRefusal::OtherUpload(other.id));
        }
        self.uploads.clear();
        Ok(())
    }

    fn renew(&mut self, id: CheckpointId, until: Timestamp) -> Result<CheckpointId, CheckpointRefusal> {
        let upload = self.uploads.iter_mut().find(|upload| upload.id == id).ok_or(CheckpointRefusal::Gone)?;
        upload.until = until;
        Ok(id)
    }

    /// Turns an upload into a checkpoint, and deletes the oldest ones beyond `commit.keep`.
    fn commit(
        &mut self,
        commit: &stored::CommitCheckpoint,
        root: Digest,
        created_at: Timestamp,
    ) -> Result<Checkpoint, CheckpointRefusal> {
        let id = CheckpointId::new(commit.upload);
        let keep = commit.keep.clamp(1, MAX_KEPT_CHECKPOINTS);
        let Some(position) = self.uploads.iter().position(|upload| upload.id == id) else {
            // A repeated commit gets the first answer.
            return self.get(id).filter(|repeated| repeated.root == root).ok_or(CheckpointRefusal::Gone);
        };
        let upload = self.uploads.remove(position);
        let checkpoint = Checkpoint { id, offset: upload.offset, bytes: commit.bytes, root, created_at };
        let place = self.kept.partition_point(|other| (other.offset, other.id) < (checkpoint.offset, id));
        if self.kept.len() - place >= keep as usize {
            return Err(CheckpointRefusal::Superseded { keep });
        }
        self.kept.insert(place, checkpoint);
        self.kept.drain(..self.kept.len().saturating_sub(keep as usize));
        Ok(checkpoint)
    }

    /// Ends the upload `id`. Returns true if it was running.
    fn abort(&mut self, id: CheckpointId) -> Result<bool, CheckpointRefusal> {
        if self.get(id).is_some() {
            return Err(CheckpointRefusal::AlreadyCommitted);
        }
        let was_running = self.expiry(id).is_some();
        self.uploads.retain(|upload| upload.id != id);
        Ok(was_running)
    }

    /// Deletes the checkpoint `id`. Returns true if it existed.
    fn delete(&mut self, id: CheckpointId) -> Result<bool, CheckpointRefusal> {
        if self.expiry(id).is_some() {
            return Err(CheckpointRefusal::NotCommitted);
        }
        let existed = self.get(id).is_some();
        self.kept.retain(|checkpoint| checkpoint.id != id);
        Ok(existed)
    }

    /// Encodes the checkpoints and uploads for a snapshot; `None` if there are none.
    pub(super) fn snapshot(&self) -> Option<stored::Checkpoints> {
        if self.kept.is_empty() && self.uploads.is_empty() {
            return None;
        }
        let encode = |upload: &Upload| stored::Upload {
            id: upload.id.get(),
            offset: upload.offset.get(),
            request_id: upload.request_id,
            until: upload.until.get(),
            is_of_writer: upload.is_of_writer,
        };
        Some(stored::Checkpoints {
            kept: self.kept.iter().copied().map(v1::Checkpoint::of).collect(),
            uploads: self.uploads.iter().map(encode).collect(),
        })
    }

    /// Takes the checkpoints and uploads out of a snapshot, and checks them against its `start`, `end` and `last_pin`.
    pub(super) fn from_snapshot(state: &mut stored::LogState) -> Result<Self, MachineError> {
        let refuse = |reason: String| MachineError::new("the checkpoints of a log's snapshot", reason);
        let last_id = state.last_pin;
        let stored::Checkpoints { kept, uploads } = state.checkpoints.take().unwrap_or_default();
        if kept.len() > MAX_KEPT_CHECKPOINTS as usize || uploads.len() > MAX_UPLOADS {
            return Err(refuse(format!("{} checkpoints and {} uploads up to {last_id}", kept.len(), uploads.len())));
        }
        let mut ids = BTreeSet::new();
        let of_checkpoints = kept.iter().map(|checkpoint| (checkpoint.id, checkpoint.offset));
        let of_uploads = uploads.iter().map(|upload| (upload.id, upload.offset));
        for (id, offset) in of_checkpoints.chain(of_uploads) {
            let was_issued = (1..=last_id).contains(&id);
            let is_unique = ids.insert(id);
            let is_in_log = (state.start..=state.end).contains(&offset);
            if !(was_issued && is_unique && is_in_log) {
                return Err(refuse(format!("there cannot be one with the id {id} at offset {offset}")));
            }
        }
        if !kept.is_sorted_by_key(|checkpoint| (checkpoint.offset, checkpoint.id))
            || !uploads.is_sorted_by_key(|upload| upload.id)
        {
            return Err(refuse("they are not sorted".to_owned()));
        }
        let kept: Result<_, _> = kept.into_iter().map(v1::Checkpoint::parse).collect();
        let upload = |upload: stored::Upload| Upload {
            id: CheckpointId::new(upload.id),
            offset: Offset::new(upload.offset),
            request_id: upload.request_id,
            until: Timestamp::new(upload.until),
            is_of_writer: upload.is_of_writer,
        };
        Ok(Self {
            kept: kept.map_err(|error| refuse(error.to_string()))?,
            uploads: uploads.into_iter().map(upload).collect(),
        })
    }
}

fn hold_of(kind: &str, id: CheckpointId, offset: Offset, until: Timestamp) -> Hold {
    Hold { cursor: format!("{kind} {id}"), owner: String::new(), is_shared: true, is_checkpoint: true, offset, until }
}
