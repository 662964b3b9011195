//! A new node gets its certificate for a token, and a node without one stays on loopback.

use std::path::Path;

use quipu_sdk::{NodeId, NodeState, Subject};
use quipu_tests::{Cluster, Command, Secured, certificate_in, eventually, within};

#[tokio::test(flavor = "multi_thread")]
async fn fourth_node_joins_with_a_token_that_works_once() {
    let cluster = Secured::of(Cluster::of(3).prepare()).await;
    // The nodes before it in the bootstrap list cannot issue certificates.
    cluster.issue_node(cluster.node(3), &["--with-ca-key"]).await;
    cluster.start_all().await;

    let token = cluster.prints_secret(cluster.quipu(["certs", "token", "--node", "4", "--host", "127.0.0.1"])).await;
    let (bootstrap, certs, again) = (cluster.bootstrap(), cluster.path("node-4"), cluster.path("again"));
    let join = |out: &str| Command::new(["certs", "join", "--out", out, "--bootstrap", &bootstrap]).input(&token);
    cluster.succeeds(join(&certs)).await;
    let certificate = certificate_in(&certs);
    assert_eq!(certificate.subject, Some(Subject::Node(NodeId::new(4))));
    assert!(certificate.hosts.iter().any(|host| host == "127.0.0.1"), "{:?}", certificate.hosts);
    cluster.fails(join(&again)).await.mentions("the join token is unknown, used, revoked or expired");
    assert!(!Path::new(&again).join("tls.crt").exists());

    let peers: Vec<String> = (0..4).map(|i| format!("{}=127.0.0.1:{}", i + 1, cluster.ports().get(i))).collect();
    let mut fourth = serve(&cluster, "4", &["--peers", &peers.join(","), "--certs", &certs]).spawn();
    eventually("node 4 is up, with its certificate", async || {
        assert_eq!(fourth.try_wait().expect("a child can be looked at"), None, "node 4 has ended");
        let status = cluster.client().status().await.map_err(|error| format!("{error:?}"))?;
        let shown = status.nodes.get(3).map(|node| (node.state, node.security.and_then(|security| security.key)));
        if shown == Some((NodeState::Up, Some(certificate.key))) { Ok(()) } else { Err(format!("{status:?}")) }
    })
    .await;
    cluster.succeeds(cluster.quipu(["log", "create", "orders", "--replicas", "4"])).await;
    cluster.succeeds(cluster.quipu(["append", "orders"]).input("one\n")).await;
    assert_eq!(cluster.each_replica_reads("orders").await.equals(["one"]).count(), 4);

    fourth.start_kill().expect("a child can be killed");
    let output = within(fourth.wait_with_output()).await.expect("a child can be awaited");
    cluster.secrets().keep("the log of node 4", output.stderr);
    cluster.has_leaked_nothing().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn exposed_node_without_tls_starts_only_with_insecure() {
    let scratch = Cluster::of(1).prepare();
    let (listen, peers) = (format!("0.0.0.0:{}", scratch.ports().first()), format!("1={}", scratch.bootstrap()));
    let refused = serve(&scratch, "1", &["--listen", &listen, "--peers", &peers]).is_refused().await;
    refused.complains_of(&listen).mentions("quipu certs init").mentions("--certs").mentions("--insecure");
    assert!(!scratch.node(1).data_directory().exists(), "nothing was made");

    let _node = serve(&scratch, "1", &["--listen", &listen, "--peers", &peers, "--insecure"]).spawn();
    scratch.node(1).serves().await;
    scratch.quipu(["log", "create", "orders"]).succeeds().await;
}

/// `quipu serve` with its data in the directory of `cluster`.
fn serve(cluster: &Cluster, node: &str, flags: &[&str]) -> Command {
    let (data, test) = (cluster.directory().join(format!("node-{node}")), std::process::id().to_string());
    let mut line = vec!["serve", "--node-id", node, "--data-dir", data.to_str().expect("a path in UTF-8")];
    line.extend(["--set", "journal.segment_bytes=4194304", "--ends-with", test.as_str()]);
    line.extend(flags);
    Command::new(line)
}
