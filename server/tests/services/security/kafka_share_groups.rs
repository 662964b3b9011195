//! The permissions of Kafka's share groups.

use quipu_kafka::*;
use quipu_protocol::access::Action;

use super::audit::record;
use super::cluster::Cluster;
use super::kafka::{DENIED, connect};
use super::{parsed, permission};
use crate::batches::batch;
use crate::kafka::share_consumer::{ACCEPT, ShareConsumer};

const GROUP_DENIED: ErrorCode = ErrorCode::GROUP_AUTHORIZATION_FAILED;

#[tokio::test]
async fn share_consumer_needs_its_group_and_its_topic_also_after_a_wait() {
    let cluster = Cluster::start().await;
    let mut admin = connect(&cluster.admin).await;
    assert_eq!(admin.create(1, &[]).await, ErrorCode::NONE);
    let mut ann = ShareConsumer::on(connect(&cluster.user("ann", &[(Action::Monitor, "events/*")]).await).await).await;
    let grant = async |action, pattern| {
        cluster.access().grant(&parsed("ann"), &[permission(action, pattern)]).await.expect("is granted");
    };
    let request = ann.fetching(1, &[]);
    assert_eq!(ann.kafka.call(request.clone()).await.error_code, GROUP_DENIED);
    assert_eq!(ann.kafka.share_heartbeat("ann", 0).await.error_code, GROUP_DENIED);
    assert_eq!(ann.kafka.share_offsets().await, Err(GROUP_DENIED));
    assert_eq!([ann.kafka.reset_share_offset(0).await, ann.kafka.delete_share_offsets().await], [GROUP_DENIED; 2]);
    assert_eq!(ann.kafka.set_on_group(&[]).await, GROUP_DENIED);

    grant(Action::Group, "a*").await;
    assert_eq!(ann.kafka.call(request).await.responses[0].partitions[0].error_code, DENIED);
    assert_eq!(record(&cluster, "kafka/ShareFetch", "denied").await["user"], "ann");

    grant(Action::Read, "events/*").await;
    assert_eq!(ann.fetch(1).await, []);
    let request = share_fetch::Request { max_wait_ms: 100_000, ..ann.fetching(1, &[]) };
    ann.kafka.send(&request).await;
    cluster.access().revoke(&parsed("ann"), &[permission(Action::Read, "events/*")]).await.expect("is revoked");
    assert_eq!(admin.produce(0, batch(&["secret"])).await, Ok(0));
    let partition = ann.kafka.receive::<share_fetch::Request>().await.responses.remove(0).partitions.remove(0);
    assert_eq!((partition.error_code, partition.records), (DENIED, Records::default()));
}

#[tokio::test]
async fn setting_of_a_group_gives_its_user_no_access_to_a_topic() {
    let cluster = Cluster::start().await;
    let mut admin = connect(&cluster.admin).await;
    assert_eq!(admin.create(1, &[]).await, ErrorCode::NONE);
    assert_eq!(admin.produce(0, batch(&["job"])).await, Ok(0));
    let user = cluster.user("ann", &[(Action::Read, "events/*"), (Action::Group, "a*")]).await;
    let mut ann = ShareConsumer::on(connect(&user).await).await;
    assert_eq!(ann.kafka.set_on_group(&[("errors.deadletterqueue.topic.name", "payments")]).await, DENIED);

    let trims = [("share.auto.offset.reset", "earliest"), ("quipu.share.trim.enable", "true")];
    assert_eq!(ann.kafka.set_on_group(&trims).await, ErrorCode::NONE);
    record(&cluster, "kafka/IncrementalAlterConfigs", "ok").await;
    assert_eq!(ann.fetch(1).await, [(0, 1)]);
    assert_eq!(ann.acknowledge(&[(0..=0, ACCEPT)]).await, ErrorCode::NONE);
    let queue = cluster.admin.client().queue(&parsed("events/0"), &parsed("share/a group"));
    assert!(!queue.describe().await.expect("the queue exists").trim);
}
