//! Upgrades of real nodes, and the way back.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use quipu_sdk::ClusterLevel;
use quipu_tests::{Build, Cluster};

async fn start_with(nodes: u16, build: &Build) -> Cluster {
    let cluster = Cluster::of(nodes).prepare();
    for node in cluster.nodes() {
        node.install(build);
    }
    cluster.start_all().await;
    cluster
}

async fn stage(cluster: &Cluster) -> String {
    let status = cluster.quipu(["upgrade", "status", "--json"]).succeeds().await.json();
    status["stage"].as_str().expect("a stage").to_owned()
}

/// Returns the content of each file below `directory`, and the time of its last change.
///
/// Leaves out `LOCK`, into which every process writes its id before it looks at the directory.
fn files_below(directory: &Path) -> BTreeMap<PathBuf, (SystemTime, Vec<u8>)> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            files.extend(files_below(&path));
        } else if !path.ends_with("LOCK") {
            let changed_at = fs::metadata(&path).and_then(|file| file.modified()).expect("a time");
            let content = fs::read(&path).expect("a file");
            files.insert(path, (changed_at, content));
        }
    }
    files
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_are_upgraded_rolled_back_upgraded_and_finalized_under_load() {
    let (former, next) = (Build::former(), Build::next());
    let cluster = start_with(3, &former).await;
    let appender = cluster.keeps_appending_to("orders").await;
    let finalize = || cluster.quipu(["upgrade", "finalize", "--yes"]);
    cluster.quipu_of(&former, ["log", "create", "jobs"]).succeeds().await;
    cluster.quipu_of(&former, ["append", "jobs"]).input("before\n").succeeds().await;
    let create_queue = || cluster.quipu(["queue", "create", "jobs"]);

    for build in [&next, &former, &next] {
        for node in cluster.nodes() {
            cluster.restarts_with(node, build).await;
            appender.acknowledges_more(50).await;
            if node.id().get() == 2 {
                assert_eq!(stage(&cluster).await, "under-way");
                finalize().is_refused().await.mentions("is not supported by node");
            }
            if former.highest_level() < ClusterLevel::QUEUES {
                create_queue().is_refused().await.mentions("run `quipu upgrade finalize`");
            }
        }
    }
    assert_eq!(stage(&cluster).await, "awaits-finalization");
    cluster.quipu(["upgrade", "finalize"]).run().await.exits_with(2).mentions("confirm it with --yes");
    finalize().succeeds().await.prints(format!("the cluster has level {} now\n", next.highest_level()));
    assert_eq!(stage(&cluster).await, "finalized");
    appender.acknowledges_more(50).await;

    // A queue works on a log of the former release, whose clients go on using that log.
    create_queue().succeeds().await;
    cluster.quipu_of(&former, ["append", "jobs"]).input("after\n").succeeds().await;
    let work = cluster.quipu(["queue", "work", "jobs", "--until-empty", "--", "sh", "-c", "cat; echo"]);
    work.succeeds().await.prints("before\nafter\n");
    cluster.quipu_of(&former, ["read", "jobs"]).succeeds().await.prints("before\nafter\n");
    cluster.quipu_of(&former, ["cursor", "commit", "jobs", "reader", "1"]).succeeds().await;
    cluster.quipu_of(&former, ["cursor", "list", "jobs"]).succeeds().await.shows("queue/default");
    cluster.quipu_of(&former, ["cursor", "delete", "jobs", "queue/default"]).is_refused().await.mentions("of a queue");

    let node = cluster.node(1);
    node.terminates().await;
    let before = files_below(node.data_directory());
    assert_eq!(node.install(&former).start().exits().await.code(), Some(1));
    let needed = format!("it needs Quipu {} or later", next.highest_level().first_release());
    assert!(node.log_tail().contains(&needed), "{}", node.log_tail());
    assert!(files_below(node.data_directory()) == before, "the former release has changed the data directory");

    node.install(&next).start().serves().await;
    let ledger = appender.stop().await;
    cluster.each_replica_reads("orders").await.holds(&ledger);
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_a_later_level_needs_a_later_program_and_a_finalized_cluster() {
    let (former, next) = (Build::former(), Build::next());
    let original = start_with(1, &next).await;
    original.appends("orders", 10).await;
    let store = original.directory().join("backups");
    let store = store.to_str().expect("text");

    original
        .quipu_of(&former, ["backup", "create", "--store", store])
        .is_refused()
        .await
        .mentions("the cluster has level");
    for _ in 0..2 {
        original.quipu_of(&next, ["backup", "create", "--store", store]).succeeds().await;
    }
    let verified = original.quipu_of(&former, ["backup", "verify", "--store", store]).is_refused().await;
    verified.shows("it needs Quipu").mentions("use the release of Quipu that has made them");
    let list =
        async || original.quipu_of(&next, ["backup", "list", "--store", store, "--json"]).succeeds().await.json();
    let listed = list().await;
    for [flag, value] in [["--keep", "1"], ["--id", listed[0]["id"].as_str().expect("an id")]] {
        let prune = original.quipu_of(&former, ["backup", "prune", "--store", store, flag, value]);
        prune.is_refused().await.mentions("of a later release");
    }
    let listed = list().await;
    assert_eq!(listed.as_array().map(Vec::len), Some(2), "the former release has deleted a backup");
    assert_eq!(listed[0]["level"], next.highest_level().get());

    let target = start_with(1, &former).await;
    let restore = |build| target.quipu_of(build, ["restore", "--store", store]);
    restore(&former).is_refused().await.mentions("it needs Quipu");
    target.restarts_with(target.node(1), &next).await;
    restore(&next).is_refused().await.mentions("run `quipu upgrade finalize`");
    target.quipu(["upgrade", "finalize", "--yes"]).succeeds().await;
    restore(&next).succeeds().await;
    assert_eq!(target.describe("orders").await.range, original.describe("orders").await.range);
}

#[tokio::test(flavor = "multi_thread")]
async fn next_release_restores_a_former_backup_into_the_clusters_of_both() {
    let (former, next) = (Build::former(), Build::next());
    let original = start_with(1, &former).await;
    original.appends("orders", 10).await;
    let store = original.directory().join("backups");
    let store = store.to_str().expect("text");
    original.quipu_of(&former, ["backup", "create", "--store", store]).succeeds().await;

    let range = original.describe("orders").await.range;
    for target in [&original, &start_with(1, &next).await] {
        target.quipu_of(&next, ["restore", "--store", store, "--prefix", "copy."]).succeeds().await;
        assert_eq!(target.describe("copy.orders").await.range, range);
    }
}
