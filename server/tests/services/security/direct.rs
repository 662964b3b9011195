//! The services check, meter and audit by themselves. These calls pass no gRPC.

use std::net::{Ipv4Addr, SocketAddr};

use futures_util::{StreamExt as _, stream};
use quipu_protocol::access::{Action, Quota};
use quipu_protocol::environment::PeerIdentity;
use quipu_protocol::v1;
use quipu_protocol::v1::append_response::Outcome;
use quipu_protocol::v1::error::Kind;
use quipu_sdk::Quotas;
use quipu_server::{Login, Sender, Services};

use super::audit::record;
use super::cluster::Cluster;
use super::streams::append_of;
use super::{eventually, parsed};
use crate::batches::batch;
use crate::node::{LOG, within};

/// The user `ann` on a connection of a protocol that does nothing but call the services.
struct Direct {
    cluster: Cluster,
    services: Services,
    login: Login,
    authorization: String,
}

impl Direct {
    async fn start(permissions: &[(Action, &str)]) -> Self {
        let cluster = Cluster::start().await;
        cluster.create_log(LOG).await;
        let (_, secret) = cluster.user_with_secret("ann", permissions).await;
        let services = cluster.servers[0].services();
        let login = services.connect(SocketAddr::from((Ipv4Addr::LOCALHOST, 1)), PeerIdentity::Anonymous);
        let authorization = quipu_protocol::access::basic_header(&parsed("ann"), &secret);
        Self { cluster, services, login, authorization }
    }

    async fn sender(&self, call: &str) -> Sender {
        within(self.login.sender(call, Some(self.authorization.as_bytes()))).await.expect("ann can log in")
    }

    /// Waits for the audit record of a refused call.
    async fn is_audited(&self, call: &str, result: &str) {
        assert_eq!(record(&self.cluster, call, result).await["user"], "ann", "{call}");
    }

    /// Sends one append on a stream.
    async fn append_on_a_stream(&self, call: &str) -> Result<(), v1::Error> {
        let requests = stream::iter([Ok::<_, v1::Error>(append_of(LOG, batch(&[&"a".repeat(1_000)])))]).boxed();
        let mut answers = self.services.append(self.sender(call).await, requests).await?;
        match within(answers.next()).await.expect("an answer")?.outcome {
            Some(Outcome::Error(error)) => Err(error),
            _ => Ok(()),
        }
    }
}

/// Makes a call whose request has the given fields. The audit log names it by its method.
macro_rules! call {
    ($direct:ident.$method:ident($request:ident { $($field:ident: $value:expr),* })) => {{
        #[allow(clippy::needless_update, reason = "some requests have no other field")]
        let request = v1::$request { $($field: $value.into(),)* ..Default::default() };
        let sender = $direct.sender(stringify!($method)).await;
        within(Box::pin($direct.services.$method(sender, request))).await.map(drop)
    }};
}

#[tokio::test]
async fn every_call_without_the_permission_is_denied_and_audited() {
    let direct = Direct::start(&[]).await;
    let mut denied = Vec::new();
    macro_rules! denied {
        ($($method:ident $request:ident $fields:tt)*) => {$(
            denied.push((stringify!($method), call!(direct.$method($request $fields))));
        )*};
    }
    denied! {
        read ReadRequest { log: LOG }
        append_one AppendRequest { log: LOG }
        offsets OffsetsRequest { log: LOG }
        offset_at OffsetAtRequest { log: LOG }
        trim TrimRequest { log: LOG }
        acquire_writer AcquireWriterRequest { log: LOG }
        release_writer ReleaseWriterRequest { log: LOG }
        describe_writer DescribeWriterRequest { log: LOG }
        resolve ResolveRequest { log: LOG }
        create_log CreateLogRequest { name: LOG }
        alter_log AlterLogRequest { name: LOG }
        delete_log DeleteLogRequest { name: LOG }
        list_logs ListLogsRequest {}
        describe_log DescribeLogRequest { name: LOG }
        status StatusRequest {}
        create_topic CreateTopicRequest { name: LOG }
        alter_topic AlterTopicRequest { name: LOG }
        delete_topic DeleteTopicRequest { name: LOG }
        describe_topic DescribeTopicRequest { name: LOG }
        list_topics ListTopicsRequest {}
        describe_topic_defaults DescribeTopicDefaultsRequest {}
        change_topic_defaults ChangeTopicDefaultsRequest {}
        list_consumer_groups ListConsumerGroupsRequest {}
        describe_consumer_group DescribeConsumerGroupRequest { group: LOG }
        seek_consumer_group SeekConsumerGroupRequest { group: LOG }
        delete_consumer_group DeleteConsumerGroupRequest { group: LOG }
        init_transactions InitTransactionsRequest { transactional_id: LOG }
        append_in_transaction AppendInTransactionRequest { log: LOG }
        end_transaction EndTransactionRequest { transactional_id: LOG }
        list_transactions ListTransactionsRequest {}
        describe_transaction DescribeTransactionRequest { transactional_id: LOG }
        abort_transaction AbortTransactionRequest { transactional_id: LOG }
        allocate_producer AllocateProducerRequest {}
        commit_cursor CommitCursorRequest { log: LOG }
        claim_cursor ClaimCursorRequest { log: LOG }
        get_cursor GetCursorRequest { log: LOG }
        list_cursors ListCursorsRequest { log: LOG }
        delete_cursor DeleteCursorRequest { log: LOG }
        release_hold ReleaseHoldRequest { log: LOG }
        create_queue CreateQueueRequest { log: LOG }
        alter_queue AlterQueueRequest { log: LOG }
        seek_queue SeekQueueRequest { log: LOG }
        delete_queue DeleteQueueRequest { log: LOG }
        list_queues ListQueuesRequest { log: LOG }
        receive ReceiveRequest { log: LOG }
        acknowledge AcknowledgeRequest { log: LOG }
        begin_upload BeginUploadRequest { log: LOG }
        put_chunks PutChunksRequest { log: LOG }
        commit_checkpoint CommitCheckpointRequest { log: LOG }
        abort_upload AbortUploadRequest { log: LOG }
        list_checkpoints ListCheckpointsRequest { log: LOG }
        delete_checkpoint DeleteCheckpointRequest { log: LOG }
        read_chunk ReadChunkRequest { log: LOG }
        check_readable CheckReadableRequest { pattern: LOG }
        export_cluster ExportClusterRequest {}
        import_cluster ImportClusterRequest {}
        export_log ExportLogRequest { log: LOG }
        cut_transactions CutTransactionsRequest {}
        export_records ExportRecordsRequest { log: LOG }
        export_times ExportTimesRequest { log: LOG }
        import_records ImportRecordsRequest { log: LOG }
        import_log ImportLogRequest { log: LOG }
        check_tier CheckTierRequest { log: LOG }
        rekey_tier RekeyTierRequest { log: LOG }
        refill_tier RefillTierRequest { log: LOG }
        accept_loss AcceptLossRequest { log: LOG }
        write_store_identity WriteStoreIdentityRequest {}
        count_bytes CountBytesRequest { log: LOG }
        list_sessions ListSessionsRequest {}
        join_group JoinReaderGroupRequest { pattern: LOG }
        renew_member ReaderHeartbeatRequest {}
        leave_group LeaveReaderGroupRequest {}
        describe_group DescribeReaderGroupRequest {}
        list_groups ListReaderGroupsRequest {}
        delete_group DeleteReaderGroupRequest {}
        open_session OpenWriterSessionRequest {}
        watch_session WatchWriterSessionRequest {}
        report_fence ReportFenceRequest {}
        renew_session WriterHeartbeatRequest {}
        close_session CloseWriterSessionRequest {}
        describe_placement DescribePlacementRequest {}
        change_node ChangeNodeRequest {}
        confirm_disk_loss ConfirmDiskLossRequest {}
        may_stop MayStopRequest {}
        move_log MoveLogRequest { log: LOG }
        cancel_move CancelMoveRequest { log: LOG }
        lead_log LeadLogRequest { log: LOG }
        change_policy PlacementPolicy {}
        plan_rebalance RebalanceRequest {}
        rebalance RebalanceRequest {}
        change_log_filter ChangeLogFilterRequest {}
        create_cluster CreateClusterRequest {}
        finalize_upgrade FinalizeUpgradeRequest {}
        inspect_logs InspectLogsRequest {}
        inspect_node InspectNodeRequest {}
        report_backup BackupReport {}
        create_user CreateUserRequest {}
        delete_user DeleteUserRequest {}
        rotate_secret RotateSecretRequest {}
        change_credentials ChangeCredentialsRequest {}
        set_quotas SetQuotasRequest {}
        list_users ListUsersRequest {}
        grant ChangePermissionsRequest {}
        revoke ChangePermissionsRequest {}
        check_permission CheckPermissionRequest {}
        revoke_key RevokeKeyRequest {}
        list_revoked_keys ListRevokedKeysRequest {}
        create_join_token CreateJoinTokenRequest {}
        list_join_tokens ListJoinTokensRequest {}
        revoke_join_token RevokeJoinTokenRequest {}
    }
    denied.push(("append", direct.append_on_a_stream("append").await));
    for (call, answer) in &denied {
        assert!(matches!(answer, Err(v1::Error { kind: Some(Kind::PermissionDenied(_)), .. })), "{call}: {answer:?}");
        direct.is_audited(call, "denied").await;
    }
    // The token is the permission of this one.
    assert!(call!(direct.redeem_join_token(RedeemJoinTokenRequest {})).is_err());
    direct.is_audited("redeem_join_token", "login_failed").await;
    assert_eq!(denied.len() + 1, super::descriptors::calls("quipu.v1.").len(), "a call is missing here");
}

#[tokio::test]
async fn every_service_refuses_and_audits_a_user_over_its_quota() {
    let direct = Direct::start(&[(Action::Administer, "*")]).await;
    let mut quotas = Quotas::default();
    for quota in [Quota::AppendRate, Quota::ReadRate, Quota::AuditBytes, Quota::WriterSessions] {
        quotas.set(quota, Some(1));
    }
    within(direct.cluster.access().set_quotas(&parsed("ann"), quotas)).await.expect("the quotas are set");
    // The first use of each quota passes, and exceeds it.
    direct.append_on_a_stream("first").await.expect("is appended");
    call!(direct.status(StatusRequest {})).expect("is answered");
    call!(direct.create_log(CreateLogRequest { name: "other" })).expect("is created");
    eventually(async || call!(direct.open_session(OpenWriterSessionRequest { timeout_ms: 60_000_u64 })).ok()).await;
    // Calls that may end an emergency have a rate of their own.
    let long = "x".repeat(20_000);
    assert!(call!(direct.change_log_filter(ChangeLogFilterRequest { filter: long.as_str() })).is_err());

    let from = Some(v1::read_request::From::Offset(0));
    let refused = [
        ("append", direct.append_on_a_stream("append").await),
        ("append_one", call!(direct.append_one(AppendRequest { log: LOG }))),
        ("read", call!(direct.read(ReadRequest { log: LOG, from: from }))),
        ("acquire_writer", call!(direct.acquire_writer(AcquireWriterRequest { log: LOG }))),
        ("describe_log", call!(direct.describe_log(DescribeLogRequest { name: LOG }))),
        ("alter_log", call!(direct.alter_log(AlterLogRequest { name: LOG }))),
        ("commit_cursor", call!(direct.commit_cursor(CommitCursorRequest { log: LOG }))),
        ("put_chunks", call!(direct.put_chunks(PutChunksRequest { log: LOG }))),
        ("read_chunk", call!(direct.read_chunk(ReadChunkRequest { log: LOG }))),
        ("list_sessions", call!(direct.list_sessions(ListSessionsRequest {}))),
        ("list_groups", call!(direct.list_groups(ListReaderGroupsRequest {}))),
        ("open_session", call!(direct.open_session(OpenWriterSessionRequest { timeout_ms: 60_000_u64 }))),
        ("change_log_filter", call!(direct.change_log_filter(ChangeLogFilterRequest {}))),
        ("create_user", call!(direct.create_user(CreateUserRequest { user: "bob" }))),
    ];
    for (call, answer) in refused {
        let kind = answer.expect_err(call).kind;
        assert!(matches!(kind, Some(Kind::Throttled(_) | Kind::QuotaExceeded(_))), "{call}: {kind:?}");
        direct.is_audited(call, "over_quota").await;
    }
    assert_eq!(direct.cluster.end(LOG).await, 1);
}

#[tokio::test]
async fn logs_and_connections_beyond_a_quota_are_refused_and_audited() {
    let direct = Direct::start(&[(Action::Create, "*")]).await;
    let mut quotas = Quotas::default();
    quotas.set(Quota::Logs, Some(1));
    quotas.set(Quota::Connections, Some(1));
    within(direct.cluster.access().set_quotas(&parsed("ann"), quotas)).await.expect("the quotas are set");
    call!(direct.create_log(CreateLogRequest { name: "first" })).expect("is within the quota");
    call!(direct.create_log(CreateLogRequest { name: "second" })).expect_err("exceeds the quota");
    direct.is_audited("create_log", "over_quota").await;

    let second = direct.services.connect(SocketAddr::from((Ipv4Addr::LOCALHOST, 2)), PeerIdentity::Anonymous);
    assert!(within(second.sender("login", Some(direct.authorization.as_bytes()))).await.is_err());
    direct.is_audited("login", "over_quota").await;
}
