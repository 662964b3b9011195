//! The level of the cluster, and the builds of its nodes.
//!
//! The proposer of a higher level has asked every node for its build, because a registration may be outdated: a node
//! that is down may return with another build. The catalog checks that no node has started or joined since.

use quipu_formats::peer::Refusal;
use quipu_formats::stored;
use quipu_protocol::{ApiError, ClusterLevel, NodeId, Timestamp, v1};
use quipu_raft::machine::{GroupLevel, MachineError, NodeLevel};
use quipu_raft::peers::level_refusal;

use super::{Catalog, Outcome};
use crate::catalog::changes::Affected;

/// Name of a new level in errors.
const FINALIZATION: &str = "the finalization of an upgrade";

impl Catalog {
    /// Makes a new state that of a replica on the node with this level.
    #[must_use]
    pub fn on(self, node: NodeLevel) -> Self {
        Self { level: GroupLevel::on(node), ..self }
    }

    /// Level of the cluster.
    pub fn level(&self) -> ClusterLevel {
        self.level.get()
    }

    /// Raises the level without a check of the nodes, for a cluster that is founded or recovered.
    ///
    /// # Errors
    /// If this build does not support the level.
    pub fn begin_at_level(&mut self, level: ClusterLevel) -> Result<(), MachineError> {
        self.level.raise("the founding of the cluster", level, "")
    }

    /// Raises the level if every node supports it. Fails if the build that applies the command does not, although its
    /// node has registered one that does: it was rolled back during the finalization.
    pub(super) fn raise_level(&mut self, request: &stored::RaiseLevel) -> Result<Outcome, MachineError> {
        let level = ClusterLevel::new(request.level);
        if level <= self.level() {
            return Ok(Outcome::LevelRaised(false));
        }
        if let Err(refusal) = self.check_all_support(level, &request.starts) {
            return Ok(Outcome::Error(refusal));
        }
        self.level.raise(FINALIZATION, level, &request.release)?;
        self.changed(Affected::NoLog);
        Ok(Outcome::LevelRaised(true))
    }

    /// Checks that the registered start of each node is among the `running` ones, and supports `level`.
    fn check_all_support(&self, level: ClusterLevel, running: &[stored::NodeStart]) -> Result<(), ApiError> {
        let mut lacking = Vec::new();
        for (id, node) in &self.nodes {
            if !running.contains(&stored::NodeStart { node: id.get(), boot: node.boot }) {
                return Err(ApiError::unavailable(format!("node {id} has started or joined just now")));
            }
            if !node.supported_levels.contains(level) {
                lacking.push(*id);
            }
        }
        if lacking.is_empty() { Ok(()) } else { Err(ApiError::upgrade_blocked(level, &lacking, &[])) }
    }

    /// Refuses the start of a build that cannot run in this cluster.
    pub(super) fn check_build(&self, registration: &stored::RegisterNode) -> Result<(), Refusal> {
        match registration.supported_levels.map(v1::SupportedLevels::levels) {
            Some(supported) if !supported.contains(self.level()) => Err(level_refusal(self.level(), supported)),
            _ => Ok(()),
        }
    }

    /// Records the build with which the node `id` has started at the time `stamp`.
    pub(super) fn record_build(&mut self, id: NodeId, registration: &stored::RegisterNode, stamp: Timestamp) {
        let (Some(node), Some(supported)) = (self.nodes.get_mut(&id), registration.supported_levels) else { return };
        let supported = supported.levels();
        if supported.max != node.supported_levels.max {
            node.upgraded_at = stamp;
        }
        node.supported_levels = supported;
        node.version.clone_from(&registration.version);
    }
}
