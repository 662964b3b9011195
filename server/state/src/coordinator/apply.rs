//! Applies commands to a coordinator.
//!
//! A command either takes full effect, or is refused in its reply and changes nothing. In both cases, the join of a
//! reader first removes expired reader groups. Only a command of a newer version stops the replica.

use bytes::Bytes;
use prost::Message;
use quipu_formats::stored;
use quipu_formats::stored::coordinator_command::Command;
use quipu_protocol::{Term, Timestamp};
use quipu_raft::clocks::Stamp;
use quipu_raft::machine::{CompactionPoint, Machine, MachineError};
use quipu_storage::journal::EntryId;

use super::readers::parse_name;
use super::{COMPACTION_POINT, CoordinatorAnswer, GroupCoordinator, Owner, Refused};

/// Upper bound of `numbered_after`, above which a restored cluster issues its ids and generations. It keeps the
/// counters from overflowing.
const MAX_NUMBERED_AFTER: u64 = 1 << 53;

/// Names of messages in errors.
const COMMAND: &str = "a command to a coordinator";
const SNAPSHOT: &str = "a coordinator's snapshot";

impl Machine for GroupCoordinator {
    type Reply = CoordinatorAnswer;

    const COMPACTION_POINT: CompactionPoint = COMPACTION_POINT;

    fn blank(&self) -> Self {
        Self { level: self.level.blank(), ..Self::default() }
    }

    fn apply(&mut self, id: EntryId, command: &Bytes) -> Result<CoordinatorAnswer, MachineError> {
        let entry = self.level.decode(COMMAND, command, stored::CoordinatorCommand::decode)?;
        self.time.advance(Stamp { at: Timestamp::new(entry.stamp), steady_ms: entry.steady_ms });
        self.number_after(entry.numbered_after.min(MAX_NUMBERED_AFTER));
        let Some(command) = entry.command else {
            return Err(MachineError::new(COMMAND, format!("entry {id:?} has no kind")));
        };
        let outcome = self.execute(command, id.term);
        Ok(outcome.unwrap_or_else(CoordinatorAnswer::Refused))
    }

    fn snapshot(&self) -> Bytes {
        self.to_snapshot()
    }

    fn install(&mut self, snapshot: &Bytes) -> Result<(), MachineError> {
        let mut level = self.level.blank();
        let snapshot = level.decode(SNAPSHOT, snapshot, stored::GroupCoordinator::decode)?;
        *self = Self::from_snapshot(snapshot, level).map_err(|error| MachineError::new(SNAPSHOT, error))?;
        Ok(())
    }
}

impl GroupCoordinator {
    /// Passes a command that the leader of `term` has proposed to the part of the state that it changes.
    fn execute(&mut self, command: Command, term: Term) -> Result<CoordinatorAnswer, Refused> {
        use CoordinatorAnswer::Done;

        let now = self.time.now();
        let answer = match command {
            Command::Join(join) => self.join_reader_group(join, now)?,
            Command::DropMembers(command) => Done(self.readers.drop_members(&command, now)?),
            Command::ReturnLogs(command) => Done(self.readers.return_logs(&command, now)?),
            Command::TakeLogs(command) => Done(self.readers.take_logs(&command, now)?),
            Command::MatchLogs(command) => Done(self.readers.match_logs(command, now)?),
            Command::DeleteGroups(deletion) => Done(self.readers.delete(&deletion)),

            Command::ConsumerGroup(command) => self.change_consumer_group(command, now)?,
            Command::SweepConsumerGroups(sweep) => self.consumers.sweep(&sweep.deleted_logs, now),
            Command::Marker(marker) => self.consumers.end_transaction(marker, now),

            Command::Transaction(command) => {
                CoordinatorAnswer::Transaction(self.transactions.apply(command, term, now)?)
            }

            Command::OpenSession(open) => {
                self.sessions.open(open.timeout_ms, &Owner::from_stored(open.owner), open.fence_key)
            }
            Command::EndSessions(end) => self.sessions.end(&end, term),
            Command::ReportFence(report) => self.sessions.report_fence(report.number),
        };
        Ok(answer)
    }

    fn join_reader_group(&mut self, join: stored::JoinReaders, now: Timestamp) -> Result<CoordinatorAnswer, Refused> {
        // Expired reader groups must not count against the limits of a new one.
        self.readers.remove_expired(now);
        let name = parse_name(&join.group)?;
        let pattern = join.pattern.parse().map_err(|_| Refused::UnknownGroup)?;
        if self.consumers.all().contains_key(name.as_str()) {
            return Err(Refused::OtherKind);
        }
        self.readers.join(name, pattern, join)
    }

    fn change_consumer_group(
        &mut self,
        command: stored::ConsumerGroupCommand,
        now: Timestamp,
    ) -> Result<CoordinatorAnswer, Refused> {
        let names_reader_group = parse_name(&command.group).is_ok_and(|name| self.reader_groups().contains_key(&name));
        if names_reader_group {
            return Err(Refused::OtherKind);
        }
        self.consumers.apply(command, now)
    }
}
