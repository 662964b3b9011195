//! Requests of operators for nodes and moves, and the planner that drains, restores and balances.
//!
//! ```text
//!   drain, remove, replicas, reassign ─▶ catalog ─▶ planner ─┐
//!   move ────────────────────────────────────────────────────┴─▶ BeginMove ─▶ the group's leader ─▶ FinishMove
//! ```
//!
//! Everything that is in progress is in the catalog, so it survives the death of any node. The
//! reconciler starts the new replica, changes the voters and removes the old one.

mod balance;
mod balancer;
mod elections;
mod plan;
mod planner;
mod reassignments;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use quipu_formats::peer::catalog_reply::Outcome;
use quipu_formats::stored;
use quipu_formats::stored::catalog_command::Command;
use quipu_protocol::v1::{self, NodePhase};
use quipu_protocol::{ByteCount, LogId, LogName, NodeId};
use quipu_state::catalog::{self, Catalog, CatalogLog};

use crate::catalog_client::{CatalogClient, unexpected};
use crate::context::NodeContext;
use crate::errors::PlacementError;
use crate::leaders::Leaders;
use crate::leadership::Leadership;
use crate::readiness::{MAX_NAMED, problem};
use crate::replicas::Replicas;
use crate::reports::{LOST, Reports, Survey, lost_logs};

pub use elections::Election;
pub use reassignments::{PartitionTarget, ReassignError};

/// Largest number of logs whose sizes a description asks for.
const MEASURED_LOGS: usize = 8;

/// Changes and describes the nodes of a cluster, and the places of its replicas.
#[derive(derive_new::new)]
#[new(visibility = "pub(crate)")]
pub struct Placement {
    context: Arc<NodeContext>,
    catalog: Arc<CatalogClient>,
    leadership: Arc<Leadership>,
    replicas: Arc<Replicas>,
    leaders: Arc<Leaders>,
    reports: Arc<Reports>,
    /// Held while a plan for the balancing is computed.
    #[new(default)]
    planning: Arc<tokio::sync::Mutex<()>>,
}

impl Placement {
    /// Describes the nodes and the moves, and names the nodes of `log`.
    ///
    /// # Errors
    /// If there is no such log, or the catalog's leader does not answer.
    pub async fn describe(&self, log: Option<&LogName>) -> Result<v1::DescribePlacementResponse, PlacementError> {
        self.catalog.refresh().await?;
        let survey = self.reports.survey().await;
        let moves = self.reports.moves(&survey.keys().copied().collect(), &lost_logs(&survey)).await;
        let membership = self.catalog.replica().map(|catalog| catalog.status().membership).unwrap_or_default();
        let voters = membership.replicas.iter().filter(|(replica, _)| membership.is_voter(**replica));
        let voters: BTreeSet<NodeId> = voters.map(|(_, node)| *node).collect();
        let mut blocked = self.blocked(&survey).await;
        if let Some(reason) = self.read(|catalog| Ok(plan::obstacle_of_catalog(catalog, &voters, &survey)))? {
            blocked
                .first
                .insert(0, v1::GroupProblem { name: "(catalog)".to_owned(), ..problem(LogId::CATALOG, reason) });
            blocked.count += 1;
        }
        let blocked = Some(blocked);
        self.read(|catalog| {
            let log = log.map(|name| find(catalog, name, None)).transpose()?;
            let nodes = catalog.nodes().iter().map(|(id, node)| v1::NodePlacement {
                id: id.get(),
                address: node.address.clone(),
                phase: node.phase.into(),
                is_reachable: survey.contains_key(id),
                replicas: catalog.replicas_on(*id),
                is_catalog_voter: voters.contains(id),
                zone: node.zone.clone(),
                leaders: catalog.leaders_on(*id),
                is_dead: node.is_dead,
                bytes: survey.get(id).map_or(0, |facts| facts.bytes),
            });
            let nodes_of_log = log.iter().flat_map(|(_, log)| &log.wanted).map(|place| place.node.get()).collect();
            let log_id = log.map_or(0, |(id, _)| id.get());
            let policy = Some(catalog.policy().into());
            let removed = catalog.removed().keys().filter(|node| catalog.is_removed(**node));
            let removed_nodes = removed.map(|node| node.get()).collect();
            let nodes = nodes.collect();
            Ok(v1::DescribePlacementResponse { nodes, policy, moves, blocked, log_id, nodes_of_log, removed_nodes })
        })
    }

    /// Puts `node` into `phase`. Returns false if it is in that phase already.
    ///
    /// # Errors
    /// If no other node can take one of its replicas. The error names the logs.
    pub async fn change_node(
        &self,
        node: NodeId,
        phase: NodePhase,
        successor: Option<NodeId>,
    ) -> Result<bool, PlacementError> {
        self.catalog.refresh().await?;
        let reachable = self.reports.survey().await.into_keys();
        self.change(catalog::change_node(node, phase, successor, reachable)).await
    }

    /// Returns the groups that would have no majority if `nodes` were stopped now. Nothing depends on a node that has no
    /// cluster.
    ///
    /// # Errors
    /// If one of them does not exist, or the catalog's leader does not answer.
    pub async fn may_stop(&self, nodes: &BTreeSet<NodeId>) -> Result<v1::MayStopResponse, PlacementError> {
        let is_only_this_node = nodes.iter().eq([&self.context.config().node]);
        if is_only_this_node && self.context.peers().cluster().is_none() {
            return Ok(v1::MayStopResponse::default());
        }
        self.catalog.refresh().await?;
        self.read(|catalog| {
            if nodes.is_empty() {
                return Err(v1::Error::invalid_argument("nodes", "expected at least one node"));
            }
            nodes.iter().try_for_each(|node| catalog.node_named("nodes", *node).map(drop))
        })?;
        Ok(self.reports.needing(nodes).await)
    }

    /// Begins to move a replica of the log `name`, or only of the log with this `id` if one is given.
    /// Returns false if that move is in progress or done already.
    ///
    /// # Errors
    /// If the move is not possible, for example because the target does not answer or lacks space.
    pub async fn move_log(
        &self,
        name: &LogName,
        id: Option<LogId>,
        from: NodeId,
        to: NodeId,
    ) -> Result<bool, PlacementError> {
        self.catalog.refresh().await?;
        let id = self.read(|catalog| {
            let (id, log) = find(catalog, name, id)?;
            if log.is_internal() {
                return Err(v1::Error::invalid_argument("log", format!("{name} stays on the voters of the catalog")));
            }
            catalog.node_named("from", from)?;
            if !catalog.check_move(id, Some(from), Some(to))? {
                return Ok(None);
            }
            let after: Vec<NodeId> = log.established().map(|node| if node == from { to } else { node }).collect();
            catalog.check_zones("to", log, &after).map(|()| Some(id))
        })?;
        let Some(id) = id else { return Ok(false) };
        let refused = |field, reason: String| PlacementError::Refused(v1::Error::invalid_argument(field, reason));
        let survey = self.reports.survey().await;
        if lost_logs(&survey).contains(&id) {
            return Err(refused("log", format!("{name} cannot move, because {LOST}")));
        }
        let Some(free) = survey.get(&to).map(|facts| facts.space) else {
            return Err(refused("to", format!("node {to} does not answer: start it, or choose another one")));
        };
        let Some(bytes) = self.size_of(id, &survey).await else {
            return Err(refused("log", format!("no node with a replica of {name} answers")));
        };
        if !self.read(|catalog| Ok(plan::has_space(catalog, &survey, to, bytes)))? {
            let reason = format!(
                "{name} has {}, and node {to} has space for {}, less other moves to it: free some, or choose another node",
                ByteCount(bytes),
                ByteCount(free)
            );
            return Err(refused("to", reason));
        }
        self.change(catalog::move_by_operator(id, from, to, bytes)).await
    }

    /// Reverses the move of the log `name`. Returns false unless it has one with this `revision`.
    ///
    /// # Errors
    /// If there is no such log, or the catalog's leader does not answer.
    pub async fn cancel_move(&self, name: &LogName, revision: u64) -> Result<bool, PlacementError> {
        self.catalog.refresh().await?;
        let id = self.read(|catalog| Ok(find(catalog, name, None)?.0))?;
        self.change(catalog::cancel_move(id, revision)).await
    }

    /// Makes `node` the preferred leader of `log`. Returns false if it is that already.
    ///
    /// # Errors
    /// If the catalog's leader does not answer.
    pub async fn prefer_leader(&self, log: LogId, node: NodeId) -> Result<bool, PlacementError> {
        self.change(Command::PreferLeader(stored::PreferLeader { log: log.get(), node: node.get(), by_operator: true }))
            .await
    }

    /// Changes the fields of the policy that are set. Returns false if they have these values already.
    ///
    /// # Errors
    /// If a value is out of its range, or the catalog's leader does not answer.
    pub async fn change_policy(&self, change: v1::PlacementPolicy) -> Result<bool, PlacementError> {
        self.change(Command::ChangePolicy(change)).await
    }

    /// Returns the groups that need a move which cannot begin. Sizes are requested only while nothing moves, and only
    /// for the first [`MEASURED_LOGS`] groups. All others count as empty.
    async fn blocked(&self, survey: &Survey) -> v1::GroupProblems {
        let waiting = self.catalog.view(|catalog| {
            let waiting = catalog.logs().iter().filter(|(_, log)| plan::is_waiting(catalog, log));
            (waiting.map(|(id, _)| *id).collect::<Vec<_>>(), catalog.moves().next().is_none())
        });
        let (waiting, is_idle) = waiting.unwrap_or_default();
        let measured = waiting.iter().take(if is_idle { MEASURED_LOGS } else { 0 });
        let sizes = join_all(measured.map(|id| self.size_of(*id, survey))).await;
        let lost = lost_logs(survey);
        let blocked = self.catalog.view(|catalog| {
            let mut blocked = waiting.iter().enumerate().filter_map(|(position, id)| {
                let log = catalog.logs().get(id).filter(|log| plan::is_waiting(catalog, log))?;
                let bytes = sizes.get(position).copied().flatten().unwrap_or(0);
                if lost.contains(id) {
                    Some((*id, plan::Obstacle::Lost))
                } else {
                    Some((*id, plan::next_move(catalog, log, survey, bytes).err()?))
                }
            });
            let named = blocked.by_ref().take(MAX_NAMED);
            let first: Vec<_> = named
                .map(|(id, why)| v1::GroupProblem { name: catalog.group_name(id), ..problem(id, why.to_string()) })
                .collect();
            v1::GroupProblems { count: (first.len() + blocked.count()) as u64, first }
        });
        blocked.unwrap_or_default()
    }

    /// Size of a log, as its nodes in the `survey` report it.
    async fn size_of(&self, id: LogId, survey: &Survey) -> Option<u64> {
        let nodes = self.catalog.log(id)?.wanted.into_iter().map(|place| place.node);
        self.reports.bytes_of(id, nodes.filter(|node| survey.contains_key(node))).await
    }

    /// Runs `look` on the local copy of the catalog. Fails if `look` does, or if the catalog's replica does not run.
    fn read<T>(&self, look: impl FnOnce(&Catalog) -> Result<T, v1::Error>) -> Result<T, PlacementError> {
        let read = self.catalog.view(look).unwrap_or_else(|| Err(v1::Error::unavailable("this node has no cluster")));
        read.map_err(PlacementError::Refused)
    }

    /// Sends `command` to the catalog. Returns true if it has changed the placement.
    async fn change(&self, command: Command) -> Result<bool, PlacementError> {
        match self.catalog.change(command).await? {
            Outcome::PlacementChanged(placement) => Ok(placement.changed),
            Outcome::Error(error) => Err(PlacementError::Refused(error)),
            other => Err(unexpected(&other).into()),
        }
    }
}

/// The log `name`, if it has this `id` or none is given.
fn find<'a>(catalog: &'a Catalog, name: &LogName, id: Option<LogId>) -> Result<(LogId, &'a CatalogLog), v1::Error> {
    let log = catalog.log_named(name).filter(|(listed, _)| id.is_none_or(|id| id == *listed));
    log.ok_or_else(|| v1::Error::unknown_log(name.as_str()))
}
