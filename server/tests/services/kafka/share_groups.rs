//! Share groups: their records, their sessions, their settings and their administration.

use std::time::Duration;

use quipu_kafka::*;
use quipu_protocol::environment::Environment;
use quipu_protocol::{SupportedLevels, v1};

use super::client::{GROUP, Kafka, TOPIC, batch_with, fetching};
use super::share_consumer::{ACCEPT, GROUP_RESOURCE, REJECT, RELEASE, RENEW, ShareConsumer, acquired, records_in};
use super::{connect, with_topic};
use crate::batches::batch;
use crate::node::{Node, config, config_with, environment, within};

const EARLIEST: (&str, &str) = ("share.auto.offset.reset", "earliest");
const OK: ErrorCode = ErrorCode::NONE;

async fn consumer(node: &Node) -> ShareConsumer {
    ShareConsumer::on(connect(node).await).await
}

/// Starts a node whose topic has `count` records, which the group is to read from the start.
async fn with_records(count: usize, settings: &[(&str, &str)]) -> (Node, Kafka) {
    let (node, mut kafka) = with_topic(1).await;
    assert_eq!(kafka.produce(0, batch(&vec!["job"; count])).await, Ok(0));
    assert_eq!(kafka.set_on_group(&[&[EARLIEST], settings].concat()).await, OK);
    (node, kafka)
}

async fn delete_group(kafka: &mut Kafka) -> ErrorCode {
    kafka.call(delete_groups::Request { groups_names: vec![GROUP.into()] }).await.results[0].error_code
}

#[tokio::test]
async fn members_share_the_records_of_one_batch_and_get_the_released_ones_again() {
    let (node, _) = with_records(5, &[]).await;
    let (mut ann, mut bob) = (consumer(&node).await, consumer(&node).await);
    assert_eq!(ann.fetch(3).await, [(0, 1), (1, 1), (2, 1)]);
    assert_eq!(bob.fetch(1).await, [(3, 1)]);

    assert_eq!(ann.acknowledge(&[(0..=0, RELEASE), (1..=1, ACCEPT), (2..=2, REJECT)]).await, OK);
    let request = bob.fetching(9, &[(3..=3, ACCEPT)]);
    assert_eq!(acquired(&bob.kafka.call(request).await), [(0, 2), (4, 1)]);
    assert_eq!(ann.fetch(9).await, []);
}

#[tokio::test]
async fn acknowledgements_of_a_partition_are_applied_together_and_may_be_repeated() {
    let (node, _) = with_records(3, &[]).await;
    let (mut ann, mut bob) = (consumer(&node).await, consumer(&node).await);
    assert_eq!((ann.fetch(2).await.len(), bob.fetch(1).await.len()), (2, 1));

    assert_eq!(ann.acknowledge(&[(0..=1, RELEASE), (2..=2, ACCEPT)]).await, ErrorCode::INVALID_RECORD_STATE);
    assert_eq!(ann.acknowledge(&[(1..=1, ACCEPT), (0..=0, ACCEPT)]).await, ErrorCode::INVALID_REQUEST);
    assert_eq!(ann.acknowledge(&[(0..=i64::MAX, ACCEPT)]).await, ErrorCode::INVALID_RECORD_STATE);
    assert_eq!(bob.fetch(9).await, []);

    assert_eq!(ann.acknowledge(&[(0..=1, RENEW)]).await, OK);
    for _ in 0..2 {
        assert_eq!(ann.acknowledge(&[(0..=1, ACCEPT)]).await, OK);
    }
    assert_eq!(ann.acknowledge(&[(0..=1, RENEW)]).await, ErrorCode::INVALID_RECORD_STATE);
}

#[tokio::test]
async fn end_of_a_session_or_its_connection_releases_its_records() {
    let (node, _) = with_records(2, &[]).await;
    let (mut ann, mut bob, mut eve) = (consumer(&node).await, consumer(&node).await, consumer(&node).await);
    assert_eq!(ann.fetch(9).await.len(), 2);
    ann.epoch = 7;
    assert_eq!(ann.acknowledge(&[]).await, ErrorCode::INVALID_SHARE_SESSION_EPOCH);
    ann.epoch = -1;
    assert_eq!(ann.acknowledge(&[(0..=0, ACCEPT)]).await, OK);
    ann.epoch = 1;
    assert_eq!(ann.acknowledge(&[]).await, ErrorCode::SHARE_SESSION_NOT_FOUND);

    assert_eq!(bob.fetch(9).await, [(1, 2)]);
    drop(bob);
    assert_eq!(eve.wait(9).await, [(1, 3)]);
}

#[tokio::test]
async fn expired_lock_goes_to_a_waiting_member_and_its_late_acknowledgement_is_refused() {
    let (node, mut kafka) = with_records(1, &[("share.record.lock.duration.ms", "100")]).await;
    let (mut ann, mut bob) = (consumer(&node).await, consumer(&node).await);
    assert_eq!(ann.fetch(1).await, [(0, 1)]);
    assert_eq!(kafka.set_on_group(&[("share.record.lock.duration.ms", "")]).await, OK);
    assert_eq!(bob.wait(1).await, [(0, 2)]);
    assert_eq!(ann.acknowledge(&[(0..=0, ACCEPT)]).await, ErrorCode::INVALID_RECORD_STATE);
    assert_eq!(bob.acknowledge(&[(0..=0, ACCEPT)]).await, OK);
}

#[tokio::test]
async fn group_begins_where_its_setting_says_at_its_first_fetch() {
    for (start, first) in [("latest", 2), ("earliest", 0), ("by_duration:PT1H", 1)] {
        let (node, mut kafka) = with_topic(1).await;
        let now = node.environment.clock.wall().get();
        assert_eq!(kafka.produce(0, batch_with(&[(now - 7_200_000, None), (now, None)], None)).await, Ok(0));
        assert_eq!(kafka.set_on_group(&[("share.auto.offset.reset", start)]).await, OK);
        let mut ann = consumer(&node).await;
        let mut fetched = ann.fetch(9).await;
        assert_eq!(kafka.produce(0, batch(&["new"])).await, Ok(2));
        fetched.extend(ann.wait(9).await);
        assert_eq!(fetched, Vec::from_iter((first..3).map(|offset| (offset, 1))), "{start}");
    }
}

#[tokio::test]
async fn waiting_member_lets_its_log_sleep_and_gets_the_next_record() {
    let node = Node::start_as(config_with(1, &[("raft.sleep_after_ms", 200)])).await;
    let mut kafka = connect(&node).await;
    assert_eq!(kafka.create(1, &[]).await, OK);
    let mut ann = consumer(&node).await;
    let mut poll = async || {
        let request = share_fetch::Request { max_wait_ms: 20, ..ann.fetching(9, &[]) };
        acquired(&ann.kafka.call(request).await)
    };
    assert_eq!(poll().await, []);
    within(async {
        while node.server.node().sleeping_count() == 0 {
            assert_eq!(poll().await, []);
        }
    })
    .await;
    let wake_ups = node.server.node().wake_ups();
    for _ in 0..5 {
        assert_eq!(poll().await, []);
    }
    assert_eq!(node.server.node().wake_ups(), wake_ups);

    let (fetched, produced) = tokio::join!(ann.wait(9), kafka.produce(0, batch(&["job"])));
    assert_eq!((fetched, produced), (vec![(0, 1)], Ok(0)));
}

#[tokio::test]
async fn dead_letter_has_the_headers_of_kafka_and_its_value_only_on_request() {
    for (copies, value) in [("false", None), ("true", Some("job".into()))] {
        let settings = [
            ("share.delivery.count.limit", "2"),
            ("errors.deadletterqueue.topic.name", "dlq.events"),
            ("errors.deadletterqueue.copy.record.enable", copies),
        ];
        let (node, mut kafka) = with_records(1, &settings).await;
        node.create("dlq.events", v1::LogConfig::default()).await.expect("is created");
        let mut ann = consumer(&node).await;
        for deliveries in [1, 2] {
            assert_eq!(ann.fetch(1).await, [(0, deliveries)]);
            assert_eq!(ann.acknowledge(&[(0..=0, RELEASE)]).await, OK);
        }

        let mut request = fetching(&[(0, 0)]);
        request.topics[0].topic = "dlq.events".into();
        let (_, letter) = records_in(&kafka.call(request).await.responses[0].partitions[0].records).remove(0);
        assert_eq!(letter.value, value);
        let of_kafka = letter.headers.into_iter().filter_map(|header| {
            let name = header.key.strip_prefix("__dlq.errors.")?;
            Some(format!("{name}={}", str::from_utf8(&header.value?).ok()?))
        });
        let message = "message=Offset delivery count exceeded the threshold.";
        let expected = ["topic=events", "partition=0", "offset=0", "group=a group", "delivery.count=2", message];
        assert_eq!(Vec::from_iter(of_kafka), expected);
    }
}

#[tokio::test]
async fn running_member_follows_a_change_of_the_settings() {
    let (node, mut kafka) = with_records(3, &[("share.partition.max.record.locks", "1")]).await;
    let mut ann = consumer(&node).await;
    assert_eq!((ann.fetch(9).await, ann.fetch(9).await), (vec![(0, 1)], Vec::new()));

    let changes = [
        ("share.partition.max.record.locks", ""),
        ("share.renew.acknowledge.enable", "false"),
        ("quipu.share.trim.enable", "true"),
    ];
    assert_eq!(kafka.set_on_group(&changes).await, OK);
    assert_eq!(ann.fetch(9).await, [(1, 1), (2, 1)]);
    assert_eq!(ann.acknowledge(&[(0..=0, RENEW)]).await, ErrorCode::INVALID_RECORD_STATE);
    assert_eq!(ann.acknowledge(&[(0..=1, ACCEPT)]).await, OK);
    within(async {
        while kafka.offset_at(-2).await != Ok(2) {
            node.environment.clock.sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn invalid_setting_changes_nothing_and_only_chosen_ones_are_listed() {
    let (_node, mut kafka) = with_topic(1).await;
    let listing = list_config_resources::Request { resource_types: vec![GROUP_RESOURCE] };
    for invalid in [("share.delivery.count.limit", "0"), ("share.auto.offset.reset", "none"), ("share.other", "1")] {
        assert_eq!(
            kafka.set_on_group(&[("quipu.share.hold.enable", "true"), invalid]).await,
            ErrorCode::INVALID_CONFIG
        );
    }
    assert_eq!(kafka.call(listing.clone()).await.config_resources, []);

    assert_eq!(kafka.set_on_group(&[EARLIEST]).await, OK);
    assert_eq!(kafka.call(listing.clone()).await.config_resources[0].resource_name, GROUP);
    let resource = describe_configs::RequestResource {
        resource_type: GROUP_RESOURCE,
        resource_name: GROUP.into(),
        configuration_keys: None,
    };
    let described = kafka.call(describe_configs::Request { resources: vec![resource], ..Default::default() }).await;
    let chosen = described.results[0].configs.iter().filter(|config| config.config_source == 8);
    assert_eq!(
        Vec::from_iter(chosen.map(|config| (&*config.name, config.value.as_deref()))),
        [(EARLIEST.0, Some(EARLIEST.1))]
    );

    assert_eq!(kafka.set_on_group(&[(EARLIEST.0, "")]).await, OK);
    assert_eq!(kafka.call(listing).await.config_resources, []);
}

#[tokio::test]
async fn each_member_gets_all_partitions_also_after_a_missed_answer() {
    let (_node, mut kafka) = with_topic(2).await;
    let partitions = |response: share_group_heartbeat::Response| {
        assert_eq!(response.error_code, OK);
        response.assignment.map(|mut assignment| assignment.topic_partitions.remove(0).partitions)
    };
    let epoch = kafka.share_heartbeat("ann", 0).await.member_epoch;
    assert_eq!(partitions(kafka.share_heartbeat("bob", 0).await), Some(vec![0, 1]));
    assert_eq!(partitions(kafka.share_heartbeat("ann", epoch).await), None);

    let topics = vec![create_partitions::RequestTopic { name: TOPIC.into(), count: 3, assignments: None }];
    assert_eq!(kafka.call(create_partitions::Request { topics, ..Default::default() }).await.results[0].error_code, OK);
    for _ in 0..2 {
        assert_eq!(partitions(kafka.share_heartbeat("ann", epoch).await), Some(vec![0, 1, 2]));
    }
    assert_eq!(kafka.share_heartbeat("ann", 99).await.error_code, ErrorCode::FENCED_MEMBER_EPOCH);
    assert_eq!(kafka.share_heartbeat("eve", epoch).await.error_code, ErrorCode::UNKNOWN_MEMBER_ID);
}

#[tokio::test]
async fn member_without_heartbeats_is_removed() {
    let (node, mut kafka) = with_topic(1).await;
    assert_eq!(kafka.set_on_group(&[("share.session.timeout.ms", "1000")]).await, OK);
    assert_eq!(kafka.share_heartbeat("ann", 0).await.heartbeat_interval_ms, 333);
    let request = share_group_describe::Request { group_ids: vec![GROUP.into()], ..Default::default() };
    within(async {
        while kafka.call(request.clone()).await.groups[0].group_state != "Empty" {
            node.environment.clock.sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn id_belongs_to_one_kind_of_groups() {
    let (_node, mut kafka) = with_topic(1).await;
    assert_eq!(kafka.commit(0).await, OK);
    assert_eq!(kafka.share_heartbeat("ann", 0).await.error_code, ErrorCode::GROUP_ID_NOT_FOUND);
    assert_eq!(kafka.reset_share_offset(0).await, ErrorCode::GROUP_ID_NOT_FOUND);

    assert_eq!([delete_group(&mut kafka).await, kafka.reset_share_offset(0).await], [OK; 2]);
    assert_eq!(kafka.commit(0).await, ErrorCode::GROUP_ID_NOT_FOUND);
    let listed = kafka.call(list_groups::Request::default()).await.groups.remove(0);
    assert_eq!([listed.group_type, listed.protocol_type, listed.group_state], ["share", "share", "Empty"]);
}

#[tokio::test]
async fn offsets_are_reset_and_deleted_only_without_members() {
    let (node, mut kafka) = with_records(4, &[]).await;
    assert_eq!(kafka.share_heartbeat("ann", 0).await.error_code, OK);
    assert_eq!(kafka.share_offsets().await, Ok(vec![(-1, -1)]));
    let mut ann = consumer(&node).await;
    assert_eq!(ann.fetch(3).await.len(), 3);
    assert_eq!(ann.acknowledge(&[(0..=0, ACCEPT), (2..=2, ACCEPT)]).await, OK);
    assert_eq!(kafka.share_offsets().await, Ok(vec![(1, 2)]));
    let refusals =
        [kafka.reset_share_offset(0).await, kafka.delete_share_offsets().await, delete_group(&mut kafka).await];
    assert_eq!(refusals, [ErrorCode::NON_EMPTY_GROUP; 3]);

    assert_eq!(kafka.share_heartbeat("ann", -1).await.error_code, OK);
    assert_eq!(kafka.reset_share_offset(2).await, OK);
    assert_eq!(ann.fetch(9).await, [(2, 1), (3, 1)]);
    assert_eq!(kafka.delete_share_offsets().await, OK);
    assert_eq!(kafka.share_offsets().await, Ok(Vec::new()));
    assert_eq!(kafka.delete_share_offsets().await, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);

    assert_eq!(kafka.reset_share_offset(99).await, OK);
    assert_eq!(kafka.share_offsets().await, Ok(vec![(4, 0)]));
    assert_eq!(delete_group(&mut kafka).await, OK);
    // The first fetch only notices that the queue is missing. The next one creates it.
    assert_eq!(ann.fetch(1).await, []);
    assert_eq!(ann.fetch(1).await, [(0, 1)], "the queue has gone with its group");
}

#[tokio::test]
async fn cluster_at_the_first_level_refuses_share_groups_and_names_the_remedy() {
    let node = Node::start_in(Environment { levels: SupportedLevels::new(1, 1), ..environment() }, config(1)).await;
    let mut kafka = connect(&node).await;
    assert_eq!(kafka.create(1, &[]).await, OK);
    let mut ann = consumer(&node).await;
    let request = ann.fetching(1, &[]);
    let fetched = ann.kafka.call(request).await;
    let joined = kafka.share_heartbeat("ann", 0).await;

    for message in [fetched.error_message, joined.error_message] {
        let message = message.expect("a refusal");
        assert!(message.contains("quipu upgrade finalize"), "{message}");
    }
    assert_eq!(
        [kafka.set_on_group(&[EARLIEST]).await, kafka.reset_share_offset(0).await],
        [ErrorCode::INVALID_REQUEST; 2]
    );
}

#[tokio::test]
async fn refused_deletion_of_a_group_leaves_the_offsets_of_all_its_partitions() {
    let (node, mut kafka) = with_topic(2).await;
    assert_eq!(kafka.produce(0, batch(&["bad"])).await, Ok(0));
    assert_eq!(kafka.set_on_group(&[EARLIEST, ("errors.deadletterqueue.topic.name", "dlq.missing")]).await, OK);
    for epoch in [0, -1] {
        assert_eq!(kafka.share_heartbeat("ann", epoch).await.error_code, OK);
    }
    let at_start = |partition_index| alter_share_group_offsets::RequestPartition { partition_index, start_offset: 0 };
    let topic = alter_share_group_offsets::RequestTopic {
        topic_name: TOPIC.into(),
        partitions: vec![at_start(0), at_start(1)],
    };
    kafka.call(alter_share_group_offsets::Request { group_id: GROUP.into(), topics: vec![topic] }).await;
    let mut ann = consumer(&node).await;
    assert_eq!(ann.fetch(1).await, [(0, 1)]);
    assert_eq!(ann.acknowledge(&[(0..=0, REJECT)]).await, OK);

    assert_eq!(delete_group(&mut kafka).await, ErrorCode::POLICY_VIOLATION);
    assert_eq!(kafka.share_offsets().await, Ok(vec![(0, 0), (0, 0)]));
}
