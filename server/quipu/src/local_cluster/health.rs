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
/// Checks on one connection. A node with TLS allows 8 calls without a login, within 10 s by default.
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
    // The node as a whole would also wait for its replicas, which may need nodes that do not run.
    let check = client.check(HealthCheckRequest { service: "quipu.v1.Records".to_owned() });
    match clock.timeout(CHECK_TIMEOUT, check).await {
        Ok(Ok(response)) => response.into_inner().status() == ServingStatus::Serving,
        Ok(Err(_)) | Err(_) => false,
    }
}
