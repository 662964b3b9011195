//! Maps each kind of request to its handler. Produce, ApiVersions and the SASL requests are handled in `connection`.

use std::sync::Arc;

use bytes::Bytes;
use quipu_kafka::{ApiKey, Request, decode_request, encode_response};
use quipu_protocol::environment::BoxFuture;

use super::call::Call;
use super::credentials::{alter_user_scram_credentials, describe_user_scram_credentials};
use super::failure::Close;
use super::tools::{directories, elections, features, markers, partitions, quorum, quotas, reassignments};
use super::{
    acls, committed, configs, coordinators, fetch, groups, leader_epochs, members, metadata, offsets, produce, shares,
    topics, transactions,
};
use crate::services::read_buffers::{SendQueue, Unsent};

/// Maximum number of array elements in one request. One byte on the wire can become a hundred in memory.
pub(super) const MAX_ELEMENTS: usize = 100_000;

/// An encoded response.
#[derive(Default)]
pub(super) struct Response {
    pub(super) pieces: Vec<Bytes>,
    /// Keeps the memory of fetched records reserved until the response is dropped.
    _memory: Option<Unsent>,
}

impl Response {
    pub(super) fn without_records(pieces: Vec<Bytes>) -> Self {
        Self { pieces, _memory: None }
    }
}

/// Selects the handler of a request that needs a login, and is answered before the next one is read.
pub(super) fn dispatch<'a>(
    key: ApiKey,
    call: &'a Call,
    body: Bytes,
    fetches: &'a mut fetch::Session,
    share_sessions: &'a mut shares::Sessions,
    has_answered_heartbeat: &'a mut bool,
    send_queue: &'a Arc<SendQueue>,
) -> BoxFuture<'a, Result<Response, Close>> {
    match key {
        ApiKey::Fetch => Box::pin(async move {
            let (response, memory) =
                fetch::fetch(call, fetches, decode_request(&call.header, body, MAX_ELEMENTS)?).await;
            let pieces = encode_response::<quipu_kafka::fetch::Request>(&call.header, &response);
            Ok(Response { pieces, _memory: memory.map(|memory| send_queue.track(memory.bytes, memory.buffer)) })
        }),
        ApiKey::InitProducerId => run(call, body, produce::init_producer_id),
        ApiKey::ListOffsets => run(call, body, offsets::list_offsets),
        ApiKey::OffsetForLeaderEpoch => run(call, body, leader_epochs::offset_for_leader_epoch),
        ApiKey::DeleteRecords => run(call, body, offsets::delete_records),
        ApiKey::Metadata => run(call, body, metadata::metadata),
        ApiKey::DescribeCluster => run(call, body, metadata::describe_cluster),
        ApiKey::DescribeTopicPartitions => run(call, body, partitions::describe_topic_partitions),
        ApiKey::DescribeLogDirs => run(call, body, directories::describe_log_dirs),
        ApiKey::AlterReplicaLogDirs => run(call, body, directories::alter_replica_log_dirs),
        ApiKey::AlterPartitionReassignments => run(call, body, reassignments::alter_partition_reassignments),
        ApiKey::ListPartitionReassignments => run(call, body, reassignments::list_partition_reassignments),
        ApiKey::ElectLeaders => run(call, body, elections::elect_leaders),
        ApiKey::DescribeQuorum => run(call, body, quorum::describe_quorum),
        ApiKey::UpdateFeatures => run(call, body, features::update_features),
        ApiKey::DescribeClientQuotas => run(call, body, quotas::describe_client_quotas),
        ApiKey::AlterClientQuotas => run(call, body, quotas::alter_client_quotas),
        ApiKey::WriteTxnMarkers => run(call, body, markers::write_txn_markers),
        ApiKey::FindCoordinator => run(call, body, coordinators::find_coordinator),
        ApiKey::JoinGroup => run(call, body, groups::join_group),
        ApiKey::SyncGroup => run(call, body, groups::sync_group),
        ApiKey::Heartbeat => run(call, body, groups::heartbeat),
        ApiKey::LeaveGroup => run(call, body, groups::leave_group),
        ApiKey::DescribeGroups => run(call, body, groups::describe_groups),
        ApiKey::ListGroups => run(call, body, groups::list_groups),
        ApiKey::DeleteGroups => run(call, body, groups::delete_groups),
        ApiKey::OffsetCommit => run(call, body, committed::offset_commit),
        ApiKey::OffsetFetch => run(call, body, committed::offset_fetch),
        ApiKey::OffsetDelete => run(call, body, committed::offset_delete),
        ApiKey::TxnOffsetCommit => run(call, body, committed::txn_offset_commit),
        ApiKey::ConsumerGroupHeartbeat => Box::pin(async move {
            let request = decode_request(&call.header, body, MAX_ELEMENTS)?;
            let response = members::consumer_group_heartbeat(call, has_answered_heartbeat, request).await;
            let pieces = encode_response::<quipu_kafka::consumer_group_heartbeat::Request>(&call.header, &response);
            Ok(Response::without_records(pieces))
        }),
        ApiKey::ConsumerGroupDescribe => run(call, body, members::consumer_group_describe),
        ApiKey::ShareFetch => Box::pin(async move {
            let request = decode_request(&call.header, body, MAX_ELEMENTS)?;
            let (response, memory) = shares::share_fetch(call, share_sessions, request).await;
            let pieces = encode_response::<quipu_kafka::share_fetch::Request>(&call.header, &response);
            Ok(Response { pieces, _memory: memory.map(|memory| send_queue.track(memory.bytes, memory.buffer)) })
        }),
        ApiKey::ShareAcknowledge => Box::pin(async move {
            let request = decode_request(&call.header, body, MAX_ELEMENTS)?;
            let response = shares::share_acknowledge(call, share_sessions, request).await;
            let pieces = encode_response::<quipu_kafka::share_acknowledge::Request>(&call.header, &response);
            Ok(Response::without_records(pieces))
        }),
        ApiKey::ShareGroupHeartbeat => run(call, body, shares::share_group_heartbeat),
        ApiKey::ShareGroupDescribe => run(call, body, shares::share_group_describe),
        ApiKey::DescribeShareGroupOffsets => run(call, body, shares::describe_share_group_offsets),
        ApiKey::AlterShareGroupOffsets => run(call, body, shares::alter_share_group_offsets),
        ApiKey::DeleteShareGroupOffsets => run(call, body, shares::delete_share_group_offsets),
        ApiKey::AddPartitionsToTxn => run(call, body, transactions::add_partitions_to_txn),
        ApiKey::AddOffsetsToTxn => run(call, body, transactions::add_offsets_to_txn),
        ApiKey::EndTxn => run(call, body, transactions::end_txn),
        ApiKey::DescribeProducers => run(call, body, transactions::administration::describe_producers),
        ApiKey::DescribeTransactions => run(call, body, transactions::administration::describe_transactions),
        ApiKey::ListTransactions => run(call, body, transactions::administration::list_transactions),
        ApiKey::DescribeUserScramCredentials => run(call, body, describe_user_scram_credentials),
        ApiKey::AlterUserScramCredentials => run(call, body, alter_user_scram_credentials),
        ApiKey::CreateTopics => run(call, body, topics::create_topics),
        ApiKey::DeleteTopics => run(call, body, topics::delete_topics),
        ApiKey::CreatePartitions => run(call, body, topics::create_partitions),
        ApiKey::DescribeAcls => run(call, body, acls::describe_acls),
        ApiKey::CreateAcls => run(call, body, acls::create_acls),
        ApiKey::DeleteAcls => run(call, body, acls::delete_acls),
        ApiKey::ListConfigResources => run(call, body, configs::list_config_resources),
        ApiKey::DescribeConfigs => run(call, body, configs::describe_configs),
        ApiKey::AlterConfigs => run(call, body, configs::alter_configs),
        ApiKey::IncrementalAlterConfigs => run(call, body, configs::incremental_alter_configs),
        ApiKey::Produce | ApiKey::ApiVersions | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate => {
            unreachable!("{key:?} is handled before")
        }
    }
}

/// Decodes a request, calls its `handler`, and encodes the response.
fn run<'a, R: Request, F>(
    call: &'a Call,
    body: Bytes,
    handler: fn(&'a Call, R) -> F,
) -> BoxFuture<'a, Result<Response, Close>>
where
    F: Future<Output = Result<R::Response, Close>> + Send + 'a,
{
    // The handler is called outside of the async block, so that the block does not capture `call`. Otherwise rustc
    // would need seconds to prove that the whole node behind `call` may be shared between threads.
    let header = &call.header;
    let answer = decode_request(header, body, MAX_ELEMENTS).map(|request| handler(call, request));
    Box::pin(async move {
        let response = answer?.await?;
        Ok(Response::without_records(encode_response::<R>(header, &response)))
    })
}
