//! HTTP endpoints of a node: metrics and health.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use quipu_protocol::environment::{BoxFuture, Environment};
use quipu_protocol::v1;
use quipu_protocol::v1::read_request::{From, Start};
use quipu_sdk::{Client, ClientConfig};
use quipu_server::config::Draft;
use quipu_server::{Forward, NodeEnvironment, Pages, Server, Transport};
use quipu_storage::{Kv, MemoryDisk, MemoryKv};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::batches::batch;
use crate::node::{LOG, Node, config, config_with, environment, outside, within};

/// Returns the answer to `request` at node 1's HTTP address.
async fn answer(environment: &Environment, request: &str) -> String {
    let mut connection = within(environment.network.connect("http:1")).await.expect("it is listened on");
    // A server that rejects the beginning of a request does not read the rest.
    let _ = connection.write_all(request.as_bytes()).await;
    let mut answer = Vec::new();
    let _ = within(connection.read_to_end(&mut answer)).await;
    String::from_utf8(answer).expect("text")
}

/// Returns the status and the body of the answer for `path`.
pub(crate) async fn get(environment: &Environment, path: &str) -> (u16, String) {
    let answer = answer(environment, &format!("GET {path} HTTP/1.1\r\nhost: node\r\n\r\n")).await;
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or_else(|| panic!("no answer to {path}: {answer:?}"));
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status");
    (status, body.to_owned())
}

/// Returns all samples of /metrics: name with labels, and value.
pub(crate) async fn metrics(environment: &Environment) -> BTreeMap<String, f64> {
    let (status, text) = get(environment, "/metrics").await;
    assert_eq!(status, 200, "{text}");
    assert!(text.ends_with("# EOF\n"), "the text is whole: {text}");
    let samples = text.lines().filter(|line| !line.starts_with('#'));
    let samples = samples.map(|line| line.rsplit_once(' ').unwrap_or_else(|| panic!("{line:?} is no sample")));
    samples.map(|(name, value)| (name.to_owned(), value.parse().expect("a number"))).collect()
}

#[tokio::test]
async fn metrics_count_appended_refused_and_read_records() {
    let node = Node::with_log().await;
    let before = metrics(&node.environment).await;
    assert_eq!(before["quipu_appends_total"], 0.0);

    let first = batch(&["a", "b"]);
    node.append(LOG, first.clone()).await.expect("is appended");
    node.append(LOG, batch(&["c"])).await.expect("is appended");
    node.append(LOG, Bytes::from_static(b"no batch")).await.expect_err("is refused");
    node.append("nowhere", batch(&["a"])).await.expect_err("is refused");
    let request =
        v1::ReadRequest { log: LOG.to_owned(), from: Some(From::Start(Start {})), ..v1::ReadRequest::default() };
    let mut read = within(node.records().read(request)).await.expect("is taken").into_inner();
    while within(read.message()).await.expect("no error").is_some() {}

    let after = metrics(&node.environment).await;
    let check = |name: &str, expect: f64| assert_eq!(after[name], expect, "{name}: {after:#?}");
    check("quipu_appends_total", 2.0);
    check("quipu_append_duplicates_total", 0.0);
    check("quipu_appended_records_total", 3.0);
    check("quipu_append_errors_total{reason=\"bad_batch\"}", 1.0);
    check("quipu_append_errors_total{reason=\"unknown_log\"}", 1.0);
    check("quipu_append_errors_total{reason=\"overloaded\"}", 0.0);
    check("quipu_reads_total", 1.0);
    check("quipu_read_batches_total", 2.0);
    assert!(after["quipu_appended_bytes_total"] > first.len() as f64);
    assert_eq!(after["quipu_read_bytes_total"], after["quipu_appended_bytes_total"], "what was appended was read");
    assert!(after["quipu_journal_fsyncs_total"] > before["quipu_journal_fsyncs_total"]);

    let status = within(node.cluster().status(v1::StatusRequest::default())).await.expect("the status").into_inner();
    let reported = status.nodes[0].services.expect("the node is up");
    assert_eq!(
        (reported.appends, reported.appended_records, reported.append_errors),
        (2, 3, 2),
        "the status has the same values"
    );
    assert_eq!((reported.reads, reported.read_batches), (1, 2));
    assert_eq!((reported.appended_bytes as f64, reported.read_bytes as f64), {
        (after["quipu_appended_bytes_total"], after["quipu_read_bytes_total"])
    });

    check("quipu_ready", 1.0);
    check("quipu_failed", 0.0);
    check("quipu_replicas", 1.0);
    check("quipu_replicas_led", 1.0);
    check("quipu_replicas_leaderless", 0.0);
    check("quipu_replicas_failed", 0.0);
    check("quipu_catalog_led", 1.0);
    check("quipu_logs_not_shown", 0.0);
    check("quipu_log_start_offset{log=\"orders\"}", 0.0);
    check("quipu_log_end_offset{log=\"orders\"}", 3.0);
    check("quipu_log_leader{log=\"orders\"}", 1.0);
    check("quipu_log_replication_lag_entries{log=\"orders\"}", 0.0);
    // Those of the catalog and of the log.
    assert!(after["quipu_leader_changes_total"] >= 2.0);
    check("quipu_resource_used{resource=\"http_connections\"}", 1.0);
    check("quipu_resource_limit{resource=\"http_connections\"}", 64.0);
    check("quipu_resource_limit{resource=\"connections\"}", 4096.0);
}

/// Returns the text of a file of the repository.
fn file(path: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Returns the names in the first column of a page's tables, without labels.
fn rows(page: &str) -> BTreeSet<String> {
    let name = |line: &str| Some(line.strip_prefix("| `")?.split(['`', '{']).next()?.to_owned());
    page.lines().filter_map(name).collect()
}

#[tokio::test]
async fn every_metric_is_documented_and_every_documented_one_exists() {
    let node = Node::with_log().await;
    let text = get(&node.environment, "/metrics").await.1;
    let kind = |line: &str| {
        let (name, kind) = line.strip_prefix("# TYPE ")?.split_once(' ')?;
        Some(if kind == "counter" { format!("{name}_total") } else { name.to_owned() })
    };
    let reported: BTreeSet<String> = text.lines().filter_map(kind).collect();
    let mut documented = rows(&file("docs/reference/metrics.md"));
    documented.retain(|name| name.starts_with("quipu_") || name.starts_with("process_"));
    assert_eq!(reported, documented);
}

#[test]
fn every_alert_uses_documented_metrics_and_has_a_runbook() {
    let alerts = file("packaging/helm/alerts.yml");
    let documented = rows(&file("docs/reference/metrics.md"));
    for rule in alerts.split("- alert: ").skip(1) {
        let name = rule.lines().next().expect("a name");
        let runbook = rule.lines().find_map(|line| line.trim().strip_prefix("runbook: "));
        let runbook = runbook.unwrap_or_else(|| panic!("{name} names no runbook"));
        let (page, anchor) = runbook.split_once('#').expect("a page and an anchor");
        assert_eq!(anchor, name.to_lowercase());
        assert!(file(page).contains(&format!("\n## {name}\n")), "{page} has no heading {name}");
    }
    let words = alerts.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    for metric in words.filter(|word| word.starts_with("quipu_")) {
        assert!(documented.contains(metric), "docs/reference/metrics.md has no metric {metric}");
    }
}

#[tokio::test]
async fn logs_beyond_the_limit_have_no_series_and_are_counted() {
    let node = Node::with_log_as(config_with(1, &[("server.metrics_logs", 1)])).await;
    node.create("returns", v1::LogConfig::default()).await.expect("the log is created");
    let reported = within(async {
        loop {
            let reported = metrics(&node.environment).await;
            if reported["quipu_replicas"] == 2.0 {
                break reported;
            }
            tokio::task::yield_now().await;
        }
    });
    let reported = reported.await;
    assert_eq!(reported["quipu_logs_not_shown"], 1.0);
    assert!(reported.contains_key("quipu_log_end_offset{log=\"orders\"}"), "the first one has its series");
    assert!(!reported.keys().any(|name| name.contains("returns")), "{reported:#?}");
}

#[tokio::test]
async fn node_without_a_majority_is_healthy_but_not_ready() {
    let environment = environment();
    let draft = Draft::new().node(1).peers_text("1=node:1,2=node:2,3=node:3").expect("peers").http("http:1");
    let config = draft.set("journal.segment_bytes", 4 << 20).and_then(Draft::validate).expect("is valid");
    let _server = Server::start(config, outside(&environment, Arc::new(MemoryDisk::new(1)))).await.expect("starts");
    assert_eq!(get(&environment, "/healthz").await, (200, "ok\n".to_owned()));
    let (status, why) = get(&environment, "/readyz").await;
    assert_eq!(status, 503);
    assert!(why.contains("waits for a cluster") || why.contains("does not take part"), "{why}");
    assert_eq!(metrics(&environment).await["quipu_ready"], 0.0);
}

#[tokio::test]
async fn node_is_ready_until_its_disk_fails() {
    let node = Node::with_log().await;
    assert_eq!(get(&node.environment, "/readyz").await, (200, "ok\n".to_owned()));
    assert_eq!(get(&node.environment, "/healthz").await, (200, "ok\n".to_owned()));
    node.disk.fail_next_sync();
    node.append(LOG, batch(&["b"])).await.expect_err("was not made durable");
    within(node.server.failed()).await;
    let (status, why) = get(&node.environment, "/healthz").await;
    assert_eq!(status, 503);
    assert!(why.contains("journal") || why.contains("disk"), "{why}");
    assert_eq!(metrics(&node.environment).await["quipu_failed"], 1.0);
}

#[tokio::test]
async fn healthy_node_lists_its_failed_replicas() {
    let (environment, disk, kv) = (environment(), Arc::new(MemoryDisk::new(1)), Arc::new(MemoryKv::new()));
    let store: Arc<dyn Kv> = kv.clone();
    let outside =
        NodeEnvironment { kv: Arc::new(move || Ok(Arc::clone(&store))), ..outside(&environment, disk.clone()) };
    let server = Arc::new(Server::start(config(1), outside).await.expect("the node starts"));
    within(server.ready()).await.expect("the node takes part");
    // No replica starts without its metadata.
    kv.close().expect("it is closed");
    let node = Node { server, disk, environment };
    node.create(LOG, v1::LogConfig::default()).await.expect("the log is created");
    let reported = within(async {
        loop {
            let (status, reported) = get(&node.environment, "/healthz").await;
            assert_eq!(status, 200, "{reported}");
            if reported != "ok\n" {
                return reported;
            }
        }
    });
    let reported = reported.await;
    assert!(
        reported.starts_with("ok\nreplica ") && reported.ends_with("the key-value store was closed\n"),
        "{reported}"
    );
}

#[tokio::test]
async fn ended_node_answers_no_requests_and_frees_its_address() {
    let node = Node::start().await;
    within(node.server.shutdown()).await;
    let listened = node.environment.network.listen("http:1").await;
    assert!(listened.is_ok(), "{:?}", listened.err());
}

#[tokio::test]
async fn requests_with_another_path_host_or_method_are_refused() {
    let node = Node::start().await;
    assert_eq!(get(&node.environment, "/").await.0, 404);
    let rebound = answer(&node.environment, "GET /metrics HTTP/1.1\r\nhost: example.com:7101\r\n\r\n").await;
    assert!(rebound.starts_with("HTTP/1.1 403 "), "{rebound}");
    let posted = answer(&node.environment, "POST /metrics HTTP/1.1\r\nhost: node\r\ncontent-length: 0\r\n\r\n").await;
    assert!(posted.starts_with("HTTP/1.1 405 ") && posted.contains("GET, HEAD"), "{posted}");
    let head = answer(&node.environment, "HEAD /metrics HTTP/1.1\r\nhost: node\r\n\r\n").await;
    assert!(head.starts_with("HTTP/1.1 200 ") && head.ends_with("\r\n\r\n"), "no body: {head}");
    assert!(head.contains("application/openmetrics-text"), "{head}");
}

#[tokio::test]
async fn requests_beyond_the_limits_are_refused_or_cut_off() {
    let node = Node::start_as(config_with(1, &[("server.http_connection_ms", 100)])).await;
    let long = answer(&node.environment, &format!("GET /{} HTTP/1.1\r\nhost: node\r\n\r\n", "x".repeat(20_000))).await;
    assert!(long.starts_with("HTTP/1.1 4"), "{long:?}");
    let many = "a: b\r\n".repeat(100);
    let many = answer(&node.environment, &format!("GET /metrics HTTP/1.1\r\nhost: node\r\n{many}\r\n")).await;
    assert!(many.starts_with("HTTP/1.1 431 "), "{many:?}");
    // Never finished: cut by the limit on time.
    assert_eq!(answer(&node.environment, "GET /metrics HTTP/1.1\r\nho").await, "");
}

#[tokio::test]
async fn idle_connections_make_room_for_a_probe() {
    let settings = [("server.http_connections", 4), ("server.http_connection_ms", 60_000)];
    let node = Node::start_as(config_with(1, &settings)).await;
    let mut idle = Vec::new();
    for _ in 0..70 {
        idle.push(within(node.environment.network.connect("http:1")).await.expect("is accepted"));
    }
    assert_eq!(get(&node.environment, "/healthz").await.0, 200);
    let unread = within(idle[0].read_to_end(&mut Vec::new())).await;
    assert_eq!(unread.expect("the oldest one is closed"), 0);
}

/// Pages that report each request, and never answer.
struct EndlessPages {
    begun: tokio::sync::mpsc::UnboundedSender<()>,
}

impl Pages for EndlessPages {
    fn answer(&self, request: Request<Bytes>, _: Transport, _: Forward) -> BoxFuture<'static, Response<Bytes>> {
        self.answer_forwarded(request)
    }

    fn answer_forwarded(&self, _: Request<Bytes>) -> BoxFuture<'static, Response<Bytes>> {
        self.begun.send(()).expect("the test listens");
        Box::pin(std::future::pending())
    }
}

#[tokio::test]
async fn slow_pages_take_all_places_and_none_from_the_probes() {
    let settings = [("server.http_connections", 2), ("server.http_connection_ms", 60_000)];
    let node = Node::start_as(config_with(1, &settings)).await;
    let (begun, mut has_begun) = tokio::sync::mpsc::unbounded_channel();
    node.server.mount(Arc::new(EndlessPages { begun }));
    let mut browsers = Vec::new();
    for _ in 0..2 {
        let mut browser = within(node.environment.network.connect("http:1")).await.expect("is accepted");
        browser.write_all(b"GET /slow HTTP/1.1\r\nhost: node\r\n\r\n").await.expect("is open");
        within(has_begun.recv()).await;
        browsers.push(browser);
    }

    let (status, text) = get(&node.environment, "/slow").await;
    assert!(status == 503 && text.contains("too many requests"), "{status}: {text}");
    assert_eq!(get(&node.environment, "/healthz").await.0, 200);
}

#[tokio::test]
async fn client_that_connects_to_the_http_port_gets_a_helpful_error() {
    let node = Node::start().await;
    let config = ClientConfig::new(["http:1"]).retry_timeout(Duration::from_millis(100));
    let client = Client::new(config, node.environment.clone()).expect("a good configuration");
    let error = within(client.status()).await.expect_err("it serves no gRPC");
    let last = error.source().expect("the last attempt");
    let cause = last.source().expect("why it failed");
    assert_eq!(last.to_string(), "http:1 could not be reached");
    assert!(cause.to_string().contains("HTTP port (metrics, health)"), "{cause}");
}
