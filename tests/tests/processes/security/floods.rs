//! Connections that never log in do not disturb clients that do.
//!
//! The cluster has one node, so that a client cannot avoid the flood. Both come from one address.

use std::io;
use std::sync::Arc;

use quipu_fakes::Gateway;
use quipu_sdk::environment::Connection;
use quipu_sdk::{Client, ClientConfig, Environment};
use quipu_tests::{Cluster, ClusterShape, Identity, Load, Secured, http_get, metric, not_tested, within};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::AsyncWriteExt as _;

/// Connections to each port.
const FLOOD: u64 = 1_000;
/// Descriptors for the floods of both tests, and for the tests that run beside them.
const DESCRIPTORS: u64 = 4 * FLOOD + 1_024;
/// Header of a TLS record of 512 bytes, header of its ClientHello, version, and a part of the random bytes.
const HALF_A_HELLO: &[u8] = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03random bytes";
const CLOSED: &str = "quipu_connections_closed_before_login_total";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: scale"]
async fn thousand_connections_beyond_the_limits_do_not_disturb_a_client() {
    let Some([at_grpc, at_http]) = closed_in_floods(Cluster::of(1)).await else { return };
    // The default allows an address 256 connections that wait for their login.
    assert!(at_grpc >= FLOOD - 256, "only {at_grpc} gRPC connections were closed");
    assert!(at_http >= FLOOD - 256, "only {at_http} HTTP connections were closed");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: scale"]
async fn thousand_connections_that_stay_open_do_not_disturb_a_client() {
    let shape = Cluster::of(1).setting("security.logins_per_address", 1_024);
    let Some([at_grpc, _]) = closed_in_floods(shape.setting("security.login_timeout_ms", 600_000)).await else {
        return;
    };
    assert_eq!(at_grpc, 0, "gRPC connections that a limit has closed");
}

/// Floods the gRPC port and then the HTTP port under load. Returns the number of connections that
/// the node has closed in each flood; `None` if this process cannot open so many.
async fn closed_in_floods(shape: ClusterShape) -> Option<[u64; 2]> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    if maximum.is_some_and(|maximum| maximum < DESCRIPTORS) {
        not_tested(&format!("the hard limit of open files is below {DESCRIPTORS}"));
        return None;
    }
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("the soft limit can be raised");

    let cluster = Secured::of(shape.with_http().prepare()).await;
    cluster.start_all().await;
    let (node, orders) = (cluster.node(1), cluster.create("orders").await);
    let (http, metrics) = (cluster.http_of(node), cluster.metrics_of(node));
    let shop = cluster.user_with_certificate("shop", "append,read", "orders").await;
    let secret = cluster.user_with_secret("billing", "read", "orders").await;
    let (billing, anonymous) = (cluster.login("billing", &secret), Identity::by_certificate(&cluster.path("public")));

    let gateway = Arc::new(Gateway::to(Arc::clone(&shop.environment().network)));
    let environment = Environment { network: gateway.clone(), ..shop.environment().clone() };
    let client = Client::new(ClientConfig::new([node.address()]), environment).expect("a client");
    let load = Load::start(&orders, &client, &client);
    load.continues().await;
    let opened = gateway.attempts();

    let (mut flood, mut closed) = (Vec::new(), [0; 2]);
    for (address, closed) in [node.address(), http.as_str()].into_iter().zip(&mut closed) {
        let closed_before = metric(&metrics, CLOSED).await;
        for number in 1..=FLOOD {
            let stalled = within(stall(anonymous.environment(), address, number)).await;
            flood.push(stalled.unwrap_or_else(|error| panic!("connection {number} to {address}: {error}")));
            if number.is_multiple_of(250) {
                // None of these three is retried.
                shop.logs_in_at(node).await.expect("a new connection with a certificate logs in");
                billing.logs_in_at(node).await.expect("a new connection with a secret logs in");
                assert_eq!(http_get(&http, "/healthz").await.expect("an answer"), (200, "ok\n".to_owned()));
                load.continues().await;
            }
        }
        *closed = metric(&metrics, CLOSED).await - closed_before;
    }

    load.stop().await;
    assert_eq!(gateway.attempts(), opened, "the client has kept its connections");
    cluster.has_leaked_nothing().await;
    Some(closed)
}

/// Opens a connection that stops before its login, at a step that depends on `number`.
async fn stall(environment: &Environment, address: &str, number: u64) -> io::Result<Box<dyn Connection>> {
    let mut connection = environment.network.connect(address).await?;
    match number % 4 {
        1 => {}
        2 => connection.write_all(HALF_A_HELLO).await?,
        // The first byte of HTTP/2's preface, and of a POST.
        3 => connection.write_all(b"P").await?,
        // A finished handshake also proves that the node has accepted all earlier connections.
        _ => return Ok(environment.tls.as_ref().expect("TLS").connect(connection, address).await?.connection),
    }
    Ok(connection)
}
