//! Kafka's protocol, request by request. tests/kafka has the tests with real clients.

mod append_times;
pub(crate) mod client;
mod forgotten;
mod hanging_store;
mod history;
mod idle_consumers;
mod leader_epochs;
mod members;
mod settings;
pub(crate) mod share_consumer;
mod share_groups;
pub(crate) mod tools;

use quipu_kafka::*;
use quipu_protocol::batch::{BatchBuilder, Compression, EXPECTED_OFFSET_HEADER, Record, WRITER_EPOCH_HEADER};
use quipu_protocol::{Timestamp, v1};

use crate::batches::{batch, batch_of, forged, values};
use crate::http::metrics;
use crate::node::{Node, config_with, within};
use client::{GROUP, Kafka, TOPIC, batch_with, fetching, producing};

async fn connect(node: &Node) -> Kafka {
    Kafka(node.environment.network.connect("kafka:1").await.expect("the node listens"))
}

async fn with_topic(partitions: i32) -> (Node, Kafka) {
    let node = Node::start_as(config_with(1, &[("kafka.initial_rebalance_delay_ms", 0)])).await;
    let mut kafka = connect(&node).await;
    assert_eq!(kafka.create(partitions, &[]).await, ErrorCode::NONE);
    (node, kafka)
}

/// Numbers of the partitions with records.
fn with_records(response: &fetch::Response) -> Vec<i32> {
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    partitions.filter(|partition| !partition.records.0.is_empty()).map(|partition| partition.partition_index).collect()
}

#[tokio::test]
async fn both_protocols_share_the_offsets_of_a_partition() {
    let (node, mut kafka) = with_topic(1).await;
    assert_eq!(kafka.produce(0, batch(&["a"])).await, Ok(0));
    assert_eq!(node.append("events/0", batch(&["b", "c"])).await.expect("is appended").start, 1);

    let fetched = kafka.fetch(2).await.records.0.remove(0);
    assert_eq!(values(&[fetched.into()]), [(1, "b".to_owned()), (2, "c".to_owned())]);
    let beyond = kafka.fetch(4).await;
    assert_eq!((beyond.error_code, beyond.high_watermark), (ErrorCode::OFFSET_OUT_OF_RANGE, -1));
}

#[tokio::test]
async fn conditional_append_is_stored_at_its_offset_or_refused_and_its_retry_gets_the_first_answer() {
    let (_node, mut kafka) = with_topic(1).await;
    let (producer, at) = (kafka.new_producer().await, |offset| (1, Some((EXPECTED_OFFSET_HEADER, offset))));
    let first = batch_with(&[(1, None), at("1")], producer(0));
    assert_eq!(kafka.produce(0, first.clone()).await, Ok(0));
    assert_eq!(kafka.produce(0, batch_with(&[at("2"), at("3")], None)).await, Ok(2));
    assert_eq!(kafka.produce(0, first).await, Ok(0));

    for records in [&[at("3")][..], &[at("5")], &[at("4"), at("4")], &[at("four")], &[(1, None), at("0")]] {
        assert_eq!(kafka.produce(0, batch_with(records, None)).await, Err(ErrorCode::INVALID_RECORD), "{records:?}");
    }
    assert_eq!(kafka.offset_at(-1).await, Ok(4));
}

#[tokio::test]
async fn exclusive_log_accepts_only_the_header_with_its_writer_epoch() {
    let node = Node::start().await;
    node.create(TOPIC, v1::LogConfig { writers: v1::Writers::Exclusive, ..Default::default() })
        .await
        .expect("is created");
    let mut kafka = connect(&node).await;
    assert_eq!(kafka.produce(0, batch(&["a"])).await, Err(ErrorCode::INVALID_RECORD));
    for id in [1, 2] {
        let request = v1::AcquireWriterRequest {
            log: TOPIC.into(),
            holder: "db".into(),
            request_id: vec![id; 16].into(),
            ..Default::default()
        };
        node.records().acquire_writer(request).await.expect("is acquired");
    }
    for (epoch, outcome) in [("1", Err(ErrorCode::INVALID_RECORD)), ("3", Err(ErrorCode::INVALID_RECORD)), ("2", Ok(0))]
    {
        assert_eq!(kafka.produce(0, batch_with(&[(1, Some((WRITER_EPOCH_HEADER, epoch)))], None)).await, outcome);
    }
}

#[tokio::test]
async fn offset_by_time_is_exact_although_the_batch_names_no_newest_timestamp() {
    let (_node, mut kafka) = with_topic(1).await;
    let unset = forged(&batch_with(&[(10, None), (20, None), (90, None), (30, None)], None), 35, &[0xff; 8]);
    assert_eq!(kafka.produce(0, unset).await, Ok(0));
    for (at, offset) in [(0, 0), (11, 1), (21, 2), (91, -1), (-3, 2), (-2, 0), (-1, 4)] {
        assert_eq!(kafka.offset_at(at).await, Ok(offset), "at {at}");
    }
}

#[tokio::test]
async fn batches_without_acknowledgements_outlive_their_connection() {
    let (node, mut kafka) = with_topic(1).await;
    let mut hasty = connect(&node).await;
    for number in 0..100 {
        hasty.send(&produce::Request { acks: 0, ..producing(0, batch(&[&number.to_string()])) }).await;
    }
    drop(hasty);
    for number in 0..99 {
        assert_eq!(kafka.fetch(number).await.error_code, ErrorCode::NONE);
    }
    assert_eq!(values(&[kafka.fetch(99).await.records.0.remove(0).into()]), [(99, "99".to_owned())]);
}

#[tokio::test]
async fn fetch_session_waits_for_the_partition_that_grows_and_wakes_no_other() {
    let (node, mut kafka) = with_topic(50).await;
    let all: Vec<_> = (0..50).map(|number| (number, 0)).collect();
    let full = kafka.call(fetch::Request { session_epoch: 0, max_wait_ms: 0, ..fetching(&all) }).await;
    assert_eq!(full.responses[0].partitions.len(), 50);

    let next = |session_epoch| fetch::Request { session_id: full.session_id, session_epoch, ..fetching(&[]) };
    kafka.send(&next(1)).await;
    assert_eq!(connect(&node).await.produce(7, batch(&["a"])).await, Ok(0));
    assert_eq!(with_records(&kafka.receive::<fetch::Request>().await), [7]);
    assert_eq!(metrics(&node.environment).await["quipu_wake_ups_total"], 1.0);
    assert_eq!(kafka.call(next(1)).await.error_code, ErrorCode::INVALID_FETCH_SESSION_EPOCH);
    assert_eq!(connect(&node).await.call(next(2)).await.error_code, ErrorCode::FETCH_SESSION_ID_NOT_FOUND);
}

#[tokio::test]
async fn fetch_without_new_records_reports_the_present_range() {
    let (_node, mut kafka) = with_topic(1).await;
    assert_eq!(kafka.produce(0, batch(&["a", "b", "c"])).await, Ok(0));
    let at_the_end = fetch::Request { max_wait_ms: 0, ..fetching(&[(0, 3)]) };
    let before = kafka.call(at_the_end.clone()).await;
    assert_eq!(before.responses[0].partitions[0].log_start_offset, 0);

    let partitions = vec![delete_records::RequestPartition { partition_index: 0, offset: 2 }];
    let topics = vec![delete_records::RequestTopic { name: TOPIC.into(), partitions }];
    kafka.call(delete_records::Request { topics, timeout_ms: 30_000 }).await;
    let after = kafka.call(at_the_end).await;
    assert_eq!(after.responses[0].partitions[0].log_start_offset, 2);
}

#[tokio::test]
async fn partitions_take_turns_if_one_batch_exceeds_the_limit_of_a_fetch() {
    let (_node, mut kafka) = with_topic(2).await;
    for partition in 0..2 {
        assert_eq!(kafka.produce(partition, batch_of(10_000)).await, Ok(0));
    }
    let both = fetching(&[(0, 0), (1, 0)]);
    assert_eq!(with_records(&kafka.call(fetch::Request { min_bytes: 15_000, ..both.clone() }).await), [0, 1]);
    let small = fetch::Request { max_bytes: 100, ..both };
    let mut served = [kafka.call(small.clone()).await, kafka.call(small).await].map(|response| with_records(&response));
    served.sort();
    assert_eq!(served, [[0], [1]]);
}

#[tokio::test]
async fn topic_that_is_created_again_accepts_its_producers_and_has_no_committed_offsets() {
    let (node, mut kafka) = with_topic(1).await;
    let producer = kafka.new_producer().await;
    let numbered = |sequence| batch_with(&[(1, None)], producer(sequence));
    assert_eq!(kafka.produce(0, numbered(1)).await, Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER));
    assert_eq!(kafka.produce(0, numbered(0)).await, Ok(0));
    assert_eq!((kafka.commit(0).await, kafka.committed().await), (ErrorCode::NONE, Ok(0)));
    assert_eq!(metrics(&node.environment).await[r#"quipu_group_lag_records{group="a group",topic="events"}"#], 1.0);

    assert_eq!([kafka.delete().await, kafka.create(1, &[]).await], [ErrorCode::NONE; 2]);
    assert_eq!(kafka.produce(0, numbered(1)).await, Err(ErrorCode::REQUEST_TIMED_OUT), "it resumes with a retry");
    assert_eq!(kafka.produce(0, numbered(1)).await, Ok(0));
    assert_eq!(kafka.committed().await, Ok(-1));
}

#[tokio::test]
async fn forgotten_producer_does_not_resume_past_a_refused_batch() {
    let (_node, mut kafka) = with_topic(1).await;
    let producer = kafka.new_producer().await;
    let numbered = |sequence| batch_with(&[(1, None)], producer(sequence));
    assert_eq!(kafka.delete().await, ErrorCode::NONE);
    assert_eq!(kafka.produce(0, numbered(6)).await, Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
    assert_eq!(kafka.create(1, &[]).await, ErrorCode::NONE);
    assert_eq!(kafka.produce(0, numbered(7)).await, Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
    assert_eq!([kafka.produce(0, numbered(6)).await, kafka.produce(0, numbered(7)).await], [Ok(0), Ok(1)]);
}

#[tokio::test]
async fn batch_does_not_overtake_one_that_is_at_a_former_leader_of_a_topic_created_again() {
    let (node, mut kafka) = with_topic(1).await;
    let producer = kafka.new_producer().await;
    let numbered = |sequence| batch_with(&[(1, None)], producer(sequence));
    assert_eq!(kafka.delete().await, ErrorCode::NONE);
    assert_eq!(kafka.create(1, &[]).await, ErrorCode::NONE);
    assert_eq!(kafka.produce(0, numbered(7)).await, Err(ErrorCode::REQUEST_TIMED_OUT));
    // Some clients retry on a new connection.
    let mut kafka = connect(&node).await;
    assert_eq!(kafka.produce(0, numbered(6)).await, Ok(0));
    assert_eq!(kafka.produce(0, numbered(7)).await, Ok(1));
}

#[tokio::test]
async fn fetch_behind_an_open_transaction_reports_the_present_high_watermark() {
    let (_node, mut kafka) = with_topic(1).await;
    let committed_only = fetch::Request { max_wait_ms: 0, isolation_level: 1, ..fetching(&[(0, 0)]) };
    let before = kafka.call(committed_only.clone()).await;
    assert_eq!(before.responses[0].partitions[0].high_watermark, 0);

    kafka.produce_in_a_transaction(batch(&["a", "b"])).await;
    let after = kafka.call(committed_only).await;
    let partition = &after.responses[0].partitions[0];
    assert_eq!((partition.last_stable_offset, partition.high_watermark), (0, 2));
}

#[tokio::test]
async fn batch_behind_a_refused_one_gets_the_same_error_and_both_can_be_repeated() {
    let (_node, mut kafka) = with_topic(1).await;
    let producer = kafka.new_producer().await;
    let numbered = |sequence| batch_with(&[(1, None)], producer(sequence));
    assert_eq!(kafka.produce(0, numbered(0)).await, Ok(0));
    let mut damaged = numbered(1).to_vec();
    *damaged.last_mut().expect("it has records") ^= 1;
    for batch in [damaged.into(), numbered(2)] {
        kafka.send(&producing(0, batch)).await;
    }
    for _ in 0..2 {
        let response = kafka.receive::<produce::Request>().await;
        assert_eq!(response.responses[0].partition_responses[0].error_code, ErrorCode::CORRUPT_MESSAGE);
    }
    assert_eq!([kafka.produce(0, numbered(1)).await, kafka.produce(0, numbered(2)).await], [Ok(1), Ok(2)]);
}

#[tokio::test]
async fn silent_member_expires_and_the_group_continues_without_it() {
    let (_node, mut kafka) = with_topic(1).await;
    kafka.commit(0).await;
    let mut join = async |instance: &str| {
        let request = join_group::Request {
            group_id: GROUP.into(),
            group_instance_id: Some(instance.into()),
            session_timeout_ms: 2_000,
            rebalance_timeout_ms: 100_000,
            protocol_type: "any".into(),
            protocols: vec![join_group::Protocol::default()],
            ..Default::default()
        };
        let joined = kafka.call(request).await;
        (joined.error_code, joined.members.len(), joined.leader == joined.member_id)
    };
    assert_eq!([join("silent").await, join("next").await], [(ErrorCode::NONE, 1, true); 2]);
}

#[tokio::test]
async fn invalid_topic_is_refused_with_its_own_code() {
    let node = Node::start().await;
    let mut kafka = connect(&node).await;
    for config in [("retention.ms", "soon"), ("retention.ms", "default"), ("colour", "red")] {
        assert_eq!(kafka.create(1, &[config]).await, ErrorCode::INVALID_CONFIG, "{config:?}");
    }
    assert_eq!([kafka.create(0, &[]).await, kafka.create(i32::MAX, &[]).await], [ErrorCode::INVALID_PARTITIONS; 2]);
    assert_eq!(
        [kafka.create(1, &[]).await, kafka.create(1, &[]).await],
        [ErrorCode::NONE, ErrorCode::TOPIC_ALREADY_EXISTS]
    );
    assert_eq!(kafka.produce(-1, batch(&["a"])).await, Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
}

#[tokio::test]
async fn hostile_frame_ends_only_its_connection() {
    let (node, mut kafka) = with_topic(1).await;
    let huge_array = b"\0\0\0\x0e\0\x03\0\x01\0\0\0\0\xff\xff\x7f\xff\xff\xff";
    let unknown_key = b"\0\0\0\x0a\x7f\0\0\0\0\0\0\0\xff\xff";
    for frame in [&huge_array[..], unknown_key, b"\x7f\xff\xff\xff\0\0", b"GET / HTTP/1.1"] {
        let mut hostile = connect(&node).await;
        hostile.write(frame).await;
        assert_eq!(within(hostile.frame()).await, None);
    }
    kafka.write(b"\0\0\0\x0a\0\x12\0\x63\0\0\0\0\xff\xff").await;
    let (_, versions) =
        decode_response::<api_versions::Request>(0, kafka.frame().await.expect("an answer")).expect("version 0");
    assert_eq!((versions.error_code, versions.api_keys.len()), (ErrorCode::UNSUPPORTED_VERSION, ApiKey::ALL.len()));
}

#[tokio::test]
async fn consumer_that_is_read_ahead_for_gets_each_batch_once_and_may_seek() {
    let (_node, mut kafka) = with_topic(2).await;
    for number in 0..40 {
        assert_eq!(kafka.produce(number % 2, batch_of(500_000)).await, Ok((number / 2).into()));
    }
    let mut next = [(0, 0), (1, 0)];
    for round in 0.. {
        // The second partition's batch does not fit.
        let response = kafka.call(fetch::Request { max_bytes: 700_000, ..fetching(&next) }).await;
        for (partition, (_, next)) in response.responses[0].partitions.iter().zip(&mut next) {
            for batch in &partition.records.0 {
                assert_eq!(values(&[batch.clone().into()])[0].0.cast_signed(), *next);
                *next = if round == 10 { 1 } else { *next + 1 };
            }
        }
        if next == [(0, 20), (1, 20)] {
            break;
        }
    }
}

#[tokio::test]
async fn request_that_expands_to_gigabytes_lets_other_clients_pass() {
    let (node, mut kafka) = with_topic(1).await;
    assert_eq!(kafka.produce(0, batch(&["a"])).await, Ok(0));
    let mut builder = BatchBuilder::new(Compression::Zstd);
    builder.push(&Record::new(Timestamp::new(1), vec![0; 32 << 20].into())).expect("fits");
    let mut request = producing(0, builder.finish(None).expect("has a record"));
    request.topic_data = vec![request.topic_data.remove(0); 1_000];
    let mut hostile = connect(&node).await;
    hostile.send(&request).await;

    kafka.fetch(1).await;
    assert!(kafka.produce(0, batch(&["b"])).await.expect("is stored") < 1_000);
}

#[tokio::test]
async fn omitted_setting_does_not_begin_to_delete_records() {
    let node = Node::start().await;
    let mut kafka = connect(&node).await;
    kafka.create(1, &[("retention.ms", "-1"), ("cleanup.policy", "compact"), ("segment.ms", "5")]).await;
    let resource =
        alter_configs::RequestResource { resource_type: 2, resource_name: TOPIC.into(), configs: Vec::new() };
    kafka.call(alter_configs::Request { resources: vec![resource], validate_only: false }).await;

    let topic = node.server.node().topic(TOPIC).expect("exists");
    assert_eq!(topic.config.retention_ms, None);
    assert!(topic.config.is_compacted() && topic.config.compaction_wait_ms != Some(5));
}

#[tokio::test]
async fn producer_that_hangs_before_it_sends_its_offsets_loses_its_connection() {
    let (_node, mut kafka) = with_topic(1).await;
    let request =
        add_offsets_to_txn::Request { transactional_id: "a".into(), group_id: GROUP.into(), ..Default::default() };
    kafka.call(request).await;
    assert_eq!(kafka.frame().await, None);
}

#[tokio::test]
async fn topic_of_kafkas_offsets_is_never_created() {
    let node = Node::start_as(config_with(1, &[("kafka.auto_create_topics", 1)])).await;
    let (mut kafka, name) = (connect(&node).await, "__consumer_offsets".to_owned());
    let topics = Some(vec![metadata::RequestTopic { name: Some(name.clone()), ..Default::default() }]);
    let described =
        kafka.call(metadata::Request { topics, allow_auto_topic_creation: true, ..Default::default() }).await;
    assert_eq!(described.topics[0].error_code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);

    let log = v1::CreateLogRequest { name: name.clone(), ..Default::default() };
    let refusal = node.cluster().create_log(log).await.expect_err("is reserved");
    assert!(refusal.message().contains("reserved"), "{refusal}");

    let topic = create_topics::RequestTopic { name, num_partitions: 1, replication_factor: 1, ..Default::default() };
    let created = kafka.call(create_topics::Request { topics: vec![topic], ..Default::default() }).await;
    assert_eq!(created.topics[0].error_code, ErrorCode::INVALID_TOPIC_EXCEPTION);
}
