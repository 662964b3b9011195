//! Logs that were created without a number of replicas.
//!
//! In a small cluster, these logs begin with fewer replicas than the default. They grow to the default once the cluster
//! has enough active nodes.

use std::collections::BTreeSet;

use quipu_protocol::v1::NodePhase;
use quipu_protocol::{LogId, NodeId};

use super::{Catalog, CatalogLog};
use crate::catalog::DEFAULT_REPLICAS;
use crate::catalog::changes::Affected;

impl CatalogLog {
    /// Returns true if the log waits for more nodes in order to get the default number of replicas.
    pub(super) fn replicas_will_grow(&self) -> bool {
        self.has_default_replicas && self.config.replicas < Some(DEFAULT_REPLICAS)
    }
}

impl Catalog {
    /// Counts the logs that were raised to the default number of replicas, but still have only one replica, on a node
    /// other than `node`. Returns 0 if `node` is unknown or not active, since it gets no replicas then.
    pub fn single_copies_elsewhere(&self, node: NodeId) -> usize {
        if self.nodes.get(&node).is_none_or(|node| node.phase != NodePhase::Active) {
            return 0;
        }
        let is_single_elsewhere = |log: &CatalogLog| {
            let mut nodes = log.established();
            nodes.next().is_some_and(|only| only != node) && nodes.next().is_none()
        };
        let grown = self.logs.values().filter(|log| log.has_default_replicas && !log.replicas_will_grow());
        grown.filter(|log| is_single_elsewhere(log)).count()
    }

    pub(super) fn has_default_replicas(&self, log: LogId) -> bool {
        self.logs.get(&log).is_some_and(|log| log.has_default_replicas)
    }

    /// Records whether `logs` use the default number of replicas, or a chosen one. Returns true if that changes any
    /// log.
    pub(super) fn set_default_replicas(&mut self, logs: &[LogId], is_default: bool) -> bool {
        let mut has_changed = false;
        for id in logs {
            // An internal log is skipped: it always has as many replicas as the catalog has voters.
            if let Some(log) = self.logs.get_mut(id).filter(|log| !log.is_internal()) {
                has_changed |= log.has_default_replicas != is_default;
                log.has_default_replicas = is_default;
            }
        }
        has_changed
    }

    /// Raises the configured number of replicas of all logs that use the default, if the cluster has enough active
    /// nodes for it. The planner then adds the replicas.
    ///
    /// A log never grows from one replica to two: the failure of either node would then stop it.
    pub(super) fn grow_default_replicas(&mut self) {
        if self.active_nodes().count() < DEFAULT_REPLICAS as usize {
            return;
        }
        let mut grown = BTreeSet::new();
        for (id, log) in &mut self.logs {
            if log.replicas_will_grow() {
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
