//! `quipu group join`: output, commits and exit codes, also after the loss of a node.

use std::process::ExitStatus;

use quipu_tests::{Cluster, TIMEOUT, eventually};
use rustix::io::ioctl_fionread;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::Child;

#[tokio::test(flavor = "multi_thread")]
async fn group_prints_each_record_once_through_joins_and_a_lost_node() {
    let cluster = Cluster::start(3).await;
    let join = |cluster: &Cluster, count: &'static str| {
        cluster.quipu(["group", "join", "billing", "orders/*", "--max-records", count])
    };
    join(&cluster, "1").is_refused().await.complains_of("no log matches \"orders/*\": create one, or join and wait");
    for log in ["orders/eu", "orders/us"] {
        cluster.quipu(["log", "create", log]).succeeds().await;
        cluster.quipu(["append", log]).input("tea\ncoffee\n").succeeds().await;
    }
    assert_eq!(
        sorted(join(&cluster, "4").succeeds().await.text()),
        ["orders/eu\tcoffee", "orders/eu\ttea", "orders/us\tcoffee", "orders/us\ttea"]
    );
    let group = cluster.quipu(["group", "describe", "billing", "--json"]).succeeds().await.json();
    assert_eq!((&group["pattern"], &group["members"]), (&"orders/*".into(), &serde_json::json!([])), "it has left");

    cluster.node(1).kill();
    for log in ["orders/eu", "orders/us"] {
        cluster.quipu(["append", log]).input("cake\n").succeeds().await;
    }
    assert_eq!(sorted(join(&cluster, "2").succeeds().await.text()), ["orders/eu\tcake", "orders/us\tcake"]);
    let listed = cluster.quipu(["group", "list", "--json"]).succeeds().await.json();
    assert_eq!((&listed["group"], &listed["members"]), (&"billing".into(), &0.into()));
    cluster.quipu(["group", "describe", "audit"]).is_refused().await.complains_of("there is no group audit");
    cluster.quipu(["append", "orders/eu"]).input("pie\n").succeeds().await;
    assert_eq!(cluster.quipu(["group", "list", "--reader-lag", "--json"]).succeeds().await.json()["lag"], 1);
    cluster.quipu(["group", "join", "a b", "*"]).is_refused().await.complains_of("a reader group's name is made of");
}

#[tokio::test(flavor = "multi_thread")]
async fn member_commits_exactly_the_records_read_from_its_output() {
    /// Too many records for [`TIMEOUT`] if reading waited for a commit after every 500 records. On
    /// an idle log a commit takes a second.
    const LINES: usize = 100_000;
    let cluster = Cluster::start(1).await;
    cluster.quipu(["log", "create", "orders"]).succeeds().await;
    let lines: Vec<String> = (0..LINES).map(|number| format!("line {number}\n")).collect();
    cluster.quipu(["append", "orders"]).input(lines[..500].concat()).succeeds().await;
    let join = |count: &str| cluster.quipu(["group", "join", "billing", "orders", "--max-records", count]).succeeds();
    join("1").await.prints("orders\tline 0\n");

    let mut member = cluster.quipu(["group", "join", "billing", "orders"]).spawn();
    let mut output = member.stdout.take().expect("a pipe");
    let mut line = [0; b"orders\tline 1\n".len()];
    output.read_exact(&mut line).await.expect("it prints");
    assert_eq!(&line, b"orders\tline 1\n");
    eventually("the line that was taken is committed", async || {
        let cursor = cluster.quipu(["cursor", "get", "orders", "group:billing", "--json"]).succeeds().await.json();
        if cursor["position"] == 2 { Ok(()) } else { Err(cursor.to_string()) }
    })
    .await;
    // Without new records it has to notice the closed pipe without a write.
    drop(output);
    assert_eq!(ended(&mut member).await.code(), Some(0));
    cluster.quipu(["append", "orders"]).input(lines[500..].concat()).succeeds().await;
    let rest: Vec<String> = lines[2..].iter().map(|line| format!("orders\t{line}")).collect();
    join(&rest.len().to_string()).await.prints(rest.concat());
}

#[tokio::test(flavor = "multi_thread")]
async fn member_commits_the_printed_records_when_it_is_terminated() {
    let cluster = Cluster::start(1).await;
    cluster.quipu(["log", "create", "orders"]).succeeds().await;
    for (signal, line) in [(Signal::INT, "tea"), (Signal::TERM, "coffee")] {
        cluster.quipu(["append", "orders"]).input(line).succeeds().await;
        let mut member = cluster.quipu(["group", "join", "billing", "orders"]).spawn();
        let mut output = BufReader::new(member.stdout.take().expect("a pipe")).lines();
        assert_eq!(output.next_line().await.expect("a pipe"), Some(format!("orders\t{line}")));
        asked_to_end(&member, signal);
        assert_eq!(ended(&mut member).await.code(), Some(0));
        assert_eq!(output.next_line().await.expect("a pipe"), None, "it prints nothing more");
    }
    let group = cluster.quipu(["group", "describe", "billing", "--json"]).succeeds().await.json();
    assert_eq!(group["members"], serde_json::json!([]), "it has left");

    // It also ends if no node answers, long before its requests time out.
    cluster.quipu(["append", "orders"]).input("cake").succeeds().await;
    let join = ["group", "join", "billing", "orders", "--session-ms", "1000", "--timeout", "3600"];
    let mut member = cluster.quipu(join).spawn();
    let mut output = BufReader::new(member.stdout.take().expect("a pipe")).lines();
    assert_eq!(output.next_line().await.expect("a pipe").as_deref(), Some("orders\tcake"));
    cluster.node(1).kill();
    asked_to_end(&member, Signal::TERM);
    let _ = ended(&mut member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_without_a_cluster_ends_soon_and_names_uncommitted_logs() {
    let cluster = Cluster::start(1).await;
    cluster.quipu(["log", "create", "orders"]).succeeds().await;
    cluster.quipu(["append", "orders"]).input("tea\n").succeeds().await;
    // The session time is longer than the test's timeout: the member must not wait for it.
    let mut member = cluster.quipu(["group", "join", "billing", "orders", "--session-ms", "300000"]).spawn();
    // Records are committed after they were read from the pipe.
    let output = member.stdout.take().expect("a pipe");
    eventually("the member has printed", async || match ioctl_fionread(&output) {
        Ok(1..) => Ok(()),
        other => Err(format!("{other:?} bytes are in the pipe")),
    })
    .await;
    cluster.kill_all();
    asked_to_end(&member, Signal::TERM);
    let ended = tokio::time::timeout(TIMEOUT, member.wait_with_output()).await.expect("it ends");
    let ended = ended.expect("a child can be awaited");
    let stderr = String::from_utf8_lossy(&ended.stderr);
    assert_eq!(ended.status.code(), Some(3), "{stderr}");
    assert!(stderr.contains("the last records of orders were not committed"), "{stderr}");
    drop(output);
}

#[tokio::test(flavor = "multi_thread")]
async fn member_commits_records_read_by_a_process_that_got_the_same_signal() {
    const TAKEN: usize = 32 << 10;
    let cluster = Cluster::start(1).await;
    cluster.quipu(["log", "create", "orders"]).succeeds().await;
    // More than the pipe can hold: the member is writing when the signal arrives.
    let line = "x".repeat(500);
    cluster.quipu(["append", "orders"]).input(format!("{line}\n").repeat(500)).succeeds().await;
    let mut member = cluster.quipu(["group", "join", "billing", "orders"]).spawn();
    let mut output = member.stdout.take().expect("a pipe");
    let mut printed = vec![0; TAKEN];
    output.read_exact(&mut printed).await.expect("it prints");
    asked_to_end(&member, Signal::INT);
    drop(output);
    assert_eq!(ended(&mut member).await.code(), Some(0));

    let cursor = cluster.quipu(["cursor", "get", "orders", "group:billing", "--json"]).succeeds().await.json();
    let position = cursor["position"].as_u64().unwrap_or_default();
    let taken = TAKEN / format!("orders\t{line}\n").len();
    assert!((1..=taken as u64).contains(&position), "{taken} lines were taken: {cursor}");
}

#[tokio::test(flavor = "multi_thread")]
async fn member_continues_with_other_logs_if_one_is_trimmed_beyond_its_position() {
    let cluster = Cluster::start(1).await;
    for log in ["orders/eu", "orders/us"] {
        cluster.quipu(["log", "create", log]).succeeds().await;
        cluster.quipu(["append", log]).input("tea\n").succeeds().await;
    }
    let join = ["group", "join", "billing", "orders/*"];
    let [a, b, c, d] = join;
    cluster.quipu([a, b, c, d, "--max-records", "2"]).succeeds().await;
    cluster.quipu(["append", "orders/eu"]).input("coffee\ncake\n").succeeds().await;
    cluster.quipu(["log", "trim", "orders/eu", "--to", "2"]).succeeds().await;

    let mut member = cluster.quipu(join).spawn();
    let mut complaints = BufReader::new(member.stderr.take().expect("a pipe")).lines();
    let complaint = loop {
        // On a busy machine it may also report that it waits for an answer.
        let complaint = complaints.next_line().await.expect("a pipe").expect("a complaint");
        if complaint.contains("orders/eu") {
            break complaint;
        }
    };
    for part in ["offset 1 is below the log's start, 2", "--on-trimmed"] {
        assert!(complaint.contains(part), "{part:?} is missing: {complaint}");
    }
    cluster.quipu(["append", "orders/us"]).input("milk\n").succeeds().await;
    let mut output = BufReader::new(member.stdout.take().expect("a pipe")).lines();
    assert_eq!(output.next_line().await.expect("a pipe").as_deref(), Some("orders/us\tmilk"));
    asked_to_end(&member, Signal::TERM);
    assert_eq!(ended(&mut member).await.code(), Some(0));

    let skipping = cluster.quipu([a, b, c, d, "--on-trimmed", "start", "--max-records", "1"]).succeeds().await;
    skipping.prints("orders/eu\tcake\n").mentions("orders/eu: 1 trimmed record was skipped");
}

fn asked_to_end(process: &Child, signal: Signal) {
    let pid = process.id().and_then(|pid| Pid::from_raw(pid.cast_signed())).expect("it runs");
    kill_process(pid, signal).expect("it can be signalled");
}

async fn ended(process: &mut Child) -> ExitStatus {
    let ended = tokio::time::timeout(TIMEOUT, process.wait()).await;
    ended.expect("it ends").expect("a child can be awaited")
}

fn sorted(text: &str) -> Vec<&str> {
    let mut lines: Vec<&str> = text.lines().collect();
    lines.sort_unstable();
    lines
}
