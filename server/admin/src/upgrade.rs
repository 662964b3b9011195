//! The stage of a cluster's upgrade, which follows from the levels in its status.

use std::fmt;

use quipu_sdk::{ClusterLevel, ClusterStatus, NodeId, Timestamp};

/// The stage of an upgrade.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upgrade {
    /// Level of the cluster.
    pub level: ClusterLevel,
    /// Highest level that any node supports. It equals `level` if there is nothing to finalize.
    pub target: ClusterLevel,
    /// The nodes whose builds lack the `target`.
    pub behind: Vec<NodeId>,
    /// Time at which the last node got a build with the `target`; `None` unless only the finalization is left.
    pub ready_since: Option<Timestamp>,
}

impl Upgrade {
    /// Returns the stage of the cluster with this `status`. A node that is down counts with its last build.
    pub fn of(status: &ClusterStatus) -> Self {
        let level = status.level;
        let target = status.nodes.iter().map(|node| node.supported_levels.max).fold(level, ClusterLevel::max);
        let lacking = status.nodes.iter().filter(|node| target > level && node.supported_levels.max < target);
        let behind: Vec<NodeId> = lacking.map(|node| node.id).collect();
        let last_upgrade = status.nodes.iter().filter_map(|node| node.upgraded_at).max();
        let ready_since = last_upgrade.filter(|_| target > level && behind.is_empty());
        Self { level, target, behind, ready_since }
    }

    /// Returns true if some node supports a higher level than the cluster has.
    pub fn is_open(&self) -> bool {
        self.target > self.level
    }

    /// Returns the name of the stage, for programs.
    pub fn stage(&self) -> &'static str {
        if !self.is_open() {
            "finalized"
        } else if self.behind.is_empty() {
            "awaits-finalization"
        } else {
            "under-way"
        }
    }
}

/// Writes one sentence with the level, and the next step if there is one.
impl fmt::Display for Upgrade {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { level, target, behind, .. } = self;
        write!(f, "the cluster has level {level}")?;
        if !self.is_open() {
            return write!(f, ", and no node supports a higher one");
        }
        let numbers: Vec<String> = behind.iter().map(NodeId::to_string).collect();
        match &numbers[..] {
            [] => write!(f, ", and all nodes support level {target}: `quipu upgrade finalize` raises it"),
            [one] => write!(f, ", and an upgrade to level {target} is under way: node {one} lacks it"),
            _ => write!(f, ", and an upgrade to level {target} is under way: nodes {} lack it", numbers.join(", ")),
        }
    }
}
