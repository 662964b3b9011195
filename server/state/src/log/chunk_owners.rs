//! The part of a log's state that decides which [chunks](quipu_storage::chunks) its replicas keep.
//!
//! | chunks are | for checkpoints | for the archive |
//! |---|---|---|
//! | pinned while they are written | an upload | a rewrite |
//! | named by a root afterwards | a checkpoint | the archive |
//!
//! Uploads and rewrites take their ids from one sequence. So one number on a replica's disk says up to which id it may
//! have confirmed chunks.

use quipu_formats::stored;
use quipu_protocol::chunk_list::ChunkRef;
use quipu_raft::machine::MachineError;
use quipu_storage::chunks::PinId;

use super::archive::{Archive, ArchiveState};
use super::checkpoints::LogCheckpoints;

/// Upper bound of an id. Larger values are corrupt.
const MAX_PIN: u64 = 1 << 62;

/// The ids of a log's uploads and rewrites.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PinSequence {
    last: PinId,
}

impl PinSequence {
    pub(super) fn last(self) -> PinId {
        self.last
    }

    /// Returns an id that the log has never used.
    pub(super) fn issue(&mut self) -> PinId {
        self.last = PinId::new(self.last.get() + 1);
        self.last
    }

    /// Issues only ids above `number` from now on.
    pub(super) fn skip_to(&mut self, number: u64) {
        self.last = self.last.max(PinId::new(number));
    }

    pub(super) fn from_snapshot(state: &stored::LogState) -> Result<Self, MachineError> {
        if state.last_pin > MAX_PIN {
            return Err(MachineError::new("a log's snapshot", format!("the id {} is above {MAX_PIN}", state.last_pin)));
        }
        Ok(Self { last: PinId::new(state.last_pin) })
    }
}

/// Everything that needs chunks in a log, as of one entry.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ChunkOwners {
    last_pin: PinId,
    running: Vec<PinId>,
    roots: Vec<(PinId, ChunkRef)>,
    archive: Archive,
}

impl ChunkOwners {
    pub(super) fn of(pins: PinSequence, checkpoints: &LogCheckpoints, archive: &ArchiveState) -> Self {
        let mut running: Vec<PinId> = checkpoints.running().into_iter().map(PinId::from).collect();
        if let Some(rewrite) = archive.running_rewrite() {
            running.push(rewrite.into());
        }
        let mut roots = Vec::new();
        for checkpoint in checkpoints.kept() {
            roots.push((checkpoint.id.into(), ChunkRef { hash: checkpoint.root, bytes: checkpoint.bytes }));
        }
        let archive = archive.current().clone();
        if let Some(root) = archive.root() {
            roots.push((archive.rewrite().into(), root));
        }
        Self { last_pin: pins.last(), running, roots, archive }
    }

    /// Reads them from a snapshot that has at least the log's start and end.
    pub(super) fn from_snapshot(mut state: stored::LogState) -> Result<Self, MachineError> {
        let pins = PinSequence::from_snapshot(&state)?;
        let checkpoints = LogCheckpoints::from_snapshot(&mut state)?;
        let archive = ArchiveState::from_snapshot(&mut state)?;
        Ok(Self::of(pins, &checkpoints, &archive))
    }

    /// Returns true if the log has ever begun an upload or a rewrite. Otherwise it has no chunks.
    pub fn may_have_chunks(&self) -> bool {
        self.last_pin.get() > 0
    }

    /// Id of the last upload or rewrite; 0 if the log never had one.
    pub fn last_pin(&self) -> PinId {
        self.last_pin
    }

    /// Ids of the running uploads, and of the running rewrite.
    pub fn running(&self) -> &[PinId] {
        &self.running
    }

    /// Returns true if the upload or rewrite with this id has begun, and is not running any more.
    pub fn has_ended(&self, pin: PinId) -> bool {
        pin <= self.last_pin && !self.running.contains(&pin)
    }

    /// Ids and roots of the checkpoints and of the archive.
    pub fn roots(&self) -> &[(PinId, ChunkRef)] {
        &self.roots
    }

    /// The ids of the [`roots`](Self::roots).
    pub fn root_ids(&self) -> Vec<PinId> {
        self.roots.iter().map(|(id, _)| *id).collect()
    }

    /// The log's archive.
    pub fn archive(&self) -> &Archive {
        &self.archive
    }
}
