//! The calls that each action allows, the logs that a user sees, and the things of other users.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use quipu_protocol::access::Action::{self, Administer, Alter, Append, Checkpoint, Create, Delete, Monitor, Read};
use quipu_protocol::v1::cluster_client::ClusterClient;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::v1::reader_groups_client::ReaderGroupsClient;
use quipu_protocol::v1::records_client::RecordsClient;
use quipu_protocol::v1::resync_client::ResyncClient;
use quipu_protocol::v1::writer_sessions_client::WriterSessionsClient;
use quipu_protocol::{UserName, v1};
use quipu_sdk::{
    AccessError, AppendError, Decision, Denial, LogName, ProducerConfig, Quotas, RequestError, ResourcePattern,
};

use super::cluster::Cluster;
use super::descriptors::{GROUP, Outcome, calls};
use super::identity::Identity;
use super::streams::{Appends, append_of, following, read};
use super::{answer, at_leader, eventually, parsed, permission};
use crate::batches::batch;
use crate::node::{LOG, kind, within};

/// Calls, and the actions that allow them besides `administer`. All other calls need `administer` on `*`.
const ALLOWED: [(&[Action], &str); 12] = [
    (&[Append, Read, Checkpoint, Create, Alter, Delete, Monitor, Action::Group], "ConsumerGroups/ListConsumerGroups"),
    (&[Append, Read, Checkpoint, Create, Alter, Delete, Monitor, Action::Transact], "Transactions/ListTransactions"),
    (
        &[Action::Transact],
        "Transactions/InitTransactions Transactions/EndTransaction Transactions/DescribeTransaction \
         Transactions/AbortTransaction",
    ),
    (
        &[Append, Read, Checkpoint, Create, Alter, Delete, Monitor],
        "Records/Offsets Records/DescribeWriter Cluster/ListLogs Cluster/DescribeLog Cluster/Status \
         Checkpoints/ListCheckpoints Resync/CountBytes Resync/ListSessions ReaderGroups/Describe ReaderGroups/List \
         WriterSessions/Watch Placement/DescribePlacement Placement/MayStop Topics/ListTopics Topics/DescribeTopic \
         Topics/DescribeTopicDefaults Inspection/InspectLogs Queues/ListQueues",
    ),
    (
        &[Append],
        "Records/Append Records/AppendOne Records/AcquireWriter Records/ReleaseWriter Records/Resolve \
         Cluster/AllocateProducer WriterSessions/Open WriterSessions/Heartbeat WriterSessions/ReportFence \
         WriterSessions/Close",
    ),
    (
        &[Checkpoint],
        "Checkpoints/BeginUpload Checkpoints/PutChunks Checkpoints/CommitCheckpoint Checkpoints/AbortUpload",
    ),
    (
        &[Read],
        "Records/Read Records/OffsetAt Checkpoints/ReadChunk ReaderGroups/Join ReaderGroups/Heartbeat \
         ReaderGroups/Leave ReaderGroups/Delete Backups/ExportLog Backups/CutTransactions Backups/ExportRecords \
         Backups/ExportTimes Backups/CheckReadable Queues/CreateQueue Queues/AlterQueue Queues/SeekQueue \
         Queues/DeleteQueue Queues/Receive Queues/Acknowledge",
    ),
    (
        &[Append, Read],
        "Cursors/CommitCursor Cursors/ClaimCursor Cursors/GetCursor Cursors/ListCursors Cursors/DeleteCursor \
         Cursors/ReleaseHold",
    ),
    (&[Create], "Cluster/CreateLog Topics/CreateTopic"),
    (&[Alter], "Cluster/AlterLog Placement/LeadLog Topics/AlterTopic"),
    (&[Delete], "Records/Trim Cluster/DeleteLog Checkpoints/DeleteCheckpoint Topics/DeleteTopic"),
    (
        &[],
        "Access/Grant Access/Revoke Backups/ImportRecords Backups/ImportLog Transactions/AppendInTransaction \
         Tiers/CheckTier Tiers/RekeyTier Tiers/RefillTier Tiers/AcceptLoss",
    ),
];

#[tokio::test]
async fn each_action_allows_its_calls_and_no_others() {
    let cluster = Cluster::start().await;
    let check = async |action: Action| {
        let (pattern, log) = (format!("{action}-*"), format!("{action}-1"));
        cluster.create_log(&log).await;
        let link = cluster.user(action.name(), &[(action, pattern.as_str())]).await.link();
        let mut admitted = BTreeSet::new();
        for call in calls("quipu.") {
            let answer = call.send(link.clone(), &log).await;
            if !matches!(answer.outcome(), Outcome::Denied | Outcome::Unauthenticated) {
                assert_eq!(answer.outcome(), Outcome::Admitted, "{action}, {}: {}", call.name, answer.text());
                admitted.insert(call.name);
            }
        }
        let mut expected = BTreeSet::new();
        for (_, names) in ALLOWED.into_iter().filter(|row| action == Administer || row.0.contains(&action)) {
            expected.extend(names.split(' ').map(|name| format!("quipu.v1.{name}")));
        }
        let different: Vec<_> = admitted.symmetric_difference(&expected).collect();
        assert!(different.is_empty(), "{action} differs from the table in {different:?}");
    };
    join_all(Action::ON_LOGS.map(|action| Box::pin(check(action)))).await;
}

#[tokio::test]
async fn denial_names_the_missing_permission_and_a_grant_applies_at_once() {
    let cluster = Cluster::start().await;
    cluster.create_log(LOG).await;
    let client = cluster.user("ann", &[(Read, LOG)]).await.client();
    let append = async || {
        let producer = client.producer(&parsed::<LogName>(LOG), ProducerConfig::default()).expect("a configuration");
        within(producer.append(vec![producer.record("a")])).await
    };
    let error = append().await.expect_err("is denied");
    let AppendError::Denied(Denial::PermissionDenied { missing, message }) = &error else { panic!("{error:?}") };
    assert_eq!(*missing, Some(permission(Append, LOG)));
    assert!(message.contains("quipu access grant ann append 'orders'"), "{message}");
    within(cluster.access().grant(&parsed("ann"), &[permission(Append, LOG)])).await.expect("is granted");
    append().await.expect("is allowed on the same connection");
    assert_eq!(cluster.end(LOG).await, 1);
}

#[tokio::test]
async fn append_stream_checks_the_log_of_each_request() {
    let cluster = Cluster::start().await;
    cluster.create_log(LOG).await;
    let mut appends = Appends::open(cluster.user("ann", &[(Append, "other")]).await.link()).await;
    assert!(matches!(appends.append().await, Err(Kind::PermissionDenied(_))));
    assert_eq!(cluster.end(LOG).await, 0);
}

#[tokio::test]
async fn pages_of_logs_contain_and_count_only_visible_ones() {
    let cluster = Cluster::start().await;
    for log in ["a/mine", "a/theirs", "b/mine", "b/theirs", "c/mine", "c/theirs"] {
        cluster.create_log(log).await;
    }
    let link = cluster.user("ann", &[(Monitor, "*/mine")]).await.link();
    for (after, pattern, limit, expected, more) in [
        ("", "", 2, "a/mine b/mine", true),
        ("b/mine", "", 2, "c/mine", false),
        ("", "", 3, "a/mine b/mine c/mine", false),
        ("", "b/*", 1, "b/mine", false),
        ("", "*/theirs", 1, "", false),
    ] {
        let request = v1::ListLogsRequest { after: after.to_owned(), limit, pattern: pattern.to_owned() };
        let page = answer(ClusterClient::new(link.clone()).list_logs(request)).await.expect("is listed");
        let names: Vec<_> = page.logs.into_iter().map(|log| log.name).collect();
        assert_eq!((names.join(" ").as_str(), page.more), (expected, more), "{after:?}, {pattern:?}, {limit}");
    }
}

#[tokio::test]
async fn status_and_resync_sessions_name_only_visible_logs() {
    let cluster = Cluster::start().await;
    let (admin, mut open) = (cluster.admin.link(), Vec::new());
    for (id, log) in [(1, "mine"), (2, "theirs")] {
        cluster.create_log(log).await;
        answer(RecordsClient::new(admin.clone()).append_one(append_of(log, batch(&["a"])))).await.expect("is appended");
        let session = Some(v1::SessionReport { id, name: "copy".to_owned(), ..v1::SessionReport::default() });
        open.push(read(admin.clone(), v1::ReadRequest { session, ..following(log) }).await);
    }
    let ann = cluster.user("ann", &[(Monitor, "mine")]).await;

    let largest = async |identity: &Identity| -> Vec<String> {
        let status = answer(ClusterClient::new(identity.link()).status(v1::StatusRequest::default())).await;
        status.expect("the status").nodes.remove(0).largest_logs.into_iter().map(|usage| usage.log).collect()
    };
    eventually(async || largest(&cluster.admin).await.into_iter().find(|log| log == "theirs")).await;
    assert_eq!(largest(&ann).await, ["mine"]);

    let resyncing = async |identity: &Identity| -> Vec<String> {
        let listed = answer(ResyncClient::new(identity.link()).list_sessions(v1::ListSessionsRequest {})).await;
        listed.expect("is listed").sessions.into_iter().map(|session| session.log).collect()
    };
    assert_eq!(resyncing(&cluster.admin).await, ["mine", "theirs"]);
    assert_eq!(resyncing(&ann).await, ["mine"]);
    drop(open);
}

#[tokio::test]
async fn reader_group_of_other_logs_is_neither_usable_nor_visible() {
    let cluster = Cluster::start().await;
    cluster.create_log("payroll").await;
    cluster.create_log(LOG).await;
    let (ann, bob) = (cluster.user("ann", &[(Read, "payroll")]).await, cluster.user("bob", &[(Read, LOG)]).await);
    let join = |pattern: &str, request: u8| v1::JoinReaderGroupRequest {
        group: GROUP.to_owned(),
        pattern: pattern.to_owned(),
        client: "worker".to_owned(),
        session_ms: 60_000,
        request_id: vec![request; 16].into(),
        wait_for_logs: false,
    };
    let member = at_leader(async || ReaderGroupsClient::new(ann.link()).join(join("payroll", 1)).await).await.member;
    let heartbeat = v1::ReaderHeartbeatRequest { group: GROUP.to_owned(), member, ..Default::default() };

    let mut groups = ReaderGroupsClient::new(bob.link());
    let refusals = [
        within(groups.join(join(LOG, 2))).await.err(),
        within(groups.heartbeat(heartbeat.clone())).await.err(),
        within(groups.leave(v1::LeaveReaderGroupRequest { group: GROUP.to_owned(), member })).await.err(),
        within(groups.delete(v1::DeleteReaderGroupRequest { group: GROUP.to_owned() })).await.err(),
        within(groups.describe(v1::DescribeReaderGroupRequest { group: GROUP.to_owned() })).await.err(),
    ];
    for refusal in refusals {
        let status = refusal.expect("is refused");
        assert!(matches!(kind(&status), Kind::PermissionDenied(_)), "{status:?}");
        assert!(!format!("{status:?}").contains("payroll"), "{status:?}");
    }
    assert_eq!(within(bob.client().reader_groups()).await.expect("is listed").len(), 0);
    assert_eq!(within(ann.client().reader_groups()).await.expect("is listed").len(), 1);
    answer(ReaderGroupsClient::new(ann.link()).heartbeat(heartbeat)).await.expect("the member is still there");

    let leave = v1::LeaveReaderGroupRequest { group: GROUP.to_owned(), member };
    assert!(answer(ReaderGroupsClient::new(ann.link()).leave(leave)).await.expect("leaves").left);
    let taken_over = answer(groups.join(join(LOG, 3))).await;
    assert!(matches!(taken_over, Err(Kind::PermissionDenied(_))), "an empty group: {taken_over:?}");
}

#[tokio::test]
async fn writer_session_is_renewed_and_closed_only_by_its_user_or_an_administrator() {
    let cluster = Cluster::start().await;
    let (ann, bob) = (cluster.user("ann", &[(Append, LOG)]).await, cluster.user("bob", &[(Append, LOG)]).await);
    let open = v1::OpenWriterSessionRequest { shard: 7, timeout_ms: 60_000 };
    let session = at_leader(async || WriterSessionsClient::new(ann.link()).open(open).await).await.session;
    let (heartbeat, close) = (v1::WriterHeartbeatRequest { session }, v1::CloseWriterSessionRequest { session });

    let [mut ann, mut bob, mut admin] = [&ann, &bob, &cluster.admin].map(|user| WriterSessionsClient::new(user.link()));
    assert!(matches!(answer(bob.heartbeat(heartbeat)).await, Err(Kind::PermissionDenied(_))));
    assert!(matches!(answer(bob.close(close)).await, Err(Kind::PermissionDenied(_))));
    assert!(answer(ann.heartbeat(heartbeat)).await.expect("is renewed").alive);
    answer(admin.close(close)).await.expect("is closed");
    assert!(!answer(ann.heartbeat(heartbeat)).await.expect("is answered").alive);
}

fn is_denied<T>(result: &Result<T, AccessError>) -> bool {
    matches!(result, Err(AccessError::Request(RequestError::Denied { denial: Denial::PermissionDenied { .. }, .. })))
}

#[tokio::test]
async fn administrator_of_some_logs_grants_and_revokes_on_those_only() {
    let cluster = Cluster::start().await;
    let lead = cluster.user("lead", &[(Administer, "team/*")]).await.client().access();
    cluster.user("ann", &[(Read, "payroll")]).await;
    let ann: UserName = parsed("ann");

    let own = [permission(Read, "team/*"), permission(Append, "team/a/*"), permission(Administer, "team/1")];
    assert!(within(lead.grant(&ann, &own)).await.expect("is granted"));
    for pattern in ["*", "team*", "*/1", "payroll", "_audit"] {
        let mixed = [permission(Delete, "team/1"), permission(Read, pattern)];
        assert!(is_denied(&within(lead.grant(&ann, &mixed)).await), "{pattern}");
        assert!(is_denied(&within(lead.grant(&parsed("lead"), &mixed)).await), "{pattern}");
        assert!(is_denied(&within(lead.revoke(&ann, &mixed)).await), "{pattern}");
    }
    assert!(is_denied(&within(lead.create_user(&parsed("eve"), None, Quotas::default())).await));
    assert!(within(lead.revoke(&ann, &own)).await.expect("is revoked"));
    let left = within(cluster.access().user(&ann)).await.expect("is described").permissions;
    assert_eq!(left, [permission(Read, "payroll")]);
}

#[tokio::test]
async fn user_inspects_itself_and_nobody_else() {
    let cluster = Cluster::start().await;
    let access = cluster.user("ann", &[(Read, "o*")]).await.client().access();
    cluster.user("bob", &[]).await;
    let (ann, bob, log): (UserName, UserName, ResourcePattern) = (parsed("ann"), parsed("bob"), parsed(LOG));
    assert_eq!(within(access.user(&ann)).await.expect("is described").permissions, [permission(Read, "o*")]);
    assert_eq!(
        within(access.check(&ann, Read, &log)).await.expect("is checked"),
        Decision::Allowed(permission(Read, "o*"))
    );
    assert_eq!(within(access.check(&ann, Append, &log)).await.expect("is checked"), Decision::NotGranted);
    assert!(is_denied(&within(access.user(&bob)).await));
    assert!(is_denied(&within(access.users()).await));
    assert!(is_denied(&within(access.check(&bob, Read, &log)).await));
}
