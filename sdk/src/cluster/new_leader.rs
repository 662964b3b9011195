//! Looks for the successor of a node that does not answer.
//!
//! A connection to a machine that has lost its power or its network stays open. The other nodes
//! elect a leader long before a request on it reaches its timeout.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use quipu_protocol::v1::cluster_client::ClusterClient;
use quipu_protocol::v1::records_client::RecordsClient;
use quipu_protocol::{LogName, v1};
use tokio::sync::{Mutex, oneshot};

use super::error_class::{self, ErrorClass, Failure};
use super::{Cluster, Target, contact};

/// Pause between two requests to the same node.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// Time without a response to a call after which its node is pinged, and for which a ping's result counts.
const PING_AFTER: Duration = Duration::from_millis(500);
/// Time without a response to a ping after which a node is silent. A node answers pings from memory.
const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// Largest number of searches of one client at a time. A leader may be silent because it is
/// overloaded, and many producers would add to that.
pub(super) const MAX_SEARCHES: usize = 16;

/// The time and the result of the last ping of each address; true for silence. Locked during a ping, so
/// that any number of slow calls share one.
pub(super) type Pings = Mutex<BTreeMap<String, (Duration, bool)>>;

impl Cluster {
    /// Completes if the node at `address` is silent, and another one can serve `target`. Runs beside a
    /// call that has just begun, and gives up after `limit`.
    pub(super) async fn find_successor(self: Arc<Self>, target: Target, address: String, limit: Duration) -> Failure {
        let cluster = Arc::clone(&self);
        let (report, found) = oneshot::channel();
        self.environment.clock.sleep(PING_AFTER).await;
        // In a task: a reader that is not polled would keep the lock or the permit.
        let search = async move {
            if let Ok(class) = cluster.environment.clock.timeout(limit, cluster.successor(&target, &address)).await {
                let _ = report.send(Failure { class, ..error_class::timed_out(&address, PING_AFTER + PING_TIMEOUT) });
            }
        };
        let _search = self.environment.tasks.spawn("sdk-successor", Box::pin(search));
        match found.await {
            Ok(failure) => failure,
            Err(_) => pending().await,
        }
    }

    /// Completes if the node at `address` does not answer a ping, and another one leads the log of `target`. For other
    /// targets, it is enough that another node answers.
    async fn successor(&self, target: &Target, address: &str) -> ErrorClass {
        let mut others = self.directory.lock().candidates(&Target::Any, 0);
        others.retain(|other| other != address);
        if target.is_chosen() || others.is_empty() || !self.is_silent(address).await {
            return pending().await;
        }
        if let Target::Leader(log) = target {
            return ErrorClass::NotLeader {
                leader: Some(self.find_leader_among(log, others).await),
                others: Vec::new(),
            };
        }
        let _permit = self.searches.acquire().await;
        let mut pings: FuturesUnordered<_> = others.iter().map(|other| self.ping(other)).collect();
        while let Some(has_answered) = pings.next().await {
            if has_answered {
                return ErrorClass::OtherNode;
            }
        }
        pending().await
    }

    async fn is_silent(&self, address: &str) -> bool {
        let asked = self.now();
        let mut pings = self.pings.lock().await;
        pings.retain(|_, (at, _)| asked.saturating_sub(*at) < PING_AFTER);
        if let Some((_, is_silent)) = pings.get(address) {
            return *is_silent;
        }
        let is_silent = self.environment.clock.timeout(PING_TIMEOUT, self.ping(address)).await.is_err();
        pings.insert(address.to_owned(), (self.now(), is_silent));
        is_silent
    }

    /// Returns false if the request fails.
    async fn ping(&self, address: &str) -> bool {
        let Ok(channel) = self.channel(address) else { return false };
        ClusterClient::new(channel).status(contact::addresses_only()).await.is_ok()
    }

    /// Returns the address of a node other than `silent`, if a majority confirms within `limit` that it leads `log`.
    ///
    /// The limit counts from the search's turn. Otherwise each of a long queue would send requests, and cancel them at once.
    pub(crate) async fn find_new_leader(
        &self,
        log: &LogName,
        silent: &str,
        limit: Duration,
        is_needed: impl Fn() -> bool,
    ) -> Option<String> {
        let _permit = self.searches.acquire().await;
        if !is_needed() {
            return None;
        }
        let others = self.directory.lock().other_nodes(silent);
        self.environment.clock.timeout(limit, self.probe_all(log, others)).await.ok()
    }

    /// Like [`find_new_leader`](Self::find_new_leader) without a limit. The result may be another address of the
    /// same node.
    pub(crate) async fn find_leader_elsewhere(&self, log: &LogName, silent: &str) -> String {
        let mut others = self.directory.lock().candidates(&Target::Any, 0);
        others.retain(|other| other != silent);
        self.find_leader_among(log, others).await
    }

    async fn find_leader_among(&self, log: &LogName, others: Vec<String>) -> String {
        let _permit = self.searches.acquire().await;
        self.probe_all(log, others).await
    }

    async fn probe_all(&self, log: &LogName, others: Vec<String>) -> String {
        let mut probes: FuturesUnordered<_> = others.into_iter().map(|address| self.probe(log, address)).collect();
        while let Some(found) = probes.next().await {
            if let Some(leader) = found {
                return leader;
            }
        }
        pending().await
    }

    /// Returns `address` once that node leads `log`, or `None` if it has no replica of it.
    async fn probe(&self, log: &LogName, address: String) -> Option<String> {
        let consistency = v1::Consistency::Linearizable.into();
        loop {
            let request = v1::OffsetsRequest { log: log.to_string(), consistency, log_id: 0 };
            let mut client = RecordsClient::new(self.channel(&address).ok()?);
            let Err(status) = client.offsets(request).await else { return Some(address) };
            match error_class::of_status(&address, &status).class {
                ErrorClass::NotLeader { others, .. } if others.is_empty() || others.contains(&address) => {}
                ErrorClass::OtherNode | ErrorClass::Later(_) => {}
                _ => return None,
            }
            self.environment.clock.sleep(PROBE_INTERVAL).await;
        }
    }
}
