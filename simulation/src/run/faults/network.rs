//! Faults of the network.

use std::time::Duration;

use quipu_raft::Role;

use super::{Draw, Kind, Strike, Undo};
use crate::hosts::{host_name, is_client};
use crate::links::LinkFault;
use crate::run::Run;
use crate::scenario::FaultPlan;

/// Factor by which messages take longer than on a good link.
const DELAYED: u32 = 12;
/// Probability that a link breaks, and that it comes back, with each message.
const BREAKS: f64 = 0.004;

impl Run<'_> {
    pub(super) fn strike_links(&mut self, plan: &FaultPlan, draw: &mut Draw) -> Option<Strike> {
        let nodes: Vec<u64> = self.cluster.nodes.keys().copied().collect();
        let hosts = |nodes: &[u64]| -> Vec<String> { nodes.iter().map(|node| host_name(*node)).collect() };
        let clients =
            || -> Vec<String> { self.cluster.links.hosts().into_iter().filter(|host| is_client(host)).collect() };
        match plan.kind {
            Kind::Partition | Kind::PartitionOneWay if nodes.len() > 1 => {
                let one = draw.some(&nodes);
                let other: Vec<u64> = nodes.iter().copied().filter(|node| !one.contains(node)).collect();
                let both = plan.kind == Kind::Partition;
                let fault = if both {
                    LinkFault::between(&hosts(&one), &hosts(&other))
                } else {
                    LinkFault::one_way(&hosts(&one), &hosts(&other))
                };
                let details = format!("{one:?} {} {other:?}", if both { "and" } else { "are not heard by" });
                Some(self.cut(nodes, details, fault))
            }
            Kind::PartitionBridge if nodes.len() > 2 => {
                let bridge = draw.one(&nodes)?;
                let rest: Vec<u64> = nodes.iter().copied().filter(|node| *node != bridge).collect();
                let one = draw.some(&rest);
                let other: Vec<u64> = rest.into_iter().filter(|node| !one.contains(node)).collect();
                let fault = LinkFault::between(&hosts(&one), &hosts(&other));
                Some(self.cut(nodes, format!("{one:?} and {other:?}; {bridge} hears both"), fault))
            }
            Kind::IsolatedLeader if nodes.len() > 1 => {
                let leader = draw.one(&self.leaders())?;
                let others: Vec<u64> = nodes.into_iter().filter(|node| *node != leader).collect();
                let fault = LinkFault::between(&hosts(&[leader]), &hosts(&others));
                Some(self.cut(vec![leader], format!("node {leader}, which leads"), fault))
            }
            Kind::DeposedLeader => {
                let (_, replicas) = self.always.groups().nth(1)?;
                let leader = replicas
                    .values()
                    .max_by_key(|replica| (replica.status.role == Role::Leader, replica.status.term))?
                    .node;
                Some(self.cut(
                    vec![leader],
                    format!("node {leader}"),
                    LinkFault::hold(&host_name(leader), &hosts(&nodes)),
                ))
            }
            Kind::CutOffClients => {
                let node = draw.one(&nodes)?;
                let fault = LinkFault::between(&hosts(&[node]), &clients());
                Some(self.cut(vec![node], format!("node {node} from all clients"), fault))
            }
            Kind::LostReplies => {
                let leaders = self.leaders();
                let node = draw.one(if leaders.is_empty() { &nodes } else { &leaders })?;
                let fault = LinkFault::one_way(&hosts(&[node]), &clients());
                Some(self.cut(vec![node], format!("what node {node} answers"), fault))
            }
            Kind::Delay => {
                let latency = self.latency() * DELAYED;
                self.cluster.sim.set_max_message_latency(latency);
                Some(Strike::on(nodes, format!("up to {latency:?}")).undone_by(Undo::RestoreLatency))
            }
            Kind::SlowLink if nodes.len() > 1 => {
                let one = draw.one(&nodes)?;
                let other = draw.one(&nodes.iter().copied().filter(|node| *node != one).collect::<Vec<_>>())?;
                let latency = self.latency() * DELAYED * 2;
                self.cluster.sim.set_link_max_message_latency(host_name(one), host_name(other), latency);
                let details = format!("between {one} and {other}, up to {latency:?}");
                Some(Strike::on([one, other], details).undone_by(Undo::RestoreLatency))
            }
            Kind::Hold => {
                let node = draw.one(&nodes)?;
                let fault = LinkFault::hold(&host_name(node), &self.cluster.links.hosts());
                Some(self.cut(vec![node], format!("what passes to and from node {node}"), fault))
            }
            Kind::Loss => {
                self.cluster.sim.set_fail_rate(BREAKS);
                Some(Strike::on(nodes, "every link, now and then").undone_by(Undo::RestoreLatency))
            }
            Kind::Reset => {
                let node = draw.one(&nodes)?;
                self.cluster.nodes[&node].host.resets.reset_all();
                Some(Strike::on([node], "all its connections"))
            }
            Kind::AddressPasses if self.scenario.has_another_cluster() => {
                let node = draw.one(&nodes)?;
                self.cluster.pass_address(node, true);
                let details = format!("clients that connect to node {node} reach another cluster");
                Some(Strike::on([node], details).undone_by(Undo::RestoreAddress(node)))
            }
            _ => None,
        }
    }

    pub(super) fn cut(&mut self, nodes: Vec<u64>, details: String, fault: LinkFault) -> Strike {
        self.cluster.links.apply(&self.cluster.sim, &fault);
        Strike::on(nodes, details).undone_by(Undo::RestoreLinks(fault))
    }

    /// Longest time that a message takes on a good link.
    fn latency(&self) -> Duration {
        Duration::from_millis(self.scenario.timing.latency_ms)
    }

    /// Restores the usual latencies, and ends the loss of messages.
    pub(crate) fn restore_latency(&mut self) {
        let latency = self.latency();
        self.cluster.sim.set_max_message_latency(latency);
        self.cluster.sim.set_fail_rate(0.0);
        let hosts = self.cluster.links.hosts();
        for (position, one) in hosts.iter().enumerate() {
            for other in &hosts[position + 1..] {
                self.cluster.sim.set_link_max_message_latency(one.as_str(), other.as_str(), latency);
            }
        }
        // Also restores links that broke at random.
        self.cluster.links.restore_all(&self.cluster.sim);
    }
}
