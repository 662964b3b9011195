//! Work queues: their promises with the SDK, and their commands.

mod backups;
mod commands;
mod monitoring;
mod permissions;
mod promises;
mod retries;

use std::collections::BTreeMap;

use quipu_sdk::{
    Job, LogName, ProducerConfig, Queue, QueueConfig, QueueDescription, QueueName, ReaderConfig, Worker, WorkerConfig,
};
use quipu_tests::{Cluster, eventually, within};

/// Creates the queue of `log`, which has to exist.
async fn create_queue(cluster: &Cluster, log: &str, config: QueueConfig) -> Queue {
    let queue = cluster.client().queue(&log.parse::<LogName>().expect("a name"), &QueueName::default());
    within(queue.create(config)).await.expect("is created");
    queue
}

/// Appends the `values` to the log of `queue`, as one batch.
async fn add_jobs(cluster: &Cluster, queue: &Queue, values: impl IntoIterator<Item = impl ToString>) {
    let producer = cluster.client().producer(queue.log(), ProducerConfig::default()).expect("a producer");
    let records = values.into_iter().map(|value| producer.record(value.to_string())).collect();
    within(producer.append(records)).await.expect("is appended");
}

fn worker(queue: &Queue, prefetch: u32) -> Worker {
    queue.worker(WorkerConfig::default().prefetch(prefetch)).expect("a worker")
}

async fn next(worker: &Worker) -> Job {
    within(worker.next()).await.expect("a job")
}

fn value(job: &Job) -> String {
    String::from_utf8_lossy(job.value.as_deref().unwrap_or_default()).into_owned()
}

/// Waits until the description of `queue` meets `condition`.
async fn until(queue: &Queue, what: &str, condition: impl Fn(&QueueDescription) -> bool) -> QueueDescription {
    eventually(what, async || match queue.describe().await {
        Ok(description) if condition(&description) => Ok(description),
        other => Err(format!("{other:?}")),
    })
    .await
}

/// Waits until `queue` has no unfinished job, and returns the records of its dead-letter log. Each is a map with its
/// `value`, and its headers by the last parts of their names.
async fn dead_letters(cluster: &Cluster, queue: &Queue) -> Vec<BTreeMap<String, String>> {
    let log =
        until(queue, "all jobs are finished", |queue| queue.unfinished() == 0).await.dead_letter_log.expect("a log");
    let mut reader = cluster.client().reader(&log, ReaderConfig::default().follow(false)).expect("a reader");
    let text = |bytes: Option<&[u8]>| String::from_utf8_lossy(bytes.unwrap_or_default()).into_owned();
    let mut letters = Vec::new();
    while let Some(record) = within(reader.next()).await.expect("is read") {
        let mut letter = BTreeMap::from([("value".to_owned(), text(record.value.as_deref()))]);
        for header in &record.headers {
            letter.insert(header.key.rsplit('.').next().unwrap_or_default().to_owned(), text(header.value.as_deref()));
        }
        letters.push(letter);
    }
    letters
}
