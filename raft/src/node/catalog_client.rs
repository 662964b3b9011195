//! Sends requests to the catalog. Changes go to its leader, on whichever node. Lookups read the
//! local copy, and ask the leader if the copy may be out of date.
//!
//! ```text
//!   change ─▶ lead here? ── yes ─▶ propose ─────────────▶ reply
//!        ▲        │ no                                      │
//!        │        └ known leader ─▶ Peers.Propose ─▶ reply ─┤
//!        └── no leader, or outcome unknown: retry           ▼
//!                                    wait until the local copy has it, too
//! ```
//!
//! Every command may be repeated, so an unknown outcome is retried until the deadline.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::peer::catalog_reply::Outcome;
use quipu_protocol::peer::{
    CatalogReply, Introduction, Joined, ProposeReply, Refusal, propose_reply, refusal as refused,
};
use quipu_protocol::stored::catalog_command::Command;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::{ClusterId, Incarnation, LogId, LogName, NodeAddress, NodeId, peer, stored, v1};

use super::{CatalogError, ChangeLogError, Inner, LogLookupError, LogState};
use crate::catalog::{self, CatalogLog, LogSummary};
use crate::group::{BarrierError, Group, ProposeError, Role};
use crate::peers::{check_starts, refusal};
use crate::types::Reply;

/// Longest time for one attempt to reach the catalog's leader.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before the leader is looked up again.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Largest number of nodes that are asked without a pause, each because the one before named it
/// as the leader.
const MAX_HOPS: u32 = 3;
/// Longest wait of a node that asks to join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait until the local copy of the catalog has caught up.
const COPY_TIMEOUT: Duration = Duration::from_secs(2);

/// Reason for a failed attempt.
enum AttemptError {
    /// The node that was asked does not lead. Names the leader, if known; that may be this
    /// node.
    NotLeader(Option<NodeId>),
    /// Any other error.
    Failed(String),
}

impl Inner {
    /// Changes the catalog and returns its reply. The local copy has the change by then, unless
    /// it lags far behind.
    pub(crate) async fn change(&self, command: Command) -> Result<Outcome, CatalogError> {
        let reply = self.call_leader(Some(command), self.config.catalog_deadline).await?;
        outcome(reply)
    }

    /// Like [`change`](Self::change), but also checks that the local copy has the change.
    ///
    /// # Errors
    /// If the copy lags. The change was made all the same.
    pub(super) async fn change_and_wait(&self, command: Command) -> Result<Outcome, CatalogError> {
        let reply = self.call_leader(Some(command), self.config.catalog_deadline).await?;
        self.has_version(reply.version)?;
        outcome(reply)
    }

    /// Updates the local copy of the catalog with everything that was changed before the call.
    ///
    /// # Errors
    /// If no leader answers, or the copy lags. A log that the copy lacks may exist then.
    pub(crate) async fn refresh(&self) -> Result<(), CatalogError> {
        let reply = self.call_leader(None, self.config.catalog_deadline).await?;
        if let Some(Outcome::Refusal(refusal)) = reply.outcome {
            return Err(unavailable(refusal.message));
        }
        self.has_version(reply.version)
    }

    fn has_version(&self, wanted: u64) -> Result<(), CatalogError> {
        if self.view(catalog::Catalog::version).is_some_and(|version| version >= wanted) {
            return Ok(());
        }
        quipu_protocol::point!("catalog-copy-lags");
        Err(unavailable("this node's copy of the catalog lags behind its leader's"))
    }

    async fn call_leader(&self, command: Option<Command>, limit: Duration) -> Result<CatalogReply, CatalogError> {
        let clock = &self.environment.clock;
        let deadline = clock.monotonic() + limit;
        let (mut hint, mut hops) = (None, 0);
        // The other nodes in turn, and after them the leader that this node knows by then.
        let mut strangers = self.peers.others().into_iter().map(Some).chain([None]).cycle();
        let mut reason = "this node has no cluster yet".to_owned();
        let mut known = self.catalog_leader();
        loop {
            let left = deadline.saturating_sub(clock.monotonic());
            if left.is_zero() {
                return Err(CatalogError::Unavailable { reason });
            }
            // Boxed, because otherwise everything down to the network would be part of each
            // caller's future.
            let asked = hint.take();
            let tried = async {
                tokio::select! {
                    biased;
                    tried = self.try_leader(command.clone(), asked, left.min(ATTEMPT_TIMEOUT)) => tried,
                    leader = self.next_leader(&mut known, asked) => Err(AttemptError::NotLeader(Some(leader))),
                }
            };
            let tried: BoxFuture<'_, _> = Box::pin(tried);
            match clock.timeout(left, tried).await {
                Ok(Ok(reply)) => {
                    self.wait_for_copy(reply.version).await;
                    return Ok(reply);
                }
                // Asked at once, but not forever: two nodes may name each other.
                Ok(Err(AttemptError::NotLeader(Some(leader)))) if !self.is_me(leader) => {
                    hint = Some(leader);
                    hops += 1;
                }
                Ok(Err(AttemptError::NotLeader(leader))) => {
                    "the catalog has no leader".clone_into(&mut reason);
                    clock.sleep(RETRY_DELAY).await;
                    // Without a hint this node is asked, which the other one has named.
                    hint = if leader.is_some() { None } else { strangers.next().flatten() };
                    continue;
                }
                Ok(Err(AttemptError::Failed(why))) => reason = why,
                Err(_) => {}
            }
            if hint.is_none() || hops >= MAX_HOPS {
                hops = 0;
                clock.sleep(RETRY_DELAY).await;
                // The leader that this node knows may never come back, and the present one may
                // not know this node.
                hint = strangers.next().flatten();
            }
        }
    }

    fn catalog_leader(&self) -> Option<NodeId> {
        self.catalog()?.status().leader.map(|(_, node)| node)
    }

    /// Completes once the catalog has another leader than the `known` one, unless that is the `asked`
    /// node. A silent node would otherwise hold the request until its timeout.
    async fn next_leader(&self, known: &mut Option<NodeId>, asked: Option<NodeId>) -> NodeId {
        let asked = asked.or_else(|| self.catalog_leader());
        loop {
            // A leader that has handed over may still answer.
            let leader = self.catalog_leader().filter(|leader| ![*known, asked].contains(&Some(*leader)));
            self.environment.clock.sleep(RETRY_DELAY * 2).await;
            if let Some(leader) = leader {
                return *known.insert(leader);
            }
        }
    }

    async fn try_leader(
        &self,
        command: Option<Command>,
        hint: Option<NodeId>,
        limit: Duration,
    ) -> Result<CatalogReply, AttemptError> {
        let catalog = self.catalog().ok_or_else(|| AttemptError::Failed("this node has no cluster yet".to_owned()))?;
        let status = catalog.status();
        let leader = hint.or(status.leader.map(|(_, node)| node));
        match leader {
            Some(node) if self.is_me(node) || (hint.is_none() && status.role == Role::Leader) => {
                let here = self.propose_here(command);
                let timely = self.environment.clock.timeout(limit, here).await;
                timely.unwrap_or_else(|_| Err(AttemptError::Failed("no majority of the catalog answers".to_owned())))
            }
            Some(node) => self.propose_to(node, command, limit).await,
            None => Err(AttemptError::NotLeader(None)),
        }
    }

    /// Proposes a command as the catalog's leader. Without a command, confirms that the local
    /// copy is up to date.
    async fn propose_here(&self, command: Option<Command>) -> Result<CatalogReply, AttemptError> {
        let catalog = self.catalog().ok_or(AttemptError::NotLeader(None))?;
        let failed = |error: &dyn std::error::Error| AttemptError::Failed(error.to_string());
        let Some(command) = command else {
            catch_up(&catalog).await?;
            return Ok(CatalogReply { version: catalog.view(catalog::Catalog::version), outcome: None });
        };
        if catalog.view(catalog::Catalog::cluster).is_none() && !matches!(command, Command::BootstrapCluster(_)) {
            // An empty catalog would refuse any other command permanently.
            return Err(AttemptError::Failed("the cluster is being founded".to_owned()));
        }
        let checked = match &command {
            Command::RegisterNode(registration) if self.replaces_disk(registration) => {
                let replacing = Arc::clone(&self.replacing_disk).lock_owned().await;
                catch_up(&catalog).await?;
                self.check_replacement(registration).await.map(|()| Some(replacing))
            }
            Command::ReplaceReplica(damaged) => {
                let replacing = Arc::clone(&self.replacing_replica).lock_owned().await;
                catch_up(&catalog).await?;
                self.check_replica_replacement(damaged).await.map(|()| Some(replacing))
            }
            _ => Ok(None),
        };
        let replacing = match checked {
            Ok(replacing) => replacing,
            Err(refusal) => return Ok(CatalogReply { version: 0, outcome: Some(Outcome::Refusal(refusal)) }),
        };
        let command = catalog::encode(self.peers.clock().stamp().at, command);
        let proposed = match replacing {
            Some(replacing) => self.propose_replacement(replacing, catalog, command).await,
            None => catalog.propose(command.into()).await,
        };
        match proposed {
            Ok(Reply::Catalog(reply)) => CatalogReply::decode(reply).map_err(|error| failed(&error)),
            Ok(_) => Err(AttemptError::Failed("the catalog sent the reply of a log".to_owned())),
            Err(ProposeError::NotLeader { leader }) => Err(AttemptError::NotLeader(leader.map(|(_, node)| node))),
            Err(error) => Err(failed(&error)),
        }
    }

    async fn propose_to(
        &self,
        node: NodeId,
        command: Option<Command>,
        limit: Duration,
    ) -> Result<CatalogReply, AttemptError> {
        let command = match command {
            Some(command) => {
                stored::CatalogCommand { command: Some(command), ..Default::default() }.encode_to_vec().into()
            }
            None => Bytes::new(),
        };
        let answer = self.peers.propose(node, command, limit).await;
        let ProposeReply { outcome } = answer.map_err(|error| AttemptError::Failed(format!("node {node}: {error}")))?;
        match outcome {
            Some(propose_reply::Outcome::Reply(reply)) => Ok(reply),
            Some(propose_reply::Outcome::Refusal(refusal)) if refusal.reason() == refused::Reason::NotLeader => {
                Err(AttemptError::NotLeader((refusal.leader != 0).then_some(NodeId::new(refusal.leader))))
            }
            // A retry cannot help, so this is the result.
            Some(propose_reply::Outcome::Refusal(refusal))
                if matches!(refusal.reason(), refused::Reason::OlderDisk | refused::Reason::OtherCluster) =>
            {
                Ok(CatalogReply { version: 0, outcome: Some(Outcome::Refusal(refusal)) })
            }
            Some(propose_reply::Outcome::Refusal(refusal)) => Err(AttemptError::Failed(refusal.message)),
            Some(propose_reply::Outcome::Unknown(_)) | None => {
                Err(AttemptError::Failed(format!("node {node} does not know the outcome")))
            }
        }
    }

    /// Handles a command from the peer `from`, which regards this node as the catalog's leader.
    /// `certified` is the node in its certificate.
    pub(crate) async fn propose_for_peer(
        &self,
        from: NodeId,
        certified: Option<NodeId>,
        command: Bytes,
    ) -> propose_reply::Outcome {
        let malformed = |why: &str| propose_reply::Outcome::Refusal(refusal(refused::Reason::Malformed, why));
        let command = match stored::CatalogCommand::decode(command.clone()) {
            _ if command.is_empty() => None,
            Ok(stored::CatalogCommand {
                command: Some(Command::ChangeAccess(stored::ChangeAccess { change: None, .. })),
                ..
            }) => {
                return malformed("a change of access of a newer version");
            }
            // Anybody could otherwise plant a user while the cluster still accepts plaintext.
            Ok(stored::CatalogCommand { command: Some(Command::ChangeAccess(_)), .. }) if certified.is_none() => {
                return malformed("users can be changed only after all nodes have certificates");
            }
            Ok(stored::CatalogCommand { command: Some(command), .. }) => {
                if let Command::RegisterNode(member) = &command
                    && let Err(refusal) = check_starts(member.id, member.boot_count)
                {
                    return propose_reply::Outcome::Refusal(refusal);
                }
                Some(command)
            }
            Ok(_) => return malformed("a command of a newer version"),
            Err(_) => return malformed("the command cannot be read"),
        };
        let here = async {
            // A node that joins is registered by another one. So this disk is a member already.
            if let Some(Command::RegisterNode(member)) = &command
                && member.id == from.get()
                && let Some(refusal) = self.check_member(member).await?
            {
                return Ok(CatalogReply { version: 0, outcome: Some(Outcome::Refusal(refusal)) });
            }
            self.propose_here(command).await
        };
        let here = self.environment.clock.timeout(ATTEMPT_TIMEOUT, here);
        match here.await.unwrap_or_else(|_| Err(AttemptError::Failed(String::new()))) {
            Ok(reply) => propose_reply::Outcome::Reply(reply),
            Err(AttemptError::NotLeader(leader)) => propose_reply::Outcome::Refusal(Refusal {
                leader: leader.map_or(0, NodeId::get),
                ..refusal(refused::Reason::NotLeader, "this node does not lead the catalog")
            }),
            Err(AttemptError::Failed(_)) => propose_reply::Outcome::Unknown(true),
        }
    }

    /// Returns a refusal if the catalog has never had the disk of a `member`. The disk joined
    /// after the snapshots were taken from which the other nodes were restored.
    async fn check_member(&self, member: &stored::RegisterNode) -> Result<Option<Refusal>, AttemptError> {
        let (node, disk) = (NodeId::new(member.id), Incarnation::new(member.incarnation));
        let is_known = |catalog: &catalog::Catalog| {
            catalog.cluster().is_none() || catalog.has_disk(node, disk) || catalog.has_replaced(node, disk)
        };
        let catalog = self.catalog().ok_or(AttemptError::NotLeader(None))?;
        if catalog.view(is_known) {
            return Ok(None);
        }
        // A new leader may not have applied the registration yet.
        catch_up(&catalog).await?;
        let message = format!(
            "the cluster does not know node {node}'s data directory: the other nodes were restored from older ones"
        );
        Ok((!catalog.view(is_known)).then(|| refusal(refused::Reason::OlderDisk, message)))
    }

    /// Adds a node to the cluster, through the catalog's leader.
    pub(crate) async fn add_node(&self, from: Introduction) -> Result<Joined, Refusal> {
        let cluster = self.peers.cluster();
        let cluster = cluster.ok_or_else(|| refusal(refused::Reason::NotNow, "this node has no cluster yet"))?;
        if from.cluster_id != 0 && from.cluster_id != cluster.get() {
            let message = format!("node {} belongs to another cluster, {}", from.node, ClusterId::new(from.cluster_id));
            return Err(refusal(refused::Reason::OtherCluster, message));
        }
        self.peers.record_start(&from)?;
        let not_now = |error: CatalogError| {
            let why = self.could_not_join(&from).unwrap_or_else(|| error.to_string());
            refusal(refused::Reason::NotNow, why)
        };
        let reply = self.call_leader(Some(catalog::register(&from)), JOIN_TIMEOUT).await.map_err(not_now)?;
        match reply.outcome {
            Some(Outcome::Joined(joined)) => Ok(joined),
            Some(Outcome::Refusal(refusal)) => Err(refusal),
            Some(Outcome::Error(error)) => Err(refusal(refused::Reason::Malformed, error.message)),
            other => Err(refusal(refused::Reason::NotNow, format!("unexpected reply of the catalog: {other:?}"))),
        }
    }

    async fn wait_for_copy(&self, version: u64) {
        let Some(catalog) = self.catalog() else { return };
        let mut applied = catalog.applied();
        let there = async {
            while catalog.view(catalog::Catalog::version) < version {
                if applied.changed().await.is_err() {
                    return;
                }
            }
        };
        // A copy that lags further behind is used as it is.
        let _ = self.environment.clock.timeout(COPY_TIMEOUT, there).await;
    }

    /// Finds the log `name` in the catalog, and the nodes with a replica of it. If an `id` is
    /// given, only the log with that id counts.
    pub(crate) async fn look_up(
        &self,
        name: &LogName,
        id: Option<LogId>,
    ) -> Result<(LogId, CatalogLog, Vec<NodeAddress>), LogLookupError> {
        let look = || {
            let found = self.view(|catalog| {
                let (id, log) = catalog.log_named(name)?;
                Some((id, log.clone(), catalog.peers_of(log)))
            });
            found.flatten().map(|(id, log, replicas)| (id, log, self.located(replicas)))
        };
        let is_meant = |found: LogId| id.is_none_or(|id| id == found);
        match look() {
            Some(found) if is_meant(found.0) => return Ok(found),
            // A newer log has its name now: ids only grow.
            Some((found, ..)) if id.is_some_and(|id| id < found) => return Err(unknown(name)),
            // It may have been created through another node just now.
            _ => {}
        }
        let refreshed = self.refresh().await;
        match (look(), refreshed) {
            (Some(found), _) if is_meant(found.0) => Ok(found),
            (_, Ok(())) => Err(unknown(name)),
            (_, Err(error)) => Err(LogLookupError::Starting { reason: error.to_string(), replicas: Vec::new() }),
        }
    }

    /// Changes the log `name`, or only the log with this `id` if one is given. `command`
    /// creates the command from the log's id. Returns that id, too.
    pub(super) async fn change_log(
        &self,
        name: &LogName,
        id: Option<LogId>,
        command: impl Fn(LogId) -> Command,
    ) -> Result<(LogId, Outcome), ChangeLogError> {
        let mut tried = None;
        loop {
            let id = match self.look_up(name, id).await {
                Ok((id, ..)) => id,
                Err(LogLookupError::Unknown { name }) => return Err(ChangeLogError::Unknown { name }),
                Err(other) => return Err(unavailable(other.to_string()).into()),
            };
            match self.change_log_as(name, command(id)).await {
                // The local copy was out of date: the name belongs to another log now, or to
                // none. Ids only grow, so this loop ends.
                Err(ChangeLogError::Unknown { .. }) if tried.replace(id) != Some(id) => {}
                outcome => return outcome.map(|outcome| (id, outcome)),
            }
        }
    }

    /// Changes the log `name`. `command` contains its id.
    pub(super) async fn change_log_as(&self, name: &LogName, command: Command) -> Result<Outcome, ChangeLogError> {
        match self.change(command).await? {
            Outcome::Error(v1::Error { kind: Some(Kind::UnknownLog(_)), .. }) => {
                Err(ChangeLogError::Unknown { name: name.as_str().to_owned() })
            }
            Outcome::Error(error) => Err(ChangeLogError::Refused(error)),
            outcome => Ok(outcome),
        }
    }

    /// Like [`look_up`](Self::look_up), but only for a log with a replica on this node.
    pub(super) async fn look_up_local(
        &self,
        name: &LogName,
        id: Option<LogId>,
    ) -> Result<(LogId, Vec<NodeAddress>), LogLookupError> {
        let (id, log, replicas) = self.look_up(name, id).await?;
        match log.replica_on(self.config.node) {
            Some(_) => Ok((id, replicas)),
            None => Err(LogLookupError::NoReplicaHere { replicas }),
        }
    }
}

/// Error for a local replica that cannot be used in this `state`.
pub(super) fn unusable(state: Option<LogState>, replicas: Vec<NodeAddress>) -> LogLookupError {
    match state {
        Some(LogState::Failed { reason, damaged: true }) => LogLookupError::Damaged { reason, replicas },
        Some(LogState::Failed { reason, .. }) => LogLookupError::Starting { reason, replicas },
        _ => LogLookupError::Starting { reason: "it has not been started yet".to_owned(), replicas },
    }
}

/// Confirms that this node leads the catalog, and waits until its copy has everything that is
/// committed by now.
async fn catch_up(catalog: &Group<catalog::Catalog>) -> Result<(), AttemptError> {
    match catalog.barrier().await {
        Ok(()) => Ok(()),
        Err(BarrierError::NotLeader { leader }) => Err(AttemptError::NotLeader(leader.map(|(_, node)| node))),
        Err(error) => Err(AttemptError::Failed(error.to_string())),
    }
}

fn outcome(reply: CatalogReply) -> Result<Outcome, CatalogError> {
    reply.outcome.ok_or_else(|| unavailable("the catalog's reply is empty"))
}

fn unknown(name: &LogName) -> LogLookupError {
    LogLookupError::Unknown { name: name.as_str().to_owned() }
}

fn unavailable(reason: impl Into<String>) -> CatalogError {
    CatalogError::Unavailable { reason: reason.into() }
}

/// Converts the log in a reply of the catalog.
pub(super) fn summary(log: Option<peer::LogSummary>) -> Result<LogSummary, CatalogError> {
    let log = log.ok_or_else(|| unavailable("the catalog's reply contains no log"))?;
    let name = log.name.parse::<LogName>().map_err(|error| unavailable(format!("the catalog's reply: {error}")))?;
    Ok(LogSummary { name, id: LogId::new(log.id), config: log.config.unwrap_or_default() })
}

/// Error for a reply that does not fit the request.
pub(super) fn unexpected(outcome: &Outcome) -> CatalogError {
    match outcome {
        Outcome::Refusal(refusal) => unavailable(refusal.message.as_str()),
        Outcome::Error(error) => unavailable(error.message.as_str()),
        _ => unavailable("the catalog's reply does not fit the request"),
    }
}
