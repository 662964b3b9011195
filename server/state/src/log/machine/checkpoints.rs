//! Applies the commands to checkpoints and uploads, as far as they concern the rest of the log.

use quipu_formats::stored;
use quipu_formats::stored::checkpoint_command::Action;
use quipu_protocol::{Offset, OffsetRange};
use quipu_raft::machine::MachineError;
use quipu_raft::types::LogReply;

use super::{LogMachine, unknown};

impl LogMachine {
    pub(super) fn run_checkpoint_command(
        &mut self,
        command: stored::CheckpointCommand,
        is_of_writer: bool,
    ) -> Result<LogReply, MachineError> {
        let action = command.action.ok_or_else(|| unknown("a command to a checkpoint"))?;
        // A recovered log skips the ids of its original only at its first upload, not at the recovery. Nodes look for
        // chunks of every log that has used an id, and most logs never need one.
        if matches!(action, Action::Begin(_)) {
            self.pins.skip_to(self.numbered_after);
        }
        // Two equal restores may run at once. The second copy of a checkpoint must not displace an older one.
        let is_second_copy = self.restored_by != 0 && self.checkpoints.remove_first_copy(&action);
        let range = self.range_without_gaps();
        let answer = self.checkpoints.run(&action, is_of_writer, range, self.time, &mut self.pins)?;
        let asks_for_trim = matches!(&action, Action::Commit(commit) if commit.trim);
        if asks_for_trim && answer.is_ok() && !is_second_copy {
            self.trim_to_oldest_checkpoint();
        }
        Ok(LogReply::Checkpoint(answer))
    }

    fn trim_to_oldest_checkpoint(&mut self) {
        let Some(oldest) = self.checkpoints.kept().first() else { return };
        let to = oldest.offset.get();
        self.trim(&stored::Trim { to, on_holds: stored::OnHolds::Stop.into(), ..stored::Trim::default() });
    }

    /// Returns the offsets at which a checkpoint may be taken: those after the gaps of key compaction. A state that was
    /// built from the records up to an earlier offset could lack keys.
    fn range_without_gaps(&self) -> OffsetRange {
        let gaps_end = Offset::new(self.archive().compaction().gaps_end);
        OffsetRange::new(gaps_end.clamp(self.start, self.end), self.end)
    }
}
