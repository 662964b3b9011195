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
        self.time = self.time.max(Timestamp::new(command.stamp));
        let outcome = match command.command {
            Some(Command::BootstrapCluster(bootstrap)) => self.bootstrap_cluster(bootstrap),
            Some(Command::RegisterNode(registration)) => self.register(registration),
            Some(Command::CreateLog(creation)) => self.create_log(creation),
            Some(Command::AlterLog(alteration)) => self.alter_log(&alteration),
            Some(Command::DeleteLog(deletion)) => self.delete_log(&deletion),
            Some(Command::ChangeTopic(change)) => {
                self.change_topic(change).map_or_else(Outcome::Error, Outcome::TopicChanged)
            }
            Some(Command::ImportCluster(import)) => {
                self.import(import).map_or_else(Outcome::Error, |()| Outcome::Done(true))
            }
            Some(Command::SetOwner(change)) => Outcome::Done(self.set_owner(&change)),
            Some(Command::SetStore(change)) => Outcome::Done(self.set_store(change)),
            Some(Command::ReportBackup(report)) => Outcome::Done(self.add_backup(report)),
            Some(Command::AllocateProducers(request)) => self.allocate_producers(request),
            Some(Command::ReplaceReplica(damaged)) => self.replace_replica(&damaged),
            Some(Command::CreateCoordinators(creation)) => self.create_coordinators(&creation),
            Some(Command::ChangeNode(change)) => {
                let changed = self.change_node(&change);
                // The node may have become active again.
                self.grow_default_replicas();
                placed(changed)
            }
            Some(Command::FinishDrain(drain)) => placed(Ok(self.finish_drain(&drain))),
            Some(Command::BeginMove(request)) => placed(self.begin_move(&request, Timestamp::new(command.stamp))),
            Some(Command::CancelMove(named)) => placed(Ok(self.cancel_move(&named))),
            Some(Command::FinishMove(named)) => placed(Ok(self.finish_move(&named))),
            Some(Command::ChangePolicy(change)) => placed(self.change_policy(change)),
            Some(Command::PreferLeader(request)) => placed(Ok(self.prefer_leader(&request))),
            Some(Command::SetDead(report)) => placed(Ok(self.set_dead(&report))),
            Some(Command::SetBalancing(is_balancing)) => placed(Ok(self.set_balancing(is_balancing))),
            Some(Command::ChangeAccess(stored::ChangeAccess {
                request_id,
                user,
                change: Some(change),
                actor,
                actor_key_id,
            })) => {
                let actor = Actor::parse(&actor, &actor_key_id);
                // Not the catalog's time, which a wrong clock may have moved far ahead.
                let applied = Arc::make_mut(&mut self.access).apply(
                    &request_id,
                    actor,
                    &user,
                    change,
                    Timestamp::new(command.stamp),
                );
                if applied.is_ok() {
                    self.changed(Affected::NoLog);
                }
                applied.map_or_else(Outcome::Error, Outcome::AccessChanged)
            }
            Some(Command::ChangeAccess(_)) | None => {
                return Err(unreadable(format!("entry {id:?} holds a command of a newer version")));
            }
        };
        let reply = CatalogReply { version: self.version, outcome: Some(outcome) };
        Ok(reply)
    }

    fn reach(&self) -> u64 {
        self.version
    }

    fn snapshot(&self) -> Bytes {
        self.to_snapshot()
    }

    fn install(&mut self, snapshot: &Bytes) -> Result<(), MachineError> {
        *self = Self::from_snapshot(snapshot)?;
        Ok(())
    }
}

fn placed(changed: Result<bool, ApiError>) -> Outcome {
    changed.map_or_else(Outcome::Error, |changed| Outcome::PlacementChanged(v1::PlacementChanged { changed }))
}
