//! Secrets and private keys appear in no output, log, metric, audit record or data directory.

use std::fs;

use quipu_protocol::access::basic_header;
use quipu_sdk::Quotas;
use quipu_tests::{Cluster, Command, Secured, eventually, metric, not_tested};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

const CHOSEN: &str = "marked-chosen-5f0c1d7e9a3b";
const WRONG: &str = "marked-wrong-8e2b6a4c0d1f";
const WRONG_SECRET: &str = "wrong user name or secret";

#[tokio::test(flavor = "multi_thread")]
async fn no_secret_or_key_leaks_in_successes_or_failures_at_level_trace() {
    let cluster = Secured::of(Cluster::of(3).prepare()).await;
    cluster.issue_node(cluster.node(1), &["--with-ca-key"]).await;
    for node in cluster.nodes() {
        node.add_flags(&["--log", "trace"]);
    }
    cluster.start_all().await;
    cluster.create("orders").await;

    let secret = use_secrets(&cluster).await;
    misuse_secrets(&cluster, &secret).await;
    misuse_files(&cluster, &secret).await;
    use_a_token(&cluster).await;

    cluster
        .audit_shows("a failed login", |record| record["result"] == "login_failed" && record["user"] == "billing")
        .await;
    cluster
        .audit_shows("one without a name", |record| record["message"] == WRONG_SECRET && record["user"].is_null())
        .await;
    cluster.audit_shows("a denial", |record| record["result"] == "denied").await;
    cluster
        .audit_shows("a used token", |record| {
            record["message"].as_str().is_some_and(|message| message.contains("join token"))
        })
        .await;
    let log = fs::read_to_string(cluster.directory().join("node-1.log")).expect("the node's log");
    assert!(log.contains("\"DEBUG\"") || log.contains("\"TRACE\""), "the node logs more than by default");
    cluster.has_leaked_nothing().await;
}

/// Creates, rotates and presents secrets in every way. Returns the valid secret of `billing`.
async fn use_secrets(cluster: &Secured) -> String {
    let first = cluster.user_with_secret("billing", "append,read", "orders").await;
    cluster.login("billing", &first).is_accepted(cluster).await;
    cluster.succeeds(cluster.quipu_as("billing", &first, ["append", "orders"]).input("one\n")).await;
    // Help may show the values of variables.
    cluster.succeeds(cluster.quipu_as("billing", &first, ["--help"])).await;

    let file = cluster.path("billing.secret");
    cluster.succeeds(cluster.quipu(["user", "rotate", "billing", "--secret-out", &file])).await;
    let second = fs::read_to_string(&file).expect("the secret's file").trim_end().to_owned();
    cluster.login("billing", &second).is_accepted(cluster).await;
    let read = cluster.quipu(["read", "orders", "--user", "billing", "--secret-file", &file]);
    cluster.succeeds(read).await.prints("one\n");
    let save = cluster.quipu_as("billing", &second, ["profile", "save", "work", "--secret-file", &file]);
    cluster.succeeds(save.variable("XDG_CONFIG_HOME", &cluster.path("config"))).await;

    let (user, chosen) = ("shop".parse().expect("a name"), CHOSEN.parse().expect("a secret"));
    cluster.client().access().create_user(&user, Some(&chosen), Quotas::default()).await.expect("a new user");
    cluster.login("shop", CHOSEN).is_accepted(cluster).await;
    cluster.succeeds(cluster.quipu(["user", "list", "--json"])).await;
    cluster.succeeds(cluster.quipu(["status", "--json"])).await;
    second
}

async fn misuse_secrets(cluster: &Secured, secret: &str) {
    cluster.fails(cluster.quipu_as("shop", CHOSEN, ["read", "orders"])).await.mentions("lacks the permission");
    // A wrong secret, the secret of another user, and a secret in the place of the name.
    for (user, secret) in [("billing", WRONG), ("nobody", secret), (secret, WRONG)] {
        cluster.login(user, secret).is_refused(cluster, WRONG_SECRET).await;
        cluster.fails(cluster.quipu_as(user, secret, ["status"])).await.mentions(WRONG_SECRET);
    }
    cluster.fails(cluster.quipu_as("billing", &format!("{secret} and more"), ["status"])).await;
    let without_tls = Cluster::quipu(cluster, ["status", "--user", "billing"]).variable("QUIPU_SECRET", secret);
    cluster.fails(without_tls).await;
}

/// Passes keys and secrets where other files are expected, and damages the files of a running node.
async fn misuse_files(cluster: &Secured, secret: &str) {
    let (key_file, bad) = (cluster.path("admin/tls.key"), cluster.path("bad"));
    let key = fs::read_to_string(&key_file).expect("the key");
    cluster.fails(cluster.quipu(["status", "--user", "billing", "--secret-file", &key_file])).await;
    cluster.fails(Command::new(["certs", "show", &key_file])).await;
    cluster.fails(cluster.quipu(["certs", "revoke", &key_file])).await;
    cluster.succeeds(Command::new(["certs", "show", &cluster.path("admin"), "--json"])).await;

    let unterminated: String = key.lines().take(3).map(|line| format!("{line}\n")).collect();
    for (file, content) in [("ca.crt", secret), ("tls.crt", key.as_str()), ("tls.key", unterminated.as_str())] {
        cluster.issue_user("admin", "bad").await;
        fs::write(format!("{bad}/{file}"), content).expect("the file can be written");
        cluster.fails(cluster.quipu(["status", "--certs", &bad])).await.mentions(file);
        fs::remove_dir_all(&bad).expect("the directory can be removed");
    }

    let (node, failing) = (cluster.node(2), "quipu_certificate_reload_failing");
    fs::write(format!("{}/tls.key", cluster.path_of(node)), unterminated).expect("the file can be written");
    eventually("node 2 has read its damaged key", async || match metric(&cluster.metrics_of(node), failing).await {
        0 => Err(format!("{failing} is 0")),
        _ => Ok(()),
    })
    .await;
    cluster.admin().logs_in_at(node).await.expect("the node keeps its former key");
}

async fn use_a_token(cluster: &Secured) {
    let token = cluster.prints_secret(cluster.quipu(["certs", "token", "--node", "4"])).await;
    let join =
        |out: &str| Command::new(["certs", "join", "--out", &cluster.path(out), "--bootstrap", &cluster.bootstrap()]);
    cluster.fails(join("node-4").input(&token[..token.len() - 40])).await;
    cluster.succeeds(join("node-4").input(&token)).await;
    cluster.fails(join("again").variable("QUIPU_JOIN_TOKEN", &token)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn search_finds_planted_secrets_in_every_place() {
    let cluster = Secured::start(1).await;
    cluster.secrets().mark_login("the secret", "shop", CHOSEN);
    cluster.secrets().mark("a name", "quipu_certificate_reload_failing");
    // The name of a log reaches all other places.
    cluster.create(CHOSEN).await;
    cluster.succeeds(cluster.quipu(["log", "list"])).await;
    cluster.fails(cluster.quipu(["read", &format!("{CHOSEN}-unknown")])).await;
    cluster
        .audit_shows("the log", |record| record["target"].as_str().is_some_and(|target| target.contains(CHOSEN)))
        .await;
    let header = basic_header(&"shop".parse().expect("a name"), &CHOSEN.parse().expect("a secret"));
    fs::write(cluster.directory().join("header"), format!("\0{header}\0")).expect("the file can be written");
    fs::copy(cluster.path("ca/ca.key"), cluster.directory().join("copy")).expect("a copy");

    let leaks = cluster.leaks().await;
    for expected in [
        "the secret is in standard output of",
        "the secret is in standard error of",
        "the secret is in the audit log",
        "the secret is in node-1.log",
        "the secret is in node-1/",
        "the secret in a header is in header",
        "the key in ca/ca.key is in copy",
        "a name is in the metrics of node 1",
    ] {
        assert!(leaks.iter().any(|leak| leak.starts_with(expected)), "{expected:?} is missing: {leaks:#?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_disables_core_dumps() {
    let inherited = getrlimit(Resource::Core);
    if inherited.maximum == Some(0) {
        return not_tested("no process of this user may dump core");
    }
    let cluster = Secured::of(Cluster::of(1).prepare()).await;
    // Most shells start with a soft limit of 0, which the node must not merely inherit.
    let raised = Rlimit { current: inherited.maximum, maximum: inherited.maximum };
    setrlimit(Resource::Core, raised).expect("the soft limit can be raised");
    let node = cluster.node(1).start();
    setrlimit(Resource::Core, inherited).expect("the soft limit can be lowered");

    let pid = node.serves().await.pid().expect("it runs");
    let limits = fs::read_to_string(format!("/proc/{pid}/limits")).expect("the limits of a child");
    let core = limits.lines().find_map(|line| line.strip_prefix("Max core file size"));
    assert_eq!(core.and_then(|values| values.split_whitespace().next()), Some("0"), "{limits}");
}
