//! The audit log: its records, its protection, and its limit.

use futures_util::future::join_all;
use quipu_protocol::access::Action;
use quipu_protocol::v1::cursors_client::CursorsClient;
use quipu_protocol::{LogName, v1};
use quipu_sdk::{LogAlteration, ReaderConfig};
use serde_json::{Value, json};

use super::cluster::Cluster;
use super::descriptors::{Outcome, calls};
use super::identity::Identity;
use super::{MINUTE, answer, eventually, parsed, permission};
use crate::node::{LOG, within};

const AUDIT: &str = "_audit";

/// Returns all records; `None` while the log does not exist.
async fn records(cluster: &Cluster) -> Option<Vec<Value>> {
    let mut reader = cluster.client.reader(&LogName::audit(), ReaderConfig::default()).expect("a good configuration");
    let mut records = Vec::new();
    while let Some(record) = reader.next().await.ok()? {
        records.push(serde_json::from_slice(&record.value.expect("a value")).expect("JSON"));
    }
    Some(records)
}

/// Waits for the first record of `call` with this `result`.
pub(super) async fn record(cluster: &Cluster, call: &str, result: &str) -> Value {
    eventually(async || {
        records(cluster).await?.into_iter().find(|record| record["call"] == call && record["result"] == result)
    })
    .await
}

async fn outcome(identity: &Identity, call: &str, log: &str) -> Outcome {
    let call = calls(call).into_iter().find(|candidate| candidate.name == call).expect("a call");
    call.send(identity.link(), log).await.outcome()
}

#[tokio::test]
async fn audit_log_records_administrative_calls_denials_and_failed_logins() {
    const DELETE: &str = "quipu.v1.Cluster/DeleteLog";
    const STATUS: &str = "quipu.v1.Cluster/Status";
    let cluster = Cluster::start().await;
    let began = cluster.environment.clock.wall().get();
    let (ann, secret) = cluster.user_with_secret("ann", &[(Action::Read, LOG)]).await;
    let wrong = cluster.access().generate_secret();
    assert_eq!(outcome(&ann, DELETE, LOG).await, Outcome::Denied);
    assert_eq!(outcome(&cluster.anonymous().with_secret("ann", &wrong), STATUS, LOG).await, Outcome::Unauthenticated);
    within(cluster.access().delete_user(&parsed("bob"))).await.expect_err("there is no such user");

    for (user, call, target, result, message) in [
        ("admin", "quipu.v1.Access/CreateUser", "ann", "ok", ""),
        ("admin", "quipu.v1.Access/Grant", "ann: read on orders", "begun", ""),
        ("admin", "quipu.v1.Access/Grant", "ann: read on orders", "ok", ""),
        ("ann", DELETE, "", "login", ""),
        ("ann", DELETE, LOG, "denied", "user ann lacks the permission delete"),
        ("ann", STATUS, "", "login_failed", "wrong user name or secret"),
        ("admin", "quipu.v1.Access/DeleteUser", "bob", "failed", "there is no user"),
    ] {
        let found = record(&cluster, call, result).await;
        let (time, text) = (found["time"].as_str().expect("a time"), found["message"].as_str().expect("a message"));
        let key = (user == "admin").then(|| cluster.admin.key().to_string());
        let expected = json!({
            "time": time, "node": 1, "user": user, "key": key, "from": "127.0.0.1:1",
            "call": call, "target": target, "result": result, "message": text,
        });
        assert_eq!(found, expected);
        assert!(text.starts_with(message), "{found}");
        let since_1970 = quipu_protocol::units::parse_time(time).expect("RFC 3339").since_1970;
        assert!(i64::try_from(since_1970.as_millis()).is_ok_and(|ms| ms >= began), "{found}");
    }
    let all = Value::from(within(records(&cluster)).await.expect("the log exists")).to_string();
    assert!(!all.contains(secret.expose()) && !all.contains(wrong.expose()), "{all}");
}

#[tokio::test]
async fn login_is_recorded_once_for_each_secret() {
    let cluster = Cluster::start().await;
    let ((first, _), secret) = (cluster.user_with_secret("ann", &[]).await, cluster.access().generate_secret());
    within(cluster.access().rotate_secret(&parsed("ann"), &secret, MINUTE)).await.expect("is rotated");
    for identity in [&first, &first, &cluster.anonymous().with_secret("ann", &secret)] {
        outcome(identity, "quipu.v1.Cluster/Status", LOG).await;
    }
    within(cluster.access().delete_user(&parsed("ann"))).await.expect("is deleted");
    record(&cluster, "quipu.v1.Access/DeleteUser", "ok").await;
    let all = within(records(&cluster)).await.expect("the log exists");
    assert_eq!(all.iter().filter(|record| record["user"] == "ann" && record["result"] == "login").count(), 2);
}

#[tokio::test]
async fn failed_login_does_not_record_an_unknown_name() {
    const STATUS: &str = "quipu.v1.Cluster/Status";
    let cluster = Cluster::start().await;
    assert_eq!(outcome(&cluster.guessing("a-misplaced-secret"), STATUS, LOG).await, Outcome::Unauthenticated);
    let found = record(&cluster, STATUS, "login_failed").await;
    assert!(found["user"].is_null() && !found.to_string().contains("misplaced"), "{found}");
}

#[tokio::test]
async fn no_user_appends_to_trims_or_deletes_the_audit_log() {
    let cluster = Cluster::start().await;
    let auditor = cluster.user("auditor", &Action::ON_LOGS.map(|action| (action, AUDIT))).await;
    record(&cluster, "quipu.v1.Access/CreateUser", "ok").await;
    for identity in [&cluster.admin, &auditor] {
        for call in [
            "Records/Append",
            "Records/AppendOne",
            "Records/AcquireWriter",
            "Records/Trim",
            "Checkpoints/BeginUpload",
            "Cluster/CreateLog",
            "Cluster/DeleteLog",
        ] {
            assert_eq!(outcome(identity, &format!("quipu.v1.{call}"), AUDIT).await, Outcome::Denied, "{call}");
        }
    }
}

#[tokio::test]
async fn node_only_appends_to_the_audit_log() {
    let cluster = Cluster::start().await;
    cluster.user("ann", &[]).await;
    let (link, mut admitted) = (cluster.as_node(99).link(), Vec::new());
    for call in calls("quipu.v1.") {
        if call.send(link.clone(), AUDIT).await.outcome() == Outcome::Admitted {
            admitted.push(call.name.replace("quipu.v1.", ""));
        }
    }
    admitted.sort();
    assert_eq!(
        admitted.join(" "),
        "Cluster/AllocateProducer Cluster/ListLogs Placement/MayStop Records/Append Records/AppendOne Records/Offsets \
         Records/Resolve"
    );
}

#[tokio::test]
async fn record_has_every_permission_of_a_grant_also_of_a_denied_one() {
    let cluster = Cluster::start().await;
    let ann = cluster.user("ann", &[]).await;
    let long = (0..255).map(|number| permission(Action::Checkpoint, &format!("{number:x<200}")));
    let permissions: Vec<_> = long.chain([permission(Action::Administer, "*")]).collect();
    within(ann.client().access().grant(&parsed("ann"), &permissions)).await.expect_err("is denied");
    within(cluster.access().grant(&parsed("ann"), &permissions)).await.expect("is granted");
    for result in ["denied", "ok"] {
        let found = record(&cluster, "quipu.v1.Access/Grant", result).await;
        let target = found["target"].as_str().expect("a target");
        assert!(target.starts_with("ann: ") && target.ends_with(", administer on *"), "{target}");
    }
}

#[tokio::test]
async fn flood_of_failing_calls_adds_few_records() {
    let cluster = Cluster::start().await;
    let link = cluster.user("ann", &[(Action::Read, LOG)]).await.link();
    let request = v1::DeleteCursorRequest { log: LOG.to_owned(), cursor: "x".repeat(100_000), log_id: 0 };
    for _ in 0..200 {
        answer(CursorsClient::new(link.clone()).delete_cursor(request.clone())).await.expect_err("is invalid");
    }
    within(cluster.access().delete_user(&parsed("ann"))).await.expect("is deleted");
    record(&cluster, "quipu.v1.Access/DeleteUser", "ok").await;
    let failed = record(&cluster, "quipu.v1.Cursors/DeleteCursor", "failed").await;
    assert!(failed["target"].as_str().is_some_and(|target| target.ends_with("more bytes]")));
    let dropped = record(&cluster, "", "dropped").await;
    assert!(dropped["message"].as_str().is_some_and(|message| message.ends_with(" of ann")), "{dropped}");
    let bytes = Value::from(within(records(&cluster)).await.expect("the log exists")).to_string().len();
    assert!(bytes < 1 << 20, "{bytes}");
}

#[tokio::test]
async fn audit_log_is_read_by_its_name_and_not_by_a_wildcard() {
    let cluster = Cluster::start().await;
    let auditor = cluster.user("auditor", &[(Action::Read, AUDIT)]).await;
    let reader = cluster.user("reader", &[(Action::Read, "*"), (Action::Read, "_audi?")]).await;
    record(&cluster, "quipu.v1.Access/CreateUser", "ok").await;
    assert_eq!(outcome(&reader, "quipu.v1.Records/Read", AUDIT).await, Outcome::Denied);
    assert_eq!(within(reader.client().list_logs()).await.expect("is listed").len(), 0);
    let mut reading = auditor.client().reader(&LogName::audit(), ReaderConfig::default()).expect("a configuration");
    within(reading.next()).await.expect("is allowed").expect("a record");
}

#[tokio::test]
async fn administrator_changes_only_the_retention_of_the_audit_log_and_not_below_a_day() {
    let cluster = Cluster::start().await;
    cluster.user("ann", &[]).await;
    record(&cluster, "quipu.v1.Access/CreateUser", "ok").await;
    let (audit, unchanged) = (LogName::audit(), LogAlteration::default());
    for change in [unchanged.retention_ms(86_399_999), unchanged.retention_bytes(1), unchanged.max_batch_bytes(1_024)] {
        within(cluster.client.alter_log(&audit, change)).await.expect_err("would lose records");
    }
    let a_day = unchanged.retention_ms(86_400_000);
    assert!(within(cluster.client.alter_log(&audit, a_day)).await.expect("is changed").changed);
}

/// Number of denials that a record stands for.
fn denials(record: &Value) -> u64 {
    match record["result"].as_str() {
        Some("denied") => 1,
        Some("dropped") => {
            record["message"].as_str().and_then(|text| text.split(' ').next()?.parse().ok()).expect("a number")
        }
        _ => 0,
    }
}

#[tokio::test]
async fn flood_of_denials_is_counted_as_dropped_and_displaces_no_administrative_call() {
    let cluster = Cluster::start().await;
    let ann = cluster.user("ann", &[]).await;
    // The fastest denial: it does not wait for the catalog.
    let hello = calls("quipu.peer.v1.Peers/Hello").remove(0);
    eventually(async || {
        let link = ann.link();
        join_all((0..200).map(|_| hello.send(link.clone(), LOG))).await;
        (cluster.metric("quipu_audit_records_dropped_total").await > 0).then_some(())
    })
    .await;
    within(cluster.access().delete_user(&parsed("ann"))).await.expect("is deleted");
    record(&cluster, "quipu.v1.Access/DeleteUser", "ok").await;

    let denied = cluster.metric("quipu_denied_calls_total").await;
    let accounted = async || Some(records(&cluster).await?.iter().map(denials).sum::<u64>());
    assert_eq!(eventually(async || accounted().await.filter(|count| *count >= denied)).await, denied);
}
