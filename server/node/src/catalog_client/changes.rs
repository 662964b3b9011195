//! Sends commands to the catalog's leader, on whichever node.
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

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use prost::Message;
use quipu_formats::peer::catalog_reply::Outcome;
use quipu_formats::peer::{CatalogReply, ProposeReply, propose_reply, refusal as refused};
use quipu_formats::stored;
use quipu_formats::stored::catalog_command::Command;
use quipu_protocol::NodeId;
use quipu_protocol::environment::BoxFuture;
use quipu_raft::group::{Group, Role};
use quipu_state::catalog;

use super::{AttemptError, CatalogClient};
use crate::errors::CatalogError;

/// Longest time for one attempt to reach the catalog's leader.
pub(crate) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before the leader is looked up again.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Maximum number of redirects that are followed without a pause. In a redirect, the asked node names another node as
/// the leader.
const MAX_HOPS: u32 = 3;
/// Longest wait until the local copy of the catalog has caught up.
const COPY_TIMEOUT: Duration = Duration::from_secs(2);

/// Proposes a command on this node, as the catalog's leader. With `None`, it only reports the catalog's current
/// version.
type LocalProposer<'a> = dyn Fn(Option<Command>) -> BoxFuture<'a, Result<CatalogReply, AttemptError>> + Sync + 'a;

impl CatalogClient {
    /// Changes the catalog and returns its reply. The local copy has the change by then, unless
    /// it lags far behind.
    pub(crate) async fn change(&self, command: Command) -> Result<Outcome, CatalogError> {
        let reply = self.call_leader(Some(command)).await?;
        outcome(reply)
    }

    /// Like [`change`](Self::change), but also checks that the local copy has the change.
    ///
    /// # Errors
    /// Also if the local copy lags. The catalog has made the change in that case.
    pub(crate) async fn change_and_wait(&self, command: Command) -> Result<Outcome, CatalogError> {
        let reply = self.call_leader(Some(command)).await?;
        self.check_has_version(reply.version)?;
        outcome(reply)
    }

    /// Like [`change_and_wait`](Self::change_and_wait), for a client that can ask any node. If the local copy has not
    /// been confirmed for two election timeouts, the call fails after one more, so that the client tries another node.
    pub(crate) async fn change_unless_cut_off(&self, command: Command) -> Result<Outcome, CatalogError> {
        let clock = self.context.clock();
        let timeout = self.context.config().group.election_max;
        let as_of = self.replica().and_then(|catalog| catalog.staleness().as_of);
        let changed = self.change_and_wait(command);
        let may_be_in_touch = as_of.is_none_or(|as_of| clock.monotonic() < as_of + 2 * timeout);
        if may_be_in_touch {
            return changed.await;
        }
        let changed = clock.timeout(timeout, Box::pin(changed)).await;
        changed.unwrap_or_else(|_| Err(unavailable("this node is cut off from the catalog's leader")))
    }

    /// Updates the local copy of the catalog with everything that was changed before the call.
    ///
    /// # Errors
    /// If no leader answers, or the copy lags. A log that the copy lacks may exist then.
    pub(crate) async fn refresh(&self) -> Result<(), CatalogError> {
        let reply = self.call_leader(None).await?;
        if let Some(Outcome::Refusal(refusal)) = reply.outcome {
            return Err(unavailable(refusal.message));
        }
        self.check_has_version(reply.version)
    }

    /// Fails unless the local copy of the catalog has reached the version `wanted`.
    fn check_has_version(&self, wanted: u64) -> Result<(), CatalogError> {
        if self.view(catalog::Catalog::version).is_some_and(|version| version >= wanted) {
            return Ok(());
        }
        quipu_protocol::point!("catalog-copy-lags");
        Err(unavailable("this node's copy of the catalog lags behind its leader's"))
    }

    /// Sends `command` to the catalog's leader, within the configured deadline. `None` only asks for the current
    /// version.
    async fn call_leader(&self, command: Option<Command>) -> Result<CatalogReply, CatalogError> {
        let needs_member_checks = matches!(command, Some(Command::RegisterNode(_) | Command::ReplaceReplica(_)));
        assert!(!needs_member_checks, "disks and replicas are replaced through the node's members");
        self.call_leader_with(command, self.context.config().catalog_deadline, &|command| {
            self.propose_here(command).boxed()
        })
        .await
    }

    /// Sends a command to the leader until it answers, for at most `limit`. Calls `propose_here` if this node leads.
    ///
    /// 1. The first attempt goes to the leader that this node knows.
    /// 2. If the asked node names another leader, that one is asked at once, up to [`MAX_HOPS`] times.
    /// 3. After any other failure and a pause, the other nodes are asked in turn.
    pub(crate) async fn call_leader_with(
        &self,
        command: Option<Command>,
        limit: Duration,
        propose_here: &LocalProposer<'_>,
    ) -> Result<CatalogReply, CatalogError> {
        let clock = self.context.clock();
        let deadline = clock.monotonic() + limit;
        let mut hint = None;
        let mut hops = 0;
        // The nodes to ask after failures: each other node in turn, and then `None`, which stands for the leader that
        // the local replica knows at that time.
        let mut rotation = self.context.peers().others().into_iter().map(Some).chain([None]).cycle();
        let mut last_failure = AttemptError::NoCluster;
        let mut last_leader = self.catalog_leader();
        loop {
            let left = deadline.saturating_sub(clock.monotonic());
            if left.is_zero() {
                return Err(unavailable(last_failure.to_string()));
            }
            let target = hint.take();
            let attempt = async {
                tokio::select! {
                    biased;
                    attempt = self.try_leader(command.clone(), target, left.min(ATTEMPT_TIMEOUT), propose_here) => attempt,
                    leader = self.next_leader(&mut last_leader, target) => Err(AttemptError::NotLeader(Some(leader))),
                }
            };
            // Without the box, everything down to the network would be part of each caller's future.
            let attempt: BoxFuture<'_, _> = Box::pin(attempt);
            match clock.timeout(left, attempt).await {
                Ok(Ok(reply)) => {
                    self.wait_for_copy(reply.version).await;
                    return Ok(reply);
                }
                // The named leader is asked at once. The hops are counted, because two nodes may name each other.
                Ok(Err(AttemptError::NotLeader(Some(leader)))) if !self.context.is_me(leader) => {
                    hint = Some(leader);
                    hops += 1;
                }
                Ok(Err(AttemptError::NotLeader(leader))) => {
                    last_failure = AttemptError::NotLeader(leader);
                    clock.sleep(RETRY_DELAY).await;
                    // If a leader was named, it is this node. The next attempt then needs no hint, and asks the local
                    // replica.
                    hint = if leader.is_some() { None } else { rotation.next().flatten() };
                    continue;
                }
                Ok(Err(failure)) => last_failure = failure,
                // The deadline has passed, so the next round reports the last failure.
                Err(_) => {}
            }
            if hint.is_none() || hops >= MAX_HOPS {
                hops = 0;
                clock.sleep(RETRY_DELAY).await;
                // The leader that this node knows may never come back, and the present one may
                // not know this node.
                hint = rotation.next().flatten();
            }
        }
    }

    fn catalog_leader(&self) -> Option<NodeId> {
        self.replica()?.status().leader.map(|(_, node)| node)
    }

    /// Completes when the local replica learns of a leader other than `last_leader` and `target`, the node that is
    /// being asked. This ends a request to a silent node before its timeout.
    async fn next_leader(&self, last_leader: &mut Option<NodeId>, target: Option<NodeId>) -> NodeId {
        let target = target.or_else(|| self.catalog_leader());
        loop {
            let leader = self.catalog_leader();
            let is_new = leader != *last_leader && leader != target;
            // A leader that has handed over may still answer, so the pause follows the check.
            self.context.clock().sleep(RETRY_DELAY * 2).await;
            if is_new && let Some(leader) = leader {
                *last_leader = Some(leader);
                return leader;
            }
        }
    }

    /// Makes one attempt, at the node `hint` or else at the leader that the local replica knows.
    async fn try_leader(
        &self,
        command: Option<Command>,
        hint: Option<NodeId>,
        limit: Duration,
        propose_here: &LocalProposer<'_>,
    ) -> Result<CatalogReply, AttemptError> {
        let catalog = self.replica().ok_or(AttemptError::NoCluster)?;
        let status = catalog.status();
        let known_leader = status.leader.map(|(_, node)| node);
        let Some(node) = hint.or(known_leader) else { return Err(AttemptError::NotLeader(None)) };
        let proposes_here = self.context.is_me(node) || (hint.is_none() && status.role == Role::Leader);
        if !proposes_here {
            return self.propose_to(node, command, limit).await;
        }
        let proposed = self.context.clock().timeout(limit, propose_here(command)).await;
        proposed.unwrap_or(Err(AttemptError::NoMajority))
    }

    /// Proposes a command as the catalog's leader. Without a command, confirms that the local
    /// copy is up to date.
    pub(crate) async fn propose_here(&self, command: Option<Command>) -> Result<CatalogReply, AttemptError> {
        let catalog = self.replica().ok_or(AttemptError::NotLeader(None))?;
        if command.is_none() {
            catch_up(&catalog).await?;
        }
        let is_founded = catalog.view(catalog::Catalog::cluster).is_some();
        if !is_founded && !matches!(command, Some(Command::BootstrapCluster(_))) {
            // An empty catalog would refuse any other command permanently, and describe a cluster without nodes.
            return Err(AttemptError::NotFounded);
        }
        let Some(command) = command else {
            return Ok(CatalogReply { version: catalog.view(catalog::Catalog::version), outcome: None });
        };
        propose(&catalog, self.encode(command)).await
    }

    /// Encodes a command with this node's time and level.
    pub(crate) fn encode(&self, command: Command) -> Bytes {
        catalog::encode_at(self.context.level().get(), self.context.peers().clock().stamp().at, command)
    }

    /// Sends `command` to `node`. An empty command asks only for the catalog's version.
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
        let answer = self.context.peers().propose(node, command, limit).await;
        let ProposeReply { outcome } = answer.map_err(|error| AttemptError::CallFailed { node, error })?;
        let refusal = match outcome {
            Some(propose_reply::Outcome::Reply(reply)) => return Ok(reply),
            Some(propose_reply::Outcome::Refusal(refusal)) => refusal,
            Some(propose_reply::Outcome::Unknown(_)) | None => return Err(AttemptError::OutcomeUnknown { node }),
        };
        match refusal.reason() {
            refused::Reason::NotLeader => {
                let leader = (refusal.leader != 0).then_some(NodeId::new(refusal.leader));
                Err(AttemptError::NotLeader(leader))
            }
            // A retry cannot help, so the refusal is the result.
            refused::Reason::OlderDisk | refused::Reason::OtherCluster | refused::Reason::UnsupportedLevel => {
                Ok(CatalogReply { version: 0, outcome: Some(Outcome::Refusal(refusal)) })
            }
            _ => Err(AttemptError::Refused { message: refusal.message }),
        }
    }

    /// Waits up to [`COPY_TIMEOUT`] until the local copy of the catalog has reached `version`.
    async fn wait_for_copy(&self, version: u64) {
        let Some(catalog) = self.replica() else { return };
        let mut applied = catalog.applied();
        let caught_up = async {
            while catalog.view(catalog::Catalog::version) < version {
                if applied.changed().await.is_err() {
                    return;
                }
            }
        };
        // A copy that lags further behind is used as it is.
        let _ = self.context.clock().timeout(COPY_TIMEOUT, caught_up).await;
    }
}

/// Confirms that this node leads the catalog, and waits until its copy has everything that is
/// committed by now.
pub(crate) async fn catch_up(catalog: &Group<catalog::Catalog>) -> Result<(), AttemptError> {
    Ok(catalog.barrier().await?)
}

/// Extracts the outcome of a command from its reply.
pub(crate) fn outcome(reply: CatalogReply) -> Result<Outcome, CatalogError> {
    reply.outcome.ok_or_else(|| unavailable("the catalog's reply is empty"))
}

pub(super) fn unavailable(reason: impl Into<String>) -> CatalogError {
    CatalogError::Unavailable { reason: reason.into() }
}

/// Error for a reply that does not fit the request.
pub(crate) fn unexpected(outcome: &Outcome) -> CatalogError {
    match outcome {
        Outcome::Refusal(refusal) => unavailable(refusal.message.as_str()),
        Outcome::Error(error) => unavailable(error.message.as_str()),
        _ => unavailable("the catalog's reply does not fit the request"),
    }
}

/// Proposes an encoded command.
pub(crate) async fn propose(catalog: &Group<catalog::Catalog>, command: Bytes) -> Result<CatalogReply, AttemptError> {
    Ok(catalog.propose(command.into()).await?)
}
