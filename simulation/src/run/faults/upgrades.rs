//! The steps of an upgrade, as faults.

use quipu_protocol::{LogId, SupportedLevels};
use quipu_raft::Role;

use super::{Draw, Kind, Strike, Undo};
use crate::event::Stop;
use crate::run::Run;
use crate::scenario::{FaultPlan, Releases};

impl Run<'_> {
    pub(super) fn strike_builds(&mut self, plan: &FaultPlan, draw: &mut Draw) -> Option<Strike> {
        let Releases { former, next } = self.scenario.releases();
        match plan.kind {
            Kind::Upgrade => {
                let old = self.nodes_with(former);
                let one = draw.one(&old)?;
                let nodes = if draw.below(3) == 0 { old } else { vec![one] };
                Some(self.replace_builds(nodes, next, draw))
            }
            Kind::RollBack => {
                let node = draw.one(&self.nodes_with(next))?;
                Some(self.replace_builds(vec![node], former, draw))
            }
            Kind::Finalize => {
                let serving = self.cluster.nodes.values().filter(|node| node.serves());
                let node = draw.one(&serving.map(|node| node.number).collect::<Vec<_>>())?;
                self.cluster.nodes[&node].operator.ask_to_finalize();
                Some(Strike::on([node], "is asked to finalize"))
            }
            Kind::UnknownField => {
                let (_, replicas) = self.always.groups().find(|(group, _)| *group == LogId::CATALOG)?;
                let leader = replicas.values().find(|replica| replica.status.role == Role::Leader)?;
                let node = &self.cluster.nodes[&leader.node];
                if !node.serves() || !node.ran_next_release() {
                    return None;
                }
                node.operator.ask_for_unknown_field();
                Some(Strike::on([node.number], "writes it into the catalog"))
            }
            _ => None,
        }
    }

    /// Returns the nodes on whose machines the build with these `levels` is installed.
    pub(in crate::run) fn nodes_with(&self, levels: SupportedLevels) -> Vec<u64> {
        let nodes = self.cluster.nodes.values().filter(|node| *node.host.levels.lock() == levels);
        nodes.map(|node| node.number).collect()
    }

    /// Installs the build with these `levels`, and ends the processes of the `nodes`: in order, or by a kill.
    fn replace_builds(&mut self, nodes: Vec<u64>, levels: SupportedLevels, draw: &mut Draw) -> Strike {
        let mut strike = Strike::on(nodes.clone(), format!("nodes {nodes:?} get a build with {levels}"));
        for node in nodes {
            *self.cluster.nodes[&node].host.levels.lock() = levels;
            // A node that is down gets the build with its next start.
            if !self.cluster.nodes[&node].is_up() {
                continue;
            }
            if self.cluster.nodes[&node].serves() && draw.below(2) == 0 {
                self.cluster.nodes[&node].ask_to_end();
            } else {
                self.stop_node(node, Stop::Killed);
            }
            strike = strike.undone_by(Undo::Start(node));
        }
        strike
    }
}
