//! A snapshot of the cluster's state.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use quipu_sdk::{Client, ClusterStatus, Environment, LogDescription, LogName, RequestError};

/// Maximum number of logs in a sample. Each takes one request, and the node that receives it
/// queries the log's replicas.
pub(super) const MAX_LOGS: usize = 200;
/// Maximum number of concurrent requests.
const MAX_CONCURRENT: usize = 16;

/// State of the cluster at one time.
#[derive(Clone, Debug)]
pub(super) struct Sample {
    /// Time of the nodes' state, by the monotonic clock.
    pub(super) at: Duration,
    /// Time of the logs' state, by the monotonic clock.
    pub(super) logs_at: Duration,
    pub(super) status: ClusterStatus,
    /// At most [`MAX_LOGS`] of the logs whose names match the filter, by name.
    pub(super) logs: Vec<LogDescription>,
    /// Number of logs whose names match the filter.
    pub(super) matching: usize,
}

/// Takes samples.
#[derive(Clone)]
pub(super) struct Sampler {
    client: Client,
    environment: Environment,
    /// Names from the last successful listing.
    names: Vec<LogName>,
}

impl Sampler {
    pub(super) fn new(client: Client, environment: Environment) -> Self {
        Self { client, environment, names: Vec::new() }
    }

    /// Takes a sample. While no majority can list the logs, the names of the last listing are used.
    ///
    /// # Errors
    /// If no node responds.
    pub(super) async fn sample(&mut self, filter: &str) -> Result<Sample, RequestError> {
        let now = || self.environment.clock.monotonic();
        let (status, listed) = futures_util::join!(
            async { self.client.status().await.map(|status| (now(), status)) },
            self.client.list_logs()
        );
        let (at, status) = status?;
        if let Ok(listed) = listed {
            self.names = listed.into_iter().map(|log| log.name).collect();
        }
        let matching: Vec<&LogName> = self.names.iter().filter(|name| name.as_str().contains(filter)).collect();
        let requests = matching.iter().take(MAX_LOGS).map(|name| self.client.describe_log(*name));
        // Leaves out logs that were deleted meanwhile or cannot be described.
        let logs =
            stream::iter(requests).buffered(MAX_CONCURRENT).filter_map(|described| std::future::ready(described.ok()));
        let logs: Vec<LogDescription> = logs.collect().await;
        Ok(Sample { at, logs_at: now(), status, logs, matching: matching.len() })
    }
}
