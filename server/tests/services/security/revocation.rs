//! Ends of permissions and logins, and their effect on open streams.

use std::time::Duration;

use quipu_protocol::access::{Action, Subject};
use quipu_protocol::v1::cluster_client::ClusterClient;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::{LogName, UserName, v1};
use quipu_sdk::{Login, Offset, ProducerConfig, ReaderConfig};
use tonic::Streaming;

use super::cluster::Cluster;
use super::identity::Identity;
use super::streams::{Appends, failure, following, read};
use super::{MINUTE, answer, parsed, permission};
use crate::node::{LOG, kind, within};

const APPEND_AND_READ: [(Action, &str); 2] = [(Action::Append, LOG), (Action::Read, LOG)];

/// An Append stream and a follower of [`LOG`], on one connection.
struct Streams {
    appends: Appends,
    follower: Streaming<v1::ReadResponse>,
}

impl Streams {
    /// Opens both, and appends a record.
    async fn open(identity: &Identity) -> Self {
        let link = identity.link();
        let mut appends = Appends::open(link.clone()).await;
        appends.append().await.expect("is appended");
        Self { appends, follower: read(link, following(LOG)).await.1 }
    }

    /// Waits until the node has ended both, while the client is idle.
    async fn ended(mut self) {
        failure(&mut self.follower).await;
        self.appends.ended().await;
    }
}

async fn cluster_with_log() -> Cluster {
    let cluster = Cluster::start().await;
    cluster.create_log(LOG).await;
    cluster
}

#[tokio::test]
async fn hold_names_its_owner_and_stops_no_trim_once_that_is_deleted() {
    let cluster = cluster_with_log().await;
    let log: LogName = parsed(LOG);
    let operator = cluster.user("operator", &[(Action::Administer, LOG)]).await.client();
    for (position, user) in [(0, "ann"), (1, "bob")] {
        let identity = cluster.user(user, &APPEND_AND_READ).await;
        Appends::open(identity.link()).await.append().await.expect("is appended");
        let cursor = identity.client().cursor(&log, &parsed(&format!("of-{user}")));
        within(cursor.commit_as(cursor.at(Offset::new(position)).holding(MINUTE))).await.expect("holds");
    }
    let cursors = within(operator.cursors(&log, "")).await.expect("are listed");
    let owners: Vec<_> = cursors.into_iter().map(|cursor| cursor.owner).collect();
    assert_eq!(owners, [Some(parsed("ann")), Some(parsed("bob"))]);
    let refusal = within(operator.trim(&log, Offset::new(1))).await.expect_err("is held").to_string();
    assert!(refusal.contains("of user ann"), "{refusal}");

    within(cluster.access().delete_user(&parsed("ann"))).await.expect("is deleted");
    let refusal = within(operator.trim(&log, Offset::new(2))).await.expect_err("is held").to_string();
    assert!(refusal.contains("of user bob") && !refusal.contains("ann"), "{refusal}");
    let range = within(operator.trim(&log, Offset::new(1))).await.expect("passes the hold of the deleted user");
    assert_eq!(range.start(), Offset::new(1));
}

#[tokio::test]
async fn hold_that_two_users_have_used_outlasts_the_deletion_of_the_second() {
    let cluster = cluster_with_log().await;
    let (log, name): (LogName, _) = (parsed(LOG), parsed("billing"));
    let operator = cluster.user("operator", &[(Action::Administer, LOG)]).await.client();
    for user in ["program", "person"] {
        let identity = cluster.user(user, &APPEND_AND_READ).await;
        Appends::open(identity.link()).await.append().await.expect("is appended");
        let cursor = identity.client().cursor(&log, &name);
        for _ in 0..2 {
            within(cursor.commit_as(cursor.at(Offset::ZERO).holding(MINUTE))).await.expect("holds");
        }
    }
    within(cluster.access().delete_user(&parsed("person"))).await.expect("is deleted");
    let refusal = within(operator.trim(&log, Offset::new(1))).await.expect_err("is held").to_string();
    assert!(refusal.contains("billing"), "{refusal}");
}

#[tokio::test]
async fn revoked_permissions_end_a_follower_and_deny_appends_of_an_open_stream() {
    let cluster = cluster_with_log().await;
    let Streams { mut appends, mut follower } = Streams::open(&cluster.user("ann", &APPEND_AND_READ).await).await;
    within(cluster.access().revoke(&parsed("ann"), &[permission(Action::Read, LOG)])).await.expect("is revoked");
    let status = failure(&mut follower).await;
    assert!(matches!(kind(&status), Kind::PermissionDenied(_)), "{status:?}");
    appends.append().await.expect("the other permission remains");

    within(cluster.access().revoke(&parsed("ann"), &[permission(Action::Append, LOG)])).await.expect("is revoked");
    assert!(matches!(appends.append().await, Err(Kind::PermissionDenied(_))));
    assert_eq!(cluster.end(LOG).await, 2);
}

#[tokio::test]
async fn deletion_of_a_user_ends_its_open_streams_only() {
    let cluster = cluster_with_log().await;
    let by_secret = Streams::open(&cluster.user_with_secret("ann", &APPEND_AND_READ).await.0).await;
    let by_certificate = Streams::open(&cluster.certified(&Subject::User(parsed("ann")), 10 * MINUTE)).await;
    let mut others = Streams::open(&cluster.user("bob", &APPEND_AND_READ).await).await;
    within(cluster.access().delete_user(&parsed("ann"))).await.expect("is deleted");
    by_secret.ended().await;
    by_certificate.ended().await;
    others.appends.append().await.expect("is appended");
}

#[tokio::test]
async fn revocation_of_a_key_ends_its_open_streams_only() {
    let cluster = cluster_with_log().await;
    let leaked = cluster.user("ann", &APPEND_AND_READ).await;
    let streams = Streams::open(&leaked).await;
    let mut others = Streams::open(&cluster.certified(&Subject::User(parsed("ann")), 10 * MINUTE)).await;
    within(cluster.access().revoke_key(leaked.key())).await.expect("is revoked");
    streams.ended().await;
    others.appends.append().await.expect("is appended");
}

#[tokio::test]
async fn expiry_of_a_certificate_ends_its_open_streams_only() {
    let cluster = cluster_with_log().await;
    let mut others = Streams::open(&cluster.user("ann", &APPEND_AND_READ).await).await;
    let streams = Streams::open(&cluster.certified(&Subject::User(parsed("ann")), 2 * MINUTE)).await;
    cluster.clock.advance(3 * MINUTE);
    streams.ended().await;
    others.appends.append().await.expect("is appended");
}

#[tokio::test]
async fn old_secret_works_until_its_end_which_ends_its_open_streams() {
    let cluster = cluster_with_log().await;
    let ((old, _), secret) =
        (cluster.user_with_secret("ann", &APPEND_AND_READ).await, cluster.access().generate_secret());
    let mut before = Streams::open(&old).await;
    within(cluster.access().rotate_secret(&parsed("ann"), &secret, 2 * MINUTE)).await.expect("is rotated");
    before.appends.append().await.expect("the old secret is still valid");
    let after = Streams::open(&old).await;
    let mut with_new = Streams::open(&cluster.anonymous().with_secret("ann", &secret)).await;

    cluster.clock.advance(3 * MINUTE);
    before.ended().await;
    after.ended().await;
    let refused = answer(ClusterClient::new(old.link()).status(v1::StatusRequest::default())).await;
    assert!(matches!(refused, Err(Kind::Unauthenticated(_))), "{refused:?}");
    with_new.appends.append().await.expect("is appended");

    let newest = cluster.access().generate_secret();
    within(cluster.access().rotate_secret(&parsed("ann"), &newest, Duration::ZERO)).await.expect("is rotated");
    with_new.ended().await;
}

#[tokio::test]
async fn set_secret_carries_a_producer_and_a_follower_through_a_rotation() {
    let cluster = cluster_with_log().await;
    let (ann, old) = cluster.user_with_secret("ann", &APPEND_AND_READ).await;
    let (name, log): (UserName, LogName) = (parsed("ann"), parsed(LOG));
    let login = Login::new(name.clone(), &old);
    let client = ann.client_with(Some(login.clone()));
    let left_behind = Streams::open(&ann).await;
    let producer = client.producer(&log, ProducerConfig::default()).expect("a good configuration");
    let mut follower = client.reader(&log, ReaderConfig::default().follow(true)).expect("a good configuration");
    within(follower.next()).await.expect("is read").expect("the record of the streams");
    let mut append_and_read = async |value: &'static str| {
        within(producer.append(vec![producer.record(value)])).await.expect("is acknowledged");
        assert_eq!(within(follower.next()).await.expect("is read").expect("a record").value, Some(value.into()));
    };
    append_and_read("before").await;

    let new = cluster.access().generate_secret();
    within(cluster.access().rotate_secret(&name, &new, 2 * MINUTE)).await.expect("is rotated");
    login.set_secret(&new);
    append_and_read("between").await;
    cluster.clock.advance(3 * MINUTE);
    left_behind.ended().await;
    append_and_read("after").await;
    assert_eq!(cluster.end(LOG).await, 4);
}

/// Returns the answers to a user and to the administrator, at a node that has lost its peers a minute ago.
async fn status_without_majority(max_rules_age_ms: u64) -> [Result<(), String>; 2] {
    let cluster = Cluster::start_with(&[1, 2, 3], &[("security.max_rules_age_ms", max_rules_age_ms)]).await;
    cluster.catalog_leader().await;
    let ann = cluster.user("ann", &[(Action::Monitor, "*")]).await;
    let [mut user, mut admin] = [&ann, &cluster.admin].map(|identity| ClusterClient::new(identity.link()));
    for client in [&mut user, &mut admin] {
        answer(client.status(v1::StatusRequest::default())).await.expect("the node has a majority");
    }
    for server in &cluster.servers[1..] {
        within(server.shutdown()).await;
    }
    cluster.clock.advance(MINUTE);
    let user = cluster.hurry(user.status(v1::StatusRequest::default())).await;
    let admin = cluster.hurry(admin.status(v1::StatusRequest::default())).await;
    [user, admin].map(|answer| answer.map(drop).map_err(|status| format!("{:?}: {}", status.code(), status.message())))
}

#[tokio::test]
async fn node_without_the_catalog_refuses_users_and_shows_the_outage_to_the_administrator() {
    let [user, admin] = status_without_majority(4_000).await;
    let refusal = user.expect_err("the node may have missed a revocation");
    assert!(refusal.starts_with("Unavailable: this node cannot confirm users and permissions"), "{refusal}");
    assert_eq!(admin, Ok(()));
}

#[tokio::test]
async fn node_without_the_catalog_serves_users_if_the_age_of_its_rules_is_unlimited() {
    assert_eq!(status_without_majority(0).await, [Ok(()), Ok(())]);
}
