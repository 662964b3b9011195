//! `quipu bench` does the work that it reports. No test depends on a measured time.

use quipu_sdk::Consistency;
use quipu_tests::Cluster;

#[tokio::test(flavor = "multi_thread")]
async fn several_producers_append_the_requested_number_of_records() {
    let cluster = Cluster::start(1).await;
    let bench = cluster.quipu(["bench", "append", "--producers", "3", "--records", "500", "--json"]);
    assert_eq!(bench.succeeds().await.json()["producers"], 3);
    let offsets = cluster.client().offsets(&"bench".parse().expect("a name"), Consistency::Linearizable).await;
    assert_eq!(offsets.expect("the offsets").end().get(), 500);
}

#[tokio::test(flavor = "multi_thread")]
async fn unoptimized_node_says_so_in_the_status_and_after_a_benchmark() {
    let cluster = Cluster::start(1).await;
    let is_quick = cluster.quipu(["--version"]).succeeds().await.text().contains("not optimized");
    let status = cluster.quipu(["status"]).succeeds().await;
    assert_eq!(status.text().contains("+unoptimized"), is_quick, "{}", status.text());
    let bench = cluster.quipu(["bench", "append", "--records", "1"]).succeeds().await;
    assert_eq!(bench.stderr().contains("these nodes is not optimized: 1"), is_quick, "{}", bench.stderr());
}
