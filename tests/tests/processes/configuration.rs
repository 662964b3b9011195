//! Sources of a node's configuration: variables and flags.

use quipu_tests::{Cluster, Command, TIMEOUT, eventually, http_get};
use tokio::io::{AsyncBufReadExt, BufReader};

#[tokio::test(flavor = "multi_thread")]
async fn node_can_be_configured_by_environment_variables_only() {
    let scratch = Cluster::of(1).prepare();
    let (address, http) = (scratch.node(1).address(), format!("127.0.0.1:{}", scratch.ports().http(0)));
    let data = scratch.directory().join("by-environment");
    let variables = [
        ("QUIPU_NODE_ID", "1"),
        ("QUIPU_PEERS", &format!("1={address}")),
        ("QUIPU_DATA_DIR", data.to_str().expect("a path in UTF-8")),
        ("QUIPU_HTTP", &http),
        ("QUIPU_JOURNAL_SEGMENT_BYTES", "4194304"),
        // Set by Kubernetes for a service of this name.
        ("QUIPU_PORT", "tcp://10.96.0.17:7001"),
        ("QUIPU_SERVICE_HOST", "10.96.0.17"),
    ];
    let serve = Command::new(["serve"]);
    let _node = variables.iter().fold(serve, |serve, (name, value)| serve.variable(name, value)).spawn();
    eventually("it is ready", async || match http_get(&http, "/readyz").await {
        Ok((200, _)) => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    scratch.node(1).health().await.expect("gRPC reports the same");
    assert!(data.is_dir(), "its data is in the configured directory");
}

#[tokio::test(flavor = "multi_thread")]
async fn command_of_the_container_image_starts_a_secured_node() {
    let scratch = Cluster::of(1).prepare();
    let (data, ports) = (scratch.directory().join("volume"), scratch.ports());
    let (listen, http) = (format!("0.0.0.0:{}", ports.first()), format!("0.0.0.0:{}", ports.http(0)));
    let probe = || Command::new(["probe"]).variable("QUIPU_HTTP", &http);
    probe().is_refused().await.complains_of("/healthz");
    // A volume exists before the node starts, and may be open to all users of the host.
    std::fs::create_dir(&data).expect("is created");
    let _node = Command::new(["serve", "--make-certs", "--set", "journal.segment_bytes=4194304"])
        .variable("QUIPU_DATA_DIR", data.to_str().expect("a path in UTF-8"))
        .variable("QUIPU_LISTEN", &listen)
        .variable("QUIPU_HTTP", &http)
        .spawn();
    eventually("its health check passes", async || {
        let probed = probe().run().await;
        if probed.code() == Some(0) { Ok(()) } else { Err(probed.to_string()) }
    })
    .await;
    let admin = format!("--certs={}", data.join("certs/admin").display());
    scratch.quipu(["log", "create", "orders", &admin]).succeeds().await;
    let anonymous = scratch.quipu(["log", "list", "--timeout=1"]).run().await;
    assert_ne!(anonymous.code(), Some(0), "{anonymous}");

    for name in ["journal", "metadata", "IDENTITY", "LOCK"] {
        let mode = std::os::unix::fs::MetadataExt::mode(&data.join(name).metadata().expect("exists"));
        assert_eq!(mode & 0o007, 0, "other users may use {name}, which has the mode {mode:o}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_with_an_unresolvable_name_is_reported_in_the_log() {
    let scratch = Cluster::of(1).prepare();
    let data = scratch.directory().join("waiting");
    // Parts of a name have at most 63 characters: this one is rejected without a name server.
    let unknown = format!("{}.example:7001", "x".repeat(64));
    let peers = format!("1=node-1.example:7001,2={unknown}");
    let serve = ["serve", "--node-id", "1", "--listen", scratch.node(1).address(), "--peers", &peers, "--data-dir"];
    let small = ["--set", "journal.segment_bytes=4194304"];
    let data = [data.to_str().expect("a path in UTF-8")];
    let mut node = Command::new([&serve[..], &data, &small].concat()).spawn();
    let mut log = BufReader::new(node.stderr.take().expect("a pipe")).lines();
    let named = async {
        while let Some(line) = log.next_line().await.expect("a pipe") {
            if line.contains(&format!("node 2 at {unknown}: cannot resolve the name in ")) {
                return;
            }
        }
        panic!("the node has ended");
    };
    tokio::time::timeout(TIMEOUT, named).await.expect("the log names it");
}

#[tokio::test(flavor = "multi_thread")]
async fn limit_on_file_sizes_below_a_segment_is_named_and_creates_nothing() {
    let scratch = Cluster::of(1).prepare();
    let data = scratch.directory().join("limited");
    let mut limited = tokio::process::Command::new("sh");
    limited.args(["-c", r#"ulimit -f 1024 && exec "$@""#, "sh"]).arg(quipu_tests::quipu());
    limited.args(["serve", "--node-id", "1", "--peers", &format!("1={}", scratch.node(1).address()), "--data-dir"]);
    let ended = tokio::time::timeout(TIMEOUT, limited.arg(&data).kill_on_drop(true).output()).await;
    let ended = ended.expect("it ends").expect("it starts");
    let complaint = String::from_utf8_lossy(&ended.stderr);
    assert!(ended.status.code() == Some(1) && complaint.contains("ulimit -f"), "{ended:?}");
    assert!(!data.exists());
}
