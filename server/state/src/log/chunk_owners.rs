//! The part of a log's state that decides which [chunks](quipu_storage::chunks) its replicas keep.
//!
//! | chunks are | for checkpoints | for the archive |
//! |---|---|---|
//! | pinned while they are written | an upload | a rewrite |
//! | named by a root afterwards | a checkpoint | the archive |

use quipu_formats::stored;
use quipu_protocol::chunk_list::ChunkRef;
use quipu_raft::machine::MachineError;
use quipu_storage::chunks::PinId;

use super::archive::{Archive, ArchiveState};
use super::checkpoints::LogCheckpoints;
use super::pins::PinSequence;

/// The uploads, checkpoints, archive and rewrite whose chunks a replica has to keep, as of one entry.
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

    /// Reads the owners from a snapshot. Besides their own fields, it needs only the log's `start`, `end` and
    /// `last_pin`.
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
