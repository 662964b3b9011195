//! `quipu apply` and `quipu export`.

use quipu_kafka::alter_partition_reassignments::{Request, RequestPartition, RequestTopic};
use quipu_tests::{Cluster, Secured};

use crate::kafka;

/// Exit code of a dry run that has found a difference.
const DIFFERS: i32 = 5;

#[tokio::test(flavor = "multi_thread")]
async fn apply_of_an_export_changes_nothing_and_losses_need_a_flag() {
    let cluster = Secured::start(3).await;
    cluster.quipu(["log", "create", "wal", "--writers", "exclusive", "--retention-ms", "7777777"]).succeeds().await;
    cluster.quipu(["topic", "create", "a.b", "--partitions", "2", "--cleanup-policy", "compact"]).succeeds().await;
    cluster.user_with_secret("ann", "read,append", "a.b/*").await;
    let export = async || cluster.quipu(["export"]).succeeds().await.text().to_owned();
    let exported = export().await;
    let all = file(&cluster, "all.toml", &exported);
    cluster.quipu(["apply", &all]).succeeds().await.prints("made 0 changes\n");

    let shorter = file(&cluster, "shorter.toml", &exported.replace("7777777", "5555555"));
    cluster.quipu(["apply", &shorter]).is_refused().await.mentions("--shorten");
    cluster.quipu(["apply", &shorter, "--dry-run"]).run().await.exits_with(DIFFERS).shows("5555555");
    assert_eq!(export().await, exported);

    let other = file(&cluster, "other.toml", "[logs.other]\n[topics]\n[users]");
    cluster.quipu(["apply", &other, "--delete", "--scope", "*", "--yes"]).succeeds().await.shows("made 4 changes");
    cluster.quipu(["apply", &all, "--delete", "--scope", "*", "--yes"]).succeeds().await;
    assert_eq!(export().await, exported);
}

#[tokio::test(flavor = "multi_thread")]
async fn file_of_users_deletes_no_log_and_no_topic() {
    let cluster = Secured::start(1).await;
    cluster.create("wal").await;
    cluster.quipu(["topic", "create", "orders"]).succeeds().await;
    let users = file(&cluster, "users.toml", "[users.ann]\npermissions = []");
    cluster.quipu(["apply", &users, "--delete"]).succeeds().await.prints("+ user ann\nmade 1 change\n");
    cluster.quipu(["topic", "list"]).succeeds().await.shows("orders\nwal\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn deletions_show_their_sizes_and_need_a_confirmation() {
    let cluster = Cluster::start(1).await;
    cluster.create("wal").await;
    cluster.quipu(["topic", "create", "orders", "--partitions", "2"]).succeeds().await;
    for (log, records) in [("wal", "a\n"), ("orders/0", "a\nb\n"), ("orders/1", "c\n")] {
        cluster.quipu(["append", log]).input(records).succeeds().await;
    }
    let bytes = cluster.describe("wal").await.bytes;
    let path = file(&cluster, "new.toml", "[logs.new]\n[topics]");
    let apply = || cluster.quipu(["apply", &path, "--delete"]);

    let unconfirmed = apply().input("delete 2\n").run().await.exits_with(2).complains_of("--yes");
    unconfirmed.mentions(&format!("- log wal: 1 record, {bytes} ")).mentions("- topic orders: 2 partitions, 3 records");
    cluster.quipu(["apply", &path, "--delete", "--yes"]).run().await.exits_with(2).complains_of("needs --scope");
    apply().typing("yes\n").is_refused().await.complains_of("Type \"delete 2\"");
    cluster.quipu(["topic", "list"]).succeeds().await.prints("orders\nwal\n");

    apply().typing("delete 2\n").succeeds().await.shows("made 3 changes");
    cluster.quipu(["topic", "list"]).succeeds().await.prints("new\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn several_files_count_as_one_and_delete_only_within_their_scope() {
    let cluster = Cluster::start(1).await;
    for topic in ["_connect-offsets", "shop.carts", "shop.old", "shop.orders"] {
        cluster.quipu(["topic", "create", topic]).succeeds().await;
    }
    let orders = file(&cluster, "orders.toml", "[topics.'shop.orders']\npartitions = 1");
    let apply = || cluster.quipu(["apply", &orders, "-", "--delete", "--scope", "shop.*", "--yes"]);

    apply().is_refused().await.complains_of("standard input: it has no section");
    let twice = apply().input("[topics.'shop.orders']\npartitions = 2");
    twice.is_refused().await.complains_of("an earlier file defines the topic shop.orders too");
    apply().input("[topics.'shop.carts']\npartitions = 1").succeeds().await.shows("- topic shop.old");
    cluster.quipu(["topic", "list"]).succeeds().await.prints("_connect-offsets\nshop.carts\nshop.orders\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn export_that_was_cut_off_deletes_nothing() {
    let cluster = Cluster::start(1).await;
    cluster.create("first").await;
    cluster.create("second").await;
    let export = cluster.quipu(["export"]).succeeds().await;
    let (beginning, _) = export.text().split_once("[logs.second]").expect("it has both logs");
    let apply = cluster.quipu(["apply", "-", "--delete", "--scope", "*", "--yes"]).input(beginning);
    apply.is_refused().await.complains_of("is cut off");
    cluster.quipu(["log", "describe", "second"]).succeeds().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dry_run_tells_by_its_exit_code_if_anything_differs() {
    let cluster = Cluster::start(1).await;
    let path = file(&cluster, "wal.toml", "[logs.wal]");
    let dry_run = || cluster.quipu(["apply", &path, "--dry-run"]);
    dry_run().run().await.exits_with(DIFFERS).prints("+ log wal\nwould make 1 change\n");
    let mut unread = dry_run().spawn();
    drop(unread.stdout.take());
    assert_eq!(unread.wait().await.expect("it ends").code(), Some(DIFFERS), "a closed output hides no difference");

    cluster.quipu(["apply", &path]).succeeds().await;
    cluster.create("other").await;
    dry_run().succeeds().await.prints("would make 0 changes\n");
    cluster.quipu(["apply", &path, "--dry-run", "--delete"]).run().await.exits_with(DIFFERS).shows("- log other");
}

#[tokio::test(flavor = "multi_thread")]
async fn export_makes_an_equal_cluster() {
    let (source, target) = tokio::join!(Secured::start(1), Secured::start(1));
    let fresh = source.quipu(["export"]).succeeds().await.text().to_owned();
    source.quipu(["node", "policy", "--restore-after", "2h", "--balance-after", "off"]).succeeds().await;
    source.quipu(["log", "alter", "_audit", "--retention-ms", "365d"]).succeeds().await;
    source.quipu(["topic", "defaults", "--set", "num.partitions=12"]).succeeds().await;
    source.quipu(["topic", "create", "counts", "--property", "segment.ms=600000"]).succeeds().await;
    source.user_with_secret("ann", "read", "counts/*").await;
    let export = source.quipu(["export"]).succeeds().await;

    target.quipu(["apply", &file(&target, "all.toml", export.text())]).succeeds().await;
    let policy = target.quipu(["node", "policy", "--json"]).succeeds().await.json();
    assert_eq!((&policy["restore_after_ms"], &policy["balance_after_ms"]), (&7_200_000.into(), &0.into()));
    assert_eq!(target.describe("_audit").await.log.config.retention_ms, Some(365 * 24 * 3_600_000));
    target.quipu(["topic", "describe", "counts"]).succeeds().await.shows("segment.ms=600000");
    target.quipu(["export"]).succeeds().await.prints(export.text());

    // An export also says which settings have their defaults.
    let reset = target.quipu(["apply", "-", "--shorten", "--delete", "--scope", "*", "--yes"]);
    reset.input(&fresh).succeeds().await;
    target.quipu(["export"]).succeeds().await.prints(&fresh);
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_of_the_audit_log_is_set_as_the_first_change_of_a_cluster() {
    let cluster = Secured::start(1).await;
    cluster.quipu(["apply", &file(&cluster, "audit.toml", "[audit]\nretention_ms = 'none'")]).succeeds().await;
    assert_eq!(cluster.describe("_audit").await.log.config.retention_ms, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn mistake_late_in_a_file_changes_nothing() {
    let cluster = Secured::start(1).await;
    for (mistake, reason) in [
        ("[users.admin]\npermissions = []", "is built in"),
        ("[topics._audit]\npartitions = 1", "[audit]"),
        ("[users.ann]\npermissions = ['administer *', 'deny read a']", "no denial"),
    ] {
        let path = file(&cluster, "mistake.toml", &format!("[logs.Early]\n{mistake}"));
        cluster.quipu(["apply", &path]).is_refused().await.complains_of(reason);
    }
    cluster.quipu(["log", "describe", "Early"]).is_refused().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn export_of_a_part_does_not_pass_as_complete() {
    let cluster = Secured::start(1).await;
    cluster.create("team.log").await;
    cluster.create("wal").await;
    let secret = cluster.user_with_secret("team", "administer", "team*").await;
    cluster.quipu_as("team", &secret, ["export"]).is_refused().await.complains_of("--partial");

    let part = cluster.quipu_as("team", &secret, ["export", "--partial"]).succeeds().await.shows("team.log");
    let path = file(&cluster, "team.toml", part.text());
    cluster.quipu_as("team", &secret, ["apply", &path, "--dry-run"]).succeeds().await;
    let deletion = cluster.quipu(["apply", &path, "--delete", "--scope", "*", "--yes"]);
    deletion.is_refused().await.complains_of("partial = true");
    cluster.quipu(["log", "describe", "wal"]).succeeds().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lower_default_shortens_no_hidden_topic_without_the_flag() {
    let cluster = Secured::start(1).await;
    cluster.quipu(["topic", "create", "hidden", "--property", "retention.ms=default"]).succeeds().await;
    let secret = cluster.user_with_secret("team", "administer", "team*").await;
    cluster.quipu(["access", "grant", "team", "alter-configs", "cluster:*"]).succeeds().await;
    let path = file(&cluster, "defaults.toml", "[topic_defaults]\n'log.retention.ms' = '1h'");
    cluster.quipu_as("team", &secret, ["apply", &path]).is_refused().await.mentions("shorten");
    cluster.quipu(["topic", "describe", "hidden"]).succeeds().await.shows("retention_ms 604800000");
    cluster.quipu_as("team", &secret, ["apply", &path, "--shorten"]).succeeds().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pipeline_revokes_its_own_rights_last() {
    let cluster = Secured::start(3).await;
    let secret = cluster.user_with_secret("ci", "administer", "*").await;
    cluster.user_with_secret("team", "read,append,create,delete", "team*").await;
    let users = file(&cluster, "users.toml", "[users.ci]\npermissions = ['monitor *']\n[users.team]\npermissions = []");
    let applied = cluster.quipu_as("ci", &secret, ["apply", &users]).succeeds().await;
    applied.shows("- permission of ci: administer *\nmade 6 changes\n");
    cluster.quipu(["apply", &users, "--dry-run"]).succeeds().await;

    cluster.quipu(["access", "grant", "ci", "administer", "*"]).succeeds().await;
    let nobody = cluster.quipu_as("ci", &secret, ["apply", "-", "--delete", "--scope", "*", "--yes"]).input("[users]");
    nobody.is_refused().await.complains_of("user ci runs this command");
}

#[tokio::test(flavor = "multi_thread")]
async fn partition_with_fewer_replicas_counts_as_a_difference() {
    let cluster = Cluster::of(3).prepare();
    cluster.node(1).add_flags(&["--kafka", &kafka::address(&cluster)]);
    cluster.start_all().await;
    let chosen = file(&cluster, "chosen.toml", "[topics.orders]\npartitions = 3\nreplicas = 3");
    let omitted = file(&cluster, "omitted.toml", "[topics.orders]\npartitions = 3");
    cluster.quipu(["apply", &chosen]).succeeds().await;
    reassign_to_node_1(&cluster, "orders", 1).await;
    assert_eq!(cluster.describe("orders/1").await.log.config.replicas, Some(1));

    for path in [&chosen, &omitted] {
        let compared = cluster.quipu(["apply", path, "--dry-run"]).run().await;
        compared.exits_with(DIFFERS).shows("~ topic orders: replicas -> 3 in partition 1\n");
    }
    cluster.quipu(["export"]).succeeds().await.mentions("fewer replicas in partition 1");
    cluster.quipu(["apply", &chosen]).succeeds().await;
    cluster.quipu(["apply", &chosen, "--dry-run"]).succeeds().await;
    assert_eq!(cluster.describe("orders/1").await.log.config.replicas, Some(3));
}

/// Writes a file into the cluster's directory, and returns its path.
fn file(cluster: &Cluster, name: &str, text: &str) -> String {
    let path = cluster.directory().join(name);
    std::fs::write(&path, text).expect("the scratch directory can be written");
    path.display().to_string()
}

/// Sends Kafka's AlterPartitionReassignments, which is the only way to change a single partition.
async fn reassign_to_node_1(cluster: &Cluster, topic: &str, partition_index: i32) {
    let partitions = vec![RequestPartition { partition_index, replicas: Some(vec![1]) }];
    let topics = vec![RequestTopic { name: topic.into(), partitions }];
    kafka::call(cluster, &Request { topics, ..Default::default() }).await;
}
