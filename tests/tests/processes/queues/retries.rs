//! Dead letters that are sent back, and those that must not be.

use quipu_sdk::{LogConfig, ProducerConfig, Queue, QueueConfig};
use quipu_tests::{Cluster, within};

use super::{add_jobs, create_queue, dead_letters, next, until, value, worker};

/// Makes a dead letter of each of the `values`.
async fn reject_all(cluster: &Cluster, queue: &Queue, values: &[&str]) {
    let worker = worker(queue, 1);
    for value in values {
        add_jobs(cluster, queue, [value]).await;
        within(next(&worker).await.reject("")).await.expect("is confirmed");
    }
    dead_letters(cluster, queue).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_log_of_the_same_name_gets_no_dead_letters_of_the_deleted_one() {
    let cluster = Cluster::start(1).await;
    let log = cluster.create("jobs").await;
    let queue = create_queue(&cluster, "jobs", QueueConfig::default()).await;
    reject_all(&cluster, &queue, &["old"]).await;
    within(cluster.client().delete_log(&log)).await.expect("is deleted");

    cluster.quipu(["queue", "create", "jobs"]).succeeds().await;
    cluster.quipu(["queue", "retry", "jobs"]).succeeds().await.shows("sent 0 dead letters");
}

#[tokio::test(flavor = "multi_thread")]
async fn letter_that_is_too_large_is_named_and_can_be_skipped_and_the_doctor_knows_of_the_rest() {
    let cluster = Cluster::start(1).await;
    cluster.create_with("jobs", LogConfig::default().max_batch_bytes(2_048)).await;
    let queue = create_queue(&cluster, "jobs", QueueConfig::default()).await;
    reject_all(&cluster, &queue, &["first", &"x".repeat(1_965), "last"]).await;

    let refused = cluster.quipu(["queue", "retry", "jobs"]).is_refused().await;
    refused.mentions("dead letter 1 needs").mentions("--from 2");
    cluster.quipu(["doctor"]).run().await.shows("has had 3 dead letters");
    cluster.quipu(["queue", "retry", "jobs", "--from", "4"]).is_refused().await.mentions("their log ends at 3");
    cluster.quipu(["queue", "retry", "jobs", "--from", "2"]).succeeds().await.shows("sent 1 dead letter");
    cluster.quipu(["queue", "retry", "jobs", "--from", "0"]).succeeds().await.shows("sent 0 dead letters");
    cluster.quipu(["read", "jobs", "--from", "3"]).succeeds().await.prints("first\nlast\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn old_job_never_replaces_the_newer_value_of_its_key() {
    let cluster = Cluster::start(1).await;
    cluster.quipu(["log", "create", "table", "--cleanup-policy", "compact"]).succeeds().await;
    let queue = create_queue(&cluster, "table", QueueConfig::default()).await;
    cluster.quipu(["append", "table", "--key-separator", "="]).input("account=old\n").succeeds().await;
    within(next(&worker(&queue, 1)).await.reject("")).await.expect("is confirmed");
    dead_letters(&cluster, &queue).await;

    cluster.quipu(["queue", "retry", "table"]).is_refused().await.mentions("compacts its keys");
    cluster.quipu(["queue", "retry", "table", "--from", "1", "--count", "0"]).succeeds().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_its_queue_moves_the_count_of_dead_letters() {
    let cluster = Cluster::start(1).await;
    cluster.create("jobs.dead").await;
    let commit = cluster.quipu(["cursor", "commit", "jobs.dead", "dead-letters/1/1", "0"]);
    commit.is_refused().await.mentions("counts the dead letters");
}

#[tokio::test(flavor = "multi_thread")]
async fn retried_job_is_skipped_by_the_other_queues_of_its_log_and_by_no_queue_of_another_log() {
    let cluster = Cluster::start(1).await;
    let log = cluster.create("jobs").await;
    let queue = create_queue(&cluster, "jobs", QueueConfig::default()).await;
    reject_all(&cluster, &queue, &["again"]).await;
    cluster.quipu(["queue", "create", "jobs", "--name", "audit", "--from", "end"]).succeeds().await;
    cluster.quipu(["queue", "retry", "jobs"]).succeeds().await;
    let retried = next(&worker(&queue, 1)).await;
    add_jobs(&cluster, &queue, ["later"]).await;
    cluster.quipu(["queue", "delete", "jobs", "--yes"]).succeeds().await;
    cluster.quipu(["cursor", "get", "jobs", "retried/default"]).is_refused().await;
    let audit = cluster.client().queue(&log, &"audit".parse().expect("a name"));
    assert_eq!(value(&next(&worker(&audit, 1)).await), "later");
    cluster.quipu(["queue", "create", "jobs", "--from", "1"]).succeeds().await;
    assert_eq!(value(&next(&worker(&queue, 1)).await), "again");

    // A stage of a pipeline passes its job on, with all headers.
    let next_log = cluster.create("next").await;
    let producer = cluster.client().producer(&next_log, ProducerConfig::default()).expect("a producer");
    let mut record = producer.record("again");
    record.headers.clone_from(&retried.headers);
    assert_eq!(record.headers.len(), 2);
    within(producer.append(vec![record])).await.expect("is appended");
    cluster.quipu(["queue", "create", "next", "--name", "stage"]).succeeds().await;
    let stage = cluster.client().queue(&next_log, &"stage".parse().expect("a name"));
    assert_eq!(value(&next(&worker(&stage, 1)).await), "again");
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_are_neither_compacted_nor_left_behind_without_a_word() {
    let cluster = Cluster::start(1).await;
    cluster.create("jobs").await;
    cluster.quipu(["log", "create", "table", "--cleanup-policy", "compact"]).succeeds().await;
    let queue = create_queue(&cluster, "jobs", QueueConfig::default()).await;
    reject_all(&cluster, &queue, &["bad"]).await;

    cluster.quipu(["queue", "delete", "jobs"]).run().await.exits_with(2).mentions("has dead letters in jobs.dead");
    let alter = |log| cluster.quipu(["queue", "alter", "jobs", "--dead-letter-log", log]);
    alter("table").run().await.mentions("compacts its keys");
    alter("other").succeeds().await.mentions("jobs.dead has dead letters");
    cluster.quipu(["queue", "delete", "jobs"]).run().await.exits_with(2).mentions("in a former dead-letter log");
}

#[tokio::test(flavor = "multi_thread")]
async fn letter_that_is_stored_after_a_retry_still_counts_as_not_sent_back() {
    let cluster = Cluster::start(1).await;
    cluster.create("jobs").await;
    cluster.quipu(["log", "create", "jobs.dead", "--max-batch-bytes", "1024", "--codecs", "none"]).succeeds().await;
    let queue = create_queue(&cluster, "jobs", QueueConfig::default()).await;
    reject_all(&cluster, &queue, &["small"]).await;
    add_jobs(&cluster, &queue, ["x".repeat(2_000)]).await;
    within(next(&worker(&queue, 1)).await.reject("")).await.expect("is confirmed");
    cluster.quipu(["queue", "retry", "jobs"]).succeeds().await.shows("sent 1 dead letter");

    cluster.quipu(["log", "alter", "jobs.dead", "--max-batch-bytes", "4096"]).succeeds().await;
    let stored = until(&queue, "the large letter is stored", |queue| queue.unstored_dead_letters == 0).await;
    assert!(stored.dead_letter_age.is_some());
    cluster.quipu(["queue", "retry", "jobs"]).succeeds().await.shows("sent 1 dead letter");
    assert_eq!(within(queue.describe()).await.expect("a description").dead_letter_age, None);
}
