//! Answers of a node of a later release, with kinds of errors and outcomes that this client does not know.

use std::time::Duration;

use quipu_protocol::v1;
use quipu_sdk::{LogConfig, ProducerConfig};

use crate::scripted::{OnAppend, ScriptedCluster, log};

/// Returns `error` as a client decodes it that does not know its kind.
fn of_unknown_kind(error: v1::Error) -> v1::Error {
    v1::Error { kind: None, ..error }
}

#[tokio::test(start_paused = true)]
async fn unknown_kind_of_error_is_retried_and_has_an_effect_as_the_node_states() {
    let cluster = ScriptedCluster::start(1).await;
    let client = cluster.client();
    let permanent = of_unknown_kind(v1::Error::writer_required());

    cluster.on_change([of_unknown_kind(v1::Error::overloaded("a later limit", 1))]);
    client.create_log(&log(), LogConfig::default()).await.expect("the retry succeeds");

    cluster.on_change([permanent.clone()]);
    let error = client.create_log(&log(), LogConfig::default()).await.expect_err("is not retried");
    assert!(error.has_no_side_effects(), "{error}");

    cluster.on_change([v1::Error { may_have_changed: true, ..permanent }]);
    let error = client.create_log(&log(), LogConfig::default()).await.expect_err("is not retried");
    assert!(!error.has_no_side_effects(), "{error}");
}

#[tokio::test(start_paused = true)]
async fn append_that_an_unknown_kind_of_error_refuses_for_good_has_no_side_effects() {
    let cluster = ScriptedCluster::start(1).await;
    let producer = cluster.client().producer(&log(), ProducerConfig::default()).expect("a good configuration");
    cluster.on_append([OnAppend::Refuse(of_unknown_kind(v1::Error::writer_required()))]);

    let error = producer.append(vec![producer.record("a")]).await.expect_err("is refused");

    assert!(error.has_no_side_effects(), "{error}");
}

#[tokio::test(start_paused = true)]
async fn append_with_an_unknown_outcome_is_reported_as_such_at_once() {
    let cluster = ScriptedCluster::start(1).await;
    let clock = cluster.environment().clock;
    let producer = cluster.client().producer(&log(), ProducerConfig::default()).expect("a good configuration");
    producer.append(vec![producer.record("a")]).await.expect("acknowledged");
    cluster.on_append([OnAppend::LandWithLaterOutcome]);

    let began = clock.monotonic();
    let error = producer.append(vec![producer.record("b")]).await.expect_err("has no known outcome");

    assert!(!error.has_no_side_effects(), "{error}");
    assert!(clock.monotonic() < began + Duration::from_millis(100), "it has waited, in paused time");
    assert_eq!(cluster.values().await, ["a", "b"]);
}
