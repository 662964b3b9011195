//! Tests of requests and changes, other than those to records.

use std::time::Duration;

use crate::scripted::{OnAppend, ScriptedCluster, log};
use futures_util::StreamExt as _;
use quipu_protocol::v1;
use quipu_sdk::{
    AlterLogError, Client, ClientConfig, Codecs, Compression, ConfigError, Consistency, CreateLogError, DeleteLogError,
    GroupConfig, LogAlteration, LogConfig, LogError, LogName, NodeId, Offset, OffsetRange, ProducerConfig,
    RequestError, TrimError, system,
};

#[tokio::test(start_paused = true)]
async fn log_is_created_once_and_found_again() {
    let cluster = ScriptedCluster::start(3).await;
    let client = cluster.client();
    let name: LogName = "invoices".parse().expect("a name");
    let config = LogConfig::default()
        .replicas(3)
        .max_batch_bytes(4096)
        .retention_bytes(1 << 30)
        .codecs(Codecs::from_iter([Compression::None, Compression::Lz4]))
        .max_timestamp_after_ms(60_000);
    let first = client.create_log(&name, config).await.expect("created");
    assert_eq!((&first.log.name, first.log.config, first.created), (&name, config, true));
    assert!(!client.create_log(&name, config).await.expect("there").created);

    let error = client.create_log(&name, LogConfig::default()).await.expect_err("another configuration");
    assert!(matches!(&error, CreateLogError::Exists { config: found, .. } if **found == config), "{error}");
    let wide = "wide".parse().expect("a name");
    let error = client.create_log(&wide, config.replicas(4)).await.expect_err("three nodes");
    assert!(matches!(error, CreateLogError::TooFewNodes { replicas: 4, nodes: 3 }), "{error}");
    assert!(error.has_no_side_effects() && !error.is_retryable());

    for extra in ["a", "b", "c"] {
        client.create_log(&extra.parse().expect("a name"), LogConfig::default()).await.expect("created");
    }
    let listed: Vec<String> =
        client.list_logs().await.expect("listed").iter().map(|log| log.name.to_string()).collect();
    assert_eq!(listed, ["a", "b", "c", "invoices", "orders"], "through all pages, by name");
    let some = client.logs(Some("*o*s".parse().expect("a pattern"))).into_stream();
    let some: Vec<String> = some.map(|log| log.expect("listed").name.to_string()).collect().await;
    assert_eq!(some, ["invoices", "orders"]);
    assert!(client.logs(Some("*x*".parse().expect("a pattern"))).next().await.expect("listed").is_none());
}

#[tokio::test(start_paused = true)]
async fn alteration_changes_only_the_given_settings_and_reports_if_they_were_new() {
    let cluster = ScriptedCluster::start(3).await;
    let client = cluster.client();
    let name: LogName = "invoices".parse().expect("a name");
    let config = LogConfig::default().replicas(3).max_batch_bytes(4096).retention_bytes(5);
    client.create_log(&name, config).await.expect("created");
    let change = LogAlteration::default().retention_bytes(None).retention_ms(9);
    let altered = client.alter_log(&name, change).await.expect("altered");
    let expected = config.retention_bytes(None).retention_ms(9);
    assert_eq!((altered.log.config, altered.changed), (expected, true));
    assert!(!client.alter_log(&name, change).await.expect("as it is").changed);
    let error = client.alter_log(&"nobody".parse().expect("a name"), change).await.expect_err("no such log");
    assert!(matches!(error, AlterLogError::UnknownLog { .. }), "{error}");
    let too_small = change.max_batch_bytes(1);
    let error = client.alter_log(&name, too_small).await.expect_err("too small");
    assert!(matches!(&error, AlterLogError::BadConfig { field, .. } if field == "max_batch_bytes"), "{error}");
    assert!(error.has_no_side_effects() && !error.is_retryable());
}

#[tokio::test(start_paused = true)]
async fn error_about_a_missing_log_has_its_name() {
    let cluster = ScriptedCluster::start(2).await;
    let client = cluster.client();
    let name: LogName = "nothing".parse().expect("a name");
    let described = client.describe_log(&name).await.err();
    let offsets = client.offsets(&name, Consistency::Linearizable).await.err();
    for error in [described, offsets] {
        let error = error.expect("not there");
        assert!(matches!(&error, LogError::UnknownLog { log } if *log == name), "{error}");
        assert!(!error.is_retryable());
    }
}

#[tokio::test(start_paused = true)]
async fn end_of_a_log_is_requested_from_its_leader() {
    let cluster = ScriptedCluster::start(3).await;
    cluster.fill(&["a", "b"]).await;
    cluster.lead(3).await;
    let range = cluster.client().offsets(&log(), Consistency::Linearizable).await.expect("answered");
    assert_eq!(range, OffsetRange::new(Offset::ZERO, Offset::new(2)));
}

#[tokio::test(start_paused = true)]
async fn client_learns_all_nodes_from_one() {
    let cluster = ScriptedCluster::start(3).await;
    let bootstrap = ["nobody:1".to_owned(), cluster.addresses[1].clone()];
    let config = cluster.client_config().bootstrap(bootstrap.into());
    let client = Client::new(config, cluster.environment()).expect("a good configuration");
    let status = client.status().await.expect("answered");
    let nodes: Vec<_> = status.nodes.iter().map(|node| (node.id.get(), node.address.clone())).collect();
    assert_eq!(nodes, (1..).zip(cluster.addresses.clone()).collect::<Vec<_>>());
    assert_eq!(status.catalog_leader, Some(NodeId::new(1)));
}

#[tokio::test]
async fn error_without_an_answer_lists_the_addresses_and_excludes_side_effects() {
    let address = nobody().await;
    let config = ClientConfig::new([address.clone()]).retry_timeout(Duration::from_secs(1));
    let client = Client::new(config, system::environment()).expect("a good configuration");
    let error = client.create_log(&log(), LogConfig::default()).await.expect_err("nobody is there");
    assert!(error.is_retryable() && error.has_no_side_effects());
    let CreateLogError::Request(RequestError::Unavailable { attempts, last, .. }) = error else {
        panic!("{error}");
    };
    assert!(attempts >= 2, "{attempts} attempts");
    assert!(last.expect("an attempt").to_string().contains(&address));
}

#[tokio::test(start_paused = true)]
async fn silence_is_reported_from_a_request_to_the_next_answer() {
    let cluster = ScriptedCluster::start(1).await;
    let client = cluster.client();
    assert!(client.silence().is_none(), "nothing was asked");
    cluster.on_change(std::iter::repeat_n(v1::Error::unavailable("there is no leader"), 10_000));
    let name: LogName = "invoices".parse().expect("a name");
    let look = async {
        cluster.until(|cluster| cluster.changes() > 1).await;
        let silence = client.silence().expect("the first attempt has failed");
        assert_eq!(silence.addresses, cluster.addresses);
        assert!(silence.last.is_some_and(|last| last.to_string().contains("there is no leader")));
        cluster.on_change_clear();
    };
    let (created, ()) = tokio::join!(client.create_log(&name, LogConfig::default()), look);
    created.expect("created");
    assert!(client.silence().is_none(), "it was answered");

    // An open stream with an unanswered batch.
    let producer = client.producer(&log(), ProducerConfig::default()).expect("a good configuration");
    producer.append(vec![producer.record("a")]).await.expect("acknowledged");
    assert!(client.silence().is_none(), "it was answered");
    cluster.on_append(vec![OnAppend::Hold; 1_000]);
    let held = producer.enqueue(vec![producer.record("b")]).await.expect("room");
    cluster.until(|cluster| cluster.appends() > 1).await;
    assert!(client.silence().is_some(), "the batch waits");
    cluster.on_append_clear();
    held.await.expect("acknowledged");
    assert!(client.silence().is_none(), "it was answered");
}

#[tokio::test]
async fn silence_is_reported_while_a_batch_waits_for_a_cluster() {
    // Nothing listens on port 1.
    let client = Client::new(ClientConfig::new(["127.0.0.1:1"]), system::environment()).expect("a good address");
    // An idempotent producer would make another request first.
    let config = ProducerConfig::default().idempotent(false);
    let producer = client.producer(&log(), config).expect("a good configuration");
    let _waiting = producer.enqueue(vec![producer.record("a")]).await.expect("room");
    let clock = system::environment().clock;
    let silence = async {
        while client.silence().is_none_or(|silence| silence.last.is_none()) {
            clock.sleep(Duration::from_millis(1)).await;
        }
    };
    clock.timeout(Duration::from_secs(10), silence).await.expect("the batch waits for an answer");
}

#[tokio::test(start_paused = true)]
async fn lost_heartbeat_is_repeated_without_a_wait() {
    let cluster = ScriptedCluster::start(1).await;
    let client = cluster.client();
    let (group, pattern) = ("billing".parse().expect("a name"), "no-log".parse().expect("a pattern"));
    cluster.fail_heartbeat();
    let config = GroupConfig::default().wait_for_logs(true);
    let _member = client.reader_group(&group, &pattern).config(config).join().await.expect("joined");
    // The first one fails. A wait for the answer to the second one would look like an outage.
    cluster.until(|cluster| cluster.heartbeats().len() > 2).await;
    let is_answered_at_once: Vec<bool> = cluster.heartbeats()[..3].iter().map(Duration::is_zero).collect();
    assert_eq!(is_answered_at_once, [false, true, false]);
    assert!(client.silence().is_none(), "it was answered");
}

#[tokio::test(start_paused = true)]
async fn refusal_after_a_possibly_executed_attempt_is_no_definite_failure() {
    let cluster = ScriptedCluster::start(1).await;
    let client = cluster.client();
    let script = |unclear: bool, refusal: &v1::Error| {
        cluster.on_change(unclear.then(|| v1::Error::outcome_unknown("the leader was lost")));
        cluster.on_change([refusal.clone()]);
    };
    let unknown = v1::Error::unknown_log("orders");
    let config = LogConfig::default();
    for unclear in [false, true] {
        script(unclear, &v1::Error::too_few_nodes(3, 1));
        let error = client.create_log(&log(), config).await.expect_err("refused");
        assert_eq!(error.has_no_side_effects(), !unclear, "{error}");
        assert_eq!(matches!(error, CreateLogError::TooFewNodes { .. }), !unclear, "{error}");

        script(unclear, &unknown);
        let error = client.alter_log(&log(), LogAlteration::default()).await.expect_err("refused");
        assert_eq!(error.has_no_side_effects(), !unclear, "{error}");
        assert!(matches!(error, AlterLogError::UnknownLog { maybe_done, .. } if maybe_done == unclear), "{error}");

        script(unclear, &v1::Error::invalid_argument("max_batch_bytes", "too few"));
        let error = client.alter_log(&log(), LogAlteration::default()).await.expect_err("refused");
        assert_eq!(error.has_no_side_effects(), !unclear, "{error}");
        assert_eq!(matches!(error, AlterLogError::BadConfig { .. }), !unclear, "{error}");

        script(unclear, &unknown);
        let error = client.trim(&log(), Offset::new(1)).await.expect_err("refused");
        assert_eq!(error.has_no_side_effects(), !unclear, "{error}");
        assert!(matches!(error, TrimError::UnknownLog { maybe_done, .. } if maybe_done == unclear), "{error}");

        script(unclear, &v1::Error::records_held(Vec::new()));
        let error = client.trim(&log(), Offset::new(1)).await.expect_err("refused");
        assert_eq!(error.has_no_side_effects(), !unclear, "{error}");
        assert_eq!(matches!(error, TrimError::RecordsHeld { .. }), !unclear, "{error}");

        script(unclear, &unknown);
        let error = client.delete_log(&log()).await.expect_err("refused");
        assert_eq!(error.has_no_side_effects(), !unclear, "{error}");
        assert_eq!(matches!(error, DeleteLogError::UnknownLog { .. }), !unclear, "{error}");
        assert!(!error.is_retryable() && error.to_string().contains("earlier attempt") == unclear, "{error}");
    }
}

#[test]
fn client_without_a_valid_address_is_refused() {
    let client =
        |addresses: &[&str]| Client::new(ClientConfig::new(addresses.iter().copied()), system::environment()).err();
    assert_eq!(client(&[]), Some(ConfigError::NoBootstrap));
    assert!(matches!(client(&["localhost"]), Some(ConfigError::BadAddress(_))));
}

/// Returns an address without a listener.
async fn nobody() -> String {
    let listener = system::environment().network.listen("127.0.0.1:0").await.expect("a free port");
    listener.local_address().expect("an address").to_string()
}

#[tokio::test(start_paused = true)]
async fn delete_log_returns_the_log_and_fails_the_second_time() {
    let cluster = ScriptedCluster::start(3).await;
    let client = cluster.client();
    let before = client.describe_log(&log()).await.expect("there").log;
    assert_eq!(client.delete_log(&log()).await.expect("deleted"), before);
    let error = client.delete_log(&log()).await.expect_err("gone");
    assert!(matches!(&error, DeleteLogError::UnknownLog { log: gone } if *gone == log()), "{error}");
    assert!(error.has_no_side_effects() && !error.is_retryable());
    let again = client.create_log(&log(), LogConfig::default()).await.expect("the name is free");
    assert!(again.created && again.log.id > before.id, "{again:?} after {before:?}");
}
