//! The requests of Kafka's tools, as far as one node shows them. tests/kafka/cases/tools.sh has several nodes.

use std::collections::BTreeSet;

use quipu_kafka::describe_topic_partitions::Cursor;
use quipu_kafka::*;

use super::client::{Kafka, TOPIC, fetching};
use super::with_topic;
use crate::batches::batch;

/// Number of the requests that a broker of Apache Kafka 4.4 accepts.
const REQUESTS_OF_KAFKA: usize = 79;

/// Returns the entries in the second column of the table in docs/reference/kafka.md whose header begins with `title`.
fn documented(title: &str) -> Vec<&'static str> {
    let page = include_str!("../../../../docs/reference/kafka.md");
    let table = page.lines().skip_while(|line| !line.starts_with(&format!("| {title} |")));
    let rows = table.skip(2).take_while(|line| line.starts_with('|'));
    rows.flat_map(|row| row.split('|').nth(2).expect("a second column").trim().split(", ")).collect()
}

#[tokio::test]
async fn documentation_lists_the_requests_and_versions_that_a_node_offers() {
    let (_node, mut kafka) = with_topic(1).await;
    let mut offered = BTreeSet::new();
    for api_versions::ApiVersion { api_key, min_version, max_version } in
        kafka.call(api_versions::Request::default()).await.api_keys
    {
        let name = ApiKey::from_code(api_key).expect("a known request").name();
        let newest = if max_version > min_version { format!("–{max_version}") } else { String::new() };
        offered.insert(format!("{name} {min_version}{newest}"));
    }
    assert_eq!(documented("offered for").into_iter().map(str::to_owned).collect::<BTreeSet<_>>(), offered);

    let mut names = BTreeSet::from(ApiKey::ALL.map(ApiKey::name));
    for name in documented("not offered, because") {
        assert!(names.insert(name), "{name} is offered, or is listed twice");
    }
    assert_eq!(names.len(), REQUESTS_OF_KAFKA);
}

#[tokio::test]
async fn pages_list_each_partition_once_in_the_order_of_the_topics() {
    let (node, mut kafka) = with_topic(3).await;
    node.create("later", Default::default()).await.expect("is created");
    for names in [&[][..], &["later", TOPIC, TOPIC]] {
        let topics =
            names.iter().map(|name| describe_topic_partitions::RequestTopic { name: (*name).into() }).collect();
        let mut request = describe_topic_partitions::Request { topics, response_partition_limit: 2, cursor: None };
        let mut pages = Vec::new();
        loop {
            let response = kafka.call(request.clone()).await;
            let mut page = Vec::new();
            for topic in response.topics {
                let name = topic.name.expect("a name");
                page.extend(topic.partitions.iter().map(|partition| format!("{name}-{}", partition.partition_index)));
            }
            pages.push(page.join(" "));
            request.cursor = response.next_cursor;
            if request.cursor.is_none() {
                break;
            }
        }
        assert_eq!(pages, ["events-0 events-1", "events-2 later-0"]);
    }

    for (name, cursor, expected) in [
        ("missing", None, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        (TOPIC, Some(("later", 0)), ErrorCode::INVALID_REQUEST),
        (TOPIC, Some((TOPIC, -1)), ErrorCode::INVALID_REQUEST),
        (TOPIC, Some((TOPIC, i32::MAX)), ErrorCode::NONE),
    ] {
        let topics = vec![describe_topic_partitions::RequestTopic { name: name.into() }];
        let cursor = cursor.map(|(name, partition_index)| Cursor { topic_name: name.into(), partition_index });
        let response = kafka.call(describe_topic_partitions::Request { topics, cursor, ..Default::default() }).await;
        assert_eq!((response.topics[0].error_code, response.topics[0].partitions.len()), (expected, 0));
    }
}

#[tokio::test]
async fn directory_has_the_partitions_of_each_list_of_a_topic() {
    let (_node, mut kafka) = with_topic(3).await;
    assert_eq!(kafka.produce(2, batch(&["a"])).await, Ok(0));
    let list = |number| describe_log_dirs::RequestTopic { topic: TOPIC.into(), partitions: vec![number] };
    let response = kafka.call(describe_log_dirs::Request { topics: Some(vec![list(0), list(2)]) }).await;
    let partitions = response.results[0].topics[0].partitions.iter();
    let described: Vec<_> =
        partitions.map(|partition| (partition.partition_index, partition.partition_size > 0)).collect();
    assert_eq!(described, [(0, false), (2, true)]);

    for (path, expected) in [(&*response.results[0].log_dir, ErrorCode::NONE), ("/b", ErrorCode::LOG_DIR_NOT_FOUND)] {
        let topics = vec![alter_replica_log_dirs::RequestTopic { name: TOPIC.into(), partitions: vec![0] }];
        let dirs = vec![alter_replica_log_dirs::RequestDir { path: path.into(), topics }];
        let altered = kafka.call(alter_replica_log_dirs::Request { dirs }).await;
        assert_eq!(altered.results[0].partitions[0].error_code, expected);
    }
}

#[tokio::test]
async fn reassignment_has_an_outcome_for_each_partition() {
    let (_node, mut kafka) = with_topic(5).await;
    let targets = [Some(vec![1]), None, Some(vec![2]), Some(vec![-1]), Some(vec![]), Some(vec![1])];
    let partition =
        |(partition_index, replicas)| alter_partition_reassignments::RequestPartition { partition_index, replicas };
    let partitions = (0..).zip(targets).map(partition).collect();
    let topics = vec![alter_partition_reassignments::RequestTopic { name: TOPIC.into(), partitions }];
    let response = kafka.call(alter_partition_reassignments::Request { topics, ..Default::default() }).await;
    let codes: Vec<_> = response.responses[0].partitions.iter().map(|partition| partition.error_code).collect();
    let invalid = ErrorCode::INVALID_REPLICA_ASSIGNMENT;
    let nothing_to_cancel = ErrorCode::NO_REASSIGNMENT_IN_PROGRESS;
    assert_eq!(
        codes,
        [ErrorCode::NONE, nothing_to_cancel, invalid, invalid, invalid, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION]
    );
}

#[tokio::test]
async fn feature_can_be_set_only_to_its_level() {
    let (_node, mut kafka) = with_topic(1).await;
    for (feature, max_version_level, expected) in [
        ("transaction.version", 2, ErrorCode::NONE),
        ("transaction.version", 1, ErrorCode::INVALID_UPDATE_VERSION),
        ("streams.version", 0, ErrorCode::NONE),
        ("streams.version", 1, ErrorCode::INVALID_UPDATE_VERSION),
    ] {
        let update =
            update_features::RequestFeature { feature: feature.into(), max_version_level, ..Default::default() };
        let response =
            kafka.call(update_features::Request { feature_updates: vec![update], ..Default::default() }).await;
        assert_eq!(response.error_code, expected, "{feature} {max_version_level}");
    }
}

/// Asks for a marker of the only producer of partition 0. `epoch_offset` is added to that producer's epoch.
pub(crate) async fn marker_request(kafka: &mut Kafka, commits: bool, epoch_offset: i32) -> write_txn_markers::Request {
    let topics = vec![describe_producers::RequestTopic { name: TOPIC.into(), partition_indexes: vec![0] }];
    let described = kafka.call(describe_producers::Request { topics }).await;
    let producer = &described.topics[0].partitions[0].active_producers[0];
    let marker = write_txn_markers::RequestMarker {
        producer_id: producer.producer_id,
        producer_epoch: (producer.producer_epoch + epoch_offset).try_into().expect("an epoch"),
        transaction_result: commits,
        topics: vec![write_txn_markers::RequestTopic { name: TOPIC.into(), partition_indexes: vec![0] }],
        coordinator_epoch: 0,
    };
    write_txn_markers::Request { markers: vec![marker] }
}

#[tokio::test]
async fn marker_of_an_operator_only_aborts_and_its_producer_cannot_commit_afterwards() {
    let (_node, mut kafka) = with_topic(1).await;
    assert_eq!(kafka.commit(0).await, ErrorCode::NONE, "the coordinators exist");
    kafka.produce_in_a_transaction(batch(&["a"])).await;
    let abort = marker_request(&mut kafka, false, 0).await;
    for (request, expected) in [
        (marker_request(&mut kafka, true, 0).await, ErrorCode::INVALID_REQUEST),
        (marker_request(&mut kafka, false, 1).await, ErrorCode::INVALID_PRODUCER_EPOCH),
        (abort.clone(), ErrorCode::NONE),
        (abort.clone(), ErrorCode::INVALID_TXN_STATE),
    ] {
        assert_eq!(kafka.call(request).await.markers[0].topics[0].partitions[0].error_code, expected);
    }
    let fetched = kafka.call(fetch::Request { isolation_level: 1, ..fetching(&[(0, 0)]) }).await;
    assert_eq!(fetched.responses[0].partitions[0].last_stable_offset, 2);

    let write_txn_markers::RequestMarker { producer_id, producer_epoch, .. } = abort.markers[0];
    let commit =
        end_txn::Request { transactional_id: "transfers".into(), producer_id, producer_epoch, committed: true };
    assert_ne!(kafka.call(commit).await.error_code, ErrorCode::NONE);
}
