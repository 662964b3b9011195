//! Life cycle of a node, from its start to its end.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{join_all, join3};
use quipu_protocol::{LogId, NodeId, ReplicaId};
use quipu_raft::group::{Group, StartError, StopReason};
use quipu_state::catalog::Place;
use quipu_storage::journal::ReplicaKey;
use tokio::sync::Notify;

use super::Components;
use crate::context::NodeContext;
use crate::errors::{self, Fatal};
use crate::reconciler::Reconciler;
use crate::repair::scrub;
use crate::replicas::prepare_start;
use crate::{bootstrap, upgrades};

/// Pause before the catalog's replica is started again after an error of the metadata store.
const START_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Shortest time between two saves of the commits that peers report.
const SAVE_COMMITS_INTERVAL: Duration = Duration::from_secs(1);

impl Components {
    /// Starts the tasks of the node.
    pub(crate) fn spawn_tasks(self: &Arc<Self>) {
        self.watch_journal();
        self.replicas.answer_peers();
        self.context.spawn("level", upgrades::follow_level(Arc::clone(&self.context)));
        self.context.spawn("peer-commits", Arc::clone(self).save_peer_commits());
        self.context.spawn("heartbeats", Arc::clone(&self.replicas).run_beats());
        self.context.spawn("disk-watch", Arc::clone(&self.leadership).watch_disk());
        self.context.spawn("outages", Arc::clone(&self.leadership).watch_outages());
        self.context.spawn("probation", Arc::clone(&self.leadership).leave_while_unreliable());
        self.context.spawn("read-pauses", self.time_read_pauses());
        self.context.spawn("space", Arc::clone(&self.replicas).watch_space());
        self.context.spawn("sorting", Arc::clone(&self.replicas).sort_journal());
        self.context.spawn(
            "scrub",
            scrub::run(
                self.context.journal().clone(),
                Arc::clone(&self.context.environment().clock),
                self.context.config(),
            ),
        );
        let parts = Arc::clone(self);
        self.context.spawn("node", async move {
            if let Err(fatal) = parts.run().await {
                parts.context.progress().fail(fatal);
            }
        });
    }

    /// Runs the node until it ends.
    ///
    /// 1. It finds its cluster, and checks that its peers and its disk belong to it.
    /// 2. It starts its replica of the catalog.
    /// 3. It brings the saved states of its busy logs up to date, if it has crashed. Meanwhile the catalog elects its
    ///    leader.
    /// 4. It starts the tasks that need the catalog.
    /// 5. It runs the reconciler, which starts all other replicas.
    async fn run(self: &Arc<Self>) -> Result<(), Fatal> {
        bootstrap::check_not_refused(&self.context)?;
        bootstrap::find_cluster(&self.context).await?;
        bootstrap::check_peer_clusters(&self.context).await?;
        bootstrap::check_disk(&self.context).await?;
        self.start_catalog().await?;
        Box::pin(self.replicas.reapply_after_crash()).await;
        self.spawn_cluster_tasks();
        let Self { context, catalog, table, chunk_replication, leadership, replicas, .. } = &**self;
        Reconciler::new(context, replicas.reconcile_queue(), catalog, table, chunk_replication, leadership, replicas)
            .run()
            .await;
        Ok(())
    }

    /// Starts the tasks that need a cluster and a running catalog.
    fn spawn_cluster_tasks(self: &Arc<Self>) {
        // Peers that have not answered yet may still belong to another cluster.
        let context = Arc::clone(&self.context);
        self.context.spawn("meeting", async move {
            if let Err(fatal) = bootstrap::wait_for_peer(&context).await {
                context.progress().fail(fatal);
            }
        });
        let members = Arc::clone(&self.topology.members);
        self.context.spawn("registration", async move { members.register().await });
        self.context.spawn("failover", Arc::clone(&self.leadership).watch_peers());
        self.context.spawn("repair", Arc::clone(&self.topology.repair).run());
        self.context.spawn("planner", Arc::clone(&self.topology.placement).run());
        self.chunk_replication.spawn_tasks();
        self.context.spawn("upload-expiry", self.checkpoints().expire_uploads());
        self.context.spawn("archives", Arc::clone(self.replicas.archives()).run());
        if self.replicas.archives().has_store() {
            self.context.spawn("tier-watch", self.tiers().watch());
        }
        self.context.spawn("transactions", Arc::clone(&self.couriers.transactions).run());
        // Kafka's clients ask about the peers, and with TLS the audit log needs a route to each of them.
        let serves_kafka = !self.context.config().bootstrap.kafka_endpoints.is_empty();
        let uses_tls = self.context.peers().environment().tls.is_some();
        if serves_kafka || uses_tls {
            let leaders = Arc::clone(&self.leaders);
            self.context.spawn("contacts", async move { leaders.watch_peers().await });
        }
        self.replicas.spawn_checks();
        self.replicas.comparisons().spawn_tasks();
        if self.context.identity().boot_count <= 1 {
            // A new disk has missed nothing: its replicas are founders of new groups, or join.
            self.context.progress().note_catalog_caught_up();
        }
        let parts = Arc::clone(self);
        self.context.spawn("silences", async move { parts.topology.members.watch_silences().await });
        let parts = Arc::clone(self);
        self.context.spawn("absences", async move {
            let is_silent = || !parts.readiness.had_majority_within(LogId::CATALOG, parts.context.election_limit());
            let removal = bootstrap::watch_for_removal(&parts.context, is_silent);
            let readiness = &parts.readiness;
            let absences = join3(readiness.watch_contact(), readiness.watch_progress(), readiness.watch_returning());
            join3(absences, parts.topology.members.find_lost_groups(), removal).await;
        });
    }

    /// Saves the commits that peers report, so that an old copy of a peer's disk is noticed
    /// even after a restart of this node.
    async fn save_peer_commits(self: Arc<Self>) {
        let reported = self.context.peers().commits_reported();
        loop {
            reported.notified().await;
            self.context.save_peer_commits();
            self.context.clock().sleep(SAVE_COMMITS_INTERVAL).await;
        }
    }

    /// Starts this node's replica of the catalog. The node ends if that replica is damaged, or stops by itself later.
    async fn start_catalog(self: &Arc<Self>) -> Result<(), Fatal> {
        let fatal = |error: &StartError| catalog_failure(&self.context, errors::chain(error));
        // The damage may have destroyed everything that the catalog's replica has written. It would then start empty
        // under an id that has voted before, and could vote twice.
        if let Some(damage) = self.context.unattributed_damage() {
            return Err(fatal(&StartError::Damaged(damage)));
        }
        let identity = self.context.identity();
        let replica = ReplicaId::new(identity.catalog_replica);
        let key = ReplicaKey { group: LogId::CATALOG, replica };
        // A node that joined its cluster has no list of founders.
        let founders = identity.founders.iter().filter(|founder| founder.catalog_voter);
        let founders: Vec<Place> = founders
            .map(|founder| Place { replica: ReplicaId::new(founder.catalog_replica), node: NodeId::new(founder.id) })
            .collect();
        let role = prepare_start(self.context.journal(), key, &founders).await.map_err(|error| fatal(&error))?;
        if let Err(damage) = self.topology.repair.before_start(key).await {
            return Err(fatal(&StartError::Damaged(damage)));
        }
        let group = loop {
            match Group::start(self.context.resources(key), self.context.blank_catalog()).await {
                Err(error) if error.is_transient() => {
                    tracing::warn!(%error, "the catalog's replica cannot start yet");
                    self.context.clock().sleep(START_RETRY_DELAY).await;
                }
                started => break started.map_err(|error| fatal(&error))?,
            }
        };
        let stopped = group.stopped();
        let context = Arc::downgrade(&self.context);
        self.context.spawn("catalog-watch", async move {
            let reason = stopped.await;
            if reason != StopReason::Shutdown
                && let Some(context) = context.upgrade()
            {
                context.progress().fail(catalog_failure(&context, reason.to_string()));
            }
        });
        self.context.peers().registry().insert(LogId::CATALOG, replica, Arc::new(group.clone()));
        role.take(&group).await;
        self.leadership.watch_leaders(&group, None);
        self.catalog.set_replica(Some(group));
        Ok(())
    }

    /// Registers the node's callbacks in the journal.
    fn watch_journal(self: &Arc<Self>) {
        let activity = Arc::clone(self.context.activity());
        self.context.journal().set_activity_hook(Box::new(move || activity.record_write()));
        let context = Arc::clone(&self.context);
        self.context.spawn("idle-mark", async move {
            loop {
                context.activity().wait_until_idle().await;
                context.journal().mark_idle();
            }
        });
        let context = Arc::downgrade(&self.context);
        self.context.journal().set_failed_hook(Box::new(move |reason| {
            if let Some(context) = context.upgrade() {
                context.progress().fail(Fatal::Journal { reason: reason.to_owned() });
            }
        }));
        self.topology.repair.watch_journal();
        let parts = Arc::downgrade(self);
        self.context.journal().set_seal_hook(Box::new(move || {
            if let Some(parts) = parts.upgrade() {
                parts.save_states();
            }
        }));
    }

    /// Lets the journal's reads of history yield to its commits. Returns the task that ends their pauses.
    fn time_read_pauses(&self) -> impl Future<Output = ()> + Send + use<> {
        let journal = self.context.journal().clone();
        let clock = Arc::clone(&self.context.environment().clock);
        let paused = Arc::new(Notify::new());
        let on_pause = Arc::clone(&paused);
        journal.yield_to_commits(Arc::clone(&clock), Box::new(move || on_pause.notify_one()));
        async move {
            loop {
                paused.notified().await;
                while let Some(pause) = journal.resume_reads() {
                    clock.sleep(pause).await;
                }
            }
        }
    }

    /// Saves the states of the running replicas in the metadata store. The journal calls this when it seals a segment.
    fn save_states(&self) {
        let catalog = self.catalog.replica().map(|catalog| (LogId::CATALOG, catalog.save_state_if_worthwhile()));
        let logs = self.table.lock().active().clone();
        let logs = logs.into_iter().filter_map(|(id, log)| Some((id, log.state.save_state()?)));
        for (group, saved) in catalog.into_iter().chain(logs) {
            if let Err(error) = saved {
                tracing::error!(group = group.get(), %error, "cannot save a state");
            }
        }
    }

    /// Stops all tasks and replicas in order, and closes the storage.
    pub(crate) async fn shutdown(&self) {
        // Requests and tasks could start replicas again, so that is prevented first.
        let logs = self.table.lock().close();
        // A replica stops only after its reads, and no task is left to end their pauses.
        self.context.journal().stop_yielding();
        self.context.cancel_tasks();
        join_all(logs.into_values().map(|log| log.state.shutdown())).await;
        if let Some(catalog) = self.catalog.set_replica(None) {
            catalog.shutdown().await;
        }
        self.context.close().await;
    }

    /// Ends everything at once, like a crash.
    pub(super) fn abort(&self) {
        self.table.lock().close();
        self.context.cancel_tasks();
        self.context.peers().close();
        self.catalog.set_replica(None);
    }
}

/// Returns the error with which the node ends if its replica of the catalog has stopped for `reason`.
fn catalog_failure(context: &NodeContext, reason: String) -> Fatal {
    // A build that is too old must not be reported as a damaged data directory.
    match context.level().too_new().now_or_never() {
        Some(error) => Fatal::OtherRelease { reason: error.to_string() },
        None => Fatal::Catalog { reason },
    }
}
