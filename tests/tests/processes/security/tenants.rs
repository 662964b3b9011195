//! Tokens and groups of deleted users, the action `checkpoint`, and an unavailable audit log.

use quipu_tests::{Cluster, Command, Secured, certificate_in, eventually};
use serde_json::Value;

#[tokio::test(flavor = "multi_thread")]
async fn join_token_ends_with_its_creator_or_by_its_id() {
    let cluster = Secured::of(Cluster::of(1).prepare()).await;
    cluster.issue_node(cluster.node(1), &["--with-ca-key"]).await;
    cluster.start_all().await;
    let secret = cluster.user_with_secret("ann", "administer", "*").await;
    let of_ann = cluster.prints_secret(cluster.quipu_as("ann", &secret, ["certs", "token", "--node", "99"])).await;
    let of_admin = cluster.prints_secret(cluster.quipu(["certs", "token", "--node", "98"])).await;
    let (bootstrap, out) = (cluster.bootstrap(), cluster.path("joined"));
    let join = |token: &str| Command::new(["certs", "join", "--out", &out, "--bootstrap", &bootstrap]).input(token);

    cluster.succeeds(cluster.quipu(["user", "delete", "ann"])).await;
    cluster.fails(join(&of_ann)).await.mentions("the join token is unknown");
    let left = cluster.succeeds(cluster.quipu(["certs", "tokens", "--json"])).await.json();
    assert_eq!((&left["node"], &left["creator"]), (&Value::from(98), &Value::from("admin")));
    cluster.succeeds(cluster.quipu(["certs", "revoke-token", left["id"].as_str().expect("an id")])).await;
    cluster.fails(join(&of_admin)).await.mentions("the join token is unknown");
    cluster.fails(cluster.quipu(["certs", "revoke-token", &of_admin])).await.mentions("quipu certs tokens");
    cluster.has_leaked_nothing().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reader_groups_end_by_a_command_and_with_their_owner() {
    let cluster = Secured::start(1).await;
    cluster.create("orders").await;
    let client = cluster.user_with_certificate("ann", "read", "orders").await.client(&cluster);
    for name in ["a", "b", "c"] {
        let group = client.reader_group(&name.parse().expect("a name"), &"orders".parse().expect("a pattern"));
        group.join().await.expect("joins").leave().await.expect("leaves");
    }
    cluster.succeeds(cluster.quipu(["group", "delete", "a"])).await.prints("deleted 1 reader group\n");
    cluster.succeeds(cluster.quipu(["group", "list"])).await.shows("ann");
    cluster.succeeds(cluster.quipu(["user", "delete", "ann"])).await;
    eventually("the groups of ann are gone", async || match cluster.client().reader_groups().await {
        Ok(groups) if groups.is_empty() => Ok(()),
        listed => Err(format!("{listed:?}")),
    })
    .await;
    let key = certificate_in(&cluster.path("ann")).key.to_string();
    cluster
        .audit_shows("ann's key", |record| {
            record["result"] == "login" && record["user"] == "ann" && record["key"] == *key
        })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn checkpoints_need_their_own_action_and_are_audited() {
    let cluster = Secured::start(1).await;
    cluster.succeeds(cluster.quipu(["log", "create", "orders", "--trim-to-checkpoint", "on"])).await;
    let secret = cluster.user_with_secret("ann", "append", "orders").await;
    cluster.succeeds(cluster.quipu_as("ann", &secret, ["append", "orders"]).input("one\n")).await;
    let put = || cluster.quipu_as("ann", &secret, ["checkpoint", "put", "orders", "--offset", "1"]).input("junk");
    cluster.fails(put()).await.mentions("quipu access grant ann checkpoint 'orders'");
    cluster.succeeds(cluster.quipu(["read", "orders"])).await.prints("one\n");

    cluster.succeeds(cluster.quipu(["access", "grant", "ann", "checkpoint", "orders"])).await;
    cluster.succeeds(put()).await;
    let is_commit =
        |record: &Value| record["call"] == "quipu.v1.Checkpoints/CommitCheckpoint" && record["user"] == "ann";
    cluster.audit_shows("the checkpoint", is_commit).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_refuses_changes_but_not_revocations_whose_records_outlast_a_restart() {
    let cluster = Secured::start(1).await;
    cluster.create("orders").await;
    cluster.user_with_secret("ann", "append", "orders").await;
    let node = cluster.node(1);
    node.terminates().await;
    node.add_flags(&["--set", "storage.low_space_bytes=1099511627776"]).start().serves().await;

    let grant = cluster.quipu(["access", "grant", "ann", "administer", "*", "--timeout", "5"]);
    cluster.fails(grant).await.mentions("cannot be audited");
    cluster.fails(cluster.quipu(["access", "check", "ann", "delete", "orders"])).await;
    cluster.succeeds(cluster.quipu(["user", "delete", "ann"])).await;
    cluster.succeeds(cluster.quipu(["log", "delete", "orders", "--yes"])).await;
    let spool = node.data_directory().join("AUDIT-WAITING");
    eventually("the records are on the disk", async || match std::fs::read_to_string(&spool) {
        Ok(records) if records.contains("DeleteLog") => Ok(()),
        read => Err(format!("{read:?}")),
    })
    .await;

    node.kill().add_flags(&["--set", "storage.low_space_bytes=0"]).start().serves().await;
    for call in ["quipu.v1.Access/DeleteUser", "quipu.v1.Cluster/DeleteLog"] {
        cluster.audit_shows(call, |record| record["call"] == call && record["result"] == "ok").await;
    }
    cluster.succeeds(cluster.quipu(["user", "create", "bob", "--certificate-only"])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_without_tls_keeps_the_name_of_the_audit_log_free() {
    let cluster = Cluster::start(1).await;
    cluster.quipu(["log", "create", "_audit"]).is_refused().await.mentions("the name of the audit log");
}

#[tokio::test(flavor = "multi_thread")]
async fn secured_directory_is_served_without_certificates_only_on_request() {
    let cluster = Secured::start(1).await;
    let node = cluster.node(1);
    node.terminates().await;
    Command::new(node.arguments()).is_refused().await.mentions("security.allow_downgrade");
    let allowed = ["--set", "security.allow_downgrade=1"].map(Into::into);
    let _node = Command::new(node.arguments().iter().chain(&allowed)).spawn();
    Command::new(["log", "create", "orders", "--bootstrap", &cluster.bootstrap()]).succeeds().await;
}
