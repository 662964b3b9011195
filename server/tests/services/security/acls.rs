//! Denials on both protocols, and Kafka's ACLs as a view of the permissions.
//!
//! `tests/kafka/acls` compares the decisions for all of Kafka's requests with those of Apache Kafka.

use quipu_kafka::create_acls::Creation;
use quipu_kafka::{ErrorCode, create_acls, delete_acls, describe_acls, fetch};
use quipu_protocol::access::{Action, Permission};
use quipu_protocol::v1::error::Kind;
use quipu_sdk::UserName;

use super::audit::record;
use super::cluster::Cluster;
use super::descriptors::{Call, Outcome, calls};
use super::kafka::{DENIED, connect};
use super::parsed;
use super::streams::{failure, following, read};
use crate::batches::batch;
use crate::kafka::client::{Kafka, fetching};
use crate::node::{kind, within};

const ANY: i8 = 1;
const TOPIC: i8 = 2;
const LITERAL: i8 = 3;
const DENY: i8 = 2;
const ALLOW: i8 = 3;
const READ: i8 = 3;
const DESCRIBE_CONFIGS: i8 = 10;

/// Returns an ACL about reading the topic `name`.
fn reading(user: &str, permission_type: i8, name: &str) -> Creation {
    Creation {
        resource_type: TOPIC,
        resource_name: name.to_owned(),
        resource_pattern_type: LITERAL,
        principal: format!("User:{user}"),
        host: "*".to_owned(),
        operation: READ,
        permission_type,
    }
}

async fn create(kafka: &mut Kafka, creations: Vec<Creation>) -> Vec<ErrorCode> {
    let answer = kafka.call(create_acls::Request { creations }).await;
    answer.results.into_iter().map(|result| result.error_code).collect()
}

/// Deletes the ACLs of `user` on topics that have `operation`, and returns the outcome of each.
async fn delete(kafka: &mut Kafka, user: &str, operation: i8) -> Vec<ErrorCode> {
    let filter = delete_acls::Filter {
        resource_type_filter: TOPIC,
        pattern_type_filter: ANY,
        principal_filter: Some(format!("User:{user}")),
        operation,
        permission_type: ANY,
        ..Default::default()
    };
    let mut answer = kafka.call(delete_acls::Request { filters: vec![filter] }).await;
    answer.filter_results.remove(0).matching_acls.into_iter().map(|acl| acl.error_code).collect()
}

async fn permissions_of(cluster: &Cluster, user: &str) -> Vec<String> {
    let user = UserName::parse_grantee(user).expect("a name");
    let described = within(cluster.access().user(&user)).await.expect("is described");
    described.permissions.iter().map(Permission::to_line).collect()
}

#[tokio::test]
async fn denial_by_an_acl_ends_running_reads_of_both_protocols() {
    let cluster = Cluster::start().await;
    let mut admin = connect(&cluster.admin).await;
    assert_eq!(admin.create(1, &[]).await, ErrorCode::NONE);
    let ann = cluster.user("ann", &[(Action::Read, "*")]).await;
    let (_, mut stream) = read(ann.link(), following("events/0")).await;
    let mut consumer = connect(&ann).await;
    consumer.send(&fetching(&[(0, 0)])).await;

    assert_eq!(create(&mut admin, vec![reading("*", DENY, "events")]).await, [ErrorCode::NONE]);
    assert_eq!(admin.produce(0, batch(&["secret"])).await, Ok(0));

    assert_eq!(consumer.receive::<fetch::Request>().await.responses[0].partitions[0].error_code, DENIED);
    let status = failure(&mut stream).await;
    assert!(matches!(kind(&status), Kind::PermissionDenied(_)) && status.message().contains("a denial"), "{status:?}");
    assert_eq!(consumer.offset_at(-1).await, Ok(1), "only reading is denied");
    assert_eq!(record(&cluster, "kafka/CreateAcls", "ok").await["target"], "*: deny read on topic:events");

    assert_eq!(delete(&mut admin, "*", READ).await, [ErrorCode::NONE]);
    assert_eq!(consumer.fetch(0).await.error_code, ErrorCode::NONE);
}

#[tokio::test]
async fn denial_of_a_topic_refuses_every_call_that_names_its_log() {
    let cluster = Cluster::start().await;
    cluster.create_log("payroll").await;
    let ann = cluster.user("ann", &Action::ON_LOGS.map(|action| (action, "pay*"))).await;
    let denials = [parsed("deny all topic:payroll"), parsed("deny all transactional-id:payroll")];
    within(cluster.access().grant(&parsed("ann"), &denials)).await.expect("is denied");

    for call in calls("quipu.v1.").into_iter().filter(Call::names_a_log) {
        // A search succeeds, and finds nothing.
        let answer = call.send(ann.link(), "payroll").await;
        if call.name.ends_with("/InspectLogs") {
            assert!(!answer.text().contains("payroll"), "{}", answer.text());
        } else {
            assert_eq!(answer.outcome(), Outcome::Denied, "{}: {}", call.name, answer.text());
        }
    }
}

#[tokio::test]
async fn grant_is_refused_with_the_denial_that_was_to_limit_it() {
    let cluster = Cluster::start().await;
    let mut admin = connect(&cluster.admin).await;
    let from_a_host = Creation { host: "10.0.0.9".to_owned(), ..reading("ann", DENY, "events") };

    let outcomes = create(&mut admin, vec![reading("ann", ALLOW, "*"), from_a_host, reading("bob", ALLOW, "*")]).await;

    assert_eq!(outcomes, [ErrorCode::INVALID_REQUEST, ErrorCode::INVALID_REQUEST, ErrorCode::NONE]);
    let users = within(cluster.access().users()).await.expect("are listed");
    assert_eq!(Vec::from_iter(users.iter().map(|user| user.name.as_str())), ["bob"]);
    assert_eq!(permissions_of(&cluster, "bob").await, ["read topic:*"]);
}

#[tokio::test]
async fn permission_for_logs_is_listed_as_acls_and_deleted_only_as_a_whole() {
    let cluster = Cluster::start().await;
    let mut admin = connect(&cluster.admin).await;
    cluster.user("ann", &[(Action::Read, "events/*")]).await;
    let all = describe_acls::Request {
        resource_type_filter: ANY,
        pattern_type_filter: ANY,
        operation: ANY,
        permission_type: ANY,
        ..Default::default()
    };

    let [topic] = &admin.call(all).await.resources[..] else { panic!("expected one resource") };
    let operations: Vec<i8> = topic.acls.iter().map(|acl| acl.operation).collect();
    assert_eq!((topic.resource_name.as_str(), operations), ("events", vec![READ, DESCRIBE_CONFIGS]));

    assert_eq!(delete(&mut admin, "ann", DESCRIBE_CONFIGS).await, [ErrorCode::INVALID_REQUEST]);
    assert_eq!(permissions_of(&cluster, "ann").await, ["read events/*"]);
    assert_eq!(delete(&mut admin, "ann", READ).await, [ErrorCode::NONE]);
    assert!(permissions_of(&cluster, "ann").await.is_empty());
}

#[tokio::test]
async fn manager_of_acls_neither_becomes_an_administrator_nor_locks_one_out() {
    let cluster = Cluster::start().await;
    let root = cluster.user("root", &[(Action::Administer, "*")]).await;
    let manager = cluster.user("manager", &[(Action::All, "cluster:*")]).await;
    let mut kafka = connect(&manager).await;
    let refused = ErrorCode::CLUSTER_AUTHORIZATION_FAILED;

    assert_eq!(create(&mut kafka, vec![reading("manager", ALLOW, "_audit")]).await, [refused]);
    assert_eq!(create(&mut kafka, vec![reading("root", DENY, "events")]).await, [ErrorCode::INVALID_REQUEST]);
    assert_eq!(delete(&mut kafka, "root", ANY).await, [ErrorCode::INVALID_REQUEST]);
    let access = manager.client().access();
    within(access.revoke(&parsed("root"), &[Permission::everything()])).await.expect_err("is no administrator");
    within(access.grant(&parsed("manager"), &[Permission::everything()])).await.expect_err("is no administrator");

    within(access.grant(&UserName::everyone(), &[parsed("deny all cluster:*")])).await.expect("is an ACL");
    assert_eq!(create(&mut kafka, vec![reading("manager", ALLOW, "events")]).await, [refused]);
    assert_eq!(create(&mut connect(&root).await, vec![reading("manager", ALLOW, "events")]).await, [ErrorCode::NONE]);
}
