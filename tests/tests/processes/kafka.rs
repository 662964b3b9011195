//! Single requests of Kafka's protocol, for what only they can do. tests/kafka has the tests with Kafka's clients.

use quipu_kafka::{ErrorCode, Request, decode_response, describe_configs, encode_request, incremental_alter_configs};
use quipu_tests::{Cluster, within};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// Kafka's number for the kind of resource that a group is.
const GROUP_RESOURCE: i8 = 32;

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

/// Changes the setting `name` of a share group.
pub(crate) async fn set_on_group(cluster: &Cluster, group: &str, name: &str, value: &str) {
    let config =
        incremental_alter_configs::RequestConfig { name: name.into(), config_operation: 0, value: Some(value.into()) };
    let resource = incremental_alter_configs::RequestResource {
        resource_type: GROUP_RESOURCE,
        resource_name: group.into(),
        configs: vec![config],
    };
    let request = incremental_alter_configs::Request { resources: vec![resource], validate_only: false };
    assert_eq!(call(cluster, &request).await.responses[0].error_code, ErrorCode::NONE);
}

/// Returns the value of the setting `name` of a share group.
pub(crate) async fn setting_of_group(cluster: &Cluster, group: &str, name: &str) -> String {
    let resource = describe_configs::RequestResource {
        resource_type: GROUP_RESOURCE,
        resource_name: group.into(),
        configuration_keys: Some(vec![name.into()]),
    };
    let response = call(cluster, &describe_configs::Request { resources: vec![resource], ..Default::default() }).await;
    response.results[0].configs[0].value.clone().expect("a value")
}
