//! Fills disks at the end of a run, and checks that a trim or a deletion heals them.
//!
//! ```text
//!   disks get a size ─▶ appends, until they are refused ─▶ restarts ─▶ trim or deletion
//!                       or a minority is full                            └▶ no disk is full, logs work
//! ```
//!
//! No disk gets more space meanwhile. The history has been judged before, and does not get these calls.

use std::time::Duration;

use quipu_storage::journal::JournalConfig;

use super::judge::{JudgeResult, JudgeTask};
use super::{Run, WHOLE_LIMIT};
use crate::scenario::Remedy;
use crate::workloads::filling::{BYSTANDER, FILLING, Task, name};

/// Limit for each task of the judge, and until the disks have space again.
const STEP_LIMIT: Duration = Duration::from_secs(90);

impl Run<'_> {
    /// The nodes' `storage.low_space_bytes`.
    pub(crate) fn low_space_bytes(&self) -> u64 {
        self.scenario.settings.get("storage.low_space_bytes").copied().unwrap_or(JournalConfig::DEFAULT.low_space_bytes)
    }

    pub(super) fn check_full_disks(&mut self) {
        if self.recorder.has_violations() {
            return;
        }
        if let Err(details) = self.fill_and_heal() {
            let disks = self.cluster.nodes.values().map(|node| {
                let journal = node.server().map(|server| server.node().journal().clone());
                (node.number, journal.map(|journal| (journal.low_space(), journal.bytes().ok())))
            });
            self.violated("full-disks-heal", format!("{details}; disks: {:?}", disks.collect::<Vec<_>>()));
        }
    }

    fn fill_and_heal(&mut self) -> Result<(), String> {
        let Some(plan) = &self.scenario.full_disks else { return Ok(()) };
        let segment = self.scenario.settings["journal.segment_bytes"];
        let nodes = self.scenario.nodes;
        let disks = || plan.disks.iter().copied().filter(|(node, _)| *node <= nodes);
        self.remove_ended();
        for node in 1..=nodes {
            self.start_if_down(node);
        }
        self.becomes_whole()?;
        // From here on, no replica may stop.
        self.may_stop.clear();
        self.does(Task::Create(u32::try_from(nodes.min(5)).expect("at most five")))?;
        self.does(Task::Fill(BYSTANDER, segment * 3 / 2))?;
        self.becomes_whole()?;
        let id = self.cluster.nodes.values().find_map(|node| node.server()?.node().log_id(&name(FILLING)));
        let id = id.ok_or("no node knows the log")?;
        let has_replica = |run: &Self, node: u64| {
            run.cluster.nodes[&node].server().is_some_and(|server| !server.node().journal().replicas_of(id).is_empty())
        };
        let low = self.low_space_bytes();
        let most = disks().map(|(_, segments)| segments).max().unwrap_or(0);
        if plan.by_another_program {
            self.does(Task::Fill(FILLING, low + 8 * segment))?;
            self.becomes_whole()?;
        }
        for (node, segments) in disks().filter(|(node, _)| has_replica(self, *node)) {
            let disk = self.cluster.nodes[&node].disk();
            disk.limit_bytes(Some(disk.size() + if plan.by_another_program { 0 } else { low + segments * segment }));
        }
        // More than any of these disks can hold.
        self.does(Task::Fill(FILLING, if plan.by_another_program { 3 * segment } else { low + (most + 3) * segment }))?;
        if self.has_full_disk() {
            self.recorder.mark(self.now(), "disks-filled");
        }
        self.does(Task::Upload)?;
        for node in plan.restarts.iter().filter(|node| **node <= nodes) {
            self.restart(*node);
        }
        self.does(Task::Free(plan.remedy))?;
        if plan.remedy == Remedy::Delete {
            self.recreated.lock().add_gone(id);
        }
        self.becomes_whole()?;
        if !self.until(STEP_LIMIT, |run| !run.has_full_disk()) {
            return Err(format!("a disk is still full {STEP_LIMIT:?} after {:?}", plan.remedy));
        }
        self.does(Task::Append(BYSTANDER))?;
        if plan.remedy != Remedy::Delete {
            self.does(Task::Append(FILLING))?;
        }
        self.becomes_whole()
    }

    fn has_full_disk(&self) -> bool {
        self.cluster
            .nodes
            .values()
            .filter_map(|node| node.server())
            .any(|server| server.node().journal().low_space().is_some())
    }

    fn does(&mut self, task: Task) -> Result<(), String> {
        match self.ask(JudgeTask::FullDisks(task), STEP_LIMIT) {
            Some(JudgeResult::Done) => Ok(()),
            _ => Err(format!("{task:?} was not done within {STEP_LIMIT:?}")),
        }
    }

    fn becomes_whole(&mut self) -> Result<(), String> {
        if self.until(WHOLE_LIMIT, Self::is_whole) {
            Ok(())
        } else {
            Err(format!("after {WHOLE_LIMIT:?}: {}", self.what_is_missing()))
        }
    }
}
