//! Resources that all components of a node share, and their start from a data directory.

mod activity;
mod identity_file;
mod progress;
mod waiting_nodes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use activity::JournalActivity;
use identity_file::IdentityFile;
use parking_lot::Mutex;
use progress::Progress;
use quipu_formats::peer::{self, DiskStart, Founder, Introduction};
use quipu_formats::stored;
use quipu_protocol::environment::{Clock, Environment, Task};
use quipu_protocol::{ClusterId, ClusterLevel, Incarnation, NodeAddress, NodeId, SupportedLevels, Writers, v1};
use quipu_raft::clocks::NodeClock;
use quipu_raft::group::Resources;
use quipu_raft::machine::NodeLevel;
use quipu_raft::peers::{GroupNetwork, LinkLimits, Peers};
use quipu_state::catalog::{Catalog, CatalogLog};
use quipu_state::log::{DeadLetterAccess, LogMachine, LogOptions};
use quipu_storage::disk::read_whole_file;
use quipu_storage::identity::{self, IdentityError};
use quipu_storage::journal::{Damage, DamagedPart, EntryId, Journal, OpenError, Owner, ReplicaKey};
use quipu_storage::{Disk, Kv, KvError};
use tokio::sync::oneshot;
use waiting_nodes::WaitingNodes;

use crate::config::NodeConfig;
use crate::errors::{Fatal, NodeStartError};

pub(crate) use progress::FoundingPermit;

/// Number of starts that a data directory's identity keeps. A peer that missed more starts may
/// not notice that the directory is an old copy.
const REMEMBERED_STARTS: usize = 16;

/// Configuration, environment, storage, peers and tasks of a node.
pub(crate) struct NodeContext {
    config: NodeConfig,
    environment: Environment,
    disk: Arc<dyn Disk>,
    kv: Arc<dyn Kv>,
    journal: Journal,
    unattributed_damage: Option<Damage>,
    activity: Arc<JournalActivity>,
    peers: Arc<Peers>,
    identity: IdentityFile,
    progress: Progress,
    waiting_nodes: WaitingNodes,
    /// The tasks that were started with [`spawn`](Self::spawn). Dropping a task cancels it.
    tasks: Mutex<Vec<Task>>,
}

impl NodeContext {
    /// Opens the data directory.
    ///
    /// 1. The identity is read, or created for an empty directory.
    /// 2. The metadata store and the journal are opened.
    /// 3. This start is recorded in the identity, so that peers can recognize an old copy of the directory.
    /// 4. The connections to the peers are prepared.
    pub(crate) fn open(
        config: NodeConfig,
        environment: Environment,
        disk: Arc<dyn Disk>,
        kv: impl FnOnce() -> Result<Arc<dyn Kv>, KvError>,
    ) -> Result<Arc<Self>, NodeStartError> {
        config.validate()?;
        let supported = environment.levels;
        // Nothing may change in a directory that this build cannot use, not even to make space.
        identity::read(&*disk, supported)?;
        quipu_storage::journal::make_space_to_start(&*disk, &config.storage.journal);
        let mut identity = identity::open(&*disk, &*environment.random, config.node, None, supported)?.identity;
        // A node creates its journal before it has a cluster. If the journal is gone since,
        // votes and acknowledged entries are gone, too. This disk must not act for the old one.
        if identity.cluster_id != 0 && !has_journal(&*disk) {
            return Err(NodeStartError::JournalGone);
        }
        // The journal of a recovered directory keeps the id of its former cluster. Otherwise that field is 0.
        let journal_cluster = match identity.journal_cluster_id {
            0 => identity.cluster_id,
            before_recovery => before_recovery,
        };
        let owner = Owner {
            cluster: ClusterId::new(journal_cluster),
            node: config.node,
            incarnation: Incarnation::new(identity.incarnation),
        };
        let kv = kv()?;
        let random = Arc::clone(&environment.random);
        let remembered = identity.journal_commit;
        let open = || {
            let disk = Arc::clone(&disk);
            let kv = Arc::clone(&kv);
            let random = Arc::clone(&random);
            Journal::reopen(disk, kv, random, config.storage.journal, owner, remembered)
        };
        let (journal, recovered) = match open() {
            // The journal can rebuild the content of the metadata store.
            Err(OpenError::Index(error)) if error.is_transient() => {
                tracing::warn!(%error, "the metadata store has failed; it is recovered");
                kv.reopen(&|| ())?;
                open()?
            }
            opened => opened?,
        };
        tracing::info!(
            node = config.node.get(),
            scanned_segments = recovered.scanned_segments,
            scanned_bytes = recovered.scanned_bytes,
            torn_bytes = recovered.torn_bytes,
            index_rebuilt = recovered.index_rebuilt,
            survived_headers = recovered.survived_headers,
            damaged = recovered.damage.len(),
            "journal open"
        );
        identity.journal_commit = recovered.last_commit;
        // A random id for this start. It is never 0, which means "unknown" in messages.
        let boot = environment.random.next().max(1);
        record_start(&mut identity, boot);
        let has_crashed = std::mem::replace(&mut identity.is_running, true);
        let since_previous_crash = if has_crashed { record_crash(&mut identity, &*environment.clock) } else { None };
        identity::write(&*disk, &identity)?;
        let emptied_mark = read_whole_file(&*disk, identity::EMPTIED_FILE);
        let emptied_mark = emptied_mark.map_err(|source| IdentityError::Io { operation: "read", source })?;
        let follows_removal = identity.cluster_id == 0 && emptied_mark.is_some();
        let peers = Peers::new(
            environment.clone(),
            link_limits(&config),
            NodeClock::among_peers(Arc::clone(&environment.clock), config.max_clock_skew),
            &journal,
            Introduction { follows_removal, ..introduction(&config, supported, &identity, boot) },
            addresses(&config, &identity),
            config.bootstrap.relays_connections,
        );
        peers.restore(journal.peer_commits());
        if has_crashed {
            peers.reliability().on_crash(since_previous_crash);
        }
        let mut damages = recovered.damage.iter().map(|(_, damage)| *damage);
        let unattributed_damage = damages.find(|damage| damage.part == DamagedPart::Unattributed);
        // Nodes in one process may have clones of one configuration, and each needs its own way to other logs.
        let config =
            NodeConfig { log: LogOptions { dead_letters: DeadLetterAccess::default(), ..config.log }, ..config };
        Ok(Arc::new(Self {
            progress: Progress::new(config.node),
            waiting_nodes: WaitingNodes::default(),
            unattributed_damage,
            activity: Arc::new(JournalActivity::new(Arc::clone(&environment.clock))),
            config,
            environment,
            disk,
            kv,
            journal,
            peers,
            identity: IdentityFile::new(identity, supported),
            tasks: Mutex::default(),
        }))
    }

    pub(crate) fn config(&self) -> &NodeConfig {
        &self.config
    }

    pub(crate) fn environment(&self) -> &Environment {
        &self.environment
    }

    pub(crate) fn clock(&self) -> &dyn Clock {
        &*self.environment.clock
    }

    pub(crate) fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    pub(crate) fn activity(&self) -> &Arc<JournalActivity> {
        &self.activity
    }

    pub(crate) fn progress(&self) -> &Progress {
        &self.progress
    }

    pub(crate) fn waiting_nodes(&self) -> &WaitingNodes {
        &self.waiting_nodes
    }

    pub(crate) fn peers(&self) -> &Arc<Peers> {
        &self.peers
    }

    pub(crate) fn journal(&self) -> &Journal {
        &self.journal
    }

    /// Damage of the journal that cannot be attributed to one replica. It may have destroyed votes or entries of any
    /// replica, or even everything that one replica has written.
    pub(crate) fn unattributed_damage(&self) -> Option<Damage> {
        self.unattributed_damage
    }

    pub(crate) fn kv(&self) -> &Arc<dyn Kv> {
        &self.kv
    }

    /// Replaces the catalog's addresses of `nodes` by the addresses that this node uses. Clients get only the latter:
    /// if a copy of a data directory is started with other addresses, it must not send clients to the original cluster.
    pub(crate) fn located(&self, mut nodes: Vec<NodeAddress>) -> Vec<NodeAddress> {
        // An empty address stays empty. It belongs to a node that has not joined since a recovery, and may still run in
        // the former cluster.
        for listed in nodes.iter_mut().filter(|listed| !listed.address.is_empty()) {
            if let Some(address) = self.peers.address(listed.node) {
                listed.address = address;
            }
        }
        nodes
    }

    pub(crate) fn identity(&self) -> stored::Identity {
        self.identity.content().clone()
    }

    pub(crate) fn level(&self) -> &NodeLevel {
        self.identity.level()
    }

    /// Returns the state of a catalog that has applied nothing, for a replica on this node.
    pub(crate) fn blank_catalog(&self) -> Catalog {
        Catalog::default().on(self.level().clone())
    }

    /// Returns the state of `log` before its first entry, for a replica on this node.
    pub(crate) fn blank_log(&self, log: &CatalogLog) -> LogMachine {
        LogMachine::with_exclusive(log.config.writers == Writers::Exclusive).on(self.level().clone())
    }

    /// Incarnation of the disk on which the node runs.
    pub(crate) fn disk_incarnation(&self) -> Incarnation {
        Incarnation::new(self.identity.content().incarnation)
    }

    /// Runs a task until the node ends.
    pub(crate) fn spawn(&self, name: &'static str, future: impl Future<Output = ()> + Send + 'static) {
        let task = self.environment.tasks.spawn(name, Box::pin(future));
        let mut tasks = self.tasks.lock();
        if tasks.len() == tasks.capacity() {
            // Finished tasks are removed only when the vector is full. Doubling its capacity then keeps the average
            // cost of a spawn constant.
            tasks.retain(|task| !task.is_finished());
            let running = tasks.len();
            tasks.reserve(running + 1);
        }
        tasks.push(task);
    }

    /// Makes the node's cluster and its level durable, and includes them in the introduction to peers.
    pub(crate) fn remember_cluster(&self, change: impl FnOnce(&mut stored::Identity)) -> Result<(), Fatal> {
        let updated = self.identity.update(&*self.disk, change);
        let identity = updated.map_err(|error| Fatal::Storage { reason: error.to_string() })?;
        for peer in &identity.peers {
            self.peers.set_address(NodeId::new(peer.node), &peer.address);
        }
        self.peers.introduce(|me| {
            me.cluster_id = identity.cluster_id;
            me.level = identity.level;
            me.follows_removal = false;
            me.recovered_from.clone_from(&identity.recovered_from);
            me.founders = identity.founders.iter().map(founder).collect();
        });
        Ok(())
    }

    /// Raises the level of the data directory. From then on the node writes at that level, and refuses older builds.
    pub(crate) fn store_level(&self, level: ClusterLevel) -> Result<(), IdentityError> {
        let identity = self.identity.update(&*self.disk, |identity| identity::raise_level(identity, level))?;
        self.peers.introduce(|me| me.level = identity.level);
        Ok(())
    }

    /// Saves the addresses of the peers, for a start without a configured list.
    pub(crate) fn remember_peers(&self, peers: Vec<stored::NodeAddress>) -> Result<(), IdentityError> {
        if self.identity.content().peers == peers {
            return Ok(());
        }
        self.identity.update(&*self.disk, |identity| identity.peers = peers).map(drop)
    }

    /// True if `node` is this node.
    pub(crate) fn is_me(&self, node: NodeId) -> bool {
        self.config.node == node
    }

    /// Time within which a reachable majority elects a leader, even after split votes.
    pub(crate) fn election_limit(&self) -> Duration {
        self.config.group.election_max * 4
    }

    /// Last entry that a replica has, or that its snapshot covers.
    pub(crate) fn last_entry(&self, key: ReplicaKey) -> Option<EntryId> {
        self.journal.replica(key).and_then(|stored_log| stored_log.last.max(stored_log.snapshot))
    }

    /// Ends all tasks at once.
    pub(crate) fn cancel_tasks(&self) {
        self.tasks.lock().clear();
    }

    /// Stages the commits that peers have reported since the last call.
    pub(crate) fn save_peer_commits(&self) {
        for (disk, commit) in self.peers.unsaved_commits() {
            self.journal.save_peer_commit(disk, commit);
        }
    }

    /// Closes the connections to peers, the journal and the metadata store.
    pub(crate) async fn close(&self) {
        self.peers.close();
        self.save_peer_commits();
        let (done, closed) = oneshot::channel();
        self.journal.close(Box::new(move |result| {
            let _ = done.send(result);
        }));
        match closed.await {
            Ok(Ok(())) => self.record_shutdown(),
            Ok(Err(error)) => tracing::error!(%error, "cannot close the journal"),
            Err(_) => {}
        }
        if let Err(error) = self.kv.close() {
            // The store is a cache of the journal, and the next start rebuilds it.
            tracing::warn!(%error, "the metadata store was not closed cleanly");
        }
    }

    /// Stores that the node has shut down in order, which also makes it forget its crashes.
    fn record_shutdown(&self) {
        let shut_down = |identity: &mut stored::Identity| {
            identity.is_running = false;
            identity.restarted_after_crash_at = 0;
        };
        if let Err(error) = self.identity.update(&*self.disk, shut_down) {
            tracing::warn!(%error, "the shutdown was not recorded; the next start counts it as a crash");
        }
    }

    /// Resources for the local replica `key`.
    pub(crate) fn resources(&self, key: ReplicaKey) -> Resources<GroupNetwork> {
        Resources {
            key,
            journal: self.journal.clone(),
            kv: Arc::clone(&self.kv),
            environment: self.environment.clone(),
            network: GroupNetwork::new(Arc::clone(&self.peers), key.group, key.replica),
            options: self.config.group.clone(),
        }
    }
}

/// Adds the start `boot` to `identity`, which keeps the last [`REMEMBERED_STARTS`].
fn record_start(identity: &mut stored::Identity, boot: u64) {
    let start = stored::DiskStart { boot_count: identity.boot_count, boot, journal_commit: identity.journal_commit };
    identity.starts.push(start);
    let surplus = identity.starts.len().saturating_sub(REMEMBERED_STARTS);
    identity.starts.drain(..surplus);
}

/// Records in `identity` that this start follows a crash. Returns the time since the previous such start, if there was one.
fn record_crash(identity: &mut stored::Identity, clock: &dyn Clock) -> Option<Duration> {
    let now = clock.wall().get();
    let previous = std::mem::replace(&mut identity.restarted_after_crash_at, now);
    (previous != 0).then(|| Duration::from_millis(now.abs_diff(previous)))
}

fn has_journal(disk: &dyn Disk) -> bool {
    disk.list("journal").is_ok_and(|files| !files.is_empty())
}

fn link_limits(config: &NodeConfig) -> LinkLimits {
    LinkLimits {
        control: config.group.control_deadline(),
        // Enough time for a follower's disk to write a large entry.
        data: (config.group.election_max * 4).max(Duration::from_secs(3)),
        queued_bytes: config.bootstrap.link_queue_bytes,
    }
}

fn introduction(
    config: &NodeConfig,
    supported: SupportedLevels,
    identity: &stored::Identity,
    boot: u64,
) -> Introduction {
    let configured = config.members().into_iter();
    Introduction {
        node: config.node.get(),
        incarnation: identity.incarnation,
        boot_count: identity.boot_count,
        boot,
        cluster_id: identity.cluster_id,
        address: config.address.clone(),
        configured: configured.map(|(node, address)| peer::NodeAddress { node: node.get(), address }).collect(),
        founders: identity.founders.iter().map(founder).collect(),
        starts: identity.starts.iter().map(start_message).collect(),
        follows_removal: false,
        zone: config.bootstrap.zone.clone(),
        cluster_name: config.bootstrap.cluster_name.clone(),
        kafka_endpoints: config.bootstrap.kafka_endpoints.clone(),
        recovered_from: identity.recovered_from.clone(),
        version: config.process.version.clone(),
        supported_levels: Some(v1::SupportedLevels::of(supported)),
        level: identity.level,
    }
}

fn start_message(start: &stored::DiskStart) -> DiskStart {
    let stored::DiskStart { boot_count, boot, journal_commit } = *start;
    DiskStart { boot_count, boot, journal_commit }
}

fn founder(node: &stored::Node) -> Founder {
    Founder { node: node.id, incarnation: node.incarnation, address: node.address.clone() }
}

/// Addresses of the nodes: the configured ones, otherwise the last known ones.
fn addresses(config: &NodeConfig, identity: &stored::Identity) -> BTreeMap<NodeId, String> {
    let listed = identity.peers.iter().map(|peer| (NodeId::new(peer.node), peer.address.clone()));
    let mut addresses: BTreeMap<NodeId, String> = listed.collect();
    addresses.extend(config.members());
    addresses
}
