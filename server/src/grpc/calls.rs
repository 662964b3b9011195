//! The calls of `quipu.v1`, each with the method of [`Services`] that answers it.

use futures_util::stream;
use quipu_protocol::trace::TRACEPARENT;
use quipu_protocol::v1;
use tonic::{Request, Response, Status, Streaming};

use super::login::ConnectionInfo;
use super::read_body;
use super::request_body::AppendBody;
use crate::services::{Pipeline, Sender, Services};

/// All services of `quipu.v1`.
#[derive(Clone)]
pub(crate) struct Grpc(pub(crate) Services);

type Answer<T> = Result<Response<T>, Status>;

/// Implements a service: `call(Request) -> Response;`, with `= method` if that has another name. Calls
/// that need more than that follow in braces.
macro_rules! calls {
    (@method $services:expr, $request:ident, $call:ident $(, $unused:ident)?) => {
        $services.$call(sender(&$request)?, $request.into_inner())
    };
    ($service:path { $($call:ident($request:ty) -> $response:ty $(= $method:ident)?;)* } $({ $($more:tt)* })?) => {
        impl $service for Grpc {
            $(async fn $call(&self, request: Request<$request>) -> Answer<$response> {
                Ok(Response::new(calls!(@method self.0, request, $($method,)? $call).await?))
            })*
            $($($more)*)?
        }
    };
}

calls! {
    v1::records_server::Records {
        append_one(v1::AppendRequest) -> v1::AppendResponse;
        offsets(v1::OffsetsRequest) -> v1::OffsetsResponse;
        offset_at(v1::OffsetAtRequest) -> v1::OffsetAtResponse;
        trim(v1::TrimRequest) -> v1::TrimResponse;
        acquire_writer(v1::AcquireWriterRequest) -> v1::AcquireWriterResponse;
        release_writer(v1::ReleaseWriterRequest) -> v1::ReleaseWriterResponse;
        describe_writer(v1::DescribeWriterRequest) -> v1::DescribeWriterResponse;
        resolve(v1::ResolveRequest) -> v1::ResolveResponse;
    } {
        type AppendStream = Pipeline<Status>;
        type ReadStream = stream::Empty<Result<v1::ReadResponse, Status>>;

        async fn append(&self, request: Request<Streaming<v1::AppendRequest>>) -> Answer<Pipeline<Status>> {
            let sender = sender(&request)?;
            Ok(Response::new(self.0.append(sender, AppendBody::requests_of(&request)?).await?))
        }

        async fn read(&self, request: Request<v1::ReadRequest>) -> Answer<Self::ReadStream> {
            let queue = read_body::send_queue(&self.0, &request)?;
            let reader = self.0.read(sender(&request)?, request.into_inner()).await?;
            let answers = stream::unfold(reader, |mut reader| async move { Some((reader.answer().await?, reader)) });
            Ok(read_body::response(stream::empty(), queue, answers))
        }
    }
}

calls! {
    v1::cluster_server::Cluster {
        create_log(v1::CreateLogRequest) -> v1::CreateLogResponse;
        alter_log(v1::AlterLogRequest) -> v1::AlterLogResponse;
        delete_log(v1::DeleteLogRequest) -> v1::DeleteLogResponse;
        list_logs(v1::ListLogsRequest) -> v1::ListLogsResponse;
        describe_log(v1::DescribeLogRequest) -> v1::DescribeLogResponse;
        status(v1::StatusRequest) -> v1::StatusResponse;
        allocate_producer(v1::AllocateProducerRequest) -> v1::AllocateProducerResponse;
        finalize_upgrade(v1::FinalizeUpgradeRequest) -> v1::FinalizeUpgradeResponse;
    }
}

calls! { v1::topics_server::Topics {
    create_topic(v1::CreateTopicRequest) -> v1::TopicChanged;
    alter_topic(v1::AlterTopicRequest) -> v1::TopicChanged;
    delete_topic(v1::DeleteTopicRequest) -> v1::TopicChanged;
    list_topics(v1::ListTopicsRequest) -> v1::ListTopicsResponse;
    describe_topic(v1::DescribeTopicRequest) -> v1::DescribeTopicResponse;
    describe_topic_defaults(v1::DescribeTopicDefaultsRequest) -> v1::TopicDefaults;
    change_topic_defaults(v1::ChangeTopicDefaultsRequest) -> v1::TopicDefaultsChanged;
} }

calls! { v1::transactions_server::Transactions {
    init_transactions(v1::InitTransactionsRequest) -> v1::TransactionalProducer;
    append_in_transaction(v1::AppendInTransactionRequest) -> v1::AppendResponse;
    end_transaction(v1::EndTransactionRequest) -> v1::EndTransactionResponse;
    list_transactions(v1::ListTransactionsRequest) -> v1::ListTransactionsResponse;
    describe_transaction(v1::DescribeTransactionRequest) -> v1::TransactionDescription;
    abort_transaction(v1::AbortTransactionRequest) -> v1::TransactionDescription;
} }

calls! { v1::consumer_groups_server::ConsumerGroups {
    list_consumer_groups(v1::ListConsumerGroupsRequest) -> v1::ListConsumerGroupsResponse;
    describe_consumer_group(v1::DescribeConsumerGroupRequest) -> v1::DescribeConsumerGroupResponse;
    seek_consumer_group(v1::SeekConsumerGroupRequest) -> v1::ConsumerGroupChanged;
    delete_consumer_group(v1::DeleteConsumerGroupRequest) -> v1::ConsumerGroupChanged;
} }

calls! {
    v1::queues_server::Queues {
        create_queue(v1::CreateQueueRequest) -> v1::QueueChanged;
        alter_queue(v1::AlterQueueRequest) -> v1::QueueChanged;
        seek_queue(v1::SeekQueueRequest) -> v1::QueueChanged;
        delete_queue(v1::DeleteQueueRequest) -> v1::QueueChanged;
        list_queues(v1::ListQueuesRequest) -> v1::ListQueuesResponse;
    } {
        async fn receive(&self, request: Request<v1::ReceiveRequest>) -> Answer<v1::Jobs> {
            let queue = read_body::send_queue(&self.0, &request)?;
            let jobs = self.0.receive(sender(&request)?, request.into_inner()).await?;
            Ok(read_body::response(v1::Jobs::default(), queue, stream::iter([Ok(jobs)])))
        }

        async fn acknowledge(&self, request: Request<v1::AcknowledgeRequest>) -> Answer<v1::AcknowledgeResponse> {
            let queue = read_body::send_queue(&self.0, &request)?;
            let answer = self.0.acknowledge(sender(&request)?, request.into_inner()).await?;
            Ok(read_body::response(v1::AcknowledgeResponse::default(), queue, stream::iter([Ok(answer)])))
        }
    }
}

calls! {
    v1::cursors_server::Cursors {
        commit_cursor(v1::CommitCursorRequest) -> v1::CommitCursorResponse;
        claim_cursor(v1::ClaimCursorRequest) -> v1::ClaimCursorResponse;
        get_cursor(v1::GetCursorRequest) -> v1::GetCursorResponse;
        list_cursors(v1::ListCursorsRequest) -> v1::ListCursorsResponse;
        delete_cursor(v1::DeleteCursorRequest) -> v1::DeleteCursorResponse;
        release_hold(v1::ReleaseHoldRequest) -> v1::ReleaseHoldResponse;
    }
}

calls! {
    v1::checkpoints_server::Checkpoints {
        begin_upload(v1::BeginUploadRequest) -> v1::BeginUploadResponse;
        put_chunks(v1::PutChunksRequest) -> v1::PutChunksResponse;
        commit_checkpoint(v1::CommitCheckpointRequest) -> v1::CommitCheckpointResponse;
        abort_upload(v1::AbortUploadRequest) -> v1::AbortUploadResponse;
        list_checkpoints(v1::ListCheckpointsRequest) -> v1::ListCheckpointsResponse;
        delete_checkpoint(v1::DeleteCheckpointRequest) -> v1::DeleteCheckpointResponse;
    } {
        async fn read_chunk(&self, request: Request<v1::ReadChunkRequest>) -> Answer<v1::ReadChunkResponse> {
            let queue = read_body::send_queue(&self.0, &request)?;
            let answer = self.0.read_chunk(sender(&request)?, request.into_inner()).await?;
            Ok(read_body::response(v1::ReadChunkResponse::default(), queue, stream::iter([Ok(answer)])))
        }
    }
}

calls! {
    v1::backups_server::Backups {
        check_readable(v1::CheckReadableRequest) -> v1::CheckReadableResponse;
        export_cluster(v1::ExportClusterRequest) -> v1::ExportClusterResponse;
        import_cluster(v1::ImportClusterRequest) -> v1::ImportClusterResponse;
        export_log(v1::ExportLogRequest) -> v1::ExportLogResponse;
        cut_transactions(v1::CutTransactionsRequest) -> v1::CutTransactionsResponse;
        export_records(v1::ExportRecordsRequest) -> v1::ExportRecordsResponse;
        export_times(v1::ExportTimesRequest) -> v1::ExportTimesResponse;
        import_records(v1::ImportRecordsRequest) -> v1::ImportRecordsResponse;
        import_log(v1::ImportLogRequest) -> v1::ImportLogResponse;
    }
}

calls! {
    v1::tiers_server::Tiers {
        check_tier(v1::CheckTierRequest) -> v1::CheckTierResponse;
        rekey_tier(v1::RekeyTierRequest) -> v1::CheckTierResponse;
        refill_tier(v1::RefillTierRequest) -> v1::RefillTierResponse;
        accept_loss(v1::AcceptLossRequest) -> v1::AcceptLossResponse;
        write_store_identity(v1::WriteStoreIdentityRequest) -> v1::WriteStoreIdentityResponse;
    }
}

calls! {
    v1::resync_server::Resync {
        count_bytes(v1::CountBytesRequest) -> v1::CountBytesResponse;
        list_sessions(v1::ListSessionsRequest) -> v1::ListSessionsResponse;
    }
}

calls! {
    v1::reader_groups_server::ReaderGroups {
        join(v1::JoinReaderGroupRequest) -> v1::JoinReaderGroupResponse = join_group;
        heartbeat(v1::ReaderHeartbeatRequest) -> v1::ReaderHeartbeatResponse = renew_member;
        leave(v1::LeaveReaderGroupRequest) -> v1::LeaveReaderGroupResponse = leave_group;
        describe(v1::DescribeReaderGroupRequest) -> v1::DescribeReaderGroupResponse = describe_group;
        list(v1::ListReaderGroupsRequest) -> v1::ListReaderGroupsResponse = list_groups;
        delete(v1::DeleteReaderGroupRequest) -> v1::DeleteReaderGroupResponse = delete_group;
    }
}

calls! {
    v1::writer_sessions_server::WriterSessions {
        open(v1::OpenWriterSessionRequest) -> v1::OpenWriterSessionResponse = open_session;
        watch(v1::WatchWriterSessionRequest) -> v1::WriterSessionState = watch_session;
        report_fence(v1::ReportFenceRequest) -> v1::ReportFenceResponse;
        heartbeat(v1::WriterHeartbeatRequest) -> v1::WriterSessionState = renew_session;
        close(v1::CloseWriterSessionRequest) -> v1::CloseWriterSessionResponse = close_session;
    }
}

calls! {
    v1::placement_server::Placement {
        describe_placement(v1::DescribePlacementRequest) -> v1::DescribePlacementResponse;
        change_node(v1::ChangeNodeRequest) -> v1::PlacementChanged;
        confirm_disk_loss(v1::ConfirmDiskLossRequest) -> v1::ConfirmDiskLossResponse;
        may_stop(v1::MayStopRequest) -> v1::MayStopResponse;
        move_log(v1::MoveLogRequest) -> v1::PlacementChanged;
        cancel_move(v1::CancelMoveRequest) -> v1::PlacementChanged;
        lead_log(v1::LeadLogRequest) -> v1::PlacementChanged;
        change_policy(v1::PlacementPolicy) -> v1::PlacementChanged;
        plan_rebalance(v1::RebalanceRequest) -> v1::RebalancePlan;
        rebalance(v1::RebalanceRequest) -> v1::PlacementChanged;
    }
}

calls! {
    v1::inspection_server::Inspection {
        inspect_logs(v1::InspectLogsRequest) -> v1::InspectLogsResponse;
        inspect_node(v1::InspectNodeRequest) -> v1::InspectNodeResponse;
        report_backup(v1::BackupReport) -> v1::ReportBackupResponse;
    }
}

calls! {
    v1::operator_server::Operator {
        change_log_filter(v1::ChangeLogFilterRequest) -> v1::ChangeLogFilterResponse;
        create_cluster(v1::CreateClusterRequest) -> v1::CreateClusterResponse;
    }
}

calls! {
    v1::access_server::Access {
        create_user(v1::CreateUserRequest) -> v1::AccessChanged;
        delete_user(v1::DeleteUserRequest) -> v1::AccessChanged;
        rotate_secret(v1::RotateSecretRequest) -> v1::AccessChanged;
        change_credentials(v1::ChangeCredentialsRequest) -> v1::AccessChanged;
        set_quotas(v1::SetQuotasRequest) -> v1::AccessChanged;
        list_users(v1::ListUsersRequest) -> v1::ListUsersResponse;
        grant(v1::ChangePermissionsRequest) -> v1::AccessChanged;
        revoke(v1::ChangePermissionsRequest) -> v1::AccessChanged;
        check_permission(v1::CheckPermissionRequest) -> v1::CheckPermissionResponse;
        revoke_key(v1::RevokeKeyRequest) -> v1::AccessChanged;
        list_revoked_keys(v1::ListRevokedKeysRequest) -> v1::ListRevokedKeysResponse;
        create_join_token(v1::CreateJoinTokenRequest) -> v1::AccessChanged;
        list_join_tokens(v1::ListJoinTokensRequest) -> v1::ListJoinTokensResponse;
        revoke_join_token(v1::RevokeJoinTokenRequest) -> v1::AccessChanged;
        redeem_join_token(v1::RedeemJoinTokenRequest) -> v1::RedeemJoinTokenResponse;
    }
}

/// The sender of a request, as the [login](super::login) has identified it.
fn sender<T>(request: &Request<T>) -> Result<Sender, v1::Error> {
    let caller = request.extensions().get().cloned();
    Ok(Sender {
        caller: caller.ok_or_else(|| v1::Error::unauthenticated("the call has passed no login"))?,
        lane: request.extensions().get::<ConnectionInfo>().map(|connection| connection.wake_lane.clone()),
        // An invalid span is ignored, because no call depends on it.
        span: request.metadata().get(TRACEPARENT).and_then(|span| span.to_str().ok()?.parse().ok()),
    })
}
