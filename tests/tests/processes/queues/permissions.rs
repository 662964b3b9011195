//! A queue gives nobody more than their permissions allow.

use quipu_sdk::QueueConfig;
use quipu_tests::Secured;

use super::{add_jobs, create_queue, dead_letters, until};

const PASSWORD: &str = "a password that only tests have";

#[tokio::test(flavor = "multi_thread")]
async fn settings_of_a_queue_need_their_own_permissions_and_dead_letters_stop_with_a_revocation() {
    let cluster = Secured::start(1).await;
    cluster.create("jobs").await;
    cluster.create("jobs.dead").await;
    for user in ["ann", "bob"] {
        cluster.quipu(["user", "create", user, "--password-file", "-"]).input(PASSWORD).succeeds().await;
        cluster.quipu(["access", "grant", user, "read", "jobs"]).succeeds().await;
    }
    let create = || cluster.quipu_as("ann", PASSWORD, ["queue", "create", "jobs"]);
    create().is_refused().await.mentions("append on \"jobs.dead\"");
    cluster.quipu(["access", "grant", "ann", "append", "jobs.dead"]).succeeds().await;
    create().succeeds().await;
    let trim = ["queue", "alter", "jobs", "--trim", "on"];
    cluster.quipu_as("ann", PASSWORD, trim).is_refused().await.mentions("delete on \"jobs\"");
    cluster.quipu_as("ann", PASSWORD, ["queue", "alter", "jobs", "--lock", "1m"]).succeeds().await;
    cluster.quipu_as("bob", PASSWORD, ["queue", "delete", "jobs"]).is_refused().await.mentions("alter on \"jobs\"");
    let release = ["cursor", "release", "jobs", "queue/default"];
    cluster.quipu_as("bob", PASSWORD, release).is_refused().await.mentions("alter on \"jobs\"");
    cluster.quipu_as("ann", PASSWORD, release).succeeds().await;
    let of_group = ["queue", "create", "jobs", "--name", "share/web", "--discard-dead-letters"];
    cluster.quipu_as("bob", PASSWORD, of_group).is_refused().await.mentions("web");

    cluster.quipu(["access", "revoke", "ann", "append", "jobs.dead"]).succeeds().await;
    let queue = create_queue(&cluster, "jobs", QueueConfig::default()).await;
    add_jobs(&cluster, &queue, ["bad"]).await;
    let _worker = cluster.quipu_as("bob", PASSWORD, ["queue", "work", "jobs", "--", "sh", "-c", "exit 65"]).spawn();
    let stuck = until(&queue, "the problem is reported", |queue| queue.dead_letter_problem.is_some()).await;
    assert!(stuck.dead_letter_problem.expect("a problem").contains("user ann"));
    cluster.quipu(["queue", "alter", "jobs", "--dead-letter-log", "jobs.dead"]).succeeds().await;
    assert_eq!(dead_letters(&cluster, &queue).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn read_quota_holds_back_new_jobs_but_no_answers() {
    let cluster = Secured::start(1).await;
    cluster.create("jobs").await;
    let queue = create_queue(&cluster, "jobs", QueueConfig::default()).await;
    add_jobs(&cluster, &queue, ["x".repeat(500_000), "next".to_owned()]).await;
    let create = ["user", "create", "ann", "--password-file", "-", "--read-rate", "1000"];
    cluster.quipu(create).input(PASSWORD).succeeds().await;
    cluster.quipu(["access", "grant", "ann", "read", "jobs"]).succeeds().await;

    let _worker = cluster.quipu_as("ann", PASSWORD, ["queue", "work", "jobs", "--", "true"]).spawn();
    let after = until(&queue, "the first job is accepted", |queue| queue.totals.accepted > 0).await;
    assert_eq!((after.totals.accepted, after.waiting), (1, 1));
}
