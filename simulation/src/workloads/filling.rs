//! Calls that fill disks, and that free them again. They are not in the history.

use std::time::Duration;

use futures_util::future::join_all;
use quipu_sdk::{Consistency, LogConfig, LogName, Offset, ProducerConfig};

use super::{Context, record};
use crate::scenario::Remedy;

/// The log that fills the disks, and one that is older and keeps its records.
pub(crate) const FILLING: &str = "filling";
pub(crate) const BYSTANDER: &str = "bystander";
/// Size of a record, in bytes.
const RECORD_BYTES: usize = 50_000;
/// Number of appends that are in flight together: more than a full follower can accept without its
/// room for garbage collection.
const IN_FLIGHT: u64 = 16;
/// Maximum size of a batch, in bytes.
const BATCH_BYTES: usize = 2 * RECORD_BYTES;
/// Time after which a failed task is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Tasks of the judge.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Task {
    /// Create both logs with so many replicas.
    Create(u32),
    /// Append about so many bytes to a log. Stop at the first failure.
    Fill(&'static str, u64),
    /// Try once to store a checkpoint of the bystander.
    Upload,
    /// Free the space of the filling log.
    Free(Remedy),
    /// Append to a log until it accepts a record.
    Append(&'static str),
}

pub(crate) fn name(log: &str) -> LogName {
    log.parse().expect("a good name")
}

/// Repeats `task` until it succeeds.
pub(crate) async fn execute(context: &Context, task: Task) {
    while attempt(context, task).await.is_none() {
        context.environment.clock.sleep(RETRY_DELAY).await;
    }
}

async fn attempt(context: &Context, task: Task) -> Option<()> {
    let client = &context.client;
    let filling = name(FILLING);
    let config = ProducerConfig::default().batch_bytes(BATCH_BYTES).delivery_timeout(Duration::from_secs(5));
    let producer = |log| client.producer(&name(log), config.clone()).expect("a good configuration");
    match task {
        Task::Create(replicas) => {
            for log in [BYSTANDER, FILLING] {
                client.create_log(&name(log), LogConfig::default().replicas(replicas)).await.ok()?;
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
        Task::Upload => drop(client.checkpoints(&name(BYSTANDER)).put(Offset::new(0), &[0xC5; RECORD_BYTES]).await),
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
