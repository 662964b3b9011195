//! Valid requests of Kafka's clients in every version, each after the requests that it needs.

use bytes::Bytes;
use quipu_kafka::*;
use quipu_protocol::Timestamp;
use quipu_protocol::batch::{BatchBuilder, Compression, Record};

use super::{CLUSTER, GROUP, MEMBER, PRODUCER, SEALED, encode};
use crate::machines::input;
use crate::node::LOG;

/// A topic that each input creates anew.
pub(super) const TOPIC: &str = "topic-$group";
/// Id of [`LOG`], the first log of its cluster.
const LOG_ID: Uuid = Uuid((u64::from_be_bytes(CLUSTER) as u128) << 64 | 1);
/// Kafka's number for a resource that is a topic.
pub(super) const TOPIC_RESOURCE: i8 = 2;
/// A subscription to [`LOG`], and an assignment of its partition.
const SUBSCRIPTION: &[u8] = b"\0\0\0\0\0\x01\0\x06orders\0\0\0\0";
const ASSIGNMENT: &[u8] = b"\0\0\0\0\0\x01\0\x06orders\0\0\0\x01\0\0\0\0\0\0\0\0";

/// Returns the requests of clients.
pub(super) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Seeds::default();
    seeds.of_cluster();
    seeds.of_records();
    seeds.of_offsets();
    seeds.of_members();
    seeds.of_share_groups();
    seeds.of_topics();
    seeds.of_transactions();
    seeds.inputs
}

#[derive(Default)]
pub(super) struct Seeds {
    pub(super) inputs: Vec<Vec<u8>>,
    /// The frames before the next request.
    before: Vec<Bytes>,
}

impl Seeds {
    /// Adds an input for each version.
    pub(super) fn add<R: Request>(&mut self, request: &R) {
        for version in R::KEY.versions() {
            self.inputs.push(input(SEALED, &[&self.before[..], &[encode(version, request)]].concat()));
        }
    }

    /// Like [`add`](Self::add). Later inputs begin with the request in `version`.
    fn add_and_keep<R: Request>(&mut self, version: i16, request: &R) {
        self.add(request);
        self.keep(version, request);
    }

    /// Lets later inputs begin with the request in `version`.
    pub(super) fn keep<R: Request>(&mut self, version: i16, request: &R) {
        self.before.push(encode(version, request));
    }

    fn of_transactions(&mut self) {
        let id = || GROUP.to_owned();
        self.before = vec![encode(3, &find_coordinator())];
        let join = consumer_group_heartbeat::Request {
            group_id: id(),
            member_id: "member".into(),
            rebalance_timeout_ms: 100,
            subscribed_topic_names: Some(vec![LOG.into()]),
            subscribed_topic_regex: Some("ord.*".into()),
            ..Default::default()
        };
        self.add_and_keep(1, &join);
        self.add(&consumer_group_describe::Request { group_ids: vec![id()], ..Default::default() });
        self.add_and_keep(
            4,
            &init_producer_id::Request {
                transactional_id: Some(id()),
                transaction_timeout_ms: 60_000,
                ..Default::default()
            },
        );
        let topics = vec![add_partitions_to_txn::RequestTopic { name: LOG.into(), partitions: vec![0] }];
        self.add(&add_partitions_to_txn::Request {
            v3_and_below_transactional_id: id(),
            v3_and_below_topics: topics,
            v3_and_below_producer_id: PRODUCER,
            ..Default::default()
        });
        self.add_and_keep(
            4,
            &add_offsets_to_txn::Request {
                producer_id: PRODUCER,
                transactional_id: id(),
                group_id: id(),
                ..Default::default()
            },
        );
        let topics = vec![txn_offset_commit::RequestTopic {
            name: LOG.into(),
            partitions: vec![txn_offset_commit::RequestPartition::default()],
        }];
        self.add(&txn_offset_commit::Request {
            producer_id: PRODUCER,
            transactional_id: id(),
            group_id: id(),
            topics,
            ..Default::default()
        });
        self.add(&end_txn::Request { producer_id: PRODUCER, transactional_id: id(), ..Default::default() });
        self.add(&describe_transactions::Request { transactional_ids: vec![id()] });
        self.add(&list_transactions::Request { transactional_id_pattern: Some(".*".into()), ..Default::default() });
        self.add(&describe_producers::Request {
            topics: vec![describe_producers::RequestTopic { name: LOG.into(), partition_indexes: vec![0] }],
        });
    }

    fn of_cluster(&mut self) {
        self.add(&api_versions::Request::default());
        self.add(&sasl_handshake::Request { mechanism: "PLAIN".into() });
        self.add(&sasl_authenticate::Request { auth_bytes: "\0ann\0secret".into() });
        let topics = vec![metadata::RequestTopic { name: Some(LOG.into()), topic_id: LOG_ID }];
        self.add(&metadata::Request {
            topics: Some(topics),
            include_topic_authorized_operations: true,
            ..Default::default()
        });
        self.add(&describe_cluster::Request::default());
        let topics = Some(vec![describe_log_dirs::RequestTopic { topic: LOG.into(), partitions: vec![0] }]);
        self.add(&describe_log_dirs::Request { topics });
        self.add(&init_producer_id::Request::default());
    }

    fn of_records(&mut self) {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(&Record::new(Timestamp::new(7), Bytes::from_static(b"value"))).expect("room");
        let records = Records(vec![builder.finish(None).expect("a record")]);
        let partition_data = vec![produce::RequestPartition { index: 0, records }];
        let topics = vec![produce::RequestTopic { name: LOG.into(), topic_id: LOG_ID, partition_data }];
        self.add_and_keep(9, &produce::Request { acks: -1, topic_data: topics, ..Default::default() });

        let partitions = vec![fetch::RequestPartition { partition_max_bytes: 500, ..Default::default() }];
        let topics = vec![fetch::RequestTopic { topic: LOG.into(), topic_id: LOG_ID, partitions }];
        self.add_and_keep(12, &fetch::Request { session_epoch: 0, min_bytes: 1, topics, ..Default::default() });
        let topics = vec![fetch::ForgottenTopic { topic: LOG.into(), topic_id: LOG_ID, partitions: vec![0] }];
        self.add(&fetch::Request {
            session_id: 1,
            session_epoch: 1,
            forgotten_topics_data: topics,
            ..Default::default()
        });
        self.before.pop();

        let partitions =
            [-3, -2, -1, 7].map(|at| list_offsets::RequestPartition { timestamp: at, ..Default::default() }).into();
        let topics = vec![list_offsets::RequestTopic { name: LOG.into(), partitions }];
        self.add(&list_offsets::Request { topics, ..Default::default() });
        let topic = offset_for_leader_epoch::RequestTopic { topic: LOG.into(), partitions: vec![Default::default()] };
        self.add(&offset_for_leader_epoch::Request { topics: vec![topic], ..Default::default() });
        let partitions = vec![delete_records::RequestPartition { partition_index: 0, offset: 1 }];
        let topics = vec![delete_records::RequestTopic { name: LOG.into(), partitions }];
        self.add(&delete_records::Request { topics, ..Default::default() });
        self.before.clear();
    }

    fn of_offsets(&mut self) {
        self.add_and_keep(4, &find_coordinator());
        self.add_and_keep(8, &commit());
        let topics = Some(vec![offset_fetch::RequestTopic { name: LOG.into(), partition_indexes: vec![0] }]);
        let groups = vec![offset_fetch::RequestGroup { group_id: GROUP.into(), ..Default::default() }];
        self.add(&offset_fetch::Request { group_id: GROUP.into(), topics, groups, require_stable: true });
        let topics = vec![offset_delete::RequestTopic { name: LOG.into(), partitions: vec![Default::default()] }];
        self.add(&offset_delete::Request { group_id: GROUP.into(), topics });
        self.add(&delete_groups::Request { groups_names: vec![GROUP.into()] });
        self.before.clear();
    }

    fn of_members(&mut self) {
        self.before.push(encode(4, &find_coordinator()));
        let join = join_group::Request {
            group_id: GROUP.into(),
            session_timeout_ms: 6_000,
            group_instance_id: Some("instance".into()),
            protocol_type: "consumer".into(),
            protocols: vec![join_group::Protocol { name: "range".into(), metadata: SUBSCRIPTION.into() }],
            ..Default::default()
        };
        // This version has no instance id, and gets a member id for the next request.
        self.add_and_keep(4, &join);
        self.add_and_keep(4, &join_group::Request { member_id: MEMBER.into(), group_instance_id: None, ..join });
        let assignments = vec![sync_group::Assignment { member_id: MEMBER.into(), assignment: ASSIGNMENT.into() }];
        let sync = sync_group::Request {
            group_id: GROUP.into(),
            generation_id: 1,
            member_id: MEMBER.into(),
            ..Default::default()
        };
        self.add_and_keep(5, &sync_group::Request { assignments, ..sync });
        self.add(&heartbeat::Request {
            group_id: GROUP.into(),
            generation_id: 1,
            member_id: MEMBER.into(),
            ..Default::default()
        });
        self.add(&offset_commit::Request { generation_id_or_member_epoch: 1, member_id: MEMBER.into(), ..commit() });
        self.add(&describe_groups::Request { groups: vec![GROUP.into()], ..Default::default() });
        self.add(&list_groups::Request { states_filter: vec!["Stable".into()], types_filter: vec!["classic".into()] });
        let members = vec![leave_group::RequestMember { member_id: MEMBER.into(), ..Default::default() }];
        self.add(&leave_group::Request { group_id: GROUP.into(), member_id: MEMBER.into(), members });
        self.before.clear();
    }

    fn of_share_groups(&mut self) {
        let id = || GROUP.to_owned();
        self.before = vec![encode(4, &find_coordinator())];
        let partitions = vec![alter_share_group_offsets::RequestPartition::default()];
        let topics = vec![alter_share_group_offsets::RequestTopic { topic_name: LOG.into(), partitions }];
        self.add_and_keep(0, &alter_share_group_offsets::Request { group_id: id(), topics });
        let groups = vec![describe_share_group_offsets::RequestGroup { group_id: id(), topics: None }];
        self.add(&describe_share_group_offsets::Request { groups });
        let topics = vec![delete_share_group_offsets::RequestTopic { topic_name: LOG.into() }];
        self.add(&delete_share_group_offsets::Request { group_id: id(), topics });

        let join = share_group_heartbeat::Request {
            group_id: id(),
            member_id: "member".into(),
            subscribed_topic_names: Some(vec![LOG.into()]),
            ..Default::default()
        };
        self.add_and_keep(1, &join);
        self.add(&share_group_describe::Request { group_ids: vec![id()], ..Default::default() });

        let member_id = Some(join.member_id);
        let mut topics = vec![share_fetch::RequestTopic { topic_id: LOG_ID, partitions: vec![Default::default()] }];
        let fetch = share_fetch::Request {
            group_id: Some(id()),
            member_id: member_id.clone(),
            max_records: 2,
            topics: topics.clone(),
            ..Default::default()
        };
        self.add_and_keep(2, &fetch);
        let mut acknowledge = share_acknowledge::Request {
            group_id: Some(id()),
            member_id,
            share_session_epoch: -1,
            topics: topics.clone(),
            ..Default::default()
        };
        self.add(&acknowledge);
        // Earlier inputs decide which offsets the fetch has acquired, so this one may be refused.
        let batch =
            share_fetch::AcknowledgementBatch { first_offset: 0, last_offset: 1, acknowledge_types: vec![1, 2] };
        topics[0].partitions[0].acknowledgement_batches.push(batch);
        acknowledge.topics = topics;
        self.add(&acknowledge);
        self.before.clear();
    }

    fn of_topics(&mut self) {
        let topic = create_topics::RequestTopic {
            name: TOPIC.into(),
            num_partitions: -1,
            replication_factor: -1,
            assignments: vec![create_topics::Assignment { partition_index: 0, broker_ids: vec![1] }],
            configs: vec![create_topics::RequestConfig {
                name: "cleanup.policy".into(),
                value: Some("compact".into()),
            }],
        };
        self.add_and_keep(7, &create_topics::Request { topics: vec![topic], ..Default::default() });
        let topics = vec![create_partitions::RequestTopic { name: TOPIC.into(), count: 2, assignments: None }];
        self.add(&create_partitions::Request { topics, ..Default::default() });

        let resource_type = TOPIC_RESOURCE;
        let name = || TOPIC.to_owned();
        let resource =
            describe_configs::RequestResource { resource_type, resource_name: name(), configuration_keys: None };
        self.add(&describe_configs::Request {
            resources: vec![resource],
            include_synonyms: true,
            ..Default::default()
        });
        self.add(&list_config_resources::Request { resource_types: vec![resource_type] });
        let configs = vec![alter_configs::RequestConfig { name: "retention.ms".into(), value: Some("1000".into()) }];
        let resource = alter_configs::RequestResource { resource_type, resource_name: name(), configs };
        self.add(&alter_configs::Request { resources: vec![resource], ..Default::default() });
        let configs = vec![incremental_alter_configs::RequestConfig {
            name: "cleanup.policy".into(),
            config_operation: 2,
            value: Some("delete".into()),
        }];
        let resource = incremental_alter_configs::RequestResource { resource_type, resource_name: name(), configs };
        self.add(&incremental_alter_configs::Request { resources: vec![resource], ..Default::default() });

        let topics = vec![delete_topics::RequestTopic { name: Some(name()), ..Default::default() }];
        self.add(&delete_topics::Request { topics, topic_names: vec![name()], timeout_ms: 0 });
    }
}

/// It also creates the coordinators.
pub(super) fn find_coordinator() -> find_coordinator::Request {
    find_coordinator::Request { key: GROUP.into(), key_type: 0, coordinator_keys: vec![GROUP.into()] }
}

fn commit() -> offset_commit::Request {
    let partitions =
        vec![offset_commit::RequestPartition { committed_metadata: Some("note".into()), ..Default::default() }];
    let topics = vec![offset_commit::RequestTopic { name: LOG.into(), partitions }];
    offset_commit::Request { group_id: GROUP.into(), topics, ..Default::default() }
}
