//! Single requests of Kafka's protocol, for what only they can do. tests/kafka has the tests with Kafka's clients.

use quipu_kafka::{Request, decode_response, encode_request};
use quipu_tests::{Cluster, within};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// Returns an address for a listener of node 1. It has the last port of the cluster, after those for metrics.
pub(crate) fn address(cluster: &Cluster) -> String {
    format!("127.0.0.1:{}", cluster.ports().get(11))
}

/// Sends the newest version of `request` to the listener at [`address`], without TLS, and returns the response.
pub(crate) async fn call<R: Request>(cluster: &Cluster, request: &R) -> R::Response {
    let version = *R::KEY.versions().end();
    let network = quipu_sdk::system::environment().network;
    let mut connection = network.connect(&address(cluster)).await.expect("the node listens");
    connection.write_all(&encode_request(version, 1, "test", request).concat()).await.expect("is sent");

    let length = within(connection.read_u32()).await.expect("a response");
    let mut frame = vec![0; length as usize];
    within(connection.read_exact(&mut frame)).await.expect("a whole frame");
    let (_correlation, response) = decode_response::<R>(version, frame.into()).expect("a valid response");
    response
}
