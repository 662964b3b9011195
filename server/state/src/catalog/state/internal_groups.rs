//! Internal groups: the Raft groups that the cluster creates for itself. Each has a replica on every voter of the catalog.

use quipu_formats::stored;
use quipu_protocol::{ApiError, LogConfig, LogId, LogName, NodeId, ReplicaId};

use super::{Catalog, GroupKind, Outcome, Place};
use crate::catalog::COORDINATORS;
use crate::catalog::changes::Affected;

impl Catalog {
    /// Coordinators in their order; none until a client has needed one.
    pub fn coordinators(&self) -> Vec<LogId> {
        self.coordinators.iter().copied().collect()
    }

    /// Groups that the cluster creates for itself: the coordinators and the audit log.
    pub fn internal_groups(&self) -> Vec<LogId> {
        self.coordinators.iter().chain(self.names.get(&LogName::audit())).copied().collect()
    }

    /// Creates the coordinators, unless they exist. Their number never changes, because it
    /// determines which of them is responsible for a name.
    pub(super) fn create_coordinators(&mut self, creation: &stored::CreateCoordinators) -> Outcome {
        if self.nodes.is_empty() {
            return Outcome::Error(ApiError::too_few_nodes(1, 0));
        }
        if self.coordinators.is_empty() {
            let replicas = u32::try_from(self.voters().count()).unwrap_or(u32::MAX);
            // Coordinators have no batches, so any valid limit will do.
            let max_batch_bytes = Some(1 << 10);
            let config = LogConfig { replicas: Some(replicas), max_batch_bytes, ..LogConfig::default() };
            for number in 0..COORDINATORS {
                // The name is part of the replicated state, so all versions have to use the same one.
                let name = format!("coordinator-{number}").parse().expect("it is made of a log name's characters");
                self.add_group(GroupKind::Coordinator, name, config, &creation.reachable);
            }
            self.changed(Affected::All);
        }
        Outcome::Done(true)
    }

    /// Gives each internal group a replica on the new voters of the catalog. A group with a move in progress is
    /// skipped, and gets that replica by a later move.
    pub(super) fn complete_internal_groups(&mut self) {
        let voters: Vec<NodeId> = self.voters().collect();
        for id in self.internal_groups() {
            let Some(log) = self.logs.get_mut(&id).filter(|log| log.moving.is_none()) else { continue };
            self.loads.remove(log);
            for node in voters.iter().copied() {
                if log.wanted.len() < voters.len() && log.replica_on(node).is_none() {
                    log.wanted.push(Place { replica: ReplicaId::new(self.next_replica), node });
                    log.config.replicas = Some(log.config.replicas.unwrap_or_default() + 1);
                    self.next_replica += 1;
                }
            }
            self.loads.add(log);
        }
    }

    /// Founds all coordinators again, with the node `here` as their only founder. Creates them if there are none. Only
    /// a recovery calls this.
    ///
    /// The audit log is kept if `here` has a replica of it. Otherwise an empty one replaces it, because audited changes
    /// wait until their records are written.
    pub(in crate::catalog) fn refound_internal_groups(&mut self, here: NodeId) {
        self.create_coordinators(&stored::CreateCoordinators::default());
        let name = LogName::audit();
        let mut groups = self.coordinators();
        if let Some((id, log)) = self.log_named(&name)
            && log.replica_on(here).is_none()
        {
            let config = log.config;
            self.delete_log(&stored::DeleteLog { log: id.get(), name: name.to_string() });
            self.add_log(name.clone(), config, None, &[]);
            if let Some(new_id) = self.names.get(&name) {
                groups.push(*new_id);
            }
        }
        for id in groups {
            let founder = Place { replica: self.next_replica(), node: here };
            let Some(log) = self.logs.get_mut(&id) else { continue };
            self.loads.remove(log);
            let replicas = log.wanted.len();
            log.wanted.retain(|place| place.node != here);
            log.wanted.insert(0, founder);
            log.wanted.truncate(replicas);
            log.founders = vec![founder];
            self.loads.add(log);
        }
        self.changed(Affected::All);
    }
}
