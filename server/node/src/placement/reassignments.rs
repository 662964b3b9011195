//! Requests of operators that choose all nodes of partitions. The catalog stores the choice, and the planner makes the
//! moves.

use std::collections::BTreeMap;

use quipu_protocol::{LogId, NodeId, v1};
use quipu_state::catalog::{self, Catalog, Relocation};

use super::Placement;
use crate::errors::PlacementError;

/// The request for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionTarget {
    /// The partition's log.
    pub log: LogId,
    /// Its new nodes, the preferred leader first; `None` to cancel its reassignment or move.
    pub nodes: Option<Vec<NodeId>>,
}

/// The request for one partition is invalid.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum ReassignError {
    /// There is nothing to cancel.
    #[error("the partition is neither being reassigned nor moved")]
    NotInProgress,
    /// The log does not exist, or cannot have the chosen nodes.
    #[error("{}", .0.message)]
    Refused(v1::Error),
}

impl Placement {
    /// Begins or cancels the reassignments of some partitions of one topic. Leaves out the partitions whose request is
    /// invalid, and returns the reason for each of them.
    ///
    /// # Errors
    /// If the catalog refuses the remaining partitions together, or its leader does not answer.
    pub async fn reassign(
        &self,
        targets: &[PartitionTarget],
        may_change_replicas: bool,
    ) -> Result<BTreeMap<LogId, ReassignError>, PlacementError> {
        self.catalog.refresh().await?;
        let invalid = self.read(|catalog| {
            let failed =
                |target: &PartitionTarget| Some((target.log, check(catalog, target, may_change_replicas).err()?));
            Ok(targets.iter().filter_map(failed).collect::<BTreeMap<_, _>>())
        })?;
        let mut valid = Vec::new();
        for target in targets {
            if !invalid.contains_key(&target.log) {
                valid.push((target.log, target.nodes.clone().unwrap_or_default()));
            }
        }
        if !valid.is_empty() {
            self.change(catalog::reassign(valid, may_change_replicas)).await?;
        }
        Ok(invalid)
    }

    /// Returns the logs that are being reassigned or moved.
    ///
    /// # Errors
    /// If the catalog's leader does not answer.
    pub async fn relocations(&self) -> Result<BTreeMap<LogId, Relocation>, PlacementError> {
        self.catalog.refresh().await?;
        self.read(|catalog| Ok(catalog.relocations()))
    }
}

fn check(catalog: &Catalog, target: &PartitionTarget, may_change_replicas: bool) -> Result<(), ReassignError> {
    let unknown = || ReassignError::Refused(v1::Error::unknown_log(&format!("with id {}", target.log)));
    let log = catalog.logs().get(&target.log).ok_or_else(unknown)?;
    match &target.nodes {
        Some(nodes) => catalog.check_target(log, nodes, may_change_replicas).map_err(ReassignError::Refused),
        None if log.moving.is_some() || catalog.target_of(log).is_some() => Ok(()),
        None => Err(ReassignError::NotInProgress),
    }
}
