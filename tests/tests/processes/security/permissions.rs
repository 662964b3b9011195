//! Users and permissions are durable, and their changes reach open connections.

use quipu_sdk::ReaderConfig;
use quipu_tests::{Identity, Secured, within};
use tokio::io::{AsyncBufReadExt as _, BufReader};

const LACKS_READ: &str = "user billing lacks the permission read on";

#[tokio::test(flavor = "multi_thread")]
async fn users_permissions_and_revoked_keys_survive_a_kill_of_all_nodes() {
    let cluster = Secured::start(3).await;
    cluster.create("orders").await;
    let secret = cluster.user_with_secret("billing", "append,read", "orders").await;
    cluster.succeeds(cluster.quipu(["access", "revoke", "billing", "read", "orders"])).await;
    cluster.succeeds(cluster.quipu(["user", "quota", "billing", "--logs", "7"])).await;
    cluster.user_with_certificate("shop", "read", "orders").await;
    cluster.issue_user("shop", "stolen").await;
    cluster.succeeds(cluster.quipu(["certs", "revoke", &cluster.path("stolen")])).await;
    let deleted = cluster.user_with_certificate("intern", "read", "orders").await;
    cluster.succeeds(cluster.quipu(["user", "delete", "intern"])).await;
    let users = cluster.client().access().users().await.expect("the users");
    assert_eq!(users.iter().map(|user| user.name.as_str()).collect::<Vec<_>>(), ["billing", "shop"]);
    assert_eq!(users[0].quotas.get(quipu_sdk::Quota::Logs), Some(7));

    cluster.kill_all();
    cluster.start_all().await;

    assert_eq!(cluster.client().access().users().await.expect("the users"), users);
    cluster.login("billing", &secret).is_accepted(&cluster).await;
    cluster.succeeds(cluster.quipu_as("billing", &secret, ["append", "orders"]).input("one\n")).await;
    cluster.fails(cluster.quipu_as("billing", &secret, ["read", "orders"])).await.complains_of(LACKS_READ);
    cluster.succeeds(cluster.quipu(["read", "orders", "--certs", &cluster.path("shop")])).await.prints("one\n");
    Identity::by_certificate(&cluster.path("stolen")).is_refused(&cluster, "revoked").await;
    deleted.is_refused(&cluster, "the user does not exist").await;
    cluster.has_leaked_nothing().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn revoked_permission_ends_idle_readers_on_every_node() {
    let cluster = Secured::start(3).await;
    let orders = cluster.create("orders").await;
    cluster.succeeds(cluster.quipu(["append", "orders"]).input("one\n")).await;
    let secret = cluster.user_with_secret("billing", "read", "orders").await;

    let client = cluster.login("billing", &secret).client(&cluster);
    let mut readers = Vec::new();
    for node in cluster.nodes() {
        let config = ReaderConfig::default().follow(true).node(node.id());
        let mut reader = client.reader(&orders, config).expect("a reader");
        within(reader.next()).await.expect("the user may read").expect("a record");
        readers.push((node.id(), reader));
    }
    let mut tail = cluster.quipu_as("billing", &secret, ["tail", "orders", "--from", "start"]).spawn();
    let mut printed = BufReader::new(tail.stdout.take().expect("a pipe")).lines();
    assert_eq!(within(printed.next_line()).await.expect("a pipe").as_deref(), Some("one"));

    // No record follows, so that only the revocation can wake the readers.
    cluster.succeeds(cluster.quipu(["access", "revoke", "billing", "read", "orders"])).await;
    for (node, mut reader) in readers {
        let error = within(reader.next()).await.expect_err("the permission is revoked");
        assert!(format!("{error:?}").contains(LACKS_READ), "node {node}: {error:?}");
    }
    let ended = within(tail.wait_with_output()).await.expect("a child can be awaited");
    assert!(!ended.status.success() && String::from_utf8_lossy(&ended.stderr).contains(LACKS_READ), "{ended:?}");
    cluster.secrets().keep("standard error of `quipu tail`", ended.stderr);
    cluster.has_leaked_nothing().await;
}
