//! Logs whose number of replicas nobody has chosen. They begin with as many as the cluster can have, and grow with it.

use std::collections::BTreeSet;

use quipu_protocol::LogId;

use super::Catalog;
use crate::catalog::DEFAULT_REPLICAS;
use crate::catalog::changes::Affected;

impl Catalog {
    pub(super) fn has_default_replicas(&self, log: LogId) -> bool {
        self.logs.get(&log).is_some_and(|log| log.has_default_replicas)
    }

    /// Records whether the number of replicas of `logs` was left open. Returns true if that is a change.
    pub(super) fn set_default_replicas(&mut self, logs: &[LogId], is_default: bool) -> bool {
        let mut has_changed = false;
        for id in logs {
            // An internal log follows the voters of the catalog.
            if let Some(log) = self.logs.get_mut(id).filter(|log| !log.is_internal()) {
                has_changed |= std::mem::replace(&mut log.has_default_replicas, is_default) != is_default;
            }
        }
        has_changed
    }

    /// Raises these logs to the default, if the cluster has enough active nodes. The planner then adds their replicas.
    ///
    /// None grows from one replica to two: the failure of either node would then stop it.
    pub(super) fn grow_default_replicas(&mut self) {
        if self.active_nodes().count() < DEFAULT_REPLICAS as usize {
            return;
        }
        let mut grown = BTreeSet::new();
        for (id, log) in &mut self.logs {
            if log.has_default_replicas && log.config.replicas < Some(DEFAULT_REPLICAS) {
                log.config.replicas = Some(DEFAULT_REPLICAS);
                grown.insert(*id);
            }
        }
        if !grown.is_empty() {
            self.topics.set_replicas(&grown, DEFAULT_REPLICAS);
            self.changed(Affected::All);
        }
    }
}
