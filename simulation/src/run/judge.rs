//! The run's own client: creates the logs, appends to each after healing, and reads the copy of
//! every replica.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use quipu_protocol::environment::BoxFuture;
use quipu_sdk::{Checkpoint, Consistency, LogConfig, LogName, LogSummary, NodeId, ReadError, ReaderConfig, Writers};
use tokio::sync::mpsc;

use super::followers;
use super::probe::{RETRY_DELAY, append_until_acknowledged};
use crate::checkers::access::AuditLog;
#[cfg(feature = "postgres")]
use crate::checkers::wal::StoredWal;
use crate::cluster::Cluster;
use crate::environment::Host;
use crate::environment::clock::now;
use crate::history::{Call, Copies, Outcome, UNSEEN};
use crate::scenario::{BurstPlan, LogPlan, QueuePlan, names};
use crate::violation::Violation;
#[cfg(feature = "postgres")]
use crate::workloads::wal;
use crate::workloads::{
    Context, Shared, burst, checkpoints, create, filling, groups, kafka, pipeline, placement, queues, read, spanning,
};

/// Client number of the judge.
const NUMBER: u64 = 0;
/// Node number for the copy of a deleted log.
const NOBODY: u64 = 0;
/// Maximum number of times that an incomplete copy is read again.
const MAX_ATTEMPTS: u32 = 20;

/// Tasks for the judge.
#[derive(Clone, Debug)]
pub(super) enum JudgeTask {
    /// Create these logs.
    Create(Vec<LogPlan>),
    /// Append to each of these logs until it accepts a record.
    Append(Vec<String>),
    /// Let a reader wait at the end of each of these logs for the next record.
    Follow(Vec<String>),
    /// Read this log while the disk of its leader hangs. The judge sets the number of that node.
    LeaveHungDisk(String, Arc<AtomicU64>),
    /// Have every reader group read all of its logs.
    ReadTheRest,
    /// Finish all jobs of the work queues, and judge them.
    FinishQueues(QueuePlan),
    /// Read the contents of every replica of every log.
    Copies,
    /// End the uploads to this log, and read its checkpoints.
    Checkpoints(String),
    /// Read the audit log.
    Audit,
    /// Read the log of PostgreSQL's WAL.
    #[cfg(feature = "postgres")]
    Wal,
    /// Create the logs of a burst.
    PrepareBurst(BurstPlan),
    /// Use all of them at once.
    Burst(BurstPlan),
    /// Remove the limits on copies.
    LiftRates,
    /// Wait for the drains, and make all nodes active again.
    SettleNodes,
    /// Use Kafka's protocol.
    Kafka(kafka::Task),
    /// Make calls that depend on several nodes.
    SpanNodes,
    /// Fill disks, or free them.
    FullDisks(filling::Task),
}

/// Results of tasks.
#[derive(Clone, Debug)]
pub(super) enum JudgeResult {
    /// The task is done.
    Done,
    /// Contents of every replica.
    Copies(Copies),
    /// The checkpoints of a log.
    Checkpoints(Vec<Checkpoint>),
    /// Contents of the audit log.
    Audit(AuditLog),
    /// Contents of the log of PostgreSQL's WAL.
    #[cfg(feature = "postgres")]
    Wal(StoredWal),
    /// Longest time that an append took beside a burst.
    LongestAppend(Duration),
}

/// The run's handle of the judge.
pub(super) struct Judge {
    questions: mpsc::UnboundedSender<JudgeTask>,
    verdict: Arc<Mutex<Option<JudgeResult>>>,
}

impl Judge {
    pub(super) fn ask(&self, question: JudgeTask) {
        *self.verdict.lock() = None;
        // The judge's host lives as long as the run.
        let _ = self.questions.send(question);
    }

    pub(super) fn is_answered(&self) -> bool {
        self.verdict.lock().is_some()
    }

    pub(super) fn take(&self) -> Option<JudgeResult> {
        self.verdict.lock().take()
    }
}

/// Creates a judge, and the work of its host.
pub(super) fn new(cluster: &Cluster<'_>, shared: &Shared) -> (Judge, impl Fn(Host) -> BoxFuture<'static, ()> + use<>) {
    let (questions, receiver) = mpsc::unbounded_channel();
    let verdict = Arc::new(Mutex::new(None));
    let receiver = Arc::new(tokio::sync::Mutex::new(receiver));
    let answer = Arc::clone(&verdict);
    let addresses = cluster.addresses();
    let shared = shared.clone();
    let work = move |host: Host| -> BoxFuture<'static, ()> {
        let receiver = Arc::clone(&receiver);
        let answer = Arc::clone(&answer);
        let context = Context::new(NUMBER, &host, &addresses, &shared);
        Box::pin(async move {
            let mut receiver = receiver.lock().await;
            while let Some(question) = receiver.recv().await {
                let found = execute(&context, question).await;
                *answer.lock() = Some(found);
            }
        })
    };
    (Judge { questions, verdict }, work)
}

async fn execute(context: &Context, question: JudgeTask) -> JudgeResult {
    match question {
        JudgeTask::Create(logs) => {
            for log in logs {
                let name: LogName = log.name.parse().expect("a good name");
                let config = LogConfig::default()
                    .replicas(log.replicas)
                    .retention_bytes(log.retention_bytes)
                    .retention_ms(log.retention_ms)
                    .writers(if log.exclusive { Writers::Exclusive } else { Writers::Shared })
                    .trim_to_checkpoint(log.trim_to_checkpoint)
                    .keep_checkpoints(log.trim_to_checkpoint.then_some(1));
                while create::create(context, &name, &log.name, config).await.is_none() {
                    context.environment.clock.sleep(RETRY_DELAY).await;
                }
            }
            JudgeResult::Done
        }
        JudgeTask::Append(logs) => {
            join_all(logs.iter().map(|log| append_until_acknowledged(context, log))).await;
            JudgeResult::Done
        }
        JudgeTask::Follow(logs) => {
            join_all(logs.iter().map(|log| followers::are_notified(context, log))).await;
            JudgeResult::Done
        }
        JudgeTask::LeaveHungDisk(log, leader) => {
            Box::pin(followers::leave_a_hung_disk(context, &log, &leader)).await;
            JudgeResult::Done
        }
        JudgeTask::ReadTheRest => {
            let last = groups::read_the_rest(context).await;
            let logs = groups::shared_logs(context);
            join_all(logs.iter().map(|log| append_until_acknowledged(context, log.as_str()))).await;
            for last in last {
                last.read_on(context).await.leave().await;
            }
            JudgeResult::Done
        }
        JudgeTask::Checkpoints(log) => loop {
            if let Some(kept) = checkpoints::settle(context, &log.parse().expect("a good name")).await {
                break JudgeResult::Checkpoints(kept);
            }
            context.environment.clock.sleep(RETRY_DELAY).await;
        },
        JudgeTask::PrepareBurst(plan) => {
            Box::pin(burst::prepare(context, plan)).await;
            JudgeResult::Done
        }
        JudgeTask::Burst(plan) => JudgeResult::LongestAppend(Box::pin(burst::run(context, plan)).await),
        JudgeTask::FullDisks(task) => {
            Box::pin(filling::execute(context, task)).await;
            JudgeResult::Done
        }
        JudgeTask::Kafka(task) => {
            Box::pin(kafka::execute(context, task)).await;
            JudgeResult::Done
        }
        JudgeTask::FinishQueues(plan) => {
            Box::pin(queues::finish(context, plan)).await;
            JudgeResult::Done
        }
        JudgeTask::SpanNodes => {
            Box::pin(spanning::run(context)).await;
            JudgeResult::Done
        }
        JudgeTask::LiftRates => {
            while Box::pin(placement::lift_rates(context)).await.is_none() {
                context.environment.clock.sleep(RETRY_DELAY).await;
            }
            JudgeResult::Done
        }
        JudgeTask::SettleNodes => {
            while Box::pin(placement::settle(context)).await.is_none() {
                context.environment.clock.sleep(4 * RETRY_DELAY).await;
            }
            JudgeResult::Done
        }
        JudgeTask::Copies => JudgeResult::Copies(all_copies(context).await),
        #[cfg(feature = "postgres")]
        JudgeTask::Wal => loop {
            if let Some(stored) = Box::pin(wal::read(context)).await {
                break JudgeResult::Wal(stored);
            }
            context.environment.clock.sleep(RETRY_DELAY).await;
        },
        JudgeTask::Audit => loop {
            if let Some(audit) = Box::pin(read_audit(context)).await {
                break JudgeResult::Audit(audit);
            }
            context.environment.clock.sleep(RETRY_DELAY).await;
        },
    }
}

async fn read_audit(context: &Context) -> Option<AuditLog> {
    let log = LogName::audit();
    let mut records = Vec::new();
    let mut reader = context.client.reader(&log, ReaderConfig::default()).expect("a good configuration");
    loop {
        match reader.next().await {
            Ok(Some(found)) => records.push(String::from_utf8_lossy(&found.value.unwrap_or_default()).into_owned()),
            Ok(None) => break,
            // All nodes with records may have ended before one of them created the log.
            Err(ReadError::UnknownLog { .. }) => return Some(AuditLog::default()),
            Err(_) => return None,
        }
    }
    let range = context.client.offsets(&log, Consistency::Linearizable).await.ok()?;
    Some(AuditLog { records, is_trimmed: range.start().get() > 0 })
}

/// Reads the contents of every replica of every log, including logs of which no client knows if
/// they were created. Adds the former contents of deleted logs.
async fn all_copies(context: &Context) -> Copies {
    let recreated = || context.shared.recreated.lock();
    let held = |records: &Vec<(u64, u64)>| BTreeMap::from([(NOBODY, records.clone())]);
    let mut copies: Copies = recreated().departed().iter().map(|(log, records)| (log.clone(), held(records))).collect();
    // No client appends to the audit log.
    for log in all_logs(context).await.into_iter().filter(|log| !log.name.is_audit()) {
        if recreated().gone().contains(&log.id) {
            let details = format!("log {} is there again, as {}, after it was deleted", log.name, log.id);
            context.shared.recorder.violated(now(), Violation::new("deleted-log-stays-gone", details), None);
        }
        if [names::JOBS, names::DEAD_LETTERS].contains(&log.name.as_str()) {
            // The history has nothing of these logs, and their queues were judged before.
            continue;
        }
        if [names::REPLICATED, names::WAL].contains(&log.name.as_str()) {
            // The history has only its creation.
            copies.insert(log.name.to_string(), held(&Vec::new()));
            continue;
        }
        let known_as = recreated().known_as(log.name.as_str(), log.id);
        let held = read_copies(context, &log.name).await;
        if log.name.as_str() == names::OUTPUT {
            pipeline::judge(context, &held).await;
        }
        copies.insert(known_as, held);
    }
    copies
}

async fn all_logs(context: &Context) -> Vec<LogSummary> {
    loop {
        if let Ok(logs) = context.client.list_logs().await {
            return logs;
        }
        context.environment.clock.sleep(RETRY_DELAY).await;
    }
}

/// Reads the contents of every replica. All are complete by now, so that a copy with a lasting gap
/// is judged as it is.
async fn read_copies(context: &Context, log: &LogName) -> BTreeMap<u64, Vec<(u64, u64)>> {
    let mut tries = 0;
    loop {
        tries += 1;
        if let Some(copies) = try_to_read(context, log, tries >= MAX_ATTEMPTS).await {
            return copies;
        }
        context.environment.clock.sleep(RETRY_DELAY).await;
    }
}

async fn try_to_read(context: &Context, log: &LogName, anyhow: bool) -> Option<BTreeMap<u64, Vec<(u64, u64)>>> {
    let range = context.client.offsets(log, Consistency::Linearizable).await.ok()?;
    let (start, end) = (range.start().get(), range.end().get());
    let described = context.client.describe_log(log).await.ok()?;
    let mut held = BTreeMap::new();
    for replica in described.replicas {
        let copy = read_copy(context, log, replica.node).await?;
        let begins = copy.first().map_or(start, |(first, _)| *first);
        // Retention may remove records while copies are read.
        let is_start = begins == start || context.has_retention(log.as_str()) && begins > start;
        if !is_start && !anyhow {
            return None;
        }
        held.insert(replica.node.get(), (begins, copy));
    }
    let known = known(context, log.as_str(), held.values().flat_map(|(_, copy)| copy));
    let whole = held.into_iter().map(|(node, (begins, copy))| (node, with_trimmed(&known, begins, copy)));
    let copies: BTreeMap<u64, Vec<(u64, u64)>> = whole.collect();
    (anyhow || copies.values().all(|copy| copy.len() as u64 == end)).then_some(copies)
}

/// Known records of a log, by offset, besides those of a single copy: those that were remembered
/// and, if the log has retention, also those of other copies, of reads and of acknowledgements. If
/// these differ, the first one counts, and the others are judged by it.
fn known<'a>(context: &Context, log: &str, held: impl Iterator<Item = &'a (u64, u64)>) -> BTreeMap<u64, u64> {
    let mut known = context.trimmed(log, |trimmed| trimmed.values.clone());
    if !context.has_retention(log) {
        return known;
    }
    let mut learn = |offset: u64, value: u64| _ = known.entry(offset).or_insert(value);
    for (offset, value) in held {
        learn(*offset, *value);
    }
    let operations = context.shared.history.snapshot();
    for operation in operations.iter().filter(|operation| operation.log == log) {
        if let Outcome::Read { records } = &operation.outcome {
            for (offset, value) in records {
                learn(*offset, *value);
            }
        }
    }
    for operation in operations.iter().filter(|operation| operation.log == log) {
        let landed = match (&operation.call, &operation.outcome) {
            (Call::Append { values, .. }, Outcome::Appended { start, .. })
            | (Call::Resolve { values }, Outcome::Resolved { landed: Some((start, _)) }) => Some((values, start)),
            _ => None,
        };
        if let Some((values, start)) = landed {
            for (offset, value) in (*start..).zip(values) {
                learn(offset, *value);
            }
        }
    }
    known
}

/// Adds the known records that were trimmed to a copy.
fn with_trimmed(known: &BTreeMap<u64, u64>, start: u64, held: Vec<(u64, u64)>) -> Vec<(u64, u64)> {
    let of = |offset: u64| (offset, known.get(&offset).copied().unwrap_or(UNSEEN));
    let mut copy: Vec<(u64, u64)> = (0..start).map(of).collect();
    copy.extend(held);
    copy
}

async fn read_copy(context: &Context, log: &LogName, node: NodeId) -> Option<Vec<(u64, u64)>> {
    let config = ReaderConfig::default().node(node);
    let mut reader = context.client.reader(log, config).expect("a good configuration");
    let mut copy = Vec::new();
    loop {
        match reader.next().await {
            Ok(Some(found)) => copy.push(read::place(context, &found)),
            Ok(None) => return Some(copy),
            Err(_) => return None,
        }
    }
}
