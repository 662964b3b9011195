//! Fills disks at the end of a run, and checks that a trim or a deletion heals them.
//!
//! ```text
//!   disks get a size ─▶ appends, until they are refused ─▶ restarts ─▶ trim or deletion
//!                       or a minority is full                            └▶ no disk is full, logs work
//! ```
//!
//! No disk gets more space meanwhile. The history has been judged before, and does not get these calls.

use std::sync::PoisonError;
use std::time::Duration;

use futures_util::future::join_all;
use quipu_sdk::{Consistency, LogConfig, LogName, Offset, ProducerConfig};
use quipu_storage::journal::JournalConfig;

use super::judge::{JudgeResult, JudgeTask, RETRY_DELAY};
use super::{Run, WHOLE_LIMIT};
use crate::scenario::Remedy;
use crate::workloads::{Context, record};

/// The log that fills the disks, and one that is older and keeps its records.
const FILLING: &str = "filling";
const BYSTANDER: &str = "bystander";
/// Size of a record, in bytes.
const RECORD_BYTES: usize = 50_000;
/// Number of appends that are in flight together: a tenth of a segment. A full follower that has to
/// accept them takes their space from the room for garbage collection, which allows for a quarter.
const IN_FLIGHT: u64 = 4;
/// Limit for each task of the judge, and until the disks have space again.
const STEP_LIMIT: Duration = Duration::from_secs(90);

/// Tasks of the judge.
#[derive(Clone, Copy, Debug)]
pub(super) enum Task {
    /// Create both logs with so many replicas.
    Create(u32),
    /// Append about so many bytes to a log. Stop at the first failure.
    Fill(&'static str, u64),
    /// Free the space of the filling log.
    Free(Remedy),
    /// Append to a log until it accepts a record.
    Append(&'static str),
}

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
        let (segment, nodes) = (self.scenario.settings["journal.segment_bytes"], self.scenario.nodes);
        let disks = || plan.disks.iter().copied().filter(|(node, _)| *node <= nodes);
        self.remove_ended();
        (1..=nodes).for_each(|node| self.start_if_down(node));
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
        let (low, most) = (self.low_space_bytes(), disks().map(|(_, segments)| segments).max().unwrap_or(0));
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
        plan.restarts.iter().filter(|node| **node <= nodes).for_each(|node| self.restart(*node));
        self.does(Task::Free(plan.remedy))?;
        if plan.remedy == Remedy::Delete {
            self.recreated.lock().unwrap_or_else(PoisonError::into_inner).add_gone(id);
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
        self.cluster.nodes.values().filter_map(|node| node.server()).any(|it| it.node().journal().low_space().is_some())
    }

    fn does(&mut self, task: Task) -> Result<(), String> {
        match self.ask(JudgeTask::FullDisks(task), STEP_LIMIT) {
            Some(JudgeResult::Done) => Ok(()),
            _ => Err(format!("{task:?} was not done within {STEP_LIMIT:?}")),
        }
    }

    fn becomes_whole(&mut self) -> Result<(), String> {
        match self.until(WHOLE_LIMIT, Self::is_whole) {
            true => Ok(()),
            false => Err(format!("after {WHOLE_LIMIT:?}: {}", self.what_is_missing())),
        }
    }
}

fn name(log: &str) -> LogName {
    log.parse().expect("a good name")
}

/// Repeats `task` until it succeeds.
pub(super) async fn execute(context: &Context, task: Task) {
    while attempt(context, task).await.is_none() {
        context.environment.clock.sleep(RETRY_DELAY).await;
    }
}

async fn attempt(context: &Context, task: Task) -> Option<()> {
    let (client, filling) = (&context.client, name(FILLING));
    let config = ProducerConfig { delivery_timeout: Duration::from_secs(5), ..ProducerConfig::default() };
    let producer = |log| client.producer(&name(log), config.clone()).expect("a good configuration");
    match task {
        Task::Create(replicas) => {
            for log in [BYSTANDER, FILLING] {
                client
                    .create_log(&name(log), LogConfig { replicas: Some(replicas), ..LogConfig::default() })
                    .await
                    .ok()?;
            }
        }
        Task::Fill(log, bytes) => {
            let producer = producer(log);
            for _ in 0..bytes.div_ceil(IN_FLIGHT * RECORD_BYTES as u64) {
                let appends = (0..IN_FLIGHT).map(|value| producer.append(vec![record(value, RECORD_BYTES)]));
                if join_all(appends).await.iter().any(Result::is_err) {
                    break;
                }
            }
        }
        Task::Free(Remedy::Trim(kept_percent)) => {
            let end = client.offsets(&filling, Consistency::Linearizable).await.ok()?.end().get();
            client.trim(&filling, Offset::new(end - end * kept_percent / 100)).await.ok()?;
        }
        Task::Free(Remedy::Delete) => {
            if client.list_logs().await.ok()?.iter().any(|log| log.name == filling) {
                client.delete_log(&filling).await.ok()?;
            }
        }
        Task::Append(log) => drop(producer(log).append(vec![record(0, 0)]).await.ok()?),
    }
    Some(())
}
