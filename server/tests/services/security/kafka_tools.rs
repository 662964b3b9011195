//! Quotas through Kafka's tools, and the permissions of these tools.

use quipu_kafka::alter_client_quotas::{Component, Operation, RequestEntry};
use quipu_kafka::*;
use quipu_protocol::access::{Action, Quota};
use quipu_sdk::Quotas;

use super::audit::record;
use super::cluster::Cluster;
use super::identity::Identity;
use super::{parsed, permission};
use crate::batches::batch;
use crate::kafka::client::{Kafka, TOPIC};
use crate::kafka::tools::marker_request;

const DENIED: ErrorCode = ErrorCode::CLUSTER_AUTHORIZATION_FAILED;

async fn connect(identity: &Identity) -> Kafka {
    Kafka(identity.connect("kafka:1").await)
}

/// Sets quotas of an entity, or removes those without a value.
async fn alter(kafka: &mut Kafka, entity: (&str, Option<&str>), values: &[(&str, Option<f64>)]) -> ErrorCode {
    let entity = vec![Component { entity_type: entity.0.into(), entity_name: entity.1.map(str::to_owned) }];
    let operation = |&(key, value): &(&str, Option<f64>)| Operation {
        key: key.into(),
        value: value.unwrap_or_default(),
        remove: value.is_none(),
    };
    let entries = vec![RequestEntry { entity, ops: values.iter().map(operation).collect() }];
    kafka.call(alter_client_quotas::Request { entries, validate_only: false }).await.entries[0].error_code
}

/// Lists all quotas as `user key=value`.
async fn listed(kafka: &mut Kafka) -> Vec<String> {
    let mut lines = Vec::new();
    for entry in kafka.call(describe_client_quotas::Request::default()).await.entries.expect("is allowed") {
        let user = entry.entity[0].entity_name.as_deref().unwrap_or("<default>");
        lines.extend(entry.values.iter().map(|value| format!("{user} {}={}", value.key, value.value)));
    }
    lines
}

#[tokio::test]
async fn quotas_of_kafka_are_the_rates_of_users_and_no_others_are_accepted() {
    let cluster = Cluster::start().await;
    cluster.user("ann", &[]).await;
    let own = Quotas::default().with(Quota::Logs, 9).with(Quota::ReadRate, 7);
    cluster.access().set_quotas(&parsed("ann"), own).await.expect("is set");
    let mut admin = connect(&cluster.admin).await;
    assert_eq!(listed(&mut admin).await, ["ann consumer_byte_rate=7"]);

    let (ann, rate) = (("user", Some("ann")), ("producer_byte_rate", Some(500.0)));
    assert_eq!(alter(&mut admin, ann, &[rate, ("request_percentage", Some(5.0))]).await, ErrorCode::INVALID_REQUEST);
    assert_eq!(alter(&mut admin, ("client-id", Some("ann")), &[rate]).await, ErrorCode::INVALID_REQUEST);
    assert_eq!(alter(&mut admin, ("user", Some("bob")), &[rate]).await, ErrorCode::RESOURCE_NOT_FOUND);
    assert_eq!(listed(&mut admin).await, ["ann consumer_byte_rate=7"]);

    assert_eq!(alter(&mut admin, ann, &[rate, ("consumer_byte_rate", None)]).await, ErrorCode::NONE);
    assert_eq!(alter(&mut admin, ("user", None), &[("consumer_byte_rate", Some(9e6))]).await, ErrorCode::NONE);
    assert_eq!(listed(&mut admin).await, ["<default> consumer_byte_rate=9000000", "ann producer_byte_rate=500"]);
    let user = cluster.access().user(&parsed("ann")).await.expect("exists");
    assert_eq!(user.quotas, Quotas::default().with(Quota::Logs, 9).with(Quota::AppendRate, 500));
    assert_eq!(user.default_quotas, Quotas::default().with(Quota::ReadRate, 9_000_000));
    record(&cluster, "kafka/AlterClientQuotas", "ok").await;
}

#[tokio::test]
async fn tools_change_the_cluster_only_for_an_administrator() {
    let cluster = Cluster::start().await;
    let mut admin = connect(&cluster.admin).await;
    let mut ann = connect(&cluster.user("ann", &[(Action::Administer, "events/*")]).await).await;
    assert_eq!(admin.create(1, &[]).await, ErrorCode::NONE);
    let partitions =
        vec![alter_partition_reassignments::RequestPartition { partition_index: 0, replicas: Some(vec![1]) }];
    let topics = vec![alter_partition_reassignments::RequestTopic { name: TOPIC.into(), partitions }];
    let reassignment = alter_partition_reassignments::Request { topics, ..Default::default() };

    for (kafka, expected) in [(&mut ann, DENIED), (&mut admin, ErrorCode::NONE)] {
        assert_eq!(kafka.call(reassignment.clone()).await.error_code, expected);
        assert_eq!(kafka.call(elect_leaders::Request::default()).await.error_code, expected);
        assert_eq!(kafka.call(update_features::Request::default()).await.error_code, expected);
        assert_eq!(kafka.call(describe_client_quotas::Request::default()).await.error_code, expected);
        assert_eq!(alter(kafka, ("user", Some("ann")), &[("producer_byte_rate", None)]).await, expected);
    }
    assert_eq!(record(&cluster, "kafka/AlterPartitionReassignments", "ok").await["target"], "events: 0 to nodes 1");
    assert_eq!(record(&cluster, "kafka/ElectLeaders", "denied").await["user"], "ann");
}

#[tokio::test]
async fn abort_by_a_marker_needs_alter_on_the_cluster() {
    let cluster = Cluster::start().await;
    let mut admin = connect(&cluster.admin).await;
    let mut ann = connect(&cluster.user("ann", &[(Action::Read, "events/*")]).await).await;
    assert_eq!([admin.create(1, &[]).await, admin.commit(0).await], [ErrorCode::NONE; 2]);
    admin.produce_in_a_transaction(batch(&["a"])).await;
    let abort = marker_request(&mut ann, false, 0).await;

    let denied = ann.call(abort.clone()).await;
    assert_eq!(denied.markers[0].topics[0].partitions[0].error_code, DENIED);
    cluster.access().grant(&parsed("ann"), &[permission(Action::Alter, "cluster:*")]).await.expect("is granted");
    assert_eq!(ann.call(abort).await.markers[0].topics[0].partitions[0].error_code, ErrorCode::NONE);
    assert_eq!(record(&cluster, "kafka/WriteTxnMarkers", "ok").await["target"], "transfers");
}

#[tokio::test]
async fn permission_on_the_cluster_shows_the_replicas_of_all_topics() {
    let cluster = Cluster::start().await;
    assert_eq!(connect(&cluster.admin).await.create(1, &[]).await, ErrorCode::NONE);
    let operator = cluster.user("operator", &[(Action::Describe, "cluster:*")]).await;
    let tenant = cluster.user("tenant", &[(Action::Read, "other*")]).await;

    for (user, expected) in [(operator, vec![TOPIC]), (tenant, Vec::new())] {
        let described = connect(&user).await.call(describe_log_dirs::Request { topics: None }).await;
        let names = described.results[0].topics.iter().map(|topic| topic.name.as_str());
        assert_eq!(Vec::from_iter(names), expected);
    }
}
