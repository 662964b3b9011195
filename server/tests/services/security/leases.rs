//! Leases whose holders lose their permission, and reports of fences.

use std::time::Duration;

use quipu_protocol::access::Action::{Append, Monitor};
use quipu_protocol::v1::error::Kind;
use quipu_protocol::v1::records_client::RecordsClient;
use quipu_protocol::v1::writer_sessions_client::WriterSessionsClient;
use quipu_protocol::{LogName, v1};
use quipu_sdk::WriterLease;

use super::cluster::Cluster;
use super::identity::Identity;
use super::{POLL_INTERVAL, answer, at_leader, parsed, permission};
use crate::node::{LOG, within};

const OTHER: &str = "other";

/// Returns a cluster, a user that may append to two logs, and one that may append to [`LOG`].
async fn two_writers() -> (Cluster, Identity, Identity) {
    let cluster = Cluster::start().await;
    for log in [LOG, OTHER] {
        cluster.create_log(log).await;
    }
    let ann = cluster.user("ann", &[(Append, LOG), (Append, OTHER)]).await;
    let bob = cluster.user("bob", &[(Append, LOG)]).await;
    (cluster, ann, bob)
}

async fn revoke(cluster: &Cluster) {
    within(cluster.access().revoke(&parsed("ann"), &[permission(Append, LOG)])).await.expect("is revoked");
}

async fn lead(identity: &Identity, log: &str) -> WriterLease {
    within(identity.client().campaign(&parsed::<LogName>(log), "leader")).await.expect("leads")
}

#[tokio::test]
async fn holder_releases_its_lease_after_a_revocation_and_keeps_its_other_one() {
    for keeps_monitor in [false, true] {
        let (cluster, ann, bob) = two_writers().await;
        if keeps_monitor {
            within(cluster.access().grant(&parsed("ann"), &[permission(Monitor, LOG)])).await.expect("is granted");
        }
        let client = ann.client();
        let revoked = within(client.campaign(&parsed::<LogName>(LOG), "ann")).await.expect("leads");
        let kept = within(client.campaign(&parsed::<LogName>(OTHER), "ann")).await.expect("leads");
        revoke(&cluster).await;
        within(revoked.resign()).await.expect("needs no permission");
        assert_eq!(lead(&bob, LOG).await.writer().epoch.get(), 2, "nobody had to be fenced");
        assert!(kept.may_answer());
    }
}

#[tokio::test]
async fn successor_fences_a_holder_that_has_not_noticed_its_revocation() {
    let (cluster, ann, bob) = two_writers().await;
    within(cluster.access().grant(&parsed("ann"), &[permission(Monitor, LOG)])).await.expect("is granted");
    let revoked = lead(&ann, LOG).await;
    revoke(&cluster).await;
    let successor = lead(&bob, LOG).await;
    assert!(successor.may_answer() && !revoked.may_answer());
}

#[tokio::test]
async fn successor_waits_one_timeout_for_a_revoked_holder_that_keeps_its_session() {
    const TIMEOUT_MS: u64 = 2_000;
    let (cluster, ann, bob) = two_writers().await;
    let (link, open) = (ann.link(), v1::OpenWriterSessionRequest { shard: 7, timeout_ms: TIMEOUT_MS });
    let session = at_leader(async || WriterSessionsClient::new(link.clone()).open(open).await).await.session;
    let (log, holder, request_id) = (LOG.to_owned(), "ann".to_owned(), vec![1; 16].into());
    let acquire = v1::AcquireWriterRequest { log, holder, request_id, log_id: 0, if_epoch: Some(0), session };
    answer(RecordsClient::new(link.clone()).acquire_writer(acquire)).await.expect("is acquired");
    revoke(&cluster).await;

    // The time at which the last heartbeat was sent whose answer shows no fence.
    let mut unfenced = cluster.environment.clock.monotonic();
    let heartbeats = async {
        loop {
            let sent = cluster.environment.clock.monotonic();
            let state =
                answer(WriterSessionsClient::new(link.clone()).heartbeat(v1::WriterHeartbeatRequest { session })).await;
            let state = state.expect("is renewed");
            assert!(state.alive);
            unfenced = if state.fences == 0 { sent } else { unfenced };
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = heartbeats => {}
        _successor = lead(&bob, LOG) => {}
    }
    assert!(cluster.environment.clock.monotonic() >= unfenced + Duration::from_millis(TIMEOUT_MS));
}

#[tokio::test]
async fn only_a_writer_that_has_fenced_a_session_can_report_that() {
    let (_cluster, ann, bob) = two_writers().await;
    let _lease = lead(&ann, LOG).await;
    let (mut records, mut sessions) = (RecordsClient::new(bob.link()), WriterSessionsClient::new(bob.link()));
    let describe = v1::DescribeWriterRequest { log: LOG.to_owned(), ..Default::default() };
    let session =
        answer(records.describe_writer(describe)).await.expect("is described").lease.and_then(|lease| lease.session);
    let guessed = answer(sessions.report_fence(v1::ReportFenceRequest { session })).await;
    assert!(matches!(guessed, Err(Kind::InvalidArgument(_))), "{guessed:?}");

    let (log, holder, request_id) = (LOG.to_owned(), "bob".to_owned(), vec![1; 16].into());
    let acquire = v1::AcquireWriterRequest { log, holder, request_id, ..Default::default() };
    let session = answer(records.acquire_writer(acquire)).await.expect("fences").fenced_session;
    answer(sessions.report_fence(v1::ReportFenceRequest { session })).await.expect("is reported");
}
