//! The permission that each call of `quipu.v1` needs, in one table.
//!
//! The table implements the trait of each service for [`Checked`], and the node serves only these.
//! A call without a row therefore does not compile.
//!
//! A row sees only the request, so that a denial cannot depend on the logs that exist. Rows with a
//! comment have a second check in their service.

use prost::Message as _;
use quipu_protocol::access::Action::{self, Alter, Append, Checkpoint, Create, Delete, Monitor, Read};
use quipu_protocol::access::{KeyId, Permission, Quota, Quotas, join_token_id};
use quipu_protocol::v1::access_server::Access;
use quipu_protocol::v1::checkpoints_server::Checkpoints;
use quipu_protocol::v1::cluster_server::Cluster;
use quipu_protocol::v1::cursors_server::Cursors;
use quipu_protocol::v1::operator_server::Operator;
use quipu_protocol::v1::reader_groups_server::ReaderGroups;
use quipu_protocol::v1::records_server::Records;
use quipu_protocol::v1::resync_server::Resync;
use quipu_protocol::v1::writer_sessions_server::WriterSessions;
use quipu_protocol::{LogAlteration, LogPattern, v1};
use quipu_raft::catalog::MAX_PERMISSIONS;
use tonic::{Request, Response, Status, Streaming};

use super::{
    AccessService, CheckpointsService, ClusterService, CursorsService, OperatorService, ReaderGroupsService,
    RecordsService, ResyncService, WriterSessionsService, caller, log_name,
};
use crate::security::{AuditedCall, Caller, Need, Traffic, WithoutAudit};

/// A service whose calls are checked by the table.
pub(crate) struct Checked<S>(pub(crate) S);

/// Implements each service: `call(Request) -> Response = |request| rule;`. Calls with streams come
/// first, in brackets. They charge their messages themselves.
macro_rules! permissions {
    ($(
        $service:ident[$($open:ident($opening:ty) -> $stream:ident = |$first:pat_param| $opens:expr;)*] for $inner:ty {
            $($call:ident($request:ty) -> $response:ty = |$it:pat_param| $rule:expr;)*
        }
    )*) => {$(
        #[tonic::async_trait]
        impl $service for Checked<$inner> {
            $(type $stream = <$inner as $service>::$stream;

            async fn $open(&self, request: Request<$opening>) -> Result<Response<Self::$stream>, Status> {
                let caller = caller(&request)?;
                if !caller.is_unchecked() {
                    let rule: Rule = {
                        let $first = request.get_ref();
                        $opens
                    };
                    Permit::obtain(caller, rule, 0).await?;
                }
                self.0.$open(request).await
            })*

            $(async fn $call(&self, request: Request<$request>) -> Result<Response<$response>, Status> {
                let caller = caller(&request)?;
                if caller.is_unchecked() {
                    return self.0.$call(request).await;
                }
                let rule: Rule = {
                    let $it = request.get_ref();
                    $rule
                };
                let mut permit = Permit::obtain(caller, rule, request.get_ref().encoded_len()).await?;
                let answer = self.0.$call(request).await;
                permit.record(answer.as_ref().map(|answer| answer.get_ref().encoded_len()));
                permit.confirm().await?;
                answer
            })*
        }
    )*};
}

/// Readers keep positions in the logs that they read, and pipelines in those that they write.
const CURSORS: &[Action] = &[Read, Append];

permissions! {
    Records[
        // Each append of the stream needs `append` on its log.
        append(Streaming<v1::AppendRequest>) -> AppendStream = |_| any_log(&[Append]);
        // Each answer needs it again.
        read(v1::ReadRequest) -> ReadStream = |it| log(&[Read], &it.log)?;
    ] for RecordsService {
        append_one(v1::AppendRequest) -> v1::AppendResponse = |it| log(&[Append], &it.log)?.costs(Cost::Data);
        offsets(v1::OffsetsRequest) -> v1::OffsetsResponse = |it| log(&[Monitor], &it.log)?;
        offset_at(v1::OffsetAtRequest) -> v1::OffsetAtResponse = |it| log(&[Read], &it.log)?;
        trim(v1::TrimRequest) -> v1::TrimResponse =
            |it| log(&[Delete], &it.log)?.urgent(format!("{} to {}{}", it.log, it.to, if it.force { ", forced" } else { "" }));
        acquire_writer(v1::AcquireWriterRequest) -> v1::AcquireWriterResponse = |it| log(&[Append], &it.log)?.costs(Cost::Request);
        // Needs `append`, or being the user that has acquired the lease.
        release_writer(v1::ReleaseWriterRequest) -> v1::ReleaseWriterResponse = |_| Need::Login.into();
        describe_writer(v1::DescribeWriterRequest) -> v1::DescribeWriterResponse = |it| log(&[Monitor], &it.log)?.waits();
        resolve(v1::ResolveRequest) -> v1::ResolveResponse = |it| log(&[Append], &it.log)?.costs(Cost::Request);
    }

    Cluster[] for ClusterService {
        create_log(v1::CreateLogRequest) -> v1::CreateLogResponse =
            |it| log(&[Create], &it.name)?.audited(format!("{} {}", it.name, it.config.unwrap_or_default()).trim_end().to_owned());
        alter_log(v1::AlterLogRequest) -> v1::AlterLogResponse =
            |it| log(&[Alter], &it.name)?.audited(format!("{} {}", it.name, it.change.unwrap_or_default())).urgent_if(frees_space(it));
        delete_log(v1::DeleteLogRequest) -> v1::DeleteLogResponse = |it| log(&[Delete], &it.name)?.urgent(it.name.clone());
        // Lists only the logs that the caller may monitor.
        list_logs(v1::ListLogsRequest) -> v1::ListLogsResponse = |it| log(&[Monitor], &it.pattern).unwrap_or(any_log(&[Monitor])).costs(Cost::Answer);
        describe_log(v1::DescribeLogRequest) -> v1::DescribeLogResponse = |it| log(&[Monitor], &it.name)?.costs(Cost::Answer);
        // Names only the logs that the caller may monitor.
        status(v1::StatusRequest) -> v1::StatusResponse = |it| if it.addresses_only { Need::Login.into() } else { any_log(&[Monitor]).costs(Cost::Answer) };
        allocate_producer(v1::AllocateProducerRequest) -> v1::AllocateProducerResponse =
            |it| if it.log.is_empty() { any_log(&[Append]) } else { log(&[Append], &it.log)? };
    }

    Cursors[] for CursorsService {
        commit_cursor(v1::CommitCursorRequest) -> v1::CommitCursorResponse = |it| log(CURSORS, &it.log)?.costs(Cost::Request);
        claim_cursor(v1::ClaimCursorRequest) -> v1::ClaimCursorResponse = |it| log(CURSORS, &it.log)?.costs(Cost::Request);
        get_cursor(v1::GetCursorRequest) -> v1::GetCursorResponse = |it| log(CURSORS, &it.log)?.costs(Cost::Answer);
        list_cursors(v1::ListCursorsRequest) -> v1::ListCursorsResponse = |it| log(CURSORS, &it.log)?.costs(Cost::Answer);
        delete_cursor(v1::DeleteCursorRequest) -> v1::DeleteCursorResponse =
            |it| log(CURSORS, &it.log)?.urgent(format!("{} of {}", it.cursor, it.log)).costs(Cost::Request);
        release_hold(v1::ReleaseHoldRequest) -> v1::ReleaseHoldResponse = |it| log(CURSORS, &it.log)?.costs(Cost::Request);
    }

    Checkpoints[] for CheckpointsService {
        begin_upload(v1::BeginUploadRequest) -> v1::BeginUploadResponse = |it| log(&[Checkpoint], &it.log)?.costs(Cost::Request);
        put_chunks(v1::PutChunksRequest) -> v1::PutChunksResponse = |it| log(&[Checkpoint], &it.log)?.costs(Cost::Data);
        commit_checkpoint(v1::CommitCheckpointRequest) -> v1::CommitCheckpointResponse =
            |it| log(&[Checkpoint], &it.log)?.urgent(format!("{} of {}, {} bytes", it.upload, it.log, it.bytes));
        abort_upload(v1::AbortUploadRequest) -> v1::AbortUploadResponse = |it| log(&[Checkpoint], &it.log)?;
        list_checkpoints(v1::ListCheckpointsRequest) -> v1::ListCheckpointsResponse = |it| log(&[Monitor], &it.log)?.costs(Cost::Answer);
        delete_checkpoint(v1::DeleteCheckpointRequest) -> v1::DeleteCheckpointResponse =
            |it| log(&[Delete], &it.log)?.urgent(format!("{} of {}", it.id, it.log));
        read_chunk(v1::ReadChunkRequest) -> v1::ReadChunkResponse = |it| log(&[Read], &it.log)?.waits().costs(Cost::Answer);
    }

    Resync[] for ResyncService {
        count_bytes(v1::CountBytesRequest) -> v1::CountBytesResponse = |it| log(&[Monitor], &it.log)?;
        // Lists only the sessions of logs that the caller may monitor.
        list_sessions(v1::ListSessionsRequest) -> v1::ListSessionsResponse = |_| any_log(&[Monitor]).costs(Cost::Answer);
    }

    ReaderGroups[] for ReaderGroupsService {
        join(v1::JoinReaderGroupRequest) -> v1::JoinReaderGroupResponse = |it| Need::Logs(Read, pattern(&it.pattern)?).into();
        // These five need the same action on the group's pattern.
        heartbeat(v1::ReaderHeartbeatRequest) -> v1::ReaderHeartbeatResponse = |_| any_log(&[Read]);
        leave(v1::LeaveReaderGroupRequest) -> v1::LeaveReaderGroupResponse = |_| any_log(&[Read]);
        describe(v1::DescribeReaderGroupRequest) -> v1::DescribeReaderGroupResponse = |_| any_log(&[Monitor]).costs(Cost::Answer);
        list(v1::ListReaderGroupsRequest) -> v1::ListReaderGroupsResponse = |_| any_log(&[Monitor]).costs(Cost::Answer);
        delete(v1::DeleteReaderGroupRequest) -> v1::DeleteReaderGroupResponse = |it| any_log(&[Read]).urgent(it.group.clone());
    }

    WriterSessions[] for WriterSessionsService {
        open(v1::OpenWriterSessionRequest) -> v1::OpenWriterSessionResponse = |_| any_log(&[Append]);
        watch(v1::WatchWriterSessionRequest) -> v1::WriterSessionState = |_| any_log(&[Monitor]).waits();
        // Needs the session's fence key.
        report_fence(v1::ReportFenceRequest) -> v1::ReportFenceResponse = |_| any_log(&[Append]);
        // These two need the user that has opened the session.
        heartbeat(v1::WriterHeartbeatRequest) -> v1::WriterSessionState = |_| any_log(&[Append]);
        close(v1::CloseWriterSessionRequest) -> v1::CloseWriterSessionResponse = |_| any_log(&[Append]);
    }

    Operator[] for OperatorService {
        change_log_filter(v1::ChangeLogFilterRequest) -> v1::ChangeLogFilterResponse = |it| Rule::from(Need::Operate).urgent(it.filter.clone());
    }

    Access[] for AccessService {
        create_user(v1::CreateUserRequest) -> v1::AccessChanged = |it| administer().audited(with_quotas(&it.user, it.quotas));
        delete_user(v1::DeleteUserRequest) -> v1::AccessChanged = |it| administer().urgent(it.user.clone());
        rotate_secret(v1::RotateSecretRequest) -> v1::AccessChanged =
            |it| administer().audited(format!("{}, old secret kept for {} ms", it.user, it.keep_old_ms)).urgent_if(it.keep_old_ms == 0);
        set_quotas(v1::SetQuotasRequest) -> v1::AccessChanged = |it| administer().audited(with_quotas(&it.user, it.quotas));
        list_users(v1::ListUsersRequest) -> v1::ListUsersResponse = |it| Need::Oneself(it.user.clone()).into();
        grant(v1::ChangePermissionsRequest) -> v1::AccessChanged = |it| administer_patterns(it)?;
        revoke(v1::ChangePermissionsRequest) -> v1::AccessChanged = |it| administer_patterns(it)?.urgent_if(true);
        check_permission(v1::CheckPermissionRequest) -> v1::CheckPermissionResponse = |it| Need::Oneself(it.user.clone()).into();
        revoke_key(v1::RevokeKeyRequest) -> v1::AccessChanged =
            |it| administer().urgent(KeyId::try_from(&it.key_id[..]).map(|key| key.to_string()).unwrap_or_default());
        list_revoked_keys(v1::ListRevokedKeysRequest) -> v1::ListRevokedKeysResponse = |_| administer();
        create_join_token(v1::CreateJoinTokenRequest) -> v1::AccessChanged =
            |it| administer().urgent(format!("token {}: node {}, hosts {:?}", join_token_id(&it.hash), it.node, it.hosts));
        list_join_tokens(v1::ListJoinTokensRequest) -> v1::ListJoinTokensResponse = |_| administer();
        revoke_join_token(v1::RevokeJoinTokenRequest) -> v1::AccessChanged = |it| administer().urgent(format!("token {:.16}", it.id));
        // The token is the permission.
        redeem_join_token(v1::RedeemJoinTokenRequest) -> v1::RedeemJoinTokenResponse = |_| Rule::default();
    }
}

/// A row of the table, for one request.
#[derive(Default)]
struct Rule {
    need: Option<Need>,
    /// Target of the audit record, for an administrative call.
    audited: Option<(String, WithoutAudit)>,
    cost: Cost,
    waits: bool,
}

/// The quotas that may delay or refuse a call. Every answer is charged to the rate of reads.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Cost {
    /// None: its answer is small, and it stores nothing in a log.
    #[default]
    Small,
    /// Its request goes into a log: the rate of appends.
    Request,
    /// Its request has records or chunks: also the stored bytes.
    Data,
    /// Its answer may be large: the rate of reads.
    Answer,
}

impl From<Need> for Rule {
    fn from(need: Need) -> Self {
        Self { need: Some(need), ..Self::default() }
    }
}

impl Rule {
    /// Marks a change that is executed only after the audit log has a record of it.
    fn audited(self, target: String) -> Self {
        Self { audited: Some((target, WithoutAudit::Refused)), ..self }
    }

    /// Marks an audited change that may end an emergency, and so waits for no record.
    fn urgent(self, target: String) -> Self {
        self.audited(target).urgent_if(true)
    }

    fn urgent_if(mut self, is_urgent: bool) -> Self {
        if let Some((_, without)) = self.audited.as_mut().filter(|_| is_urgent) {
            *without = WithoutAudit::Allowed;
        }
        self
    }

    fn costs(self, cost: Cost) -> Self {
        Self { cost, ..self }
    }

    /// Marks a call that changes nothing and may wait for long. Its answer is checked again.
    fn waits(self) -> Self {
        Self { waits: true, ..self }
    }
}

fn log(actions: &'static [Action], name: &str) -> Result<Rule, v1::Error> {
    Ok(Need::Log(actions, log_name(name)?).into())
}

fn any_log(actions: &'static [Action]) -> Rule {
    Need::AnyLog(actions).into()
}

fn pattern(pattern: &str) -> Result<LogPattern, v1::Error> {
    pattern.parse().map_err(|error| v1::Error::invalid_argument("pattern", error))
}

fn administer() -> Rule {
    Need::Administer(vec![LogPattern::all()]).into()
}

/// An administrator of some logs may grant and revoke permissions on them.
fn administer_patterns(request: &v1::ChangePermissionsRequest) -> Result<Rule, v1::Error> {
    // The audit record has room for so many.
    if request.permissions.len() > MAX_PERMISSIONS {
        return Err(v1::Error::too_large("max_permissions", MAX_PERMISSIONS as u64, request.permissions.len() as u64));
    }
    let permissions: Result<Vec<_>, _> = request.permissions.iter().map(Permission::try_from).collect();
    let permissions = permissions.map_err(|error| v1::Error::invalid_argument("permissions", error))?;
    let described: Vec<String> = permissions.iter().map(|it| format!("{} on {}", it.action, it.pattern)).collect();
    let rule = match permissions.is_empty() {
        true => administer(),
        false => Need::Administer(permissions.into_iter().map(|it| it.pattern).collect()).into(),
    };
    Ok(rule.audited(format!("{}: {}", request.user, described.join(", "))))
}

/// Returns true if the request changes nothing but limits of the records that a log keeps.
fn frees_space(request: &v1::AlterLogRequest) -> bool {
    let change = request.change.unwrap_or_default();
    let LogAlteration { retention_bytes, retention_ms, max_hold_bytes, .. } = change;
    ![retention_bytes, retention_ms, max_hold_bytes].contains(&Some(None))
        && change == LogAlteration { retention_bytes, retention_ms, max_hold_bytes, ..LogAlteration::default() }
}

/// Names a user, and those of its quotas that are set.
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

/// A call that is allowed.
struct Permit {
    caller: Caller,
    /// Checked again before the answer is sent.
    again: Option<Need>,
    audit: Option<AuditedCall>,
}

impl Permit {
    /// Checks a request of so many `bytes`.
    async fn obtain(caller: Caller, rule: Rule, bytes: usize) -> Result<Self, Status> {
        let (Rule { need, audited, cost, waits }, bytes) = (rule, bytes as u64);
        if let Some(need) = &need {
            caller.authorize_for(need, audited.as_ref().map(|(target, _)| target.as_str())).await?;
        }
        match cost {
            Cost::Small => {}
            Cost::Request | Cost::Data => caller.pace(Traffic::Append, bytes).await?,
            Cost::Answer => caller.pace(Traffic::Read, 0).await?,
        }
        if let (Cost::Data, Some(Need::Log(_, log))) = (cost, &need) {
            caller.store(log, bytes)?;
        }
        let audit = match audited {
            Some((target, without)) => caller.audit(target, without).await?,
            None => None,
        };
        // The permission may have ended during these waits.
        if let Some(need) = &need
            && let Err(error) = caller.authorize(need).await
        {
            audit.into_iter().for_each(|audit| audit.finish(Some(error.clone())));
            return Err(error.into());
        }
        Ok(Self { audit, again: need.filter(|_| waits), caller })
    }

    /// Records the size of the answer, or the refusal.
    fn record(&mut self, answer: Result<usize, &Status>) {
        self.caller.charge(Traffic::Read, answer.unwrap_or(0) as u64);
        if let Some(audit) = self.audit.take() {
            audit.finish(answer.err().map(|status| v1::Error::from_status(status).unwrap_or_default()));
        }
    }

    async fn confirm(self) -> Result<(), Status> {
        if let Some(need) = &self.again {
            self.caller.authorize(need).await?;
        }
        Ok(())
    }
}
