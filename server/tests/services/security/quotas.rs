//! Quotas of bytes, connections and logs.

use std::time::Duration;

use quipu_protocol::access::Action;
use quipu_protocol::v1::access_client::AccessClient;
use quipu_protocol::v1::cluster_client::ClusterClient;
use quipu_protocol::v1::cursors_client::CursorsClient;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::v1::records_client::RecordsClient;
use quipu_protocol::{LogName, v1};
use quipu_sdk::{Compression, Offset, ProducerConfig, Quota, Quotas};

use super::cluster::Cluster;
use super::identity::{Identity, Link};
use super::streams::{Appends, append_of, failure, following, read};
use super::{answer, eventually, parsed, permission};
use crate::batches::{batch, batch_of};
use crate::node::{LOG, kind, within};

/// Bytes per second.
const RATE: u64 = 10_000;

/// Returns a cluster with [`LOG`], and a user that may do everything within `quotas`.
async fn limited(quotas: Quotas) -> (Cluster, Identity) {
    let cluster = Cluster::start().await;
    cluster.create_log(LOG).await;
    let ann = cluster.user("ann", &[(Action::Administer, "*")]).await;
    within(cluster.access().set_quotas(&parsed("ann"), quotas)).await.expect("is set");
    (cluster, ann)
}

fn appending() -> Quotas {
    Quotas::default().with(Quota::AppendRate, RATE)
}

/// Checks that `refusal` names `quota` and its `limit`, and returns the wait that it requests.
fn retry_after(refusal: Option<Kind>, quota: &str, limit: u64) -> Duration {
    let Some(Kind::Throttled(throttled)) = refusal else { panic!("{refusal:?}") };
    assert_eq!((throttled.quota.as_str(), throttled.limit), (quota, limit));
    Duration::from_millis(throttled.retry_after_ms)
}

#[tokio::test]
async fn append_quota_delays_and_then_refuses_with_the_time_to_wait() {
    let (cluster, ann) = limited(appending()).await;
    let mut appends = Appends::open(ann.link()).await;
    // The second one waits for 0.95 s, and the third one would wait for a minute more.
    for (request, bytes) in [(1, 19_500), (2, 600_000), (3, 100)] {
        appends.send(request, batch_of(bytes));
    }
    let mut answers = [appends.receive().await, appends.receive().await, appends.receive().await];
    assert_eq!(answers[2], (2, Ok(())), "the stream is read on while an append is delayed");
    answers.sort_by_key(|(request, _)| *request);
    assert_eq!(answers[0], (1, Ok(())));
    let wait = retry_after(answers[2].1.clone().err(), "append_bytes_per_second", RATE);
    assert!((59..=61).contains(&wait.as_secs()), "{wait:?}");
    assert_eq!(cluster.metric("quipu_quota_delays_total").await, 1);
    assert_eq!(cluster.end(LOG).await, 2);

    cluster.clock.advance(wait);
    appends.append().await.expect("the quota has room again");
}

#[tokio::test]
async fn append_quota_blocks_neither_other_streams_nor_other_users() {
    let (cluster, ann) = limited(appending()).await;
    let (link, large) = (ann.link(), batch_of(1_000_000));
    let mut appends = Appends::open(link.clone()).await;
    appends.send(0, large.clone());
    assert_eq!(appends.receive().await, (0, Ok(())));
    // These exceed the connection's window of 16 MiB.
    let refused = 1..=18;
    refused.clone().for_each(|request| appends.send(request, large.clone()));
    assert_eq!(read(link.clone(), following(LOG)).await.0.next, 1);
    for _ in refused {
        retry_after(appends.receive().await.1.err(), "append_bytes_per_second", RATE);
    }
    let unary = answer(RecordsClient::new(link).append_one(append_of(LOG, batch(&["a"])))).await;
    retry_after(unary.err(), "append_bytes_per_second", RATE);
    Appends::open(cluster.user("bob", &[(Action::Append, LOG)]).await.link())
        .await
        .append()
        .await
        .expect("is appended");
    assert_eq!(cluster.end(LOG).await, 2);
}

#[tokio::test]
async fn producer_waits_as_long_as_a_refusal_requests_and_then_succeeds() {
    let (cluster, ann) = limited(appending()).await;
    let config = ProducerConfig::default().compression(Compression::None);
    let producer = ann.client().producer(&parsed::<LogName>(LOG), config).expect("a good configuration");
    // The second one would wait for 1.8 s.
    for bytes in [28_000, 1] {
        within(producer.append(vec![producer.record(vec![b'x'; bytes])])).await.expect("is acknowledged");
    }
    assert_eq!(cluster.end(LOG).await, 2);
    let delays = cluster.metric("quipu_quota_delays_total").await;
    let refusals = cluster.metric("quipu_quota_refusals_total").await;
    assert_eq!(delays + refusals, 1, "a retry before its time is delayed or refused again");
}

#[tokio::test]
async fn read_quota_ends_a_stream_with_the_time_to_wait() {
    let (cluster, ann) = limited(Quotas::default().with(Quota::ReadRate, RATE)).await;
    let link = ann.link();
    for _ in 0..2 {
        let appended = answer(RecordsClient::new(link.clone()).append_one(append_of(LOG, batch_of(400_000)))).await;
        appended.expect("appends have no quota");
    }
    let (first, mut answers) = read(link.clone(), following(LOG)).await;
    assert_eq!(first.next, 1, "an answer has one batch, if that exceeds the quota");
    let wait = retry_after(Some(kind(&failure(&mut answers).await)), "read_bytes_per_second", RATE);

    let rest = v1::ReadRequest { from: Some(v1::read_request::From::Offset(1)), ..following(LOG) };
    let again = answer(RecordsClient::new(link.clone()).read(rest.clone())).await;
    retry_after(again.err(), "read_bytes_per_second", RATE);
    cluster.clock.advance(wait);
    assert_eq!(read(link, rest).await.0.next, 2);
}

#[tokio::test]
async fn cursors_count_against_both_rates() {
    let rates = Quotas::default().with(Quota::ReadRate, 100).with(Quota::AppendRate, 100);
    let (_cluster, ann) = limited(rates).await;
    let (mut cursors, log) = (CursorsClient::new(ann.link()), || LOG.to_owned());
    let commit = v1::CursorCommit { cursor: "c".to_owned(), metadata: vec![1; 1_000].into(), ..Default::default() };
    let commit = v1::CommitCursorRequest { log: log(), commit: Some(commit), ..Default::default() };
    answer(cursors.commit_cursor(commit.clone())).await.expect("is within the burst");
    retry_after(answer(cursors.commit_cursor(commit)).await.err(), "append_bytes_per_second", 100);
    let list = || v1::ListCursorsRequest { log: log(), ..Default::default() };
    answer(cursors.list_cursors(list())).await.expect("is within the burst");
    retry_after(answer(cursors.list_cursors(list())).await.err(), "read_bytes_per_second", 100);
}

#[tokio::test]
async fn stored_bytes_count_the_logs_of_others_that_a_user_writes_to_until_they_are_trimmed() {
    let (cluster, ann) = limited(Quotas::default().with(Quota::StoredBytes, 150_000)).await;
    let append = async || answer(RecordsClient::new(ann.link()).append_one(append_of(LOG, batch_of(100_000)))).await;
    append().await.expect("is within the quota");
    append().await.expect("crosses it");
    cluster.clock.advance(retry_after(append().await.err(), "stored_bytes", 150_000));
    retry_after(append().await.err(), "stored_bytes", 150_000);
    within(ann.client().trim(&parsed::<LogName>(LOG), Offset::new(2))).await.expect("is trimmed");
    eventually(async || append().await.ok()).await;
}

#[tokio::test]
async fn grant_of_another_tenant_does_not_use_up_the_stored_bytes_of_a_user() {
    let cluster = Cluster::start().await;
    let ann = cluster.user("ann", &[(Action::Append, LOG)]).await;
    let quotas = Quotas::default().with(Quota::StoredBytes, 150_000);
    within(cluster.access().set_quotas(&parsed("ann"), quotas)).await.expect("is set");
    let lead = cluster.user("lead", &[(Action::Administer, "junk")]).await;
    let append = async |who: &Identity, log| {
        answer(RecordsClient::new(who.link()).append_one(append_of(log, batch_of(200_000)))).await
    };
    for log in [LOG, "junk"] {
        cluster.create_log(log).await;
    }
    append(&lead, "junk").await.expect("is appended");
    within(lead.client().access().grant(&parsed("ann"), &[permission(Action::Append, "junk")]))
        .await
        .expect("is granted");
    retry_after(append(&ann, "junk").await.err(), "stored_bytes", 150_000);
    append(&ann, LOG).await.expect("the other log does not count");
}

#[tokio::test]
async fn used_up_audit_quota_refuses_grants_and_only_slows_revocations() {
    let (_cluster, ann) = limited(Quotas::default().with(Quota::AuditBytes, 1)).await;
    let (mut access, permissions) =
        (AccessClient::new(ann.link()), vec![v1::Permission::of(&permission(Action::Read, LOG))]);
    let request = |id| v1::ChangePermissionsRequest {
        request_id: vec![id; 16].into(),
        user: "ann".to_owned(),
        permissions: permissions.clone(),
    };
    answer(access.grant(request(1))).await.expect("crosses the quota");
    retry_after(answer(access.grant(request(2))).await.err(), "audit_bytes_per_day", 1);
    assert!(answer(access.revoke(request(3))).await.expect("is allowed").changed);
}

async fn log_in(link: &Link) -> Result<(), Kind> {
    answer(ClusterClient::new(link.clone()).status(v1::StatusRequest { addresses_only: true })).await.map(drop)
}

#[tokio::test]
async fn connection_quota_refuses_a_further_one_until_another_is_closed() {
    let (_cluster, ann) = limited(Quotas::default().with(Quota::Connections, 2)).await;
    let (first, second) = (ann.link(), ann.link());
    assert_eq!((log_in(&first).await, log_in(&second).await), (Ok(()), Ok(())));
    assert!(!retry_after(log_in(&ann.link()).await.err(), "connections", 2).is_zero());
    log_in(&first).await.expect("open connections stay");
    drop(second);
    eventually(async || log_in(&ann.link()).await.ok()).await;
}

#[tokio::test]
async fn log_quota_counts_the_existing_logs_that_a_user_has_created() {
    let (cluster, ann) = limited(Quotas::default().with(Quota::Logs, 1)).await;
    let link = ann.link();
    let create = async |name: &str| {
        let request = v1::CreateLogRequest { name: name.to_owned(), config: None };
        answer(ClusterClient::new(link.clone()).create_log(request)).await.map(|answer| answer.created)
    };
    assert_eq!(create("first").await, Ok(true));
    assert_eq!(create("first").await, Ok(false), "a retry is no further log");
    assert_eq!(
        create("second").await,
        Err(Kind::QuotaExceeded(v1::QuotaExceeded { quota: "logs".to_owned(), limit: 1 }))
    );
    within(cluster.client.delete_log(&parsed::<LogName>("first"))).await.expect("is deleted");
    assert_eq!(create("second").await, Ok(true));
    assert_eq!(within(cluster.access().user(&parsed("ann"))).await.expect("is described").logs, 1);
}
