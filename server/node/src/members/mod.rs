//! Changes of the cluster's members: nodes that join or start, and replaced disks and replicas.
//!
//! The catalog's leader checks a replacement before it proposes it, with the reports of other nodes.
//! So every command that may be a replacement passes [`Members::propose_checked`], from this node or from a peer.

mod disk_replacement;
mod lost_disks;
mod lost_groups;
mod replica_replacement;
mod silence;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use disk_replacement::run_with_lock;
use futures_util::FutureExt as _;
use lost_disks::LostDisks;
use parking_lot::Mutex;
use quipu_formats::peer::catalog_reply::Outcome;
use quipu_formats::peer::refusal::Reason;
use quipu_formats::peer::{CatalogReply, Introduction, Joined, Refusal, propose_reply};
use quipu_formats::stored;
use quipu_formats::stored::catalog_command::Command;
use quipu_protocol::transport::CertifiedNode;
use quipu_protocol::v1::WaitingNode;
use quipu_protocol::v1::waiting_node::Need;
use quipu_protocol::{ClusterId, Incarnation, NodeId, lossless};
use quipu_raft::group::ProposeError;
use quipu_raft::peers::{check_starts, refusal};
use quipu_state::catalog::{self, Catalog};
use quipu_storage::journal::ReplicaKey;
use silence::SilentNodes;

use crate::catalog_client::{ATTEMPT_TIMEOUT, AttemptError, CatalogClient, catch_up, outcome, propose};
use crate::context::NodeContext;
use crate::errors::{CatalogError, Fatal};
use crate::reports::Reports;
use crate::table::ReplicaTable;

/// Longest wait of a node that asks to join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause before a failed registration is repeated.
const REGISTER_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Registers nodes, and decides which disks and replicas are lost.
#[derive(derive_new::new)]
pub(crate) struct Members {
    context: Arc<NodeContext>,
    catalog: Arc<CatalogClient>,
    table: Arc<ReplicaTable>,
    reports: Arc<Reports>,
    #[new(default)]
    lost_disks: Mutex<LostDisks>,
    /// Nodes whose disks may be replaced if they stay silent.
    #[new(default)]
    silent_nodes: Mutex<SilentNodes>,
    /// Held while this node, as the catalog's leader, replaces a lost disk.
    #[new(default)]
    replacing_disk: Arc<tokio::sync::Mutex<()>>,
    /// Held while this node, as the catalog's leader, replaces a damaged replica.
    #[new(default)]
    replacing_replica: Arc<tokio::sync::Mutex<()>>,
}

impl Members {
    /// Registers this start in the catalog. Retries until that succeeds.
    pub(crate) async fn register(&self) {
        loop {
            match self.change_checked(catalog::register(&self.context.peers().me())).await {
                Ok(Outcome::Joined(_)) => return,
                Ok(Outcome::Refusal(refusal)) if refusal.reason() == Reason::OlderDisk => {
                    quipu_protocol::point!("old-disk-refused");
                    let fatal = Fatal::OldDisk { by: self.context.config().node, reason: refusal.message };
                    self.context.progress().fail(fatal);
                    return;
                }
                Ok(Outcome::Refusal(refusal)) if refusal.reason() == Reason::UnsupportedLevel => {
                    self.context.progress().fail(Fatal::OtherRelease { reason: refusal.message });
                    return;
                }
                // The cluster does not exist in the catalog yet, or the catalog has no leader.
                Ok(_) | Err(_) => self.context.clock().sleep(REGISTER_RETRY_DELAY).await,
            }
        }
    }

    /// Asks the catalog for a new replica in place of `key`.
    pub(crate) async fn replace_replica(&self, key: ReplicaKey) -> Result<Outcome, CatalogError> {
        self.change_checked(catalog::replace_replica(key.group, key.replica)).await
    }

    /// Changes the catalog, with the checks of [`propose_checked`](Self::propose_checked) if this node leads it.
    async fn change_checked(&self, command: Command) -> Result<Outcome, CatalogError> {
        outcome(self.call_leader(command, self.context.config().catalog_deadline).await?)
    }

    async fn call_leader(&self, command: Command, limit: Duration) -> Result<CatalogReply, CatalogError> {
        self.catalog.call_leader_with(Some(command), limit, &|command| self.propose_checked(command).boxed()).await
    }

    /// Proposes a command as the catalog's leader, unless it replaces a disk or a replica that is needed.
    async fn propose_checked(&self, command: Option<Command>) -> Result<CatalogReply, AttemptError> {
        let founded = self.catalog.replica().filter(|catalog| catalog.view(Catalog::cluster).is_some());
        let (Some(catalog), Some(change)) = (founded, &command) else {
            return self.catalog.propose_here(command).await;
        };
        let (replacing, checked) = match change {
            Command::RegisterNode(registration) if self.would_replace_disk(registration) => {
                let replacing = Arc::clone(&self.replacing_disk).lock_owned().await;
                catch_up(&catalog).await?;
                (replacing, self.check_replacement(registration).await)
            }
            Command::ReplaceReplica(damaged) => {
                let replacing = Arc::clone(&self.replacing_replica).lock_owned().await;
                catch_up(&catalog).await?;
                (replacing, self.check_replica_replacement(damaged).await)
            }
            _ => return self.catalog.propose_here(command).await,
        };
        if let Err(refusal) = checked {
            return Ok(CatalogReply { version: 0, outcome: Some(Outcome::Refusal(refusal)) });
        }
        // The lock is held until the outcome is known, even if the caller stops waiting before.
        let encoded = self.catalog.encode(change.clone());
        let (task, reply) = run_with_lock(replacing, async move { propose(&catalog, encoded).await });
        self.context.spawn("replacement", task);
        // The task is dropped when the node ends.
        reply.await.unwrap_or(Err(AttemptError::Proposal(ProposeError::OutcomeUnknown)))
    }

    /// Handles a command from the peer `from`, which regards this node as the catalog's leader.
    /// `certified` is the node in its certificate.
    pub(crate) async fn propose_for_peer(
        &self,
        from: NodeId,
        certified: Option<CertifiedNode>,
        command: Bytes,
    ) -> propose_reply::Outcome {
        let command = match decode_command(command, certified) {
            Ok(command) => command,
            Err(refusal) => return propose_reply::Outcome::Refusal(refusal),
        };
        let proposal = async {
            // A node that joins is registered by another node. A node that registers itself thus claims to be a member
            // already.
            if let Some(Command::RegisterNode(member)) = &command
                && member.id == from.get()
                && let Some(refusal) = self.check_member(member).await?
            {
                return Ok(CatalogReply { version: 0, outcome: Some(Outcome::Refusal(refusal)) });
            }
            self.propose_checked(command).await
        };
        let Ok(proposed) = self.context.clock().timeout(ATTEMPT_TIMEOUT, proposal).await else {
            return propose_reply::Outcome::Unknown(true);
        };
        match proposed {
            Ok(reply) => propose_reply::Outcome::Reply(reply),
            Err(AttemptError::NotLeader(leader)) => propose_reply::Outcome::Refusal(Refusal {
                leader: leader.map_or(0, NodeId::get),
                ..refusal(Reason::NotLeader, "this node does not lead the catalog")
            }),
            Err(_) => propose_reply::Outcome::Unknown(true),
        }
    }

    /// Returns a refusal if the catalog has never known the disk of `member`, which claims to belong to the cluster.
    /// That happens if the other nodes were restored from snapshots that were taken before this disk joined.
    async fn check_member(&self, member: &stored::RegisterNode) -> Result<Option<Refusal>, AttemptError> {
        let node = NodeId::new(member.id);
        let disk = Incarnation::new(member.incarnation);
        let is_known = |catalog: &Catalog| {
            catalog.cluster().is_none() || catalog.has_disk(node, disk) || catalog.has_replaced(node, disk)
        };
        let catalog = self.catalog.replica().ok_or(AttemptError::NotLeader(None))?;
        if catalog.view(is_known) {
            return Ok(None);
        }
        // A new leader may not have applied the registration yet.
        catch_up(&catalog).await?;
        if catalog.view(is_known) {
            return Ok(None);
        }
        let message = format!(
            "the cluster does not know node {node}'s data directory: the other nodes were restored from older ones"
        );
        Ok(Some(refusal(Reason::OlderDisk, message)))
    }

    /// Adds a node to the cluster, through the catalog's leader.
    pub(crate) async fn add_node(&self, from: Introduction) -> Result<Joined, Refusal> {
        let cluster = self.context.peers().cluster();
        let cluster = cluster.ok_or_else(|| refusal(Reason::NoCluster, "this node has no cluster yet"))?;
        if from.cluster_id != 0 && from.cluster_id != cluster.get() {
            let message = format!("node {} belongs to another cluster, {}", from.node, ClusterId::new(from.cluster_id));
            return Err(refusal(Reason::OtherCluster, message));
        }
        // The address may have passed to this node since the caller has compared the names.
        let name = &self.context.config().bootstrap.cluster_name;
        if from.cluster_id == 0 && from.cluster_name != *name {
            return Err(refusal(Reason::NotNow, format!("it has another cluster_name, {name:?}")));
        }
        self.context.peers().record_start(&from)?;
        let not_now = |error: CatalogError| {
            if !self.is_member_with_new_disk(&from) {
                return refusal(Reason::NotNow, error.to_string());
            }
            self.note_waiting(&from, Need::Majority);
            let why = self.could_not_join(NodeId::new(from.node)).unwrap_or_else(|| error.to_string());
            refusal(Reason::NotNow, why)
        };
        let reply = self.call_leader(catalog::register(&from), JOIN_TIMEOUT).await.map_err(not_now)?;
        match reply.outcome {
            Some(Outcome::Joined(joined)) => Ok(joined),
            Some(Outcome::Refusal(refusal)) => {
                self.note_if_waiting(&from, &refusal);
                Err(refusal)
            }
            Some(Outcome::Error(error)) => Err(refusal(Reason::Malformed, error.message)),
            other => Err(refusal(Reason::NotNow, format!("unexpected reply of the catalog: {other:?}"))),
        }
    }

    /// Records the node `from` for the cluster's status, if only an operator can end its `refusal`.
    fn note_if_waiting(&self, from: &Introduction, refusal: &Refusal) {
        match refusal.reason() {
            Reason::LossNotConfirmed => self.note_waiting(from, Need::Confirmation),
            Reason::NotResumed => self.note_waiting(from, Need::Resumption),
            _ => {}
        }
    }

    fn note_waiting(&self, from: &Introduction, need: Need) {
        let waiting =
            WaitingNode { id: from.node, address: from.address.clone(), disk: from.incarnation, need: need.into() };
        self.context.waiting_nodes().record(waiting, self.context.clock().monotonic());
    }
}

/// Decodes and checks a command from a peer. An empty one asks only for the catalog's version, and yields `None`.
fn decode_command(encoded: Bytes, certified: Option<CertifiedNode>) -> Result<Option<Command>, Refusal> {
    if encoded.is_empty() {
        return Ok(None);
    }
    let malformed = |why: &str| refusal(Reason::Malformed, why);
    // The leader encodes the command again, and must not drop a field on the way.
    let decoded: stored::CatalogCommand =
        lossless::decode(encoded).map_err(|error| malformed(&format!("the command cannot be read: {error}")))?;
    let command = decoded.command.ok_or_else(|| malformed("the command has no kind"))?;
    match &command {
        Command::ChangeAccess(access) if access.change.is_none() => {
            return Err(malformed("the change of access has no kind"));
        }
        // Anybody could otherwise plant a user while the cluster still accepts plaintext.
        Command::ChangeAccess(_) if certified.is_none() => {
            return Err(malformed("users can be changed only after all nodes have certificates"));
        }
        Command::RegisterNode(member) => check_starts(member.id, member.boot_count)?,
        _ => {}
    }
    Ok(Some(command))
}
