//! `quipu bench` does the work that it reports. No test depends on a measured time.

use quipu_sdk::Consistency;
use quipu_tests::{Cluster, Command};

#[tokio::test(flavor = "multi_thread")]
async fn several_producers_append_the_requested_number_of_records() {
    let cluster = Cluster::start(1).await;
    let bench = cluster.quipu(["bench", "append", "--producers", "3", "--records", "500", "--json"]);
    assert_eq!(bench.succeeds().await.json()["producers"], 3);
    let offsets = cluster.client().offsets(&"bench".parse().expect("a name"), Consistency::Linearizable).await;
    assert_eq!(offsets.expect("the offsets").end().get(), 500);
}

#[tokio::test(flavor = "multi_thread")]
async fn benchmark_of_many_logs_deletes_only_its_own() {
    let cluster = Cluster::start(1).await;
    let own = cluster.create("bench").await;
    let bench = cluster.quipu(["bench", "logs", "--logs", "5", "--records", "50", "--idle-ms", "10", "--json"]);
    let result = bench.succeeds().await.json();
    for (phase, calls) in [("creations", 5), ("first_appends", 5), ("appends", 50), ("deletions", 5)] {
        assert_eq!(result[phase]["calls"], calls, "{result}");
    }
    let left = cluster.client().list_logs().await.expect("the logs");
    assert_eq!(left.into_iter().map(|log| log.name).collect::<Vec<_>>(), [own]);
}

#[tokio::test(flavor = "multi_thread")]
async fn writer_of_the_failover_benchmark_outlives_its_leader() {
    let scratch = Cluster::of(3).prepare();
    let directory = format!("--data-dir={}", scratch.directory().join("bench").display());
    let port = format!("--base-port={}", scratch.ports().first());
    let result = Command::new(["bench", "failover", "--rounds=1", "--json", &directory, &port]).succeeds().await.json();
    assert!(result["rounds"] == 1 && result["signal"] == "SIGKILL", "{result}");
}
