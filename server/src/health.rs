//! Health of the node, for the probes, `grpc.health.v1`, the metrics and systemd.
//!
//! A node *serves* while it takes part in its cluster. It is *ready* if, in addition, another node could be stopped
//! without harm, and the replicated states of the program that embeds it can serve.
//!
//! A node is *for clients* if it serves, reaches a majority, and has been ready once since its start. It stays so if its
//! disk fills or a replica falls behind, because those can happen to all nodes at once, and only a client can help then.
//!
//! In `grpc.health.v1`, each named service reports whether the node serves. The empty name, which stands for the whole
//! node, reports whether it is ready.

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quipu_formats::peer::peers_server::PeersServer;
use quipu_node::RaftNode;
use quipu_protocol::environment::States;
use quipu_protocol::v1::cluster_server::ClusterServer;
use quipu_protocol::v1::cursors_server::CursorsServer;
use quipu_protocol::v1::operator_server::OperatorServer;
use quipu_protocol::v1::records_server::RecordsServer;
use tokio::sync::{Mutex, watch};
use tonic::server::NamedService;
use tonic_health::ServingStatus;
use tonic_health::pb::health_server::HealthServer;
use tonic_health::server::HealthReporter;

use crate::security::Security;

/// Services with a health of their own, in addition to the node as a whole.
const SERVICES: [&str; 5] = [
    <CursorsServer<()> as NamedService>::NAME,
    <RecordsServer<()> as NamedService>::NAME,
    <ClusterServer<()> as NamedService>::NAME,
    <OperatorServer<()> as NamedService>::NAME,
    PEERS,
];
const PEERS: &str = <PeersServer<()> as NamedService>::NAME;
const WHOLE_NODE: &str = "";

/// Maximum number of absent replicas that [`Health::why_not_ready`] names.
const MAX_NAMED: usize = 10;

/// Sets the health that the service reports.
#[derive(Clone)]
pub(crate) struct Health {
    node: RaftNode,
    /// `None` without TLS.
    security: Option<Arc<Security>>,
    states: Arc<States>,
    reporter: HealthReporter,
    serving: watch::Sender<bool>,
    /// The readiness that the service reports. Locked during each change of it.
    reported_ready: Arc<Mutex<bool>>,
    /// True once the node has been reported as ready.
    has_been_ready: Arc<AtomicBool>,
}

impl Health {
    /// Creates the service. The node does not serve yet.
    pub(crate) async fn new(
        node: RaftNode,
        security: Option<Arc<Security>>,
        states: Arc<States>,
    ) -> (Self, HealthServer<impl tonic_health::pb::health_server::Health>) {
        let (reporter, service) = tonic_health::server::health_reporter();
        // A new reporter has the whole node as serving.
        let reported_ready = Arc::new(Mutex::new(true));
        let serving = watch::Sender::new(false);
        let health = Self { node, security, states, reporter, serving, reported_ready, has_been_ready: Arc::default() };
        health.set_not_serving().await;
        (health, service)
    }

    /// Reports that the node takes part in its cluster.
    pub(crate) async fn set_serving(&self) {
        self.set(ServingStatus::Serving).await;
        self.report_ready(|| self.can_stand_in()).await;
        self.serving.send_replace(true);
    }

    /// Reports that the node does not take part, yet or any more.
    pub(crate) async fn set_not_serving(&self) {
        self.serving.send_replace(false);
        self.report_ready(|| false).await;
        self.set(ServingStatus::NotServing).await;
    }

    /// Brings the readiness in `grpc.health.v1` up to date.
    pub(crate) async fn update(&self) {
        self.report_ready(|| self.is_ready()).await;
    }

    /// Ends the streams that watch the health, which would keep connections open.
    pub(crate) async fn close(&self) {
        let mut reporter = self.reporter.clone();
        for service in SERVICES.iter().copied().chain([WHOLE_NODE]) {
            reporter.clear_service_status(service).await;
        }
    }

    /// Waits until the node serves.
    pub(crate) async fn serving(&self) {
        // The sender exists as long as `self`, so waiting cannot fail.
        let _ = self.serving.subscribe().wait_for(|serving| *serving).await;
    }

    /// Returns true while the node serves, and can stand in for another node.
    pub(crate) fn is_ready(&self) -> bool {
        self.is_serving() && self.can_stand_in()
    }

    /// Reason for which no clients should be sent to the node; `None` if they should.
    pub(crate) fn why_not_for_clients(&self) -> Option<String> {
        if let Some(why) = self.why_not_working() {
            return Some(why);
        }
        // A node with a full disk cannot catch up until a client has freed some space.
        let is_full = self.node.journal().low_space().is_some();
        if is_full || self.has_been_ready.load(Ordering::Relaxed) {
            return None;
        }
        self.why_not_ready()
    }

    /// Reason for which the node can answer no request of a client; `None` if it can.
    fn why_not_working(&self) -> Option<String> {
        if let Some(stalled) = self.node.disk_stalled() {
            return Some(format!("the disk has completed no write for {} s", stalled.as_secs()));
        }
        if let Some(defect) = self.certificate_defect() {
            return Some(defect.to_owned());
        }
        if let Some(loss) = self.node.lost_majority() {
            return Some(loss);
        }
        if !self.is_serving() {
            let foreign_peers = self.node.foreign_peers().borrow().clone();
            let why = foreign_peers.or_else(|| self.node.why_no_cluster());
            return Some(why.unwrap_or_else(|| "the node does not take part in its cluster".to_owned()));
        }
        self.node.readiness().is_cut_off().then(|| "the node reaches no majority of its cluster".to_owned())
    }

    /// Reason for which the node is not ready, in one or more lines; `None` if it is ready.
    pub(crate) fn why_not_ready(&self) -> Option<String> {
        if let Some(why) = self.why_not_working() {
            return Some(why);
        }
        let absent = self.node.readiness().absences().absent;
        let mut why = match absent.count {
            _ if self.node.journal().low_space().is_some() => "the disk is too full for appends".to_owned(),
            0 => return self.single_copies().or_else(|| self.states.why_not_ready()),
            1 => "1 replica is absent".to_owned(),
            count => format!("{count} replicas are absent"),
        };
        for replica in absent.first.iter().take(MAX_NAMED) {
            // Writes to a string do not fail.
            let _ = write!(why, "\n{}: {}", replica.name, replica.reason);
        }
        Some(why)
    }

    fn single_copies(&self) -> Option<String> {
        match self.node.readiness().single_copies_elsewhere() {
            0 => None,
            1 => Some("1 log is being copied from the node with its only replica".to_owned()),
            count => Some(format!("{count} logs are being copied from the node with their only replica")),
        }
    }

    fn certificate_defect(&self) -> Option<&'static str> {
        self.security.as_ref()?.connections.defect_of_own_certificate()
    }

    fn is_serving(&self) -> bool {
        *self.serving.borrow()
    }

    /// Returns true if this node could take over the work of another one: its disk and certificate are in order, it
    /// reaches a majority, and all its replicas are present.
    fn can_stand_in(&self) -> bool {
        let disk_works = self.node.disk_stalled().is_none() && self.node.journal().low_space().is_none();
        disk_works
            && self.certificate_defect().is_none()
            && self.node.lost_majority().is_none()
            && !self.node.readiness().is_cut_off()
            && !self.node.readiness().has_absent_replicas()
            && self.single_copies().is_none()
            && self.states.why_not_ready().is_none()
    }

    /// Reports the readiness of the whole node, but only if it has changed, because each report sends a message to
    /// every watcher.
    async fn report_ready(&self, is_ready: impl FnOnce() -> bool) {
        let mut reported = self.reported_ready.lock().await;
        let is_ready = is_ready();
        self.has_been_ready.fetch_or(is_ready, Ordering::Relaxed);
        if *reported != is_ready {
            *reported = is_ready;
            let status = if is_ready { ServingStatus::Serving } else { ServingStatus::NotServing };
            self.reporter.set_service_status(WHOLE_NODE, status).await;
        }
    }

    async fn set(&self, status: ServingStatus) {
        for service in SERVICES {
            self.reporter.set_service_status(service, status).await;
        }
    }
}
