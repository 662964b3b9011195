//! Valid requests of Kafka's tools for operators.

use bytes::Bytes;
use quipu_kafka::*;
use quipu_protocol::batch::{BatchBuilder, Compression, Producer, Record, in_transaction};
use quipu_protocol::{ProducerEpoch, ProducerId, Sequence, Timestamp};

use super::seeds::{Seeds, TOPIC, TOPIC_RESOURCE, find_coordinator};
use super::{GROUP, PRODUCER};
use crate::node::LOG;

const USER: &str = "ann";
/// Kafka's numbers for the parts of an ACL.
const LITERAL: i8 = 3;
const READ: i8 = 3;
const ALLOW: i8 = 3;
/// Kafka's number for the mechanism SCRAM-SHA-256.
const SCRAM_SHA_256: i8 = 1;

/// See the module.
pub(super) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Seeds::default();
    add_cluster(&mut seeds);
    add_replicas(&mut seeds);
    add_acls(&mut seeds);
    add_quotas(&mut seeds);
    add_credentials(&mut seeds);
    add_abort(&mut seeds);
    seeds.inputs
}

fn add_cluster(seeds: &mut Seeds) {
    let topics = vec![describe_topic_partitions::RequestTopic { name: LOG.into() }];
    let cursor = Some(describe_topic_partitions::Cursor { topic_name: LOG.into(), partition_index: 0 });
    seeds.add(&describe_topic_partitions::Request { topics, cursor, ..Default::default() });

    let partitions = vec![describe_quorum::RequestPartition { partition_index: 0 }];
    let topics = vec![describe_quorum::RequestTopic { topic_name: "__cluster_metadata".into(), partitions }];
    seeds.add(&describe_quorum::Request { topics });

    let present_level =
        update_features::RequestFeature { feature: "group.version".into(), max_version_level: 1, ..Default::default() };
    seeds.add(&update_features::Request { feature_updates: vec![present_level], ..Default::default() });
}

fn add_replicas(seeds: &mut Seeds) {
    let partition = alter_partition_reassignments::RequestPartition { partition_index: 0, replicas: Some(vec![1]) };
    let topics = vec![alter_partition_reassignments::RequestTopic { name: LOG.into(), partitions: vec![partition] }];
    seeds.add(&alter_partition_reassignments::Request { topics, ..Default::default() });
    let topics = vec![list_partition_reassignments::RequestTopic { name: LOG.into(), partition_indexes: vec![0] }];
    seeds.add(&list_partition_reassignments::Request { topics: Some(topics), ..Default::default() });

    let topics = vec![alter_replica_log_dirs::RequestTopic { name: LOG.into(), partitions: vec![0] }];
    let dirs = vec![alter_replica_log_dirs::RequestDir { path: "/journal".into(), topics }];
    seeds.add(&alter_replica_log_dirs::Request { dirs });

    // The only node leads already. That is an error for a named partition, but not in a request for all of them.
    let topics = vec![elect_leaders::RequestTopic { topic: LOG.into(), partitions: vec![0] }];
    seeds.add(&elect_leaders::Request { topic_partitions: Some(topics), ..Default::default() });
    seeds.add(&elect_leaders::Request { topic_partitions: None, ..Default::default() });
}

fn add_acls(seeds: &mut Seeds) {
    let creation = create_acls::Creation {
        resource_type: TOPIC_RESOURCE,
        resource_name: LOG.into(),
        resource_pattern_type: LITERAL,
        principal: format!("User:{USER}"),
        host: "*".into(),
        operation: READ,
        permission_type: ALLOW,
    };
    seeds.add(&create_acls::Request { creations: vec![creation] });
    seeds.add(&describe_acls::Request {
        resource_type_filter: TOPIC_RESOURCE,
        resource_name_filter: Some(LOG.into()),
        operation: READ,
        permission_type: ALLOW,
        ..Default::default()
    });
    let filter = delete_acls::Filter {
        resource_type_filter: TOPIC_RESOURCE,
        resource_name_filter: Some(LOG.into()),
        operation: READ,
        permission_type: ALLOW,
        ..Default::default()
    };
    seeds.add(&delete_acls::Request { filters: vec![filter] });
}

fn add_quotas(seeds: &mut Seeds) {
    let entity = vec![alter_client_quotas::Component { entity_type: "user".into(), entity_name: Some(USER.into()) }];
    let ops = vec![alter_client_quotas::Operation { key: "producer_byte_rate".into(), value: 1_024.0, remove: false }];
    let entries = vec![alter_client_quotas::RequestEntry { entity, ops }];
    seeds.add(&alter_client_quotas::Request { entries, validate_only: false });

    let by_name =
        describe_client_quotas::Filter { entity_type: "user".into(), match_type: 0, r#match: Some(USER.into()) };
    seeds.add(&describe_client_quotas::Request { components: vec![by_name], strict: true });
}

fn add_credentials(seeds: &mut Seeds) {
    let upsertion = alter_user_scram_credentials::Upsertion {
        name: USER.into(),
        mechanism: SCRAM_SHA_256,
        iterations: 4_096,
        salt: Bytes::from_static(&[1; 16]),
        salted_password: Bytes::from_static(&[2; 32]),
    };
    seeds.add(&alter_user_scram_credentials::Request { deletions: Vec::new(), upsertions: vec![upsertion] });

    let named = vec![describe_user_scram_credentials::UserName { name: USER.into() }];
    seeds.add(&describe_user_scram_credentials::Request { users: Some(named) });
    seeds.add(&describe_user_scram_credentials::Request { users: None });
}

/// Opens a transaction, and aborts it as an operator does. It needs a topic, since [`LOG`] accepts no transactions.
fn add_abort(seeds: &mut Seeds) {
    let topic = create_topics::RequestTopic {
        name: TOPIC.into(),
        num_partitions: 1,
        replication_factor: 1,
        ..Default::default()
    };
    seeds.keep(7, &create_topics::Request { topics: vec![topic], ..Default::default() });

    let transactional_id = Some(GROUP.to_owned());
    seeds.keep(3, &find_coordinator());
    let init = init_producer_id::Request {
        transactional_id: transactional_id.clone(),
        transaction_timeout_ms: 60_000,
        ..Default::default()
    };
    seeds.keep(4, &init);

    // In this version, Produce adds its partition to the transaction.
    let partition_data = vec![produce::RequestPartition { index: 0, records: Records(vec![transactional_batch()]) }];
    let topic_data = vec![produce::RequestTopic { name: TOPIC.into(), partition_data, ..Default::default() }];
    seeds.keep(12, &produce::Request { transactional_id, acks: -1, topic_data, ..Default::default() });

    let topics = vec![write_txn_markers::RequestTopic { name: TOPIC.into(), partition_indexes: vec![0] }];
    let abort = write_txn_markers::RequestMarker { producer_id: PRODUCER, topics, ..Default::default() };
    seeds.add(&write_txn_markers::Request { markers: vec![abort] });
}

/// Returns the first batch of a new transactional producer.
fn transactional_batch() -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.push(&Record::new(Timestamp::new(7), Bytes::from_static(b"value"))).expect("room");
    let id = ProducerId::new(PRODUCER);
    let producer = Producer { id, epoch: ProducerEpoch::new(0), sequence: Sequence::new(0) };
    in_transaction(builder.finish(None).expect("a record"), producer)
}
