//! Limits of a connection before its login: time, number, bytes and calls.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use quipu_protocol::access::Action;
use quipu_protocol::v1::records_client::RecordsClient;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use super::cluster::Cluster;
use super::descriptors::calls;
use super::streams::{Appends, append_of};
use super::{answer, eventually};
use crate::batches::batch_of;
use crate::node::{LOG, within};

const CLOSED: &str = "quipu_connections_closed_before_login_total";
/// First byte of a TLS handshake.
const HANDSHAKE: u8 = 0x16;

#[tokio::test]
async fn connection_is_closed_unless_it_logs_in_in_time() {
    let cluster = Cluster::start().await;
    cluster.create_log(LOG).await;
    let mut logged_in = Appends::open(cluster.admin.link()).await;
    let mut in_handshake = cluster.plaintext().connect("node:1").await;
    in_handshake.write_u8(HANDSHAKE).await.expect("is written");
    for mut connection in [in_handshake, cluster.anonymous().connect("node:1").await] {
        let _ = cluster.hurry(connection.read_to_end(&mut Vec::new())).await;
    }
    assert!(cluster.metric(CLOSED).await >= 2);
    logged_in.append().await.expect("is appended");
}

#[tokio::test]
async fn silent_connection_lasts_until_its_login_timeout_and_is_counted() {
    let cluster = Cluster::start_with(&[1], &[("security.login_timeout_ms", 30_000)]).await;
    let mut silent = cluster.plaintext().connect("node:1").await;
    let _ = cluster.hurry(silent.read_to_end(&mut Vec::new())).await;
    assert_eq!(cluster.metric(CLOSED).await, 1);
}

#[tokio::test]
async fn thousand_slow_connections_displace_each_other_and_no_client() {
    const SLOW: u64 = 1_000;
    const LIMIT: u64 = 100;
    let settings = [("security.logins_per_address", LIMIT), ("security.login_timeout_ms", 600_000)];
    let cluster = Cluster::start_with(&[1], &settings).await;
    let (status, logged_in) = (calls("quipu.v1.Cluster/Status").remove(0), cluster.admin.link());
    status.send(logged_in.clone(), LOG).await.0.expect("is answered");

    let (stranger, mut slow) = (cluster.plaintext(), Vec::new());
    for _ in 0..SLOW {
        let mut connection = stranger.connect("node:1").await;
        // The node may have closed it already.
        let _ = connection.write_u8(HANDSHAKE).await;
        slow.push(connection);
    }
    let closed = eventually(async || Some(cluster.metric(CLOSED).await).filter(|closed| *closed >= SLOW - LIMIT)).await;
    assert_eq!(closed, SLOW - LIMIT);
    let mut newest = slow.split_off(usize::try_from(closed).expect("a small number"));
    for mut connection in slow {
        within(connection.read_u8()).await.expect_err("the oldest are closed");
    }
    assert!(newest.iter_mut().all(|connection| connection.read_u8().now_or_never().is_none()), "the newest stay");

    status.send(logged_in, LOG).await.0.expect("a client with a login continues");
    status.send(cluster.admin.link(), LOG).await.0.expect("a new client logs in");
    assert_eq!(cluster.metric(CLOSED).await, closed + 1, "the new client has displaced one more");
}

#[tokio::test]
async fn node_stops_reading_a_connection_without_a_login() {
    let cluster = Cluster::start_with(&[1], &[("security.login_timeout_ms", 1_000)]).await;
    let mut connection = cluster.plaintext().connect("node:1").await;
    // The preface of HTTP/2, and empty settings.
    connection.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.expect("is written");
    // A frame of 4 KiB and of an unknown type, which HTTP/2 ignores.
    let mut frame = vec![0, 0x10, 0, 0xf0, 0, 0, 0, 0, 0];
    frame.resize(frame.len() + 4_096, 0);
    let mut written = 0;
    while within(connection.write_all(&frame)).await.is_ok() {
        written += frame.len();
        // The limit, one read beyond it, and the network's buffer have up to 64 KiB each.
        assert!(written <= 3 * (64 << 10), "the node has read on");
    }
    assert_eq!(cluster.metric(CLOSED).await, 1, "the connection has lasted until its timeout");
}

#[tokio::test]
async fn first_call_of_a_connection_may_exceed_the_bytes_before_a_login() {
    let cluster = Cluster::start().await;
    cluster.create_log(LOG).await;
    let (ann, _) = cluster.user_with_secret("ann", &[(Action::Append, LOG)]).await;
    answer(RecordsClient::new(ann.link()).append_one(append_of(LOG, batch_of(900_000)))).await.expect("is appended");
}

#[tokio::test]
async fn connection_without_a_login_gets_any_number_of_health_checks() {
    let cluster = Cluster::start().await;
    for identity in [cluster.plaintext(), cluster.anonymous()] {
        let mut health = HealthClient::new(identity.link());
        // They exceed the bytes and the time before a login.
        for number in 0..3_000 {
            answer(health.check(HealthCheckRequest::default())).await.expect("needs no login");
            cluster.clock.advance(Duration::from_millis(if number % 100 == 0 { 500 } else { 0 }));
        }
    }
    assert_eq!(cluster.metric(CLOSED).await, 0);
}

#[tokio::test]
async fn connection_gets_at_most_eight_guesses_of_a_secret() {
    let cluster = Cluster::start().await;
    let (status, link) = (calls("quipu.v1.Cluster/Status").remove(0), cluster.guessing("ann").link());
    let answers = join_all((0..32).map(|_| status.send(link.clone(), LOG))).await;
    assert!(answers.iter().all(|answer| answer.0.is_err()));
    let guesses = cluster.metric("quipu_failed_logins_total").await;
    assert!((1..=8).contains(&guesses), "{guesses}");
}

#[tokio::test]
async fn users_leave_connections_for_the_administrator() {
    // 8 are for logins, 2 are reserved.
    let cluster = Cluster::start_with(&[1], &[("server.max_connections", 16)]).await;
    let ann = cluster.user("ann", &[(Action::Administer, "*")]).await;
    let (status, mut links) = (calls("quipu.v1.Cluster/Status").remove(0), Vec::new());
    let refusal = loop {
        links.push(ann.link());
        assert!(links.len() <= 7, "{} connections of a user", links.len());
        if let Err(refusal) = status.send(links[links.len() - 1].clone(), LOG).await.0 {
            break refusal;
        }
    };
    assert!(refusal.message().contains("server.max_connections"), "{refusal:?}");
    status.send(cluster.admin.link(), LOG).await.0.expect("is answered");
}
