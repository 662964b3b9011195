//! A running cluster without TLS is secured by two rolling restarts.

use quipu_tests::{Cluster, Identity, Load, Node, Secured, metric};

const ALLOW_PLAINTEXT: &str = "--set=security.allow_plaintext=true";

#[tokio::test(flavor = "multi_thread")]
async fn plaintext_cluster_is_secured_under_load() {
    let cluster = Cluster::start(3).await;
    let (orders, payments) = (cluster.create("orders").await, cluster.create("payments").await);
    let plain_client = Identity::plaintext().client(&cluster);
    let before = Load::start(&orders, &plain_client, &plain_client);
    before.continues().await;

    let cluster = Secured::of(cluster).await;
    for node in cluster.nodes() {
        restart(node.add_flags(&[ALLOW_PLAINTEXT]), &before).await;
    }
    cluster.status_shows("all nodes have TLS and allow plaintext", |_, shown| shown.allows_plaintext).await;
    let nodes = cluster.client().status().await.expect("a status").nodes;
    let plaintext: u64 =
        nodes.iter().filter_map(|node| node.security).map(|security| security.plaintext_connections).sum();
    assert!(plaintext > 0, "the connections of the load are counted: {nodes:?}");

    // The clients move over.
    let shop = cluster.user_with_certificate("shop", "append", "*").await;
    let secret = cluster.user_with_secret("billing", "read", "*").await;
    let after = Load::start(&payments, &shop.client(&cluster), &cluster.login("billing", &secret).client(&cluster));
    after.continues().await;
    before.continues().await;
    let ledger_before = before.stop().await;
    drop(plain_client);
    cluster.status_shows("no connection is plaintext", |_, shown| shown.plaintext_connections == 0).await;

    for node in cluster.nodes() {
        assert_eq!(metric(&cluster.metrics_of(node), "quipu_tls_required").await, 0);
        restart(node.remove_flag(ALLOW_PLAINTEXT), &after).await;
        assert_eq!(metric(&cluster.metrics_of(node), "quipu_tls_required").await, 1);
    }
    cluster.status_shows("all nodes require TLS", |_, shown| !shown.allows_plaintext).await;
    Identity::plaintext().is_refused(&cluster, "requires TLS").await;
    cluster.fails(Cluster::quipu(&cluster, ["read", "orders"])).await.complains_of("requires TLS");

    after.continues().await;
    let ledger_after = after.stop().await;
    cluster.each_replica_reads("orders").await.holds(&ledger_before);
    cluster.each_replica_reads("payments").await.holds(&ledger_after);
    cluster.has_leaked_nothing().await;
}

async fn restart(node: &Node, load: &Load) {
    assert_eq!(node.terminates().await.code(), Some(0), "exit code of node {}", node.id());
    node.start().serves().await;
    load.continues().await;
}
