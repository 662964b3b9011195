//! Applies commands to the catalog.
//!
//! A command either takes full effect, or is refused in its reply and changes nothing. Only a
//! command that this build cannot read stops the replica.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use quipu_formats::peer::CatalogReply;
use quipu_formats::stored;
use quipu_formats::stored::catalog_command::Command;
use quipu_protocol::{ApiError, Timestamp, v1};
use quipu_raft::machine::{CompactionPoint, Machine, MachineError};
use quipu_storage::journal::EntryId;

use super::Outcome;
use crate::catalog::changes::Affected;
use crate::catalog::{Actor, COMPACTION_POINT, Catalog};

/// Names of messages in errors.
const COMMAND: &str = "a command to the catalog";
const SNAPSHOT: &str = "the catalog's snapshot";

impl Machine for Catalog {
    type Reply = CatalogReply;

    const COMPACTION_POINT: CompactionPoint = COMPACTION_POINT;

    fn blank(&self) -> Self {
        Self { level: self.level.blank(), ..Self::default() }
    }

    fn apply(&mut self, id: EntryId, command: &Bytes) -> Result<CatalogReply, MachineError> {
        let command = self.level.decode(COMMAND, command, stored::CatalogCommand::decode)?;
        let stamp = Timestamp::new(command.stamp);
        self.time = self.time.max(stamp);
        let command = command.command.ok_or_else(|| MachineError::new(COMMAND, format!("entry {id:?} has no kind")))?;
        let version_before = self.version;
        let outcome = self.execute(command, stamp)?;
        self.settle_reassignments(version_before);
        Ok(CatalogReply { version: self.version, outcome: Some(outcome) })
    }

    fn reach(&self) -> u64 {
        self.version
    }

    fn snapshot(&self) -> Bytes {
        self.to_snapshot()
    }

    fn install(&mut self, snapshot: &Bytes) -> Result<(), MachineError> {
        let mut level = self.level.blank();
        let snapshot = level.decode(SNAPSHOT, snapshot, stored::Catalog::decode)?;
        *self = Self::from_snapshot(snapshot, level).map_err(|error| MachineError::new(SNAPSHOT, error))?;
        Ok(())
    }
}

impl Catalog {
    /// Executes a command that a leader has proposed at the time `stamp`.
    fn execute(&mut self, command: Command, stamp: Timestamp) -> Result<Outcome, MachineError> {
        let outcome = match command {
            Command::BootstrapCluster(bootstrap) => self.bootstrap_cluster(bootstrap)?,
            Command::RaiseLevel(request) => self.raise_level(&request)?,
            Command::RegisterNode(registration) => self.register(&registration, stamp),
            Command::ChangeNode(change) => {
                let changed = self.change_node(&change);
                // If the node has become active again, there may now be enough nodes for the default number of
                // replicas.
                self.grow_default_replicas();
                placement_outcome(changed)
            }
            Command::FinishDrain(drain) => placement_outcome(Ok(self.finish_drain(&drain))),
            Command::SetDead(report) => placement_outcome(Ok(self.set_dead(&report))),

            Command::CreateLog(creation) => self.create_log(creation).unwrap_or_else(Outcome::Error),
            Command::AlterLog(alteration) => self.alter_log(&alteration).unwrap_or_else(Outcome::Error),
            Command::DeleteLog(deletion) => self.delete_log(&deletion),
            Command::ChangeTopic(change) => {
                self.change_topic(change).map_or_else(Outcome::Error, Outcome::TopicChanged)
            }
            Command::ChangeGroupSettings(change) => {
                self.change_group_settings(change).map_or_else(Outcome::Error, Outcome::Done)
            }
            Command::CreateCoordinators(creation) => self.create_coordinators(&creation),
            Command::AllocateProducers(request) => self.allocate_producers(request),

            Command::ReplaceReplica(damaged) => self.replace_replica(&damaged),
            Command::BeginMove(request) => placement_outcome(self.begin_move(&request, stamp)),
            Command::CancelMove(named) => placement_outcome(Ok(self.cancel_move(&named))),
            Command::FinishMove(named) => placement_outcome(Ok(self.finish_move(&named))),
            Command::Reassign(request) => placement_outcome(self.reassign(&request)),
            Command::PreferLeader(request) => placement_outcome(Ok(self.prefer_leader(&request))),
            Command::ChangePolicy(change) => placement_outcome(self.change_policy(change)),
            Command::SetBalancing(is_balancing) => placement_outcome(Ok(self.set_balancing(is_balancing))),

            Command::ImportCluster(import) => self.import(import).map_or_else(Outcome::Error, |()| Outcome::Done(true)),
            Command::SetOwner(change) => Outcome::Done(self.set_owner(&change)),
            Command::SetStore(change) => Outcome::Done(self.set_store(change)),
            Command::ReportBackup(report) => Outcome::Done(self.add_backup(report)),

            Command::ChangeAccess(command) => self
                .change_access(command, stamp)
                .ok_or_else(|| MachineError::new(COMMAND, "its change has no kind"))?,
        };
        Ok(outcome)
    }

    /// Changes the access rules. Returns `None` if the command names no change.
    ///
    /// Expiry times of secrets and tokens are counted from the command's `stamp`. The catalog's own time is unsuitable:
    /// it never goes back, so one wrong clock may have moved it far ahead.
    fn change_access(&mut self, command: stored::ChangeAccess, stamp: Timestamp) -> Option<Outcome> {
        let change = command.change?;
        let actor = Actor::parse(&command.actor, &command.actor_key_id);
        let rules = Arc::make_mut(&mut self.access);
        match rules.apply(&command.request_id, actor, &command.user, change, stamp) {
            Ok(changed) => {
                self.changed(Affected::NoLog);
                Some(Outcome::AccessChanged(changed))
            }
            Err(error) => Some(Outcome::Error(error)),
        }
    }
}

fn placement_outcome(changed: Result<bool, ApiError>) -> Outcome {
    changed.map_or_else(Outcome::Error, |changed| Outcome::PlacementChanged(v1::PlacementChanged { changed }))
}
