//! The ids under which a log's chunks are pinned.
//!
//! A *pin* keeps the chunks of a running upload or rewrite from being deleted. Both take their ids from one sequence.
//! So a replica needs to store only one number to know for which of them it may have confirmed chunks.

use quipu_formats::stored;
use quipu_raft::machine::MachineError;
use quipu_storage::chunks::PinId;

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
