//! Queues in backups.

use std::time::Duration;

use quipu_sdk::{QueueConfig, QueueName};
use quipu_tests::{Cluster, eventually, within};

use super::{add_jobs, create_queue, dead_letters, next, until, value, worker};
use crate::kafka;

const HOUR: Duration = Duration::from_secs(3_600);

/// Backs up a queue with an accepted job, a dead letter and a locked job. Returns the directory of the backup.
async fn back_up_a_queue(cluster: &Cluster) -> tempfile::TempDir {
    cluster.create("jobs").await;
    let queue = create_queue(cluster, "jobs", QueueConfig::default().lock(HOUR)).await;
    add_jobs(cluster, &queue, ["accepted", "rejected", "locked"]).await;
    let worker = worker(&queue, 1);
    within(next(&worker).await.accept()).await.expect("is confirmed");
    within(next(&worker).await.reject("")).await.expect("is confirmed");
    let _locked = next(&worker).await;
    until(&queue, "the dead letter is stored", |queue| queue.unstored_dead_letters == 0).await;

    let store = tempfile::tempdir().expect("a directory");
    cluster.quipu(["backup", "create", "--store", path(&store)]).succeeds().await;
    store
}

fn path(store: &tempfile::TempDir) -> &str {
    store.path().to_str().expect("a text")
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_of_a_queue_goes_on_with_the_unfinished_jobs_and_has_its_own_dead_letters() {
    let cluster = Cluster::start(1).await;
    let store = back_up_a_queue(&cluster).await;
    cluster.quipu(["restore", "--store", path(&store), "--prefix", "drill."]).succeeds().await;

    let copy = cluster.client().queue(&"drill.jobs".parse().expect("a name"), &QueueName::default());
    let job = next(&worker(&copy, 1)).await;
    assert_eq!((value(&job).as_str(), job.attempt()), ("locked", 1));
    within(job.reject("")).await.expect("is confirmed");
    assert_eq!(dead_letters(&cluster, &copy).await.len(), 2);
    cluster.quipu(["read", "drill.jobs.dead"]).succeeds().await.prints("rejected\nlocked\n");
    cluster.quipu(["read", "jobs.dead"]).succeeds().await.prints("rejected\n");
    cluster.quipu(["queue", "retry", "drill.jobs"]).succeeds().await.shows("sent 2 dead letters");

    // Even from a common log, the original never gets a letter of its copy.
    cluster.quipu(["queue", "alter", "jobs", "--dead-letter-log", "drill.jobs.dead"]).succeeds().await;
    cluster.quipu(["queue", "retry", "jobs"]).succeeds().await.shows("sent 1 dead letter");
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_dead_letter_log_takes_the_letters_of_a_new_log_with_the_id_of_the_former_one() {
    let former = Cluster::start(1).await;
    let store = back_up_a_queue(&former).await;
    let cluster = Cluster::start(1).await;
    cluster.create("jobs").await;
    assert_eq!(cluster.describe("jobs").await.log.id, former.describe("jobs").await.log.id);
    cluster.quipu(["restore", "--store", path(&store), "jobs.dead"]).succeeds().await;

    let queue = create_queue(&cluster, "jobs", QueueConfig::default()).await;
    add_jobs(&cluster, &queue, ["new"]).await;
    within(next(&worker(&queue, 1)).await.reject("")).await.expect("is confirmed");
    let letters = dead_letters(&cluster, &queue).await;
    assert!(letters.iter().map(|letter| &letter["value"]).eq(["rejected", "new"]), "{letters:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_dead_letters_are_not_sent_back_a_second_time() {
    let cluster = Cluster::start(1).await;
    let store = back_up_a_queue(&cluster).await;
    cluster.quipu(["queue", "retry", "jobs"]).succeeds().await.shows("sent 1 dead letter");
    within(cluster.client().delete_log(&"jobs.dead".parse().expect("a name"))).await.expect("is deleted");
    cluster.quipu(["restore", "--store", path(&store), "jobs.dead"]).succeeds().await;

    cluster.quipu(["queue", "retry", "jobs"]).is_refused().await.mentions("--from 1");
    cluster.quipu(["queue", "retry", "jobs", "--from", "1"]).succeeds().await.shows("sent 0 dead letters");
    cluster.quipu(["queue", "retry", "jobs"]).succeeds().await.shows("sent 0 dead letters");
    let queue = cluster.quipu(["queue", "describe", "jobs", "--json"]).succeeds().await.json();
    assert!(queue["dead_letter_age_ms"].is_null(), "{queue}");
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_does_not_trim_what_a_backup_may_still_need() {
    let cluster = Cluster::start(1).await;
    let mut queues = Vec::new();
    for log in ["saved", "other"] {
        cluster.create(log).await;
        let config = QueueConfig::default().trim(true).lock(Duration::from_secs(2)).max_attempts(1);
        queues.push(create_queue(&cluster, log, config).await);
    }
    let store = tempfile::tempdir().expect("a directory");
    cluster.quipu(["backup", "create", "saved", "--store", path(&store)]).succeeds().await;

    // The end of each lock needs an entry of the kind that also trims.
    for queue in &queues {
        add_jobs(&cluster, queue, ["silent"]).await;
        let _silent = next(&worker(queue, 1)).await;
        dead_letters(&cluster, queue).await;
    }
    let start_of = async |log| cluster.describe(log).await.range.start().get();
    eventually(
        "the other log is trimmed",
        async || if start_of("other").await == 1 { Ok(()) } else { Err("it is not".into()) },
    )
    .await;
    assert_eq!(start_of("saved").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_that_is_restored_without_its_dead_letter_log_asks_which_letters_were_sent_back() {
    let former = Cluster::start(1).await;
    drop(back_up_a_queue(&former).await);
    former.quipu(["queue", "retry", "jobs"]).succeeds().await.shows("sent 1 dead letter");
    let store = tempfile::tempdir().expect("a directory");
    former.quipu(["backup", "create", "--store", path(&store)]).succeeds().await;

    let cluster = Cluster::start(1).await;
    for log in ["jobs", "jobs.dead"] {
        cluster.quipu(["restore", "--store", path(&store), log]).succeeds().await;
    }
    cluster.quipu(["queue", "retry", "jobs"]).is_refused().await.mentions("--from 1");
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_to_before_a_retry_advises_no_letter_to_begin_with() {
    let former = Cluster::start(1).await;
    drop(back_up_a_queue(&former).await);
    former.quipu(["queue", "retry", "jobs"]).succeeds().await.shows("sent 1 dead letter");
    let store = tempfile::tempdir().expect("a directory");
    former.quipu(["backup", "create", "--store", path(&store)]).succeeds().await;

    let cluster = Cluster::start(1).await;
    cluster.quipu(["restore", "--store", path(&store), "jobs.dead"]).succeeds().await;
    cluster
        .quipu(["restore", "--store", path(&store), "jobs", "--until-offset", "3", "--omit-unknown"])
        .succeeds()
        .await;
    let refused = cluster.quipu(["queue", "retry", "jobs"]).is_refused().await.mentions("with --from");
    assert!(!refused.stderr().contains("--from 1"), "{refused}");
    cluster.quipu(["queue", "retry", "jobs", "--from", "0"]).succeeds().await.shows("sent 1 dead letter");
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_of_one_log_names_its_share_groups_and_gives_them_the_settings_that_they_lack() {
    let former = Cluster::start(1).await;
    former.quipu(["queue", "create", "jobs", "--name", "share/web", "--discard-dead-letters"]).succeeds().await;
    let store = tempfile::tempdir().expect("a directory");
    former.quipu(["backup", "create", "--store", path(&store)]).succeeds().await;

    let start = async || {
        let cluster = Cluster::of(1).prepare();
        cluster.node(1).add_flags(&["--kafka", &kafka::address(&cluster)]);
        cluster.start_all().await;
        cluster
    };
    let whole = start().await;
    whole.quipu(["restore", "--store", path(&store)]).succeeds().await;
    assert_eq!(kafka::setting_of_group(&whole, "web", "quipu.share.hold.enable").await, "false");

    let cluster = start().await;
    kafka::set_on_group(&cluster, "web", "share.partition.max.record.locks", "7").await;
    cluster.quipu(["restore", "--store", path(&store), "jobs"]).succeeds().await.mentions("share group web");
    assert_eq!(kafka::setting_of_group(&cluster, "web", "quipu.share.hold.enable").await, "true");
    assert_eq!(kafka::setting_of_group(&cluster, "web", "share.partition.max.record.locks").await, "7");
}
