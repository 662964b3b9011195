//! The permission, the quota and the audit record of each call, in one table.
//!
//! The table generates the methods of [`Services`]. Each obtains a [`Permit`], and passes it to a function
//! that is private to this directory. So no protocol can reach a log without its row.
//!
//! A row's rule is computed from the request alone, so a denial cannot reveal which logs exist. A comment above a row
//! describes a second check, which the called function makes.

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message as _;
use quipu_protocol::access::Action::{
    self, Alter, AlterConfigs, Append, Checkpoint, Create, Delete, Describe, Monitor, Read,
};
use quipu_protocol::access::{Effect, KeyId, Permission, Quota, Quotas, join_token_id};
use quipu_protocol::kafka_settings::TOPIC_SETTINGS;
use quipu_protocol::{LogAlteration, LogId, UserName, v1};
use quipu_state::AccessRules;

use super::admission::Requests;
use super::append::Pipeline;
use super::group_settings::GroupSettingsChange;
use super::permit::{Cost, Permit, Rule, Sender};
use super::read::Reader;
use super::read_buffers::Buffered;
use super::{Directory, QueueChanges, Services, SharedTopics, parse};
use super::{LeaderElection, OpenTransaction, QuotaChange, TopicReassignment, quotas, relocations};
use crate::security::Need;

/// Maximum number of permissions in one grant or revocation.
const MAX_PERMISSIONS_PER_CHANGE: usize = 256;

/// Generates a method for each row: `module::call(Request) -> Response = |request| rule;`.
macro_rules! permissions {
    ($($module:ident::$call:ident($request:ty) -> $response:ty = |$binding:pat_param| $rule:expr;)*) => {
        impl Services {$(
            #[doc = concat!("Checks, meters, audits and answers a [`", stringify!($request), "`].")]
            pub async fn $call(&self, sender: Sender, request: $request) -> Result<$response, v1::Error> {
                let rule: Rule = {
                    let $binding = &request;
                    $rule
                };
                let permit = Permit::obtain(&self.0, sender, rule, request.encoded_len()).await?;
                let answer = super::$module::$call(&permit, request).await;
                permit.finish(answer.as_ref().map(|answer| answer.encoded_len())).await?;
                answer
            }
        )*}
    };
}

/// Streams check and charge each of their messages themselves.
impl Services {
    /// Opens a stream of appends. Each needs `append` on its log. An error of `requests` ends the answers.
    pub async fn append<E>(&self, sender: Sender, requests: Requests<E>) -> Result<Pipeline<E>, v1::Error> {
        let permit = Permit::obtain(&self.0, sender, any_log(&[Append]).in_lane(), 0).await?;
        Ok(Pipeline::new(permit, requests))
    }

    /// Opens a read. Each answer needs the permission again.
    pub async fn read(&self, sender: Sender, request: v1::ReadRequest) -> Result<Reader, v1::Error> {
        let permit = Permit::obtain(&self.0, sender, log(&[Read], &request.log)?.in_lane(), 0).await?;
        let opened = Reader::open(&permit, request).await;
        self.0.metrics.read(&opened);
        opened
    }
}

/// Kafka's requests name many topics or groups, and each has its own outcome.
impl Services {
    /// Opens the directory for one request. Each topic, partition and group in it needs its own permission.
    pub(crate) async fn directory(&self, sender: Sender) -> Result<Directory, v1::Error> {
        Ok(Directory::new(Permit::obtain(&self.0, sender, Rule::from(Need::Login).in_lane(), 0).await?))
    }
}

/// Generates a method for each row: `module::call(arguments) -> Response = rule;`.
macro_rules! kafka_permissions {
    ($($module:ident::$call:ident($($argument:ident: $type:ty),*) -> $response:ty = $rule:expr;)*) => {
        impl Services {$(
            pub(crate) async fn $call(&self, sender: Sender, $($argument: $type),*) -> Result<$response, v1::Error> {
                let permit = Permit::obtain(&self.0, sender, $rule, 0).await?;
                let answer = super::$module::$call(&permit, $($argument),*).await;
                permit.finish(answer.as_ref().map(|_| 0)).await?;
                answer
            }
        )*}
    };
}

// These calls of Kafka's tools have no message in `quipu.v1`.
kafka_permissions! {
    // Urgent, because a full disk may need a move.
    relocations::reassign(change: &TopicReassignment) -> relocations::InvalidTargets =
        Rule::from(Need::Cluster(Alter)).urgent(change.to_string());
    // Without `describe` on the cluster, it lists only the topics that the caller may see.
    relocations::list_relocations() -> relocations::ByTopic = Rule::from(Need::Status(Describe)).costs(Cost::Answer);
    relocations::elect_leaders(request: &LeaderElection) -> relocations::Elections =
        Rule::from(Need::Cluster(Alter)).urgent(request.to_string());
    relocations::describe_quorum() -> quipu_node::Quorum = Rule::from(Need::Status(Describe)).costs(Cost::Answer);
    quotas::list_quotas(user: Option<&str>) -> quotas::Listed = Need::Users(Action::DescribeConfigs).into();
    quotas::alter_quotas(change: &QuotaChange) -> () = Rule::from(Need::Users(AlterConfigs)).audited(change.to_string());
    // A dead-letter topic also needs `append` on it.
    group_settings::change_group_settings(change: &GroupSettingsChange) -> () =
        group(AlterConfigs, &change.group)?.audited(change.to_string());
    consumer_groups::seek_share_group(topics: &SharedTopics, offsets: &BTreeMap<LogId, u64>) -> QueueChanges =
        group(Read, topics.group.id.as_str())?.audited(topics.to_string());
    consumer_groups::forget_shared_topics(topics: &SharedTopics) -> QueueChanges =
        group(Delete, topics.group.id.as_str())?.urgent(topics.to_string());
    transactions::cancel_transaction(open: &OpenTransaction) -> bool =
        Rule::from(Need::Markers).urgent(open.key.transactional_id.clone());
    credentials::describe_credentials() -> Arc<AccessRules> = Need::Users(Describe).into();
    // The catalog also checks that the caller could grant all permissions of the user.
    credentials::alter_credentials(user: &UserName, change: v1::CredentialsChange) -> bool =
        credentials_change(Need::Users(Alter), user.as_str(), &change);
    // Kafka's ACLs are a view of the permissions. They are removed by `revoke`.
    access::access_rules(action: Action) -> Arc<AccessRules> = Rule::from(Need::Users(action)).waits();
    // It creates a user that does not exist, and so also needs `alter` on the cluster.
    access::grant_to_principal(request: v1::ChangePermissionsRequest) -> v1::AccessChanged = granting(&request)?;
    logs::allocate_idempotent_producer() -> v1::AllocateProducerResponse = Rule::from(Need::ProducerId).changes();
}

/// The actions that each allow the use of cursors. Readers keep cursors in the logs that they read, and pipelines keep
/// them in the logs that they append to.
const CURSORS: &[Action] = &[Read, Append];

permissions! {
    append::append_one(v1::AppendRequest) -> v1::AppendResponse =
        |request| log(&[Append], &request.log)?.costs(Cost::Data).in_lane();
    read::offsets(v1::OffsetsRequest) -> v1::OffsetsResponse = |request| log(&[Monitor], &request.log)?.in_lane();
    read::offset_at(v1::OffsetAtRequest) -> v1::OffsetAtResponse = |request| log(&[Read], &request.log)?;
    logs::trim(v1::TrimRequest) -> v1::TrimResponse =
        |request| log(&[Delete], &request.log)?
            .urgent(format!("{} to {}{}", request.log, request.to, if request.force { ", forced" } else { "" }));
    writers::acquire_writer(v1::AcquireWriterRequest) -> v1::AcquireWriterResponse =
        |request| log(&[Append], &request.log)?.costs(Cost::Request);
    // Needs `append`, or being the user that has acquired the lease.
    writers::release_writer(v1::ReleaseWriterRequest) -> v1::ReleaseWriterResponse =
        |_| Rule::from(Need::Login).changes();
    writers::describe_writer(v1::DescribeWriterRequest) -> v1::DescribeWriterResponse =
        |request| log(&[Monitor], &request.log)?.waits();
    writers::resolve(v1::ResolveRequest) -> v1::ResolveResponse =
        |request| log(&[Append], &request.log)?.costs(Cost::Request);

    logs::create_log(v1::CreateLogRequest) -> v1::CreateLogResponse =
        |request| named(&[Create], &request.name)?
            .audited(format!("{} {}", request.name, request.config.unwrap_or_default()).trim_end().to_owned());
    logs::alter_log(v1::AlterLogRequest) -> v1::AlterLogResponse =
        |request| named(&[AlterConfigs], &request.name)?
            .audited(format!("{} {}", request.name, request.change.unwrap_or_default()))
            .urgent_if(frees_space(request.change));
    logs::delete_log(v1::DeleteLogRequest) -> v1::DeleteLogResponse =
        |request| named(&[Delete], &request.name)?.urgent(request.name.clone());
    // Lists only the logs that the caller may monitor.
    logs::list_logs(v1::ListLogsRequest) -> v1::ListLogsResponse =
        |request| log(&[Monitor], &request.pattern).unwrap_or(any_log(&[Monitor])).costs(Cost::Answer);
    logs::describe_log(v1::DescribeLogRequest) -> v1::DescribeLogResponse =
        |request| named(&[Monitor], &request.name)?.costs(Cost::Answer);
    // Names only the logs that the caller may monitor.
    logs::status(v1::StatusRequest) -> v1::StatusResponse =
        |request| if request.addresses_only { Need::Login.into() } else { any_log(&[Monitor]).costs(Cost::Answer) };
    logs::allocate_producer(v1::AllocateProducerRequest) -> v1::AllocateProducerResponse =
        |request| if request.log.is_empty() { any_log(&[Append]) } else { log(&[Append], &request.log)? }.changes();

    topics::create_topic(v1::CreateTopicRequest) -> v1::TopicChanged = |request|
        Rule::from(Need::CreateTopic(parse("name", &request.name)?))
            .audited(topic_change(
                &request.name,
                request.partitions,
                request.config.unwrap_or_default(),
                &request.properties,
                request.dry_run,
            ));
    // These three need the action on `T/*`, or on `T` if that is a plain log. A change of both the partitions
    // and the settings needs both actions.
    topics::alter_topic(v1::AlterTopicRequest) -> v1::TopicChanged =
        |request| topic(if request.partitions > 0 { Alter } else { AlterConfigs }, &request.name)?
            .audited(topic_change(
                &request.name,
                request.partitions,
                request.change.unwrap_or_default(),
                &request.properties,
                request.dry_run,
            ))
            .urgent_if(
                request.partitions == 0 && request.properties.iter().all(limits_retention) && frees_space(request.change)
            );
    topics::delete_topic(v1::DeleteTopicRequest) -> v1::TopicChanged =
        |request| Rule::from(Need::DeleteTopic(parse("name", &request.name)?)).urgent(request.name.clone());
    topics::describe_topic(v1::DescribeTopicRequest) -> v1::DescribeTopicResponse = |request|
        topic(Monitor, &request.name)?.costs(Cost::Answer);
    // Lists only the topics that the caller may monitor.
    topics::list_topics(v1::ListTopicsRequest) -> v1::ListTopicsResponse = |_| any_log(&[Monitor]).costs(Cost::Answer);
    topic_defaults::describe_topic_defaults(v1::DescribeTopicDefaultsRequest) -> v1::TopicDefaults =
        |_| any_log(&[Monitor]);
    // Further audit records name the topics whose retention becomes shorter.
    topic_defaults::change_topic_defaults(v1::ChangeTopicDefaultsRequest) -> v1::TopicDefaultsChanged =
        |request| Rule::from(Need::Cluster(AlterConfigs))
            .audited(topic_change("defaults", 0, "", &request.settings, request.dry_run));

    // These two show only the groups and the topics that the caller may see.
    consumer_groups::list_consumer_groups(v1::ListConsumerGroupsRequest) -> v1::ListConsumerGroupsResponse = |_|
        any_log(&[Monitor, Action::Group]).costs(Cost::Answer);
    consumer_groups::describe_consumer_group(v1::DescribeConsumerGroupRequest) -> v1::DescribeConsumerGroupResponse =
        |request| group(Describe, &request.group)?.costs(Cost::Answer);
    // The call also needs `read` on each partition.
    consumer_groups::seek_consumer_group(v1::SeekConsumerGroupRequest) -> v1::ConsumerGroupChanged = |request|
        group(Read, &request.group)?.audited(request.group.clone());
    consumer_groups::delete_consumer_group(v1::DeleteConsumerGroupRequest) -> v1::ConsumerGroupChanged = |request|
        group(Delete, &request.group)?.urgent(request.group.clone());

    transactions::init_transactions(v1::InitTransactionsRequest) -> v1::TransactionalProducer =
        |request| transaction(&request.transactional_id)?.costs(Cost::Request);
    // The call also needs `transact` on the id.
    transactions::append_in_transaction(v1::AppendInTransactionRequest) -> v1::AppendResponse =
        |request| log(&[Append], &request.log)?.costs(Cost::Data).in_lane();
    transactions::end_transaction(v1::EndTransactionRequest) -> v1::EndTransactionResponse =
        |request| transaction(&request.transactional_id)?.changes();
    // These three show only the ids and the logs that the caller may see.
    transactions::list_transactions(v1::ListTransactionsRequest) -> v1::ListTransactionsResponse =
        |_| any_log(&[Monitor, Action::Transact]).costs(Cost::Answer);
    transactions::describe_transaction(v1::DescribeTransactionRequest) -> v1::TransactionDescription =
        |request| Rule::from(Need::SeeTransaction(parse("transactional_id", &request.transactional_id)?))
            .costs(Cost::Answer);
    transactions::abort_transaction(v1::AbortTransactionRequest) -> v1::TransactionDescription =
        |request| transaction(&request.transactional_id)?.urgent(request.transactional_id.clone());

    cursors::commit_cursor(v1::CommitCursorRequest) -> v1::CommitCursorResponse =
        |request| log(CURSORS, &request.log)?.costs(Cost::Request).in_lane();
    cursors::claim_cursor(v1::ClaimCursorRequest) -> v1::ClaimCursorResponse =
        |request| log(CURSORS, &request.log)?.costs(Cost::Request).in_lane();
    cursors::get_cursor(v1::GetCursorRequest) -> v1::GetCursorResponse =
        |request| log(CURSORS, &request.log)?.costs(Cost::Answer);
    cursors::list_cursors(v1::ListCursorsRequest) -> v1::ListCursorsResponse =
        |request| log(CURSORS, &request.log)?.costs(Cost::Answer);
    cursors::delete_cursor(v1::DeleteCursorRequest) -> v1::DeleteCursorResponse =
        |request| log(CURSORS, &request.log)?
            .urgent(format!("{} of {}", request.cursor, request.log))
            .costs(Cost::Request);
    cursors::release_hold(v1::ReleaseHoldRequest) -> v1::ReleaseHoldResponse =
        |request| log(CURSORS, &request.log)?.costs(Cost::Request);

    // The module says which further permissions these calls need.
    queues::create_queue(v1::CreateQueueRequest) -> v1::QueueChanged =
        |request| log(&[Read], &request.log)?.audited(queue_change(&request.log, &request.queue, request.config.as_ref()));
    queues::alter_queue(v1::AlterQueueRequest) -> v1::QueueChanged =
        |request| log(&[Read], &request.log)?.urgent(queue_change(&request.log, &request.queue, request.change.as_ref()));
    queues::seek_queue(v1::SeekQueueRequest) -> v1::QueueChanged =
        |request| log(&[Read], &request.log)?.audited(queue_change(&request.log, &request.queue, None));
    queues::delete_queue(v1::DeleteQueueRequest) -> v1::QueueChanged =
        |request| log(&[Read], &request.log)?.urgent(queue_change(&request.log, &request.queue, None));
    queues::list_queues(v1::ListQueuesRequest) -> v1::ListQueuesResponse =
        |request| log(&[Monitor], &request.log)?.costs(Cost::Answer);
    queues::receive(v1::ReceiveRequest) -> Buffered<v1::Jobs> =
        |request| log(&[Read], &request.log)?.costs(Cost::Answer).changes().in_lane();
    queues::acknowledge(v1::AcknowledgeRequest) -> Buffered<v1::AcknowledgeResponse> =
        |request| log(&[Read], &request.log)?.costs(Cost::Completion).in_lane();

    checkpoints::begin_upload(v1::BeginUploadRequest) -> v1::BeginUploadResponse =
        |request| log(&[Checkpoint], &request.log)?.costs(Cost::Request);
    checkpoints::put_chunks(v1::PutChunksRequest) -> v1::PutChunksResponse =
        |request| log(&[Checkpoint], &request.log)?.costs(Cost::Data);
    checkpoints::commit_checkpoint(v1::CommitCheckpointRequest) -> v1::CommitCheckpointResponse =
        |request| log(&[Checkpoint], &request.log)?
            .urgent(format!("{} of {}, {} bytes", request.upload, request.log, request.bytes));
    checkpoints::abort_upload(v1::AbortUploadRequest) -> v1::AbortUploadResponse =
        |request| log(&[Checkpoint], &request.log)?.changes();
    checkpoints::list_checkpoints(v1::ListCheckpointsRequest) -> v1::ListCheckpointsResponse =
        |request| log(&[Monitor], &request.log)?.costs(Cost::Answer);
    checkpoints::delete_checkpoint(v1::DeleteCheckpointRequest) -> v1::DeleteCheckpointResponse =
        |request| log(&[Delete], &request.log)?.urgent(format!("{} of {}", request.id, request.log));
    checkpoints::read_chunk(v1::ReadChunkRequest) -> Buffered<v1::ReadChunkResponse> =
        |request| log(&[Read], &request.log)?.waits().costs(Cost::Answer);

    // The call also needs `read` on all partitions of each topic that the pattern selects.
    backups::check_readable(v1::CheckReadableRequest) -> v1::CheckReadableResponse =
        |request| read_all(&request.pattern)?;
    backups::export_cluster(v1::ExportClusterRequest) -> v1::ExportClusterResponse = |_| administer()
            .urgent("users".to_owned());
    backups::import_cluster(v1::ImportClusterRequest) -> v1::ImportClusterResponse = |request|
        administer().audited(format!("backup of the time {}", request.created_at));
    backups::export_log(v1::ExportLogRequest) -> v1::ExportLogResponse =
        |request| log(&[Read], &request.log)?.costs(Cost::Answer);
    // Returns only the groups and the offsets that the caller may see.
    backups::cut_transactions(v1::CutTransactionsRequest) -> v1::CutTransactionsResponse = |_| any_log(&[Read])
            .costs(Cost::Answer);
    backups::export_records(v1::ExportRecordsRequest) -> v1::ExportRecordsResponse =
        |request| log(&[Read], &request.log)?.costs(Cost::Answer);
    backups::export_times(v1::ExportTimesRequest) -> v1::ExportTimesResponse =
        |request| log(&[Read], &request.log)?.costs(Cost::Answer);
    backups::import_records(v1::ImportRecordsRequest) -> v1::ImportRecordsResponse = |request|
        log(&[Action::Administer], &request.log)?.costs(Cost::Data);
    backups::import_log(v1::ImportLogRequest) -> v1::ImportLogResponse =
        |request| log(&[Action::Administer], &request.log)?.audited(request.log.clone());

    tiers::check_tier(v1::CheckTierRequest) -> v1::CheckTierResponse =
        |request| log(&[Action::Administer], &request.log)?.waits();
    tiers::rekey_tier(v1::RekeyTierRequest) -> v1::CheckTierResponse =
        |request| log(&[Action::Administer], &request.log)?.changes();
    tiers::refill_tier(v1::RefillTierRequest) -> v1::RefillTierResponse = |request|
        log(&[Action::Administer], &request.log)?.costs(Cost::Data);
    tiers::accept_loss(v1::AcceptLossRequest) -> v1::AcceptLossResponse = |request|
        log(&[Action::Administer], &request.log)?
            .audited(format!("{} from {} to {}", request.log, request.start, request.end));
    tiers::write_store_identity(v1::WriteStoreIdentityRequest) -> v1::WriteStoreIdentityResponse = |request|
        administer().audited(if request.adopts { "adoption" } else { "new key" }.to_owned());

    resync::count_bytes(v1::CountBytesRequest) -> v1::CountBytesResponse = |request| log(&[Monitor], &request.log)?;
    // Lists only the sessions of logs that the caller may monitor.
    resync::list_sessions(v1::ListSessionsRequest) -> v1::ListSessionsResponse =
        |_| any_log(&[Monitor]).costs(Cost::Answer);

    reader_groups::join_group(v1::JoinReaderGroupRequest) -> v1::JoinReaderGroupResponse =
        |request| Rule::from(Need::Logs(Read, parse("pattern", &request.pattern)?)).changes();
    // These five need the same action on the group's pattern.
    reader_groups::renew_member(v1::ReaderHeartbeatRequest) -> v1::ReaderHeartbeatResponse = |_| any_log(&[Read]);
    reader_groups::leave_group(v1::LeaveReaderGroupRequest) -> v1::LeaveReaderGroupResponse =
        |_| any_log(&[Read]).changes();
    reader_groups::describe_group(v1::DescribeReaderGroupRequest) -> v1::DescribeReaderGroupResponse =
        |_| any_log(&[Monitor]).costs(Cost::Answer);
    reader_groups::list_groups(v1::ListReaderGroupsRequest) -> v1::ListReaderGroupsResponse =
        |_| any_log(&[Monitor]).costs(Cost::Answer);
    reader_groups::delete_group(v1::DeleteReaderGroupRequest) -> v1::DeleteReaderGroupResponse =
        |request| any_log(&[Read]).urgent(request.group.clone());

    writer_sessions::open_session(v1::OpenWriterSessionRequest) -> v1::OpenWriterSessionResponse =
        |_| any_log(&[Append]);
    writer_sessions::watch_session(v1::WatchWriterSessionRequest) -> v1::WriterSessionState =
        |_| any_log(&[Monitor]).waits();
    // Needs the session's fence key.
    writer_sessions::report_fence(v1::ReportFenceRequest) -> v1::ReportFenceResponse = |_| any_log(&[Append]);
    // These two need the user that has opened the session.
    writer_sessions::renew_session(v1::WriterHeartbeatRequest) -> v1::WriterSessionState = |_| any_log(&[Append]);
    writer_sessions::close_session(v1::CloseWriterSessionRequest) -> v1::CloseWriterSessionResponse =
        |_| any_log(&[Append]);

    // These two name only the logs that the caller may monitor.
    placement::describe_placement(v1::DescribePlacementRequest) -> v1::DescribePlacementResponse =
        |request| if request.log.is_empty() { any_log(&[Monitor]) } else { log(&[Monitor], &request.log)? }
            .costs(Cost::Answer);
    placement::may_stop(v1::MayStopRequest) -> v1::MayStopResponse = |_| any_log(&[Monitor]).costs(Cost::Answer);
    // Urgent, because a full disk may need a move.
    placement::change_node(v1::ChangeNodeRequest) -> v1::PlacementChanged =
        |request| Rule::from(Need::Manage)
            .urgent(format!("node {}: {:?}, successor {}", request.node, request.phase(), request.successor));
    placement::confirm_disk_loss(v1::ConfirmDiskLossRequest) -> v1::ConfirmDiskLossResponse =
        |request| Rule::from(Need::Manage).urgent(format!("node {}, disk {:x}", request.node, request.disk));
    placement::move_log(v1::MoveLogRequest) -> v1::PlacementChanged =
        |request| Rule::from(Need::Manage)
            .urgent(format!("{:.255} from node {} to node {}", request.log, request.from, request.to));
    placement::cancel_move(v1::CancelMoveRequest) -> v1::PlacementChanged =
        |request| Rule::from(Need::Manage).urgent(format!("{:.255}", request.log));
    placement::lead_log(v1::LeadLogRequest) -> v1::PlacementChanged =
        |request| log(&[Alter], &request.log)?.urgent(format!("{} to node {}", request.log, request.node));
    placement::change_policy(v1::PlacementPolicy) -> v1::PlacementChanged =
        |request| Rule::from(Need::Manage).urgent(format!("{request:?}"));
    placement::plan_rebalance(v1::RebalanceRequest) -> v1::RebalancePlan = |_| Rule::from(Need::Manage)
            .costs(Cost::Answer);
    placement::rebalance(v1::RebalanceRequest) -> v1::PlacementChanged = |_| Rule::from(Need::Manage)
            .urgent("all nodes".to_owned());

    upgrades::finalize_upgrade(v1::FinalizeUpgradeRequest) -> v1::FinalizeUpgradeResponse =
        |request| Rule::from(Need::Manage).audited(format!("level {}", request.level));

    // Lists only the logs that the caller may monitor.
    inspection::inspect_logs(v1::InspectLogsRequest) -> v1::InspectLogsResponse = |_| any_log(&[Monitor])
            .costs(Cost::Answer);
    inspection::inspect_node(v1::InspectNodeRequest) -> v1::InspectNodeResponse = |_| Rule::from(Need::Metrics)
            .costs(Cost::Answer);
    inspection::report_backup(v1::BackupReport) -> v1::ReportBackupResponse = |_| Rule::from(Need::Manage).changes();

    operator::change_log_filter(v1::ChangeLogFilterRequest) -> v1::ChangeLogFilterResponse =
        |request| Rule::from(Need::Operate).urgent(request.filter.clone());
    // Not audited, because a node without a cluster has no audit log. With one, the call changes nothing.
    operator::create_cluster(v1::CreateClusterRequest) -> v1::CreateClusterResponse = |_| Need::Operate.into();

    access::create_user(v1::CreateUserRequest) -> v1::AccessChanged =
        |request| administer().audited(with_quotas(&request.user, request.quotas));
    access::delete_user(v1::DeleteUserRequest) -> v1::AccessChanged =
        |request| administer().urgent(request.user.clone());
    access::rotate_secret(v1::RotateSecretRequest) -> v1::AccessChanged =
        |request| administer()
            .audited(format!("{}, old secret kept for {} ms", request.user, request.keep_old_ms))
            .urgent_if(request.keep_old_ms == 0);
    access::change_credentials(v1::ChangeCredentialsRequest) -> v1::AccessChanged =
        |request| credentials_change(Need::Administer, &request.user, &request.change.clone().unwrap_or_default());
    access::set_quotas(v1::SetQuotasRequest) -> v1::AccessChanged = |request|
        administer().audited(with_quotas(if request.of_defaults { "(default)" } else { &request.user }, request.quotas));
    access::list_users(v1::ListUsersRequest) -> v1::ListUsersResponse =
        |request| Rule::from(if request.oneself { Need::Login } else { Need::Oneself(request.user.clone()) });
    access::grant(v1::ChangePermissionsRequest) -> v1::AccessChanged = |request| granting(request)?;
    access::revoke(v1::ChangePermissionsRequest) -> v1::AccessChanged =
        |request| revocation(request)?;
    access::check_permission(v1::CheckPermissionRequest) -> v1::CheckPermissionResponse =
        |request| Need::Oneself(request.user.clone()).into();
    access::revoke_key(v1::RevokeKeyRequest) -> v1::AccessChanged =
        |request| administer()
            .urgent(KeyId::try_from(&request.key_id[..]).map(|key| key.to_string()).unwrap_or_default());
    access::list_revoked_keys(v1::ListRevokedKeysRequest) -> v1::ListRevokedKeysResponse = |_| administer();
    access::create_join_token(v1::CreateJoinTokenRequest) -> v1::AccessChanged =
        |request| administer()
            .urgent(format!(
                "token {}: node {}, hosts {:?}", join_token_id(&request.hash), request.node, request.hosts
            ));
    access::list_join_tokens(v1::ListJoinTokensRequest) -> v1::ListJoinTokensResponse = |_| administer();
    access::revoke_join_token(v1::RevokeJoinTokenRequest) -> v1::AccessChanged =
        |request| administer().urgent(format!("token {:.16}", request.id));
    // The token is the permission.
    access::redeem_join_token(v1::RedeemJoinTokenRequest) -> v1::RedeemJoinTokenResponse =
        |_| Rule::default().changes();
}

/// Requires one of `actions` on the log that the request's field `log` names.
fn log(actions: &'static [Action], name: &str) -> Result<Rule, v1::Error> {
    Ok(Need::Log(actions, parse("log", name)?).into())
}

/// Requires one of `actions` on the log that the request's field `name` names.
fn named(actions: &'static [Action], name: &str) -> Result<Rule, v1::Error> {
    Ok(Need::Log(actions, parse("name", name)?).into())
}

fn topic(action: Action, name: &str) -> Result<Rule, v1::Error> {
    Ok(Need::Topic(action, parse("name", name)?).into())
}

fn group(action: Action, id: &str) -> Result<Rule, v1::Error> {
    Ok(Need::ConsumerGroup(action, parse("group", id)?).into())
}

fn transaction(id: &str) -> Result<Rule, v1::Error> {
    Ok(Need::Transaction(parse("transactional_id", id)?).into())
}

/// Describes a change of a topic for its audit record. The properties are truncated in number and length, which
/// affects only lists of replicas, and requests that will be refused.
fn topic_change(
    name: &str,
    partitions: u32,
    settings: impl ToString,
    properties: &[v1::TopicProperty],
    is_dry_run: bool,
) -> String {
    let mut parts = vec![name.to_owned(), settings.to_string()];
    if partitions > 0 {
        parts.push(format!("partitions {partitions}"));
    }
    parts.extend(
        properties
            .iter()
            .take(TOPIC_SETTINGS.len())
            .map(|property| format!("{:.64}={:.64}", property.name, property.value())),
    );
    if is_dry_run {
        parts.push("dry run".to_owned());
    }
    parts.retain(|part| !part.is_empty());
    parts.join(", ")
}

/// Describes a change of a queue for its audit record. Names are truncated only in requests that will be refused.
fn queue_change(log: &str, queue: &str, settings: Option<&v1::QueueConfig>) -> String {
    let settings = settings.map(ToString::to_string).unwrap_or_default();
    format!("{queue:.255} of {log} {settings:.512}").trim_end().to_owned()
}

/// Requires one of `actions` on at least one log.
fn any_log(actions: &'static [Action]) -> Rule {
    Need::AnyLog(actions).into()
}

/// Requires `read` on everything that a backup's `pattern` selects. A plain name selects a topic or a log. An empty
/// pattern selects the whole cluster, which requires an administrator.
fn read_all(pattern: &str) -> Result<Rule, v1::Error> {
    if pattern.is_empty() {
        return Ok(administer());
    }
    topic(Read, pattern).or_else(|_| Ok(Need::Logs(Read, parse("pattern", pattern)?).into()))
}

/// Requires `administer` on all logs.
fn administer() -> Rule {
    Need::Administer.into()
}

/// The rule of a change of credentials. A removal ends access, and is therefore urgent.
fn credentials_change(need: Need, user: &str, change: &v1::CredentialsChange) -> Rule {
    let only_removes = change.set_sha256.is_none() && change.set_sha512.is_none();
    Rule::from(need).audited(format!("{user}: {change}")).urgent_if(only_removes)
}

/// Requires the right to change the permissions of a request, and names them all in the audit record.
fn change_permissions(request: &v1::ChangePermissionsRequest) -> Result<Rule, v1::Error> {
    // The number of permissions is limited here already, so that the audit record can list them all.
    let count = request.permissions.len();
    if count > MAX_PERMISSIONS_PER_CHANGE {
        return Err(v1::Error::too_large(
            "max_permissions_per_change",
            MAX_PERMISSIONS_PER_CHANGE as u64,
            count as u64,
        ));
    }
    let permissions: Result<Vec<_>, _> = request.permissions.iter().map(v1::Permission::parse).collect();
    let permissions = permissions.map_err(|error| v1::Error::invalid_argument("permissions", error))?;
    let described = |Permission { effect, action, pattern }: &Permission| match effect {
        Effect::Allow => format!("{action} on {pattern}"),
        Effect::Deny => format!("deny {action} on {pattern}"),
    };
    let target = format!("{}: {}", request.user, Vec::from_iter(permissions.iter().map(described)).join(", "));
    let rule = match UserName::parse_grantee(&request.user) {
        Ok(user) if count > 0 => Need::ChangePermissions(user, permissions).into(),
        _ => administer(),
    };
    Ok(rule.audited(target))
}

/// The rule of a grant. It is urgent if it has only denials, which end access.
fn granting(request: &v1::ChangePermissionsRequest) -> Result<Rule, v1::Error> {
    let permissions = &request.permissions;
    let only_denies = !permissions.is_empty() && permissions.iter().all(|permission| permission.denies);
    Ok(change_permissions(request)?.urgent_if(only_denies))
}

/// The rule of a revocation. It is urgent unless it removes a denial, which widens access.
fn revocation(request: &v1::ChangePermissionsRequest) -> Result<Rule, v1::Error> {
    let removes_a_denial = request.permissions.iter().any(|permission| permission.denies);
    Ok(change_permissions(request)?.urgent_if(!removes_a_denial))
}

/// Returns true if `change` touches only the limits of retention and holds, and removes none of them. An operator may
/// need such a change to free a full disk.
fn frees_space(change: Option<LogAlteration>) -> bool {
    let change = change.unwrap_or_default();
    let LogAlteration { retention_bytes, retention_ms, max_hold_bytes, .. } = change;
    let removes_a_limit = [retention_bytes, retention_ms, max_hold_bytes].contains(&Some(None));
    let only_limits = LogAlteration { retention_bytes, retention_ms, max_hold_bytes, ..LogAlteration::default() };
    change == only_limits && !removes_a_limit
}

/// Returns true if `property` gives a topic a limited retention, like a change that [frees space](frees_space).
fn limits_retention(property: &v1::TopicProperty) -> bool {
    let is_limit = property.value().trim().parse().is_ok_and(|number: i64| (0..i64::MAX).contains(&number));
    is_limit && matches!(property.name.as_str(), "retention.bytes" | "retention.ms")
}

/// Describes a user and its configured quotas for an audit record.
fn with_quotas(user: &str, quotas: Option<Quotas>) -> String {
    let described = |quota: &Quota| match quotas?.get(*quota)? {
        Quotas::UNLIMITED => Some(format!("{} unlimited", quota.name())),
        limit => Some(format!("{} {limit}", quota.name())),
    };
    match Quota::ALL.iter().filter_map(described).collect::<Vec<_>>().join(", ") {
        set if set.is_empty() => user.to_owned(),
        set => format!("{user}: {set}"),
    }
}
