//! `quipu up`: a local cluster of real processes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::ExitStatus;

use quipu_tests::{Cluster, Command, TIMEOUT, eventually, http_get, metric};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout};

#[tokio::test(flavor = "multi_thread")]
async fn up_prints_a_line_per_node_and_stops_all_nodes_on_sigterm() {
    let scratch = Cluster::of(3).prepare();
    let mut up = Up::run(&scratch, &[]).await;
    let first = scratch.ports().first();
    let addresses: Vec<String> = up.nodes.values().map(|node| node.address.clone()).collect();
    assert_eq!(addresses, (0..3).map(|i| format!("127.0.0.1:{}", first + i)).collect::<Vec<_>>());
    for i in 1..=3 {
        assert!(scratch.directory().join(format!("node-{i}")).is_dir(), "node {i}'s data is in node-{i}");
    }

    scratch.quipu(["log", "create", "orders"]).succeeds().await;
    scratch.quipu(["append", "orders"]).input("one\ntwo\n").succeeds().await;

    let pids: Vec<Pid> = up.nodes.values().map(|node| node.pid).collect();
    let status = up.signal(Signal::TERM).await;
    assert_eq!(status.code(), Some(0), "{status}");
    for pid in pids {
        assert!(test_kill_process(pid).is_err(), "process {pid:?} is left over");
    }

    // A second run on the same directory continues with the same data.
    let mut again = Up::run(&scratch, &[]).await;
    scratch.quipu(["append", "orders"]).input("three\n").succeeds().await.prints("appended 1 record at 2..3\n");
    scratch.each_replica_reads("orders").await.equals(["one", "two", "three"]);
    assert_eq!(again.signal(Signal::INT).await.code(), Some(0), "Ctrl-C ends it as well");
}

#[tokio::test(flavor = "multi_thread")]
async fn up_serves_metrics_and_health_of_every_node() {
    let scratch = Cluster::of(3).prepare();
    let mut up = Up::run(&scratch, &[]).await;
    let addresses: Vec<String> = (0..3).map(|i| format!("127.0.0.1:{}", scratch.ports().http(i))).collect();
    for address in &addresses {
        let healthy = (200, "ok\n".to_owned());
        assert_eq!(http_get(address, "/healthz").await.expect("an answer"), healthy, "{address}");
        // `quipu up` waits until the nodes serve. A follower is ready only with the next heartbeat of the catalog.
        eventually("the node is ready", async || match http_get(address, "/readyz").await {
            Ok(answer) if answer == healthy => Ok(()),
            other => Err(format!("{address}: {other:?}")),
        })
        .await;
    }
    let misled = Command::new(["status", "--timeout", "1", "--bootstrap", &addresses[0]]).run().await;
    misled.exits_with(4).complains_of("Its HTTP port (metrics, health) is another one");

    scratch.quipu(["log", "create", "orders"]).succeeds().await;
    scratch.quipu(["append", "orders"]).input("one\ntwo\n").succeeds().await;
    let mut records = 0;
    for address in &addresses {
        records += metric(address, "quipu_appended_records_total").await;
    }
    assert_eq!(records, 2, "one node has led and counted both records");

    assert_eq!(up.signal(Signal::TERM).await.code(), Some(0));
    for address in &addresses {
        assert!(http_get(address, "/healthz").await.is_err(), "nobody answers at {address} any more");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn up_does_not_restart_a_killed_node_by_default() {
    let scratch = Cluster::of(3).prepare();
    let mut up = Up::run(&scratch, &[]).await;
    scratch.quipu(["log", "create", "orders"]).succeeds().await;
    kill_process(up.nodes[&2].pid, Signal::KILL).expect("it runs");
    eventually("node 2 is down", async || {
        let status = scratch.quipu(["status", "--json"]).run().await;
        let state = &status.json()["nodes"][1]["state"];
        if *state == "down" { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
    scratch.quipu(["append", "orders"]).input("one\n").succeeds().await;
    assert!(scratch.node(2).health().await.is_err(), "nobody has started node 2 again");
    assert_eq!(up.signal(Signal::TERM).await.code(), Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn up_restarts_a_killed_node_if_requested() {
    let scratch = Cluster::of(3).prepare();
    let mut up = Up::run(&scratch, &["--restart"]).await;
    let killed = up.nodes[&2].pid;
    kill_process(killed, Signal::KILL).expect("it runs");
    let again = up.next_node().await;
    assert_eq!(again.0, 2);
    assert_ne!(again.1.pid, killed, "another process");
    scratch.node(2).health().await.expect("it serves once its line is printed");

    // No node can serve before a second one has started.
    for pid in [up.nodes[&1].pid, again.1.pid, up.nodes[&3].pid] {
        kill_process(pid, Signal::KILL).expect("it runs");
    }
    let mut started = BTreeSet::new();
    for _ in 0..3 {
        started.insert(up.next_node().await.0);
    }
    assert_eq!(started, BTreeSet::from([1, 2, 3]));
    assert_eq!(up.signal(Signal::TERM).await.code(), Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn up_continues_without_a_node_that_cannot_start() {
    let scratch = Cluster::of(3).prepare();
    let mut up = Up::run(&scratch, &[]).await;
    scratch.quipu(["log", "create", "orders"]).succeeds().await;
    assert_eq!(up.signal(Signal::TERM).await.code(), Some(0));

    // A file takes the place of the node's data directory.
    let (data, aside) = (scratch.directory().join("node-2"), scratch.directory().join("aside"));
    std::fs::rename(&data, &aside).expect("the node has ended");
    std::fs::write(&data, "").expect("nothing is there");
    let mut up = Up::run_until(&scratch, &[], 2).await;
    assert_eq!(up.nodes.keys().copied().collect::<Vec<_>>(), [1, 3]);
    scratch.quipu(["append", "orders"]).input("one\n").succeeds().await;
    assert_eq!(up.signal(Signal::TERM).await.code(), Some(0));

    let mut up = Up::run_until(&scratch, &["--restart"], 2).await;
    scratch.quipu(["append", "orders"]).input("two\n").succeeds().await;
    std::fs::remove_file(&data).and_then(|()| std::fs::rename(&aside, &data)).expect("the node does not run");
    assert_eq!(up.next_node().await.0, 2, "it is restarted until it succeeds");
    assert_eq!(up.signal(Signal::TERM).await.code(), Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn up_ends_when_no_node_can_start() {
    let scratch = Cluster::of(2).prepare();
    let directory = scratch.directory().to_str().expect("a path in UTF-8");
    let port = scratch.ports().first().to_string();
    let up = ["up", "--restart", "--nodes", "2", "--data-dir", directory, "--base-port", &port, "--set", "colour=1"];
    Command::new(up).is_refused().await.complains_of("unknown key \"colour\"").mentions("no node is left");
}

#[tokio::test(flavor = "multi_thread")]
async fn up_refuses_invalid_options() {
    let scratch = Cluster::of(1).prepare();
    let directory = scratch.directory().join("up");
    let directory = directory.to_str().expect("a path in UTF-8");
    for (arguments, codes) in [
        (["--nodes", "0"], [1, 2]),
        (["--base-port", "65535"], [1, 2]),
        // HTTP ports would be above 65535, or equal to ports of nodes.
        (["--base-port", "65434"], [1, 2]),
        (["--base-port", "65500"], [1, 2]),
        (["--nodes", "101"], [1, 2]),
    ] {
        let [flag, value] = arguments;
        let refused = Command::new(["up", "--data-dir", directory, flag, value]).run().await;
        assert!(codes.contains(&refused.code().unwrap_or_default()), "{refused}");
        assert!(!Path::new(directory).exists(), "nothing was made: {refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn up_refuses_addresses_in_use() {
    let served = Cluster::start(1).await;
    let elsewhere = served.directory().join("up");
    let directory = elsewhere.to_str().expect("a path in UTF-8");
    let port = served.ports().first().to_string();
    let up = Command::new(["up", "--nodes", "1", "--data-dir", directory, "--base-port", &port]);
    let _ = up.is_refused().await.complains_of(served.node(1).address());
    assert!(!elsewhere.join("node-1").exists(), "no node was started");
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::disallowed_methods, reason = "a real port")]
async fn two_clusters_serve_kafka_at_different_addresses() {
    let (one, other) = (Cluster::of(3).prepare(), Cluster::of(3).prepare());
    let (mut first, mut second) = tokio::join!(Up::run(&one, &[]), Up::run(&other, &[]));
    let mut addresses = BTreeSet::new();
    for up in [&mut first, &mut second] {
        let mut lines = BufReader::new(up.child.stderr.take().expect("a pipe")).lines();
        let mut line = String::new();
        while !line.contains("kcat") {
            line = tokio::time::timeout(TIMEOUT, lines.next_line())
                .await
                .expect("in time")
                .expect("a pipe")
                .expect("a line");
        }
        let address = line.split(' ').find(|word| word.starts_with("127.")).expect("an address");
        tokio::net::TcpStream::connect(address).await.expect("a node listens");
        assert!(addresses.insert(address.to_owned()), "both use {address}");
        assert_eq!(up.signal(Signal::TERM).await.code(), Some(0));
    }
}

/// A running `quipu up`.
struct Up {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    nodes: BTreeMap<u64, UpNode>,
}

struct UpNode {
    pid: Pid,
    address: String,
}

impl Up {
    /// Runs it with the directory and the ports of `scratch`, which runs no nodes, and waits for the
    /// lines of three nodes.
    async fn run(scratch: &Cluster, arguments: &[&str]) -> Self {
        Self::run_until(scratch, arguments, 3).await
    }

    /// Does the same, but waits for the lines of `nodes` nodes.
    async fn run_until(scratch: &Cluster, arguments: &[&str], nodes: usize) -> Self {
        let directory = scratch.directory().to_str().expect("a path in UTF-8");
        let port = scratch.ports().first().to_string();
        let mut line = vec!["up", "--nodes", "3", "--data-dir", directory, "--base-port", &port];
        line.extend(["--set", "journal.segment_bytes=4194304"]);
        line.extend(arguments);
        let mut child = Command::new(line).spawn();
        let lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
        let mut up = Self { child, lines, nodes: BTreeMap::new() };
        for _ in 0..nodes {
            let (number, node) = up.next_node().await;
            assert!(up.nodes.insert(number, node).is_none(), "node {number} has two lines");
        }
        up
    }

    /// Waits for the next line, such as `node 1 pid 4242 address 127.0.0.1:7001`.
    async fn next_node(&mut self) -> (u64, UpNode) {
        let line = tokio::time::timeout(TIMEOUT, self.lines.next_line()).await.expect("a line in time");
        let line = line.expect("a pipe").expect("a line");
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["node", number, "pid", pid, "address", address] => {
                let pid = pid.parse().ok().and_then(Pid::from_raw).unwrap_or_else(|| panic!("{line:?}"));
                (number.parse().expect("a number"), UpNode { pid, address: address.to_owned() })
            }
            _ => panic!("{line:?}"),
        }
    }

    async fn signal(&mut self, signal: Signal) -> ExitStatus {
        let pid = self.child.id().and_then(|pid| Pid::from_raw(pid.cast_signed())).expect("it runs");
        kill_process(pid, signal).expect("it can be signalled");
        tokio::time::timeout(TIMEOUT, self.child.wait()).await.expect("it ends").expect("it can be awaited")
    }
}
