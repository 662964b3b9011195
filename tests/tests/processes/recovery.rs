//! Recovered clusters and restored backups: one cluster id never names two histories.

use std::ffi::OsString;
use std::fs;
use std::path::Path;

use quipu_sdk::{Client, ClientConfig, Divergence, LogName, ReadError, ReaderConfig, system};
use quipu_tests::{Cluster, Command, Finished, Node, eventually, within};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

/// Runs `quipu recover` with the flags of `node`.
async fn recover_with(node: &Node, flags: &[&str]) -> Finished {
    let own = node.arguments()[1..].iter().cloned();
    Command::new([OsString::from("recover")].into_iter().chain(own).chain(flags.iter().map(OsString::from))).run().await
}

/// Recovers the cluster from the directory of `node`, and starts that node.
pub(crate) async fn recover(node: &Node) {
    let _ = recover_with(node, &["--accept-data-loss"]).await.exits_with(0);
    node.start().serves().await;
}

/// Like [`recover`], for a node whose logs have old records in `store`.
pub(crate) async fn recover_with_store(node: &Node, store: &str) {
    let setting = format!("--set=archive.store={store}");
    let _ = recover_with(node, &["--accept-data-loss", &setting]).await.exits_with(0);
    node.start().serves().await;
}

/// Replaces the directory `to` by a copy of `from`.
async fn copy(from: &Path, to: &Path) {
    if to.exists() {
        fs::remove_dir_all(to).expect("it can be removed");
    }
    let copied = tokio::process::Command::new("cp").arg("-a").arg(from).arg(to).status().await;
    assert!(copied.expect("cp runs").success());
}

/// Stops node 1, copies its directory, and starts it again. Returns the copy.
async fn back_up(cluster: &Cluster) -> std::path::PathBuf {
    let (node, backup) = (cluster.node(1), cluster.directory().join("backup"));
    node.terminates().await;
    copy(node.data_directory(), &backup).await;
    node.start().serves().await;
    backup
}

/// Continues `cluster` with `backup` as the directory of node 1.
async fn restore(cluster: &Cluster, backup: &Path) {
    cluster.kill_all();
    copy(backup, cluster.node(1).data_directory()).await;
    recover(cluster.node(1)).await;
}

/// A command for one node.
fn at<const N: usize>(node: &Node, arguments: [&str; N]) -> Command {
    Command::new(arguments).variable("QUIPU_BOOTSTRAP", node.address())
}

async fn status(node: &Node) -> Value {
    at(node, ["status", "--json"]).succeeds().await.json()
}

/// Creates the log `orders` with the record `a`, which every replica has committed.
async fn create_orders(cluster: &Cluster) {
    cluster.create("orders").await;
    append(cluster, "a\n").await;
    cluster.each_replica_reads("orders").await.equals(["a"]);
}

async fn append(cluster: &Cluster, lines: &str) {
    cluster.quipu(["append", "orders"]).input(lines).succeeds().await;
}

async fn resync(cluster: &Cluster, state: &Path) -> Finished {
    cluster.quipu(["resync", "orders", "--state", state.to_str().expect("text")]).run().await
}

async fn has_logged(node: &Node, part: &str, times: usize) {
    let logged = async || (node.log_tail().matches(part).count() >= times).then_some(()).ok_or_else(|| node.log_tail());
    eventually(&format!("node {} logs {part:?}", node.id()), logged).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_for_a_restored_backup_never_reach_its_original() {
    let (original, test) = (Cluster::start(3).await, Cluster::of(3).prepare());
    create_orders(&original).await;
    let backup = back_up(&original).await;
    restore(&test, &backup).await;

    let (restored, from) = (status(test.node(1)).await, status(original.node(1)).await);
    assert!(restored["cluster"] != from["cluster"] && restored["recovered_from"] == from["cluster"], "{restored}");
    assert!(original.nodes().iter().all(|node| !restored.to_string().contains(node.address())), "{restored}");
    let _ = at(test.node(1), ["doctor"]).run().await.exits_with(1).shows("node 2 has not joined the cluster");
    at(test.node(1), ["append", "orders"]).input("test\n").succeeds().await;
    test.start_all().await;
    test.is_whole("orders", 3, &Default::default()).await;
    test.each_replica_reads("orders").await.equals(["a", "test"]);
    test.quipu(["log", "delete", "orders", "--yes"]).succeeds().await;

    // A copy that lists the original's nodes calls them, but is not at the address of one.
    let (first, second) = (test.node(1), original.node(2));
    test.kill_all();
    first.replace_argument("--peers", &format!("1={},2={}", first.address(), second.address())).start();
    has_logged(first, "still belong to its former cluster", 1).await;

    append(&original, "b\n").await;
    assert_eq!(original.each_replica_reads("orders").await.equals(["a", "b"]).count(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_that_was_not_recovered_sends_no_client_to_its_original() {
    let (original, test) = (Cluster::start(3).await, Cluster::of(3).prepare());
    create_orders(&original).await;
    original.node(1).terminates().await;
    copy(original.node(1).data_directory(), test.node(1).data_directory()).await;
    test.node(1).start().serves().await;
    let described = at(test.node(1), ["log", "describe", "orders"]).succeeds().await;
    let shown = format!("{} {}", status(test.node(1)).await, described.text());
    assert!(original.nodes().iter().all(|node| !shown.contains(node.address())), "{shown}");
}

#[tokio::test(flavor = "multi_thread")]
async fn former_majority_is_another_cluster_than_the_recovered_one() {
    let cluster = Cluster::start(3).await;
    let [one, two, three] = [1, 2, 3].map(|node| cluster.node(node));
    create_orders(&cluster).await;
    cluster.kill_all();
    recover(one).await;
    at(one, ["append", "orders"]).input("recovered\n").succeeds().await;
    one.terminates().await;

    tokio::join!(two.start().serves(), three.start().serves());
    at(two, ["append", "orders"]).input("former\n").succeeds().await;
    let former = status(two).await["cluster"].clone();

    // The former cluster ends once it meets the recovered one, and does not start beside it.
    one.start().serves().await;
    assert!(!two.exits().await.success() && !three.exits().await.success());
    assert!(!two.start().exits().await.success());
    has_logged(three, "from which node 1 was recovered", 1).await;
    assert_eq!(status(one).await["recovered_from"], former);
    cluster.quipu(["read", "orders"]).succeeds().await.prints("a\nrecovered\n");

    // Its records are still there.
    one.kill();
    tokio::join!(two.start().serves(), three.start().serves());
    at(two, ["read", "orders"]).succeeds().await.prints("a\nformer\n");
}

/// Makes the cluster issue a log id, a writer epoch and the id of a checkpoint.
async fn issue_numbers(cluster: &Cluster) -> [u64; 3] {
    let log = cluster.quipu(["log", "create", "later", "--json"]).succeeds().await.json();
    let writer = cluster.quipu(["writer", "acquire", "orders", "--holder", "db", "--json"]).succeeds().await.json();
    let put = cluster.quipu(["checkpoint", "put", "orders", "--offset", "1", "--json"]).input("state");
    let checkpoint = put.succeeds().await.json();
    [&log["id"], &writer["epoch"], &checkpoint["id"]].map(|number| number.as_u64().expect("a number"))
}

#[tokio::test(flavor = "multi_thread")]
async fn no_number_is_issued_twice_even_if_a_backup_is_restored_twice() {
    let cluster = Cluster::start(1).await;
    create_orders(&cluster).await;
    let backup = back_up(&cluster).await;
    let mut lost = issue_numbers(&cluster).await;
    for _ in 0..2 {
        restore(&cluster, &backup).await;
        let epoch = lost[1].to_string();
        let former_writer = || cluster.quipu(["append", "orders", "--epoch", &epoch]).input("late\n").is_refused();
        former_writer().await;
        let issued = issue_numbers(&cluster).await;
        assert!(issued.iter().zip(lost).all(|(new, old)| *new > old), "{issued:?} after {lost:?}");
        former_writer().await.complains_of("fenced");
        lost = issued;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn saved_positions_continue_only_among_the_records_that_survived() {
    let cluster = Cluster::start(1).await;
    let (log, early, late) = (orders(), cluster.directory().join("early"), cluster.directory().join("late"));
    create_orders(&cluster).await;
    let _ = resync(&cluster, &early).await.exits_with(0);
    let backup = back_up(&cluster).await;
    append(&cluster, "lost\n").await;
    let _ = resync(&cluster, &late).await.exits_with(0);
    let mut reader = cluster.client().reader(&log, ReaderConfig::default()).expect("a reader");
    let mut saved = Vec::new();
    while reader.next().await.expect("a record").is_some() {
        saved.push(reader.position().expect("a position"));
    }

    // The second recovery is one of the recovered cluster.
    restore(&cluster, &backup).await;
    append(&cluster, "b\nc\n").await;
    recover(cluster.node(1).kill()).await;
    let client = Client::new(ClientConfig::new([cluster.bootstrap()]), system::environment()).expect("a client");
    let mut readers = saved.iter().map(|at| client.reader_at(&log, *at, ReaderConfig::default()).expect("a reader"));
    let next = readers.next().expect("two").next().await.expect("its record survived");
    assert_eq!(next.and_then(|record| record.value), Some("b".into()));
    let mut diverged = readers.next().expect("two");
    let next = diverged.next().await;
    assert!(matches!(next, Err(ReadError::Diverged(Divergence::LostInRecovery { .. }))), "{next:?}");
    assert_eq!(diverged.position(), Some(saved[1]), "it does not become a position of the new cluster");

    assert_eq!(resync(&cluster, &early).await.exits_with(0).text().lines().count(), 2);
    // After this trim, the hash of the state's last record cannot be compared.
    cluster.quipu(["log", "trim", "orders", "--to", "2"]).succeeds().await;
    resync(&cluster, &late).await.exits_with(1).complains_of("has kept only the records before 1").prints("");
}

fn orders() -> LogName {
    "orders".parse().expect("a name")
}

#[tokio::test(flavor = "multi_thread")]
async fn state_of_another_cluster_is_refused_although_its_log_has_the_same_id() {
    let (here, there) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let state = here.directory().join("state");
    tokio::join!(create_orders(&here), create_orders(&there));
    let _ = resync(&there, &state).await.exits_with(0);
    append(&here, "b\n").await;
    here.quipu(["log", "trim", "orders", "--to", "1"]).succeeds().await;
    resync(&here, &state).await.exits_with(1).complains_of("it belongs to cluster").prints("");
}

#[tokio::test(flavor = "multi_thread")]
async fn running_clients_stop_and_name_the_recovery() {
    let cluster = Cluster::start(3).await;
    cluster.create("orders").await;
    let mut appending = cluster.quipu(["append", "orders"]).spawn_fed();
    let mut input = appending.stdin.take().expect("a pipe");
    input.write_all(b"a\n").await.expect("it reads");
    let (mut clients, mut outputs) = (vec![appending], Vec::new());
    let readers =
        [cluster.quipu(["tail", "orders", "--from", "start"]), cluster.quipu(["group", "join", "g", "orders"])];
    for mut reader in readers.map(Command::spawn) {
        let mut printed = BufReader::new(reader.stdout.take().expect("a pipe")).lines();
        assert!(within(printed.next_line()).await.expect("a pipe").is_some());
        clients.push(reader);
        outputs.push(printed);
    }
    cluster.each_replica_reads("orders").await.equals(["a"]);

    // The other nodes stay down.
    cluster.kill_all();
    recover(cluster.node(1)).await;
    input.write_all(b"b\n").await.expect("it reads");
    for client in clients {
        let ended = within(client.wait_with_output()).await.expect("a child can be awaited");
        let error = String::from_utf8_lossy(&ended.stderr);
        assert!(!ended.status.success() && error.contains("was recovered as cluster"), "{ended:?}");
    }
    at(cluster.node(1), ["read", "orders"]).succeeds().await.prints("a\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn node_of_a_grown_cluster_warns_of_its_old_list_and_creates_no_second_cluster() {
    let cluster = Cluster::of(3).internal("raft.founding_delay_ms", 5_000).prepare();
    let [one, two, three] = [1, 2, 3].map(|node| cluster.node(node));
    one.replace_argument("--peers", &format!("1={}", one.address())).start().serves().await;
    two.start().serves().await;
    three.start().serves().await;
    create_orders(&cluster).await;
    let warning = format!("lacks members of this cluster: add 2={},3={}", two.address(), three.address());
    has_logged(one, &warning, 1).await;
    one.terminates().await;
    let before = one.log_tail().matches(&warning).count();
    has_logged(one.start().serves().await, &warning, before + 1).await;
    eventually("all nodes vote", async || {
        let status = status(two).await;
        let nodes = status["nodes"].as_array().expect("a list");
        nodes.iter().all(|node| node["state"] == "up").then_some(()).ok_or_else(|| status.to_string())
    })
    .await;

    assert!(!one.kill().erase_data().start().exits().await.success());
    has_logged(one, "expects a member of that cluster here", 1).await;
    let all: Vec<String> = cluster.nodes().iter().map(|node| format!("{}={}", node.id(), node.address())).collect();
    one.replace_argument("--peers", &all.join(",")).start().serves().await;
    at(one, ["read", "orders"]).succeeds().await.prints("a\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_in_the_middle_of_its_resync_is_recovered_only_with_a_further_flag() {
    let cluster = Cluster::start(3).await;
    let [one, two] = [1, 2].map(|node| cluster.node(node));
    create_orders(&cluster).await;
    // This log has lost its majority once the disk of node 1 is gone, so that its resync never ends.
    let stuck = loop {
        let name = format!("pair-{}", cluster.client().list_logs().await.expect("the logs").len());
        cluster.quipu(["log", "create", &name, "--replicas", "2"]).succeeds().await;
        if cluster.describe(&name).await.replicas.iter().any(|replica| replica.node == one.id()) {
            break name;
        }
    };
    cluster.quipu(["append", &stuck]).input("x\n").succeeds().await;
    let gone = [cluster.replica_of("orders", one).await].into();
    cluster.confirm_loss(one.kill().erase_data().start()).await;
    cluster.is_whole("orders", 3, &gone).await;
    cluster.kill_all();

    let refused = recover_with(one, &["--accept-data-loss"]).await.exits_with(1).complains_of("--accept-incomplete");
    let line = refused.stderr().lines().find(|line| line.starts_with(&stuck));
    assert!(line.is_some_and(|line| line.ends_with("resync not finished")), "{refused}");
    assert!(!refused.stderr().contains("orders"), "{refused}");
    for node in [one, two] {
        let listed = recover_with(node, &["--dry-run"]).await.exits_with(0);
        let line = listed.text().lines().find(|line| line.starts_with("orders")).expect("it is listed");
        assert_eq!(line.split_whitespace().skip(3).collect::<Vec<_>>(), ["1", "complete"], "{listed}");
    }

    // Neither the refusal nor the dry runs have taken a node out of its cluster.
    one.start();
    two.start();
    append(&cluster, "b\n").await;
    cluster.kill_all();
    let recovered = recover_with(one, &["--accept-data-loss", "--accept-incomplete"]).await.exits_with(0);
    assert!(recovered.text().contains(&stuck), "{recovered}");
    one.start();
    at(one, ["read", "orders"]).succeeds().await.prints("a\nb\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_without_the_chunks_of_a_checkpoint_is_incomplete() {
    let cluster = Cluster::start(1).await;
    let node = cluster.node(1);
    create_orders(&cluster).await;
    cluster.quipu(["checkpoint", "put", "orders", "--offset", "1"]).input("state").succeeds().await;
    node.terminates().await;
    let listed = recover_with(node, &["--dry-run"]).await.exits_with(0);
    assert!(listed.text().contains("1 complete log;"), "{listed}");
    fs::remove_dir_all(node.data_directory().join("chunks")).expect("they can be removed");
    recover_with(node, &["--accept-data-loss"]).await.exits_with(1).mentions("checkpoint or archive incomplete");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn trim_past_a_lost_archive_lets_new_nodes_copy_the_log() {
    let cluster = Cluster::start(3).await;
    let node = cluster.node(1);
    let create = ["log", "create", "users", "--cleanup-policy=compact", "--max-compaction-lag-ms=1000"];
    cluster.quipu(create).succeeds().await;
    cluster.quipu(["append", "users", "--key-separator", "="]).input("a=1\nb=2\n").succeeds().await;
    eventually("the log has an archive", async || match cluster.describe("users").await.archive {
        Some(archive) if archive.end.get() == 2 => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    // Every replica has the archive's entry once it has a later one.
    cluster.quipu(["append", "users", "--key-separator", "="]).input("c=3\n").succeeds().await;
    cluster.each_replica_reads("users").await;
    cluster.kill_all();
    fs::remove_dir_all(node.data_directory().join("chunks")).expect("they can be removed");
    let recovered = recover_with(node, &["--accept-data-loss", "--accept-incomplete"]).await;
    recovered.exits_with(0).shows("checkpoint or archive incomplete");

    node.start().serves().await;
    at(node, ["log", "trim", "users", "--to", "3"]).succeeds().await;
    at(node, ["append", "users", "--key-separator", "="]).input("d=4\n").succeeds().await;
    for other in [2, 3] {
        cluster.node(other).erase_data().start();
    }
    eventually("every node is up", async || {
        let status = status(node).await;
        let nodes = status["nodes"].as_array().expect("a list");
        let up = nodes.iter().filter(|node| node["state"] == "up").count();
        (up == 3).then_some(()).ok_or_else(|| status.to_string())
    })
    .await;
    at(node, ["read", "users", "--replica", "3"]).succeeds().await.prints("4\n");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn backup_with_a_damaged_record_is_incomplete_and_keeps_no_node_out() {
    let cluster =
        Cluster::of(3).setting("journal.segment_bytes", 2 << 20).setting("log.max_batch_bytes", 1 << 20).start().await;
    let node = cluster.node(1);
    create_orders(&cluster).await;
    append(&cluster, "a record that rots\n").await;
    append(&cluster, "b\n").await;
    cluster.create("filler").await;
    cluster.quipu(["append", "filler"]).input(format!("{}\n", "x".repeat(999)).repeat(7_000)).succeeds().await;
    cluster.each_replica_reads("filler").await;
    node.terminates().await;
    cluster.kill_all();
    let flip = |entry: fs::DirEntry| {
        let mut content = fs::read(entry.path()).ok()?;
        let at = content.windows(9).position(|bytes| bytes == b"that rots")?;
        content[at] ^= 1;
        fs::write(entry.path(), content).ok()
    };
    assert!(
        fs::read_dir(node.data_directory().join("journal")).expect("it exists").flatten().filter_map(flip).count() > 0
    );

    let identity = || fs::read(node.data_directory().join("IDENTITY")).expect("it exists");
    let before = identity();
    recover_with(node, &["--dry-run"]).await.exits_with(0).shows("damaged");
    assert!(identity() == before, "the dry run counts as a start");
    recover_with(node, &["--accept-data-loss"]).await.exits_with(1).mentions("damaged");
    let _ = recover_with(node, &["--accept-data-loss", "--accept-incomplete"]).await.exits_with(0);
    for other in [2, 3] {
        cluster.node(other).erase_data();
    }
    cluster.start_all().await;
    // The cluster's own client is bound to the former id.
    eventually("every node has the intact log", async || {
        for node in cluster.nodes() {
            let read = at(node, ["read", "filler", "--replica", &node.id().to_string(), "--timeout", "2"]).run().await;
            let lines = read.text().lines().count();
            if lines != 7_000 {
                return Err(format!("node {} has {lines} records", node.id()));
            }
        }
        Ok(())
    })
    .await;
}
