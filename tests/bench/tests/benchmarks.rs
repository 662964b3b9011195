//! `quipu-bench` does the work that it reports. No test depends on a measured time.

use quipu_tests::{Cluster, Command};

const BENCH: &str = env!("CARGO_BIN_EXE_quipu-bench");

fn bench_of<const N: usize>(cluster: &Cluster, arguments: [&str; N]) -> Command {
    Command::program(BENCH, arguments).variable("QUIPU_BOOTSTRAP", &cluster.bootstrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn benchmark_of_many_logs_deletes_only_its_own() {
    let cluster = Cluster::of(1).setting("raft.sleep_after_ms", 100).start().await;
    let own = cluster.create("bench").await;
    let bench = bench_of(&cluster, ["logs", "--logs", "5", "--records", "50", "--idle-ms", "10", "--json"]);
    let result = bench.succeeds().await.json();
    assert_eq!(result["have_slept"], true, "{result}");
    for (phase, calls) in
        [("appends_after_idle", 5), ("creations", 5), ("first_appends", 5), ("appends", 50), ("deletions", 5)]
    {
        assert_eq!(result[phase]["calls"], calls, "{result}");
    }
    let left = cluster.client().list_logs().await.expect("the logs");
    assert_eq!(left.into_iter().map(|log| log.name).collect::<Vec<_>>(), [own]);
}

#[tokio::test(flavor = "multi_thread")]
async fn overload_benchmark_accounts_for_every_record_and_leaves_no_logs() {
    let cluster = Cluster::of(1).start().await;
    let arguments = ["overload", "--logs=5", "--backlog=1024", "--overload-ms=200", "--phase-ms=200", "--json"];
    let result = bench_of(&cluster, arguments).succeeds().await.json();
    for phase in ["few_in_flight", "before", "full_backlog", "overload", "afterwards"] {
        let [offered, shed, records] =
            ["offered", "shed", "records"].map(|field| result[phase][field].as_u64().expect(field));
        assert_eq!(offered, shed + records, "{result}");
    }
    assert!(result["full_backlog"]["records"].as_u64() >= Some(1), "{result}");
    assert!(cluster.client().list_logs().await.expect("the logs").is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_benchmark_measures_every_pair_and_leaves_no_logs() {
    let cluster = Cluster::start(1).await;
    let bench =
        bench_of(&cluster, ["replica", "--pairs=2", "--duration=20ms", "--replicas=3", "--proposers=2", "--json"]);
    let result = bench.succeeds().await.json();
    for calls in ["writes", "reads"] {
        assert_eq!(result[calls]["pairs"].as_array().map(Vec::len), Some(2), "{result}");
        assert!(result[calls]["replica"]["per_second"].as_f64().is_some_and(|rate| rate > 0.0), "{result}");
    }
    assert!(cluster.client().list_logs().await.expect("the logs").is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn report_is_one_page_with_every_point_and_leaves_no_logs() {
    let cluster = Cluster::start(1).await;
    let file = cluster.directory().join("report.html");
    let output = format!("--output={}", file.display());
    bench_of(&cluster, ["report", "--point-ms=1", "--max-logs=10", &output]).succeeds().await;
    let page = std::fs::read_to_string(file).expect("the page");
    assert_eq!(["<svg", "<tr><td>", "NaN", "src=", "href="].map(|part| page.matches(part).count()), [6, 14, 0, 0, 0]);
    assert!(cluster.client().list_logs().await.expect("the logs").is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn writer_of_the_failover_benchmark_outlives_its_leader() {
    let scratch = Cluster::of(3).prepare();
    let directory = format!("--data-dir={}", scratch.directory().join("bench").display());
    let port = format!("--base-port={}", scratch.ports().first());
    let result =
        Command::program(BENCH, ["failover", "--rounds=1", "--json", &directory, &port]).succeeds().await.json();
    assert!(result["rounds"] == 1 && result["signal"] == "SIGKILL", "{result}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a benchmark"]
async fn standby_takes_over_from_a_program_that_is_killed_with_a_node() {
    let result = takeover(&["--rounds=2", "--session-ms=1000"]).await;
    assert!(result["rounds"] == 2 && result["takeover_ms"].is_object(), "{result}");
    assert!(result["leadership_changes"].as_u64().is_some_and(|changes| changes >= 2), "{result}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a benchmark"]
async fn leadership_outlives_the_leaders_of_its_coordinator() {
    // The session is longer than the pauses of a busy machine.
    let result = takeover(&["--kill=node", "--rounds=3", "--session-ms=2000"]).await;
    assert!(result["rounds"] == 3 && result["leadership_changes"] == 0, "{result}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a benchmark"]
async fn tls_benchmark_measures_both_clusters_in_every_pair() {
    let scratch = Cluster::of(6).prepare();
    let directory = format!("--data-dir={}", scratch.directory().join("bench").display());
    let port = format!("--base-port={}", scratch.ports().first());
    let bench = Command::program(BENCH, ["tls", "--pairs=2", "--duration=20ms", "--json", &directory, &port]);
    let result = bench.succeeds().await.json();
    for load in ["throughput", "latency"] {
        let rate = &result[load]["records_per_second"];
        assert_eq!(rate["pairs"].as_array().map(Vec::len), Some(2), "{result}");
        assert!(rate["ratio"].as_f64().is_some_and(|ratio| ratio > 0.0), "{result}");
    }
}

async fn takeover(arguments: &[&str]) -> serde_json::Value {
    let scratch = Cluster::of(3).prepare();
    let directory = format!("--data-dir={}", scratch.directory().join("bench").display());
    let port = format!("--base-port={}", scratch.ports().first());
    let fixed = ["takeover", "--json", directory.as_str(), port.as_str()];
    Command::program(BENCH, fixed.iter().chain(arguments)).succeeds().await.json()
}
