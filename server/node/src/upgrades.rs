//! Upgrades of the cluster: their finalization, and the level of this node's data directory.
//!
//! ```text
//!   finalize ─▶ ask every node for its build ─▶ RaiseLevel in the catalog
//!                                                  │ on each node, once it is applied:
//!                                                  ▼
//!                                     IDENTITY gets the level ─▶ the node writes at that level
//! ```
//!
//! # Invariants
//! - The level rises only if every member has answered during the request, with a build that supports it.
//! - A data directory has a level on stable storage before its node writes anything at that level. So an older build
//!   refuses the directory before it can misread a file.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quipu_formats::peer::Introduction;
use quipu_formats::peer::catalog_reply::Outcome;
use quipu_protocol::{ClusterLevel, NodeId, SupportedLevels, v1};
use quipu_state::catalog::{self, Catalog};

use crate::catalog_client::{self, CatalogClient};
use crate::context::NodeContext;
use crate::errors::{Fatal, PlacementError};

/// A node that does not answer within this time counts as down.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Longest time for which a finalization repeats its question whether all nodes have stored the new level.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// Pause between two such questions.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(50);

/// Pause before a level is stored again after an error of the disk.
const STORE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Each member with its introduction; `None` for one that does not answer.
type Answers = Vec<(NodeId, Option<Introduction>)>;

/// Raises the level of the cluster.
#[derive(derive_new::new)]
#[new(visibility = "pub(crate)")]
pub struct Upgrades {
    context: Arc<NodeContext>,
    catalog: Arc<CatalogClient>,
}

impl Upgrades {
    /// Level of the cluster, by the local copy of the catalog; `None` while that has no cluster.
    pub fn cluster_level(&self) -> Option<ClusterLevel> {
        self.catalog.view(|catalog| catalog.cluster().map(|_| catalog.level()))?
    }

    /// The level at which this node writes.
    pub fn node_level(&self) -> ClusterLevel {
        self.context.level().get()
    }

    /// The levels of this node's build.
    pub fn supported_levels(&self) -> SupportedLevels {
        self.context.level().supported()
    }

    /// Raises the cluster to `level`, and waits briefly until all nodes have stored it. May be repeated.
    ///
    /// # Errors
    /// If a node does not answer or lacks the level, or if the catalog's leader does not answer.
    pub async fn finalize(&self, level: ClusterLevel) -> Result<v1::FinalizeUpgradeResponse, PlacementError> {
        self.catalog.refresh().await?;
        let has_level = self.cluster_level() >= Some(level);
        let changed = !has_level && self.raise(level).await?;
        let level = level.max(self.cluster_level().unwrap_or_default());
        let unconfirmed = self.wait_until_stored(level).await;
        Ok(v1::FinalizeUpgradeResponse { level: level.get(), changed, unconfirmed })
    }

    /// Proposes `level` if the builds of all nodes support it. Returns false if the cluster had it already.
    async fn raise(&self, level: ClusterLevel) -> Result<bool, PlacementError> {
        let answers = self.ask_members().await;
        check_all_support(level, &answers).map_err(PlacementError::Refused)?;
        let running = answers.iter().filter_map(|(_, answer)| answer.as_ref());
        match self.catalog.change(catalog::raise_level(level, running)).await? {
            Outcome::LevelRaised(changed) => Ok(changed),
            Outcome::Error(error) => Err(PlacementError::Refused(error)),
            other => Err(catalog_client::unexpected(&other).into()),
        }
    }

    /// Returns the nodes that have not reported `level` for their data directories within [`CONFIRM_TIMEOUT`].
    async fn wait_until_stored(&self, level: ClusterLevel) -> Vec<u64> {
        let clock = self.context.clock();
        let deadline = clock.monotonic() + CONFIRM_TIMEOUT;
        loop {
            let mut answers = self.ask_members().await;
            answers.retain(|(_, answer)| answer.as_ref().is_none_or(|from| ClusterLevel::new(from.level) < level));
            if answers.is_empty() || clock.monotonic() >= deadline {
                return answers.into_iter().map(|(node, _)| node.get()).collect();
            }
            clock.sleep(CONFIRM_INTERVAL).await;
        }
    }

    /// Asks every node of the catalog for its introduction.
    async fn ask_members(&self) -> Answers {
        let members = self.catalog.view(Catalog::peers).unwrap_or_default();
        let calls = members.into_iter().map(|member| async move { (member.node, self.ask(member.node).await) });
        join_all(calls).await
    }

    /// Returns the introduction of `node`, unless it is silent or another process has its address.
    async fn ask(&self, node: NodeId) -> Option<Introduction> {
        let peers = self.context.peers();
        if self.context.is_me(node) {
            return Some(peers.me());
        }
        let from = Box::pin(peers.hello(node, &peers.address(node)?, ANSWER_TIMEOUT)).await.ok()?;
        let is_member = from.node == node.get() && from.cluster_id == peers.cluster()?.get();
        is_member.then_some(from)
    }
}

/// Fails unless every member has answered with a build that supports `level`.
fn check_all_support(level: ClusterLevel, answers: &Answers) -> Result<(), v1::Error> {
    let mut lacking = Vec::new();
    let mut down = Vec::new();
    for (node, answer) in answers {
        match answer.as_ref().map(|from| from.supported_levels.unwrap_or_default().levels()) {
            Some(supported) if supported.contains(level) => {}
            Some(_) => lacking.push(*node),
            None => down.push(*node),
        }
    }
    if lacking.is_empty() && down.is_empty() { Ok(()) } else { Err(v1::Error::upgrade_blocked(level, &lacking, &down)) }
}

/// Keeps the data directory at the cluster's level. Ends the node once one of its replicas meets something that only a
/// later release understands.
pub(crate) async fn follow_level(context: Arc<NodeContext>) {
    tokio::select! {
        biased;
        error = context.level().too_new() => context.progress().fail(Fatal::OtherRelease { reason: error.to_string() }),
        () = store_levels(&context) => {}
    }
}

/// Stores each higher level that a state on this node reaches.
async fn store_levels(context: &NodeContext) {
    let mut reached = context.level().reached();
    loop {
        let higher = reached.wait_for(|reached| *reached > context.level().get()).await.map(|level| *level);
        let Ok(level) = higher else { return };
        match context.store_level(level) {
            Ok(()) => {
                quipu_protocol::point!("level-stored");
                tracing::info!(cluster_level = %level, "the data directory has a new level");
            }
            Err(error) => {
                // The node goes on at its former level, which all builds of the cluster understand.
                let cause = std::error::Error::source(&error).map(ToString::to_string);
                tracing::warn!(%error, cause, cluster_level = %level, "cannot store the cluster's level");
                context.clock().sleep(STORE_RETRY_DELAY).await;
            }
        }
    }
}
