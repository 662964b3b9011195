//! Executes the chain of a scenario.

use std::collections::VecDeque;
use std::time::Duration;

use super::{Draw, Kind, Strike, Undo};
use crate::event::Stop;
use crate::hosts::host_name;
use crate::links::LinkFault;
use crate::run::{ArmedCrash, Run};
use crate::scenario::{Action, FaultPlan, Step, Target};

/// Number of the chain's first fault. Those of planned faults are lower.
const FIRST_NUMBER: u64 = 1_000;

/// Progress of a chain.
#[derive(Default)]
pub(crate) struct Chain {
    /// The steps that are left.
    steps: VecDeque<Step>,
    /// The node that has reached the point of the next one.
    reached_by: Option<u64>,
    /// Time of the last step.
    since: Duration,
}

impl Chain {
    pub(crate) fn new(steps: &[Step], now: Duration) -> Self {
        Self { steps: steps.to_vec().into(), reached_by: None, since: now }
    }

    /// Returns the crash that has to happen at this very point, if there is one.
    pub(crate) fn on_point(&mut self, node: u64, point: &str) -> Option<ArmedCrash> {
        let step =
            self.steps.front().filter(|step| self.reached_by.is_none() && step.after.as_deref() == Some(point))?;
        self.reached_by = Some(node);
        let how = stop_of(step.action).filter(|_| step.target == Target::AtPoint)?;
        Some(ArmedCrash {
            node,
            point: point.to_owned(),
            skip: 0,
            after: Duration::ZERO,
            reached: None,
            how,
            draw: step.draw,
        })
    }
}

const fn stop_of(action: Action) -> Option<Stop> {
    match action {
        Action::Kill => Some(Stop::Killed),
        Action::CutPower => Some(Stop::PowerLost),
        _ => None,
    }
}

impl Run<'_> {
    /// Takes the next step if its point was reached. Skips it if that takes half of the phase with faults.
    pub(crate) fn advance_chain(&mut self) {
        let mut chain = self.chain.borrow_mut();
        let now = self.now();
        let reached_by = chain.reached_by.take();
        let is_late = now >= chain.since + Duration::from_millis(self.scenario.timing.chaos_ms / 2);
        let is_due = reached_by.is_some() || chain.steps.front().is_some_and(|step| step.after.is_none());
        let number = FIRST_NUMBER + (self.scenario.chain.len() - chain.steps.len()) as u64;
        if !is_due && !is_late {
            return;
        }
        let Some(step) = chain.steps.pop_front() else { return };
        chain.since = now;
        drop(chain);
        if is_due && let Some((kind, strike)) = self.take_step(&step, reached_by) {
            self.recorder.count(kind, |struck| struck.scheduled += 1);
            self.begin(&FaultPlan { number, at_ms: 0, lasts_ms: step.lasts_ms, kind, draw: step.draw }, strike);
        }
    }

    fn take_step(&mut self, step: &Step, reached_by: Option<u64>) -> Option<(Kind, Strike)> {
        let leaders = self.leaders();
        let all = 1..=self.scenario.nodes;
        let node = Draw::new(step.draw).one(&match step.target {
            Target::AtPoint => Vec::from_iter(reached_by),
            Target::Leader => leaders,
            Target::Bystander => {
                all.clone().filter(|node| !leaders.contains(node) && Some(*node) != reached_by).collect()
            }
        })?;
        let cause = step.after.as_ref().zip(reached_by).map(|(point, by)| format!("{point} on node {by}"));
        let details = format!("node {node}, after {}", cause.as_deref().unwrap_or("the step before"));
        if let Some(how) = stop_of(step.action).filter(|_| self.cluster.nodes[&node].is_up()) {
            self.stop_node(node, how);
        }
        let host = host_name(node);
        let peers = all.filter(|peer| *peer != node).map(host_name).collect::<Vec<_>>();
        Some(match step.action {
            Action::Kill => (Kind::KillAtPoint, Strike::on([node], details).undone_by(Undo::Start(node))),
            Action::CutPower => (Kind::PowerLossAtPoint, Strike::on([node], details).undone_by(Undo::Start(node))),
            Action::CutOff => (Kind::Partition, self.cut(vec![node], details, LinkFault::between(&[host], &peers))),
            Action::Hold => (Kind::Hold, self.cut(vec![node], details, LinkFault::hold(&host, &peers))),
            Action::StallDisk => {
                self.cluster.nodes[&node].behaviour.stall(true);
                (Kind::StalledDisk, Strike::on([node], details).undone_by(Undo::RestoreDisk(node)))
            }
            Action::Heal => {
                for fault in self.active.iter_mut().filter(|fault| fault.number >= FIRST_NUMBER) {
                    fault.ends_at = Duration::ZERO;
                }
                return None;
            }
        })
    }
}
