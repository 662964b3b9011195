//! Faults of the clients that compete for a leadership.

use super::{Draw, Kind, Strike, Undo};
use crate::hosts::{client_host_name, host_name};
use crate::links::LinkFault;
use crate::run::Run;
use crate::scenario::FaultPlan;

impl Run<'_> {
    pub(super) fn strike_candidates(&mut self, plan: &FaultPlan, draw: &mut Draw) -> Option<Strike> {
        match plan.kind {
            Kind::ClientPause => {
                let client = self.choose_candidate(draw)?;
                self.cluster.pause_client(client);
                Some(Strike::on([], format!("client {client}")).undone_by(Undo::ResumeClient(client)))
            }
            Kind::ClientCutOff => {
                let client = self.choose_candidate(draw)?;
                let all: Vec<u64> = self.cluster.nodes.keys().copied().collect();
                let nodes = if draw.below(3) == 0 { draw.some(&all) } else { all };
                let hosts: Vec<String> = nodes.iter().map(|node| host_name(*node)).collect();
                let own = [client_host_name(client)];
                let (fault, lost) = match draw.below(4) {
                    0 => (LinkFault::one_way(&hosts, &own), "responses"),
                    _ => (LinkFault::between(&hosts, &own), "all messages"),
                };
                Some(self.cut(Vec::new(), format!("{lost} between client {client} and nodes {nodes:?}"), fault))
            }
            _ => None,
        }
    }

    /// Chooses a candidate that is not paused. Prefers the leader.
    fn choose_candidate(&self, draw: &mut Draw) -> Option<u64> {
        let running: Vec<u64> =
            self.scenario.candidates().filter(|client| !self.cluster.is_client_paused(*client)).collect();
        let leader = self.replicas.lock().last_leader();
        leader.filter(|leader| running.contains(leader) && draw.below(4) > 0).or_else(|| draw.one(&running))
    }
}
