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

/// A node is pinged once a call has waited this long for its response. The ping's result is reused for the same time.
const PING_AFTER: Duration = Duration::from_millis(500);
/// Time without a response to a ping after which a node is silent. A node answers pings from memory.
const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// Largest number of searches of one client at a time. A leader may be silent because it is
/// overloaded, and many producers would add to that.
pub(super) const MAX_SEARCHES: usize = 16;

/// For each address, the time of the last ping, and true if the ping has timed out. The lock is held during a ping, so
/// that concurrent slow calls share one ping.
pub(super) type Pings = Mutex<BTreeMap<String, (Duration, bool)>>;

impl Cluster {
    /// Completes if the node at `address` is silent, and another one can serve `target`. Runs beside a
    /// call that has just begun, and gives up after `limit`.
    pub(super) async fn find_successor(self: Arc<Self>, target: Target, address: String, limit: Duration) -> Failure {
        let cluster = Arc::clone(&self);
        let (report, found) = oneshot::channel();
        self.environment.clock.sleep(PING_AFTER).await;
        // The search runs in its own task. Otherwise a reader that its caller stops polling would keep the lock of the
        // pings, or a permit to search.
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

    /// Returns true if the node at `address` does not answer a ping in time. Reuses the result of a recent ping.
    async fn is_silent(&self, address: &str) -> bool {
        let asked_at = self.now();
        let mut pings = self.pings.lock().await;
        pings.retain(|_, (at, _)| asked_at.saturating_sub(*at) < PING_AFTER);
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
    /// The search first waits for a permit, and returns `None` if `is_needed` is false by then. `limit` counts from the
    /// permit on. Otherwise each search in a long queue would send its requests, and cancel them at once.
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

    /// Probes all of `others` at once, and returns the first that leads `log`. Never completes if none does.
    async fn probe_all(&self, log: &LogName, others: Vec<String>) -> String {
        let mut probes: FuturesUnordered<_> = others.into_iter().map(|address| self.probe(log, address)).collect();
        while let Some(found) = probes.next().await {
            if let Some(leader) = found {
                return leader;
            }
        }
        pending().await
    }

    /// Asks the node at `address` until it leads `log`, and returns `address` then. Returns `None` if the node has no
    /// replica of the log, or refuses for good.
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
