//! Every limit that users share, and a user that takes all that it can of each.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::future::join_all;
use quipu_protocol::access::{Action, Quota};
use quipu_protocol::v1::cluster_client::ClusterClient;
use quipu_protocol::v1::cursors_client::CursorsClient;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::v1::reader_groups_client::ReaderGroupsClient;
use quipu_protocol::v1::records_client::RecordsClient;
use quipu_protocol::v1::resync_client::ResyncClient;
use quipu_protocol::v1::transactions_client::TransactionsClient;
use quipu_protocol::v1::writer_sessions_client::WriterSessionsClient;
use quipu_protocol::{LogName, MAX_SESSION_MS, v1};
use quipu_sdk::{LogConfig, Offset};

use super::cluster::Cluster;
use super::identity::{Identity, Link};
use super::streams::{append_of, following, read};
use super::{answer, at_leader, eventually, parsed, permission};
use crate::batches::{batch, batch_of};
use crate::node::within;

/// Protection of a shared limit against a single user.
enum Share {
    /// A quota with a finite default.
    Of(Quota),
    /// A fixed share for each user.
    Fixed,
    /// Each user may have as much as is still free.
    Half,
    /// The limit belongs to one log, stream or group, whose users trust each other.
    Local,
    /// Calls wait for their turn, and nothing is kept for long.
    Queue,
    /// Only nodes and administrators use it.
    Internal,
}

/// All limits, by the names of their gauges where they have one.
const LIMITS: [(&str, Share); 16] = [
    ("logs", Share::Of(Quota::Logs)),
    ("disk", Share::Of(Quota::StoredBytes)),
    ("audit-log", Share::Of(Quota::AuditBytes)),
    ("connections requests", Share::Of(Quota::Connections)),
    ("reader-groups consumer-groups", Share::Of(Quota::ReaderGroups)),
    ("reader-members consumers", Share::Of(Quota::GroupMembers)),
    ("reader-logs committed-offsets", Share::Of(Quota::GroupLogs)),
    ("writer-sessions", Share::Of(Quota::WriterSessions)),
    ("transactional-ids", Share::Of(Quota::TransactionalIds)),
    (
        "audit-records http-connections listed-resync-sessions permissions-of-a-user consumer-bytes \
         append-stream-bytes",
        Share::Fixed,
    ),
    ("producers cursors holds", Share::Half),
    ("uploads members-of-a-group waiting-commands entries-in-flight", Share::Local),
    ("append-queue-batches append-queue-bytes append-stream-appends", Share::Local),
    (
        "staged-bytes tail-cache-bytes sorting-bytes waiting-client-reads read-ahead-readers read-buffer-bytes \
         wake-ups-by-request connections-before-login read-ahead-partitions transaction-steps frame-cache-bytes \
         expected-readers job-cache-bytes",
        Share::Queue,
    ),
    (
        "users revoked-keys join-tokens waiting-internal-reads chunk-calls served-chunk-calls \
         rounds-in-flight wake-ups-by-message withheld-bytes",
        Share::Internal,
    ),
    (
        "links link-bytes link-calls peer-channels peer-lanes peer-receipts peer-replies peer-request-bytes \
         peer-requests peer-streams peer-unfinished peer-unfinished-bytes relayed-connections",
        Share::Internal,
    ),
];

/// Free space of the node's disk, beyond its reserve.
const SPACE: u64 = 96 << 20;
const LOW_SPACE: u64 = 8 << 20;
const SHARD: u32 = 7;

/// A user with all actions on the logs below its name.
struct Tenant {
    name: &'static str,
    identity: Identity,
    link: Link,
    numbers: AtomicU64,
}

impl Tenant {
    async fn new(cluster: &Cluster, name: &'static str) -> Self {
        let (logs, ids) = (format!("{name}/*"), format!("{name}-*"));
        let identity = cluster.user(name, &[(Action::Administer, &logs), (Action::Transact, &ids)]).await;
        Self { name, link: identity.link(), identity, numbers: AtomicU64::new(0) }
    }

    fn next(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed)
    }

    fn log(&self) -> String {
        format!("{}/log", self.name)
    }

    async fn create(&self, name: String) -> Result<(), Kind> {
        answer(ClusterClient::new(self.link.clone()).create_log(v1::CreateLogRequest { name, config: None }))
            .await
            .map(drop)
    }

    async fn join(&self, group: String, pattern: &str) -> Result<(), Kind> {
        let request = v1::JoinReaderGroupRequest {
            group,
            pattern: format!("{}/{pattern}", self.name),
            client: self.name.to_owned(),
            session_ms: MAX_SESSION_MS,
            request_id: Bytes::copy_from_slice(&u128::from(self.next()).to_be_bytes()),
            wait_for_logs: true,
        };
        settled(async || answer(ReaderGroupsClient::new(self.link.clone()).join(request.clone())).await).await
    }

    async fn open_session(&self) -> Result<(), Kind> {
        let request = v1::OpenWriterSessionRequest { shard: SHARD, timeout_ms: MAX_SESSION_MS };
        settled(async || answer(WriterSessionsClient::new(self.link.clone()).open(request)).await).await
    }

    /// Transactional ids are assigned to coordinators as the names of groups are.
    async fn init_transactions(&self, cluster: &Cluster) -> Result<(), Kind> {
        let request = v1::InitTransactionsRequest {
            transactional_id: self.group(cluster).await,
            timeout_ms: 1_000,
            request_id: 0,
        };
        settled(async || answer(TransactionsClient::new(self.link.clone()).init_transactions(request.clone())).await)
            .await
    }

    async fn append(&self, batch: Bytes) -> Result<(), Kind> {
        settled(async || {
            answer(RecordsClient::new(self.link.clone()).append_one(append_of(&self.log(), batch.clone()))).await
        })
        .await
    }

    async fn delete_cursor(&self, cursor: String) -> Result<(), Kind> {
        let request = v1::DeleteCursorRequest { log: self.log(), cursor, log_id: 0 };
        answer(CursorsClient::new(self.link.clone()).delete_cursor(request)).await.map(drop)
    }

    /// A new name of a group that is at the same coordinator as all others.
    async fn group(&self, cluster: &Cluster) -> String {
        let node = cluster.servers[0].node();
        let coordinator = async |name: &str| {
            eventually(async || Some(node.coordinator_of(&parsed(name)).await.ok()?.group().key().group)).await
        };
        loop {
            let name = format!("{}-{}", self.name, self.next());
            if coordinator(&name).await == coordinator("first").await {
                return name;
            }
        }
    }
}

/// Repeats a call while its group has no leader.
async fn settled<T>(call: impl AsyncFn() -> Result<T, Kind>) -> Result<(), Kind> {
    eventually(async || match call().await {
        Err(Kind::NotLeader(_) | Kind::Unavailable(_)) => None,
        answered => Some(answered.map(drop)),
    })
    .await
}

/// Makes `width` calls at a time, until one is refused. Returns the quota that has refused it.
async fn fill(width: usize, call: impl AsyncFn() -> Result<(), Kind>) -> String {
    loop {
        match join_all((0..width).map(|_| call())).await.into_iter().find_map(Result::err) {
            Some(
                Kind::QuotaExceeded(v1::QuotaExceeded { quota, .. }) | Kind::Throttled(v1::Throttled { quota, .. }),
            ) => {
                return quota;
            }
            Some(other) => panic!("a limit of all users was reached: {other:?}"),
            None => {}
        }
    }
}

#[tokio::test]
#[ignore = "long: scale"]
async fn user_with_default_quotas_takes_all_it_can_and_another_one_still_succeeds() {
    let cluster =
        Cluster::start_with(&[1], &[("storage.low_space_bytes", LOW_SPACE), ("server.max_connections", 128)]).await;
    let (greedy, other) = (Tenant::new(&cluster, "greedy").await, Tenant::new(&cluster, "other").await);
    greedy.create(greedy.log()).await.expect("is created");
    greedy.join("first".to_owned(), "none").await.expect("creates the coordinators");

    greedy.create("greedy/idle".to_owned()).await.expect("is created");
    let mut filled = BTreeSet::new();
    filled.insert(fill(50, async || greedy.create(format!("greedy/{}", greedy.next())).await).await);
    filled.insert(fill(5, async || greedy.join(greedy.group(&cluster).await, "*").await).await);
    let last = greedy.group(&cluster).await;
    greedy.join(last.clone(), "none").await.expect("needs no log");
    filled.insert(fill(50, async || greedy.join(greedy.group(&cluster).await, "none").await).await);
    let one_of_two =
        async || greedy.join(if greedy.next() % 4 < 2 { "first".to_owned() } else { last.clone() }, "none").await;
    filled.insert(fill(50, one_of_two).await);
    filled.insert(fill(50, async || greedy.open_session().await).await);
    filled.insert(fill(50, async || greedy.init_transactions(&cluster).await).await);
    let mut sessions = Vec::new();
    for id in 0..1_000 {
        let session = Some(v1::SessionReport { id, name: "copy".to_owned(), ..v1::SessionReport::default() });
        sessions.push(read(greedy.link.clone(), v1::ReadRequest { session, ..following("greedy/idle") }).await);
    }
    let lead = greedy.identity.client().access();
    for number in 0.. {
        let granted = [permission(Action::Read, &format!("greedy/{number}"))];
        if within(lead.grant(&parsed("other"), &granted)).await.is_err() {
            break;
        }
    }
    // Each of these calls changes nothing, and has a large record.
    let large = [permission(Action::Read, &format!("greedy/{}", "x".repeat(190)))];
    let revoke = async || {
        let permissions = vec![v1::Permission::of(&large[0]); 256];
        let request_id = Bytes::copy_from_slice(&u128::from(greedy.next()).to_be_bytes());
        let request = v1::ChangePermissionsRequest { request_id, user: "greedy".to_owned(), permissions };
        match answer(v1::access_client::AccessClient::new(greedy.link.clone()).revoke(request)).await {
            // Its earlier records still wait.
            Err(Kind::Overloaded(_)) => Ok(()),
            answered => answered.map(drop),
        }
    };
    filled.insert(fill(1, revoke).await);
    cluster.disks[0].limit_bytes(Some(cluster.disks[0].size() + LOW_SPACE + SPACE));
    eventually(async || cluster.servers[0].node().reports().used_and_spare_bytes().1.filter(|spare| *spare <= SPACE))
        .await;
    filled.insert(fill(2, async || greedy.append(batch_of(1_000_000)).await).await);
    let _http = join_all((0..64).map(|_| greedy.identity.try_connect("http:1"))).await;
    let links = parking_lot::Mutex::new(Vec::new());
    let connect = async || {
        let link = greedy.identity.link();
        links.lock().push(link.clone());
        answer(ClusterClient::new(link).status(v1::StatusRequest { addresses_only: true })).await.map(drop)
    };
    filled.insert(fill(1, connect).await);

    let with_quota =
        LIMITS.iter().filter_map(|(_, share)| if let Share::Of(quota) = share { Some(quota) } else { None });
    assert_eq!(filled, with_quota.map(|quota| quota.name().to_owned()).collect());
    let listed: BTreeSet<_> = LIMITS.iter().flat_map(|(names, _)| names.split(' ')).collect();
    let gauges = cluster.servers[0].footprint();
    let unlisted: Vec<_> = gauges.iter().map(|gauge| gauge.name).filter(|name| !listed.contains(name)).collect();
    assert!(unlisted.is_empty(), "no share is decided for {unlisted:?}");

    makes_calls_of_every_kind(&cluster, &other).await;
}

async fn makes_calls_of_every_kind(cluster: &Cluster, tenant: &Tenant) {
    let (client, log): (_, LogName) = (tenant.identity.client(), parsed(&tenant.log()));
    within(client.create_log(&log, LogConfig::default())).await.expect("creates a log");
    tenant.append(batch(&["a"])).await.expect("appends");
    tenant.append(batch_of(1_000_000)).await.expect("appends much");
    let session = Some(v1::SessionReport { id: 1, name: "copy".to_owned(), ..v1::SessionReport::default() });
    let _reading = read(tenant.link.clone(), v1::ReadRequest { session, ..following(&tenant.log()) }).await;
    let listed = answer(ResyncClient::new(tenant.link.clone()).list_sessions(v1::ListSessionsRequest {})).await;
    assert!(listed.expect("lists").sessions.iter().any(|session| session.log == tenant.log()));
    tenant.join(tenant.group(cluster).await, "*").await.expect("joins a group");
    tenant.open_session().await.expect("opens a session");
    tenant.init_transactions(cluster).await.expect("gets a transactional id");
    within(client.campaign(&log, "leader")).await.expect("leads");
    let commit = v1::ClaimCursorRequest { log: tenant.log(), cursor: "c".to_owned(), generation: 1, log_id: 0 };
    at_leader(async || CursorsClient::new(tenant.link.clone()).claim_cursor(commit.clone()).await).await;
    tenant.delete_cursor("c".to_owned()).await.expect("deletes a cursor");
    within(client.checkpoints(&log).put(Offset::new(1), b"state")).await.expect("stores a checkpoint");
    within(client.access().grant(&parsed("other"), &[permission(Action::Read, "other/a")])).await.expect("grants");
    within(client.trim(&log, Offset::new(1))).await.expect("trims");
    within(client.delete_log(&log)).await.expect("deletes");
    assert_eq!(cluster.plaintext().get("http:1", "/healthz").await.0, 200);
}
