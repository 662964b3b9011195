//! Health checks of a node.

use std::time::Duration;

use quipu_protocol::environment::{Clock, Environment};
use quipu_protocol::transport::{self, ChannelOptions};
use tonic::transport::Channel;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

/// Time limit of a health check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between two health checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(25);
/// Number of checks after which the connection is replaced. By default, a node with TLS allows a connection without a
/// login only 8 calls, and only for 10 s.
const CHECKS_PER_CONNECTION: usize = 4;

/// Completes once the node at `address` reports that it serves.
pub(super) async fn serving(environment: &Environment, address: &str) -> Result<(), transport::AddressError> {
    let options = ChannelOptions { connect_timeout: CHECK_TIMEOUT, ..ChannelOptions::default() };
    loop {
        let mut client = HealthClient::new(transport::channel(environment, address, options)?);
        for _ in 0..CHECKS_PER_CONNECTION {
            if serves(&*environment.clock, &mut client).await {
                return Ok(());
            }
            environment.clock.sleep(CHECK_INTERVAL).await;
        }
    }
}

async fn serves(clock: &dyn Clock, client: &mut HealthClient<Channel>) -> bool {
    // This checks one service. The health of the whole node also depends on its replicas, which may need other nodes
    // that do not run.
    let check = client.check(HealthCheckRequest { service: "quipu.v1.Records".to_owned() });
    match clock.timeout(CHECK_TIMEOUT, check).await {
        Ok(Ok(response)) => response.into_inner().status() == ServingStatus::Serving,
        Ok(Err(_)) | Err(_) => false,
    }
}
