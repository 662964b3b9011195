//! The console, the metrics and the doctor show a queue.

use std::time::Duration;

use quipu_sdk::{QueueConfig, RetryOptions};
use quipu_tests::{Cluster, http_get, within};

use super::{add_jobs, create_queue, next, until, worker};

#[tokio::test(flavor = "multi_thread")]
async fn doctor_reports_lost_jobs_although_the_queue_holds_again() {
    let cluster = Cluster::start(1).await;
    cluster.create("jobs").await;
    let queue = create_queue(&cluster, "jobs", QueueConfig::default()).await;
    add_jobs(&cluster, &queue, ["lost", "kept"]).await;
    cluster.quipu(["log", "trim", "jobs", "--to", "1", "--force"]).succeeds().await;
    let _kept = next(&worker(&queue, 1)).await;
    until(&queue, "the queue holds again", |queue| queue.is_holding).await;

    cluster.quipu(["doctor"]).run().await.shows("has lost 1 unfinished record");
}

#[tokio::test(flavor = "multi_thread")]
async fn console_metrics_and_doctor_show_waiting_and_locked_jobs_and_dead_letters() {
    let cluster = Cluster::of(1).with_http().start().await;
    cluster.create("jobs").await;
    let queue = create_queue(&cluster, "jobs", QueueConfig::default().lock(Duration::from_secs(3_600))).await;
    add_jobs(&cluster, &queue, ["bad", "slow", "one", "two", "three"]).await;
    let worker = worker(&queue, 1);
    within(next(&worker).await.reject("no such customer")).await.expect("is confirmed");
    let _slow = next(&worker).await;
    until(&queue, "the dead letter is stored", |queue| queue.unstored_dead_letters == 0).await;

    let get = async |path| http_get(&cluster.http_of(cluster.node(1)), path).await.expect("a page").1;
    let metrics = get("/metrics").await;
    for series in [
        r#"quipu_queue_jobs{log="jobs",queue="default",stage="waiting"} 3"#,
        r#"quipu_queue_jobs{log="jobs",queue="default",stage="locked"} 1"#,
        r#"quipu_queue_dead_letters_total{log="jobs",queue="default"} 1"#,
        r#"quipu_queue_oldest_job_seconds{log="jobs",queue="default"}"#,
    ] {
        assert!(metrics.contains(series), "{series} is missing:\n{metrics}");
    }
    let page = get("/log?log=jobs").await;
    assert!(page.contains("Work queues") && page.contains("jobs.dead"), "{page}");

    let doctor = async || cluster.quipu(["doctor"]).run().await;
    doctor().await.shows("has had 1 dead letter").shows("quipu queue dead-letters jobs");
    within(queue.retry_dead_letters(RetryOptions::default())).await.expect("is sent back");
    let after = doctor().await;
    assert!(!after.text().contains("dead letter"), "{after}");
}
