//! `quipu-bench` does the work that it reports. No test depends on a measured time.

use quipu_tests::postgres::Installation;
use quipu_tests::{Cluster, Command, Minio};
use serde_json::Value;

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

#[tokio::test(flavor = "multi_thread")]
async fn restart_benchmark_reads_the_last_record_and_fails_above_its_limit() {
    let finished = on_own_nodes("restart --mebibytes=1 --limit=0s").is_refused().await;
    let figures = finished.mentions("to serve: expected at most 0ns").json();
    assert_eq!(figures["records"], 1024, "{figures}");
    assert!(positive(&figures, "until it serves, ms") < positive(&figures, "until the last record is read, ms"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a benchmark"]
async fn crash_benchmark_compares_a_crash_with_waking_and_fails_above_its_limit() {
    let finished =
        on_own_nodes("crash --logs=5 --busy=100ms --limit=0 --set=raft.sleep_after_ms=200").is_refused().await;
    let figures = finished.mentions("as long as waking: expected at most 0").json();
    positive(&figures, "waking: until each log accepts, ms");
    positive(&figures, "crash: until each log accepts, ms");
    positive(&figures, "crash of the writers too: until all nodes are ready, ms");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a benchmark"]
async fn lost_disk_benchmark_ends_when_the_logs_are_back() {
    let figures = on_own_nodes("lost-disk --logs=5 --set=raft.sleep_after_ms=200").succeeds().await.json();
    positive(&figures, "until all logs are back, ms");
}

#[tokio::test(flavor = "multi_thread")]
async fn move_benchmark_moves_a_replica_back_and_forth() {
    let figures = on_own_nodes("move --mebibytes=1 --pairs=2 --records=20").succeeds().await.json();
    positive(&figures, "median p99 beside a move ÷ alone");
    positive(&figures, "lowest speed of a move, MB/s");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a benchmark"]
async fn burst_benchmark_delivers_every_record_beside_a_bystander() {
    let bench = on_own_nodes("burst --logs=5 --limit=90s --idle=100ms --set=raft.sleep_after_ms=2000");
    let figures = bench.succeeds().await.json();
    positive(&figures, "until all records are delivered, ms");
    positive(&figures, "appends of the bystander");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a benchmark"]
async fn pause_benchmark_gets_all_records_acknowledged_beside_a_paused_node() {
    let bench = on_own_nodes("pause --logs=6 --in-flight=2 --pause=2s --period=3s --periods=1 --skip=0s --limit=90s");
    let figures = bench.succeeds().await.json();
    positive(&figures, "records");
    positive(&figures, "longest wait after the skipped time, ms");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a benchmark"]
async fn history_benchmark_measures_each_reader_alone_and_beside_a_busy_log() {
    let line = "history --logs=2 --records=20 --settle=0s --iops=0 --down=0s --busy=1s --set=raft.sleep_after_ms=200";
    let figures = on_own_nodes(line).succeeds().await.json();
    for work in ["resync", "backup", "lost disk"] {
        positive(&figures, &format!("{work}, ms"));
        positive(&figures, &format!("measured beside {work}, ms"));
    }
    positive(&figures, "p99 before resync, ms");
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_benchmark_leaves_less_than_it_appends() {
    let figures = on_own_nodes("compaction --distinct-keys=1000 --keys=1000 --updates=6").succeeds().await.json();
    assert!(positive(&figures, "live data, MB") < positive(&figures, "appended values, MB"), "{figures}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a benchmark"]
async fn tiering_benchmark_replaces_a_disk_before_and_after_the_uploads() {
    if Minio::find().await.is_none() {
        return;
    }
    let figures = on_own_nodes("tiering --megabytes=8 --local-megabytes=1 --settle=0s").succeeds().await.json();
    for name in ["a lost disk with the whole log, ms", "in the object store, MB", "a lost disk with the local part, ms"]
    {
        positive(&figures, name);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a benchmark"]
async fn background_benchmark_measures_each_kind_of_work() {
    if Minio::find().await.is_none() {
        return;
    }
    let figures = on_own_nodes("background --megabytes=1 --pairs=1 --records=50 --settle=0s").succeeds().await.json();
    for work in ["compaction", "backup", "upload"] {
        positive(&figures, &format!("median p99 beside {work} ÷ alone"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn console_benchmark_finds_its_pages_and_their_intervals() {
    let figures = on_own_nodes("console --logs=2 --set=raft.sleep_after_ms=200").succeeds().await.json();
    for name in ["/backups: latency, ms", "/: interval, s", "/records?log=orders&follow=1: interval, s"] {
        positive(&figures, name);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a benchmark"]
async fn postgres_benchmark_compares_quipu_with_a_quorum() {
    if Installation::find().is_none() {
        return;
    }
    let bench = on_own_nodes("postgres --rounds=2 --seconds=1 --clients=2 --scale=1 --fsync-us=100");
    positive(&bench.succeeds().await.json(), "--clients 2: speed of Quipu ÷ ANY 2");
}

/// Returns a benchmark that starts its own nodes, with small segments. Spaces separate the arguments in `line`.
fn on_own_nodes(line: &str) -> Command {
    let mut bench = Command::program(BENCH, line.split(' ').chain(["--set=journal.segment_bytes=4194304", "--json"]));
    // The benchmark has to find the same programs as this test.
    for name in ["QUIPU_BINARY", "QUIPU_POSTGRES_BINARY", "QUIPU_POSTGRES_BIN", "QUIPU_CACHE"] {
        if let Ok(value) = std::env::var(name) {
            bench = bench.variable(name, &value);
        }
    }
    bench
}

/// Returns a figure, and asserts that it is above zero.
#[track_caller]
fn positive(figures: &Value, name: &str) -> f64 {
    let figure = figures[name].as_f64().filter(|figure| *figure > 0.0);
    figure.unwrap_or_else(|| panic!("{name:?} is not positive in {figures}"))
}

async fn takeover(arguments: &[&str]) -> Value {
    let scratch = Cluster::of(3).prepare();
    let directory = format!("--data-dir={}", scratch.directory().join("bench").display());
    let port = format!("--base-port={}", scratch.ports().first());
    let fixed = ["takeover", "--json", directory.as_str(), port.as_str()];
    Command::program(BENCH, fixed.iter().chain(arguments)).succeeds().await.json()
}
