//! The settings of topics and brokers.

use quipu_kafka::*;
use quipu_protocol::environment::PeerIdentity;
use quipu_protocol::v1;

use super::client::{Kafka, TOPIC};
use super::{connect, with_topic};
use crate::node::Node;

const TOPICS: i8 = 2;
const BROKERS: i8 = 4;
const WEEK_MS: u64 = 604_800_000;

/// Returns the source, the name and the value of each synonym of a topic's setting, the effective one first.
async fn synonyms(kafka: &mut Kafka, name: &str) -> Vec<String> {
    let resource = describe_configs::RequestResource {
        resource_type: TOPICS,
        resource_name: TOPIC.into(),
        configuration_keys: Some(vec![name.into()]),
    };
    let request = describe_configs::Request { resources: vec![resource], include_synonyms: true, ..Default::default() };
    let config = kafka.call(request).await.results.remove(0).configs.remove(0);
    assert_eq!((config.config_source, &config.value), (config.synonyms[0].source, &config.synonyms[0].value));
    let text = |synonym: describe_configs::Synonym| {
        format!("{} {}={}", synonym.source, synonym.name, synonym.value.unwrap_or_default())
    };
    config.synonyms.into_iter().map(text).collect()
}

/// Sets a topic's setting, or deletes it.
async fn alter(kafka: &mut Kafka, topic: &str, name: &str, value: Option<&str>) -> ErrorCode {
    alter_resource(kafka, (TOPICS, topic), name, value).await
}

/// Sets a setting of the `resource` with this kind and name, or deletes it.
async fn alter_resource(kafka: &mut Kafka, resource: (i8, &str), name: &str, value: Option<&str>) -> ErrorCode {
    let config = incremental_alter_configs::RequestConfig {
        name: name.into(),
        config_operation: i8::from(value.is_none()),
        value: value.map(String::from),
    };
    let resource = incremental_alter_configs::RequestResource {
        resource_type: resource.0,
        resource_name: resource.1.into(),
        configs: vec![config],
    };
    let request = incremental_alter_configs::Request { resources: vec![resource], validate_only: false };
    kafka.call(request).await.responses[0].error_code
}

fn config(node: &Node) -> v1::LogConfig {
    node.server.node().topic(TOPIC).expect("exists").config
}

#[tokio::test]
async fn larger_size_is_capped_and_reported_as_it_was_set() {
    let node = Node::start().await;
    let mut kafka = connect(&node).await;
    assert_eq!(kafka.create(1, &[("max.message.bytes", "104857600")]).await, ErrorCode::NONE);
    assert_eq!(config(&node).max_batch_bytes, Some(64 << 20));
    let expected = ["1 max.message.bytes=104857600", "5 message.max.bytes=1048588"];
    assert_eq!(synonyms(&mut kafka, "max.message.bytes").await, expected);
}

#[tokio::test]
async fn default_reaches_a_topic_once_its_override_is_deleted() {
    let (node, mut kafka) = with_topic(1).await;
    assert_eq!(alter(&mut kafka, TOPIC, "retention.ms", Some("604800000")).await, ErrorCode::NONE);
    assert_eq!(kafka.set_on_brokers(&[("log.retention.ms", "-1")], false).await, ErrorCode::NONE);
    let all = ["1 retention.ms=604800000", "3 log.retention.ms=-1", "5 log.retention.ms=604800000"];
    assert_eq!(synonyms(&mut kafka, "retention.ms").await, all);
    assert_eq!(config(&node).retention_ms, Some(WEEK_MS));

    assert_eq!(alter(&mut kafka, TOPIC, "retention.ms", None).await, ErrorCode::NONE);
    assert_eq!(synonyms(&mut kafka, "retention.ms").await, all[1..]);
    assert_eq!(config(&node).retention_ms, None);

    assert_eq!(kafka.set_on_brokers(&[], false).await, ErrorCode::NONE);
    assert_eq!(synonyms(&mut kafka, "retention.ms").await, all[2..]);
    assert_eq!(config(&node).retention_ms, Some(WEEK_MS));
}

#[tokio::test]
async fn refused_or_validated_change_of_brokers_changes_nothing() {
    let (node, mut kafka) = with_topic(1).await;
    let valid = ("log.retention.ms", "-1");
    for bad in [("num.partitions", "0"), ("message.max.bytes", "-1"), ("log.retention.bytes", "much"), ("node.id", "2")]
    {
        assert_eq!(kafka.set_on_brokers(&[valid, bad], false).await, ErrorCode::INVALID_CONFIG, "{bad:?}");
    }
    assert_eq!(kafka.set_on_brokers(&[valid], true).await, ErrorCode::NONE);
    assert_eq!(config(&node).retention_ms, Some(WEEK_MS));
}

#[tokio::test]
async fn replacing_the_settings_of_one_broker_keeps_the_defaults_of_the_cluster() {
    let node = Node::start().await;
    let mut kafka = connect(&node).await;
    kafka.set_on_brokers(&[("log.retention.ms", "-1"), ("num.partitions", "3")], false).await;
    let resource = alter_configs::RequestResource { resource_type: 4, resource_name: "1".into(), configs: Vec::new() };
    let answer = kafka.call(alter_configs::Request { resources: vec![resource], validate_only: false }).await;
    assert_eq!(answer.responses[0].error_code, ErrorCode::NONE);

    assert_eq!(kafka.create(-1, &[]).await, ErrorCode::NONE);
    let topic = node.server.node().topic(TOPIC).expect("exists");
    assert_eq!((topic.count(), topic.config.retention_ms), (3, None));
}

#[tokio::test]
async fn request_for_one_broker_shortens_no_retention() {
    let (node, mut kafka) = with_topic(1).await;
    assert_eq!(alter_resource(&mut kafka, (BROKERS, "1"), "log.retention.ms", Some("-1")).await, ErrorCode::NONE);
    for value in [None, Some("5")] {
        let refusal = alter_resource(&mut kafka, (BROKERS, "1"), "log.retention.ms", value).await;
        assert_eq!((refusal, config(&node).retention_ms), (ErrorCode::INVALID_CONFIG, None), "{value:?}");
    }
    assert_eq!(alter_resource(&mut kafka, (BROKERS, ""), "log.retention.ms", None).await, ErrorCode::NONE);
    assert_eq!(config(&node).retention_ms, Some(WEEK_MS));
}

#[tokio::test]
async fn refused_topic_is_reported_in_kafkas_words_until_it_is_created() {
    let node = Node::start().await;
    let mut kafka = connect(&node).await;
    let refused = async || {
        let services = node.server.services();
        let login = services.connect(([127, 0, 0, 1], 1).into(), PeerIdentity::Anonymous);
        let sender = login.sender("inspect", None).await.expect("needs no login");
        services.inspect_node(sender, v1::InspectNodeRequest {}).await.expect("is answered").refused_topics
    };
    let tiered = [("local.retention.ms", "5"), ("remote.storage.enable", "true")];
    assert_eq!(kafka.create(1, &tiered).await, ErrorCode::INVALID_CONFIG);
    let topics = refused().await;
    assert!(topics[0].topic == TOPIC && topics[0].reason.contains("local.retention.ms"), "{topics:?}");

    assert_eq!(kafka.create(1, &tiered[..1]).await, ErrorCode::NONE);
    assert_eq!(refused().await, []);
}

#[tokio::test]
async fn resources_are_listed_by_their_kinds() {
    let (_node, mut kafka) = with_topic(1).await;
    let listed = kafka.call(list_config_resources::Request { resource_types: Vec::new() }).await.config_resources;
    let listed: Vec<_> = listed.iter().map(|found| (found.resource_type, found.resource_name.as_str())).collect();
    assert_eq!(listed, [(2, TOPIC), (4, "1"), (8, "1")]);
    let unknown = kafka.call(list_config_resources::Request { resource_types: vec![3] }).await;
    assert_eq!(unknown.error_code, ErrorCode::UNSUPPORTED_VERSION);
}
