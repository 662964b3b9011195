//! Members with `group.protocol=consumer`.

use bytes::Bytes;
use quipu_kafka::*;

use super::client::{GROUP, Kafka, TOPIC};
use super::{connect, with_topic};

/// Returns a heartbeat that reports no change.
fn unchanged(member: &str, member_epoch: i32) -> consumer_group_heartbeat::Request {
    let group_id = GROUP.into();
    consumer_group_heartbeat::Request { group_id, member_id: member.into(), member_epoch, ..Default::default() }
}

async fn join(kafka: &mut Kafka, member: &str) -> consumer_group_heartbeat::Response {
    let request = consumer_group_heartbeat::Request {
        rebalance_timeout_ms: 100_000,
        subscribed_topic_names: Some(vec![TOPIC.into()]),
        ..unchanged(member, 0)
    };
    kafka.call(request).await
}

#[tokio::test]
async fn heartbeat_that_is_repeated_on_a_new_connection_gets_the_missed_answer() {
    // With one partition, the missed answer begins an epoch. With two, it revokes one of them.
    for partitions in [1, 2] {
        let (node, mut kafka) = with_topic(partitions).await;
        kafka.commit(0).await;
        let epoch = join(&mut kafka, "first").await.member_epoch;
        assert_eq!(join(&mut kafka, "second").await.error_code, ErrorCode::NONE);
        let missed = kafka.call(unchanged("first", epoch)).await;
        assert!(missed.assignment.is_some());

        let mut reconnected = connect(&node).await;
        let repeated = reconnected.call(unchanged("first", epoch)).await;
        assert_eq!((repeated.error_code, repeated.member_epoch), (ErrorCode::NONE, missed.member_epoch));
        assert_eq!(repeated.assignment, missed.assignment);
        assert_eq!(reconnected.call(unchanged("first", missed.member_epoch)).await.assignment, None);
    }
}

#[tokio::test]
async fn data_in_an_assignment_prevents_an_upgrade_only_if_the_assignor_is_unknown() {
    // As an assignment and as a subscription, this has version 0, no topics and one byte of data.
    let with_data = Bytes::from_static(&[0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff]);
    for (assignor, expected) in [("cooperative-sticky", ErrorCode::NONE), ("stream", ErrorCode::GROUP_ID_NOT_FOUND)] {
        let (_node, mut kafka) = with_topic(1).await;
        kafka.commit(0).await;
        let request = join_group::Request {
            group_id: GROUP.into(),
            group_instance_id: Some("classic".into()),
            session_timeout_ms: 100_000,
            rebalance_timeout_ms: 100_000,
            protocol_type: "consumer".into(),
            protocols: vec![join_group::Protocol { name: assignor.into(), metadata: with_data.clone() }],
            ..Default::default()
        };
        let joined = kafka.call(request).await;
        let assignment = sync_group::Assignment { member_id: joined.member_id.clone(), assignment: with_data.clone() };
        let request = sync_group::Request {
            group_id: GROUP.into(),
            generation_id: joined.generation_id,
            member_id: joined.member_id,
            assignments: vec![assignment],
            ..Default::default()
        };
        assert_eq!(kafka.call(request).await.assignment, with_data);

        assert_eq!(join(&mut kafka, "new").await.error_code, expected, "{assignor}");
    }
}
