//! Applies commands to the catalog.
//!
//! A command either takes full effect, or is refused in its reply and changes nothing. Only a
//! command of a newer version stops the replica.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use quipu_formats::peer::CatalogReply;
use quipu_formats::stored;
use quipu_formats::stored::catalog_command::Command;
use quipu_protocol::{ApiError, Timestamp, v1};
use quipu_raft::machine::{CompactionPoint, Machine, MachineError, check_rules};
use quipu_storage::journal::EntryId;

use super::Outcome;
use crate::catalog::changes::Affected;
use crate::catalog::{Actor, COMPACTION_POINT, Catalog};

impl Machine for Catalog {
    type Reply = CatalogReply;

    const COMPACTION_POINT: CompactionPoint = COMPACTION_POINT;

    fn blank(&self) -> Self {
        Self::default()
    }

    fn apply(&mut self, id: EntryId, command: &Bytes) -> Result<CatalogReply, MachineError> {
        let unreadable = |reason: String| MachineError::new("a command to the catalog", reason);
        let command = stored::CatalogCommand::decode(command.clone())
            .map_err(|error| unreadable(format!("entry {id:?}: {error}")))?;
        check_rules("a command to the catalog", command.rules)?;
        let stamp = Timestamp::new(command.stamp);
        self.time = self.time.max(stamp);
        let too_new = || unreadable(format!("entry {id:?} holds a command of a newer version"));
        let command = command.command.ok_or_else(too_new)?;
        let version_before = self.version;
        let outcome = self.execute(command, stamp).ok_or_else(too_new)?;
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
        *self = Self::from_snapshot(snapshot).map_err(|error| MachineError::new("the catalog's snapshot", error))?;
        Ok(())
    }
}

impl Catalog {
    /// Executes a command that a leader has proposed at the time `stamp`. Returns `None` if this version does not know it.
    fn execute(&mut self, command: Command, stamp: Timestamp) -> Option<Outcome> {
        let outcome = match command {
            Command::BootstrapCluster(bootstrap) => self.bootstrap_cluster(bootstrap),
            Command::RegisterNode(registration) => self.register(&registration),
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

            Command::ChangeAccess(command) => self.change_access(command, stamp)?,
        };
        Some(outcome)
    }

    /// Changes the access rules. Returns `None` if this version does not know the change.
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
