//! Begins the moves that drains, dead nodes, reassignments and changed numbers of replicas need, on the catalog's leader.
//!
//! A new leader computes the planner's state again, and begins its waits anew. The planner visits all logs only after a change of
//! the nodes or of the catalog's leader, and otherwise only asks each node for its report now and then.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use quipu_formats::stored;
use quipu_formats::stored::catalog_command::Command;
use quipu_protocol::{LogId, NodeId, point};
use quipu_raft::group::Role;
use quipu_state::catalog::{self, Catalog, CatalogNode};

use super::Placement;
use super::balancer::Balancer;
use super::plan::{Route, is_outage, is_waiting, next_move};
use crate::errors::PlacementError;
use crate::reports::{Survey, lost_logs};

/// The planner begins no move while this many moves are in progress.
const CONCURRENT_MOVES: usize = 8;

/// Largest number of logs whose sizes one round asks for.
const LOGS_PER_ROUND: usize = 32;

/// Pause after a round, if the catalog does not change.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// A move is cancelled once its target has not answered for this time, so that another node can be chosen.
const SILENT_TARGET_TIMEOUT: Duration = Duration::from_secs(60);

/// State of the planner while its node leads the catalog.
#[derive(Default)]
struct Backlog {
    /// Version of the catalog for which `waiting` was computed.
    version: Option<u64>,
    /// The logs that need a move, and have none.
    waiting: BTreeSet<LogId>,
    /// The last log that a round has looked at. The next one continues there.
    last: LogId,
    /// The nodes that do not answer, each with the monotonic time of the first survey that it missed.
    silent: BTreeMap<NodeId, Duration>,
}

impl Backlog {
    /// Brings `waiting` up to date with `catalog`. Returns true if a log waits for a move, or a move is in progress.
    fn update(&mut self, catalog: &Catalog) -> bool {
        let changed = self.version.and_then(|version| catalog.changed_since(version));
        self.version = Some(catalog.version());
        let to_check = changed.unwrap_or_else(|| catalog.logs().keys().chain(&self.waiting).copied().collect());
        for id in to_check {
            if catalog.logs().get(&id).is_some_and(|log| is_waiting(catalog, log)) {
                self.waiting.insert(id);
            } else {
                self.waiting.remove(&id);
            }
        }
        !self.waiting.is_empty() || catalog.moves().next().is_some()
    }
}

impl Placement {
    /// Plans until the node ends.
    pub(crate) async fn run(self: Arc<Self>) {
        join(Box::pin(self.run_planner()), Box::pin(self.return_leaders())).await;
    }

    async fn run_planner(&self) {
        let Some(catalog) = self.catalog.replica() else { return };
        let clock = self.context.clock();
        let mut applied = catalog.applied();
        let mut backlog = Backlog::default();
        let mut balancer = Balancer::default();
        let mut survey_due = Duration::ZERO;
        let mut was_balancing = false;
        loop {
            let (version, is_balancing) = catalog.view(|catalog| (catalog.version(), catalog.is_balancing()));
            let has_balancing_changed = was_balancing != is_balancing;
            was_balancing = is_balancing;
            if catalog.status().role != Role::Leader {
                backlog = Backlog::default();
                balancer = Balancer::default();
            } else {
                let has_backlog = catalog.view(|catalog| backlog.update(catalog));
                let has_work = has_backlog || has_balancing_changed || balancer.has_steps();
                if has_work || clock.monotonic() >= survey_due {
                    survey_due = clock.monotonic() + self.context.election_limit();
                    if let Err(error) = self.plan_round(&mut backlog, &mut balancer).await {
                        tracing::warn!(%error, "the planner cannot continue yet");
                    }
                }
            }
            let changed = async {
                while catalog.view(Catalog::version) == version {
                    applied.changed().await.ok()?;
                }
                Some(())
            };
            if clock.timeout(ROUND_INTERVAL, changed).await == Ok(None) {
                return;
            }
        }
    }

    /// Makes one round.
    ///
    /// 1. A survey shows which nodes answer, and for how long the others have been silent.
    /// 2. Long silences mark nodes as dead, and cancel the moves to them.
    /// 3. The logs whose replicas are not where they should be begin their moves.
    /// 4. The balancer takes its steps.
    async fn plan_round(&self, backlog: &mut Backlog, balancer: &mut Balancer) -> Result<(), PlacementError> {
        let survey = self.reports.survey().await;
        let now = self.context.clock().monotonic();
        backlog.silent = self.read(|catalog| {
            let silent = catalog.nodes().keys().filter(|node| !survey.contains_key(node));
            Ok(silent.map(|node| (*node, backlog.silent.get(node).copied().unwrap_or(now))).collect())
        })?;
        let silences = backlog.silent.iter().map(|(node, since)| (*node, now.saturating_sub(*since))).collect();
        self.report_dead_nodes(&silences, &survey).await?;
        self.cancel_futile_moves(&silences, &survey).await?;
        self.begin_moves(backlog, survey.clone()).await;
        self.balance(balancer, &survey).await
    }

    /// Marks the nodes that have been silent for too long, and unmarks those that answer.
    async fn report_dead_nodes(
        &self,
        silences: &BTreeMap<NodeId, Duration>,
        survey: &Survey,
    ) -> Result<(), PlacementError> {
        let changes: Vec<(NodeId, bool)> = self.read(|catalog| {
            let is_outage = is_outage(catalog, survey);
            let changes = catalog.nodes().iter().filter_map(|(id, node)| {
                // A dead node stays dead until it answers. No further node is declared dead during an outage.
                let times = silences.get(id).zip(catalog.policy().restore_after);
                let is_dead = times.is_some_and(|(silence, limit)| node.is_dead || (*silence >= limit && !is_outage));
                (is_dead != node.is_dead).then_some((*id, is_dead))
            });
            Ok(changes.collect())
        })?;
        for (node, is_dead) in changes {
            let reachable = survey.keys().map(|node| node.get()).collect();
            self.change(Command::SetDead(stored::SetDead { node: node.get(), is_dead, reachable })).await?;
            if is_dead {
                point!("node-dead");
                tracing::warn!(node = node.get(), "a node counts as dead: other nodes get its replicas");
            } else {
                tracing::info!(node = node.get(), "a node no longer counts as dead");
            }
        }
        Ok(())
    }

    /// Cancels the moves to nodes that are not usable any more, have long been silent, or have no space left,
    /// and those that add a replica which is not asked for any more.
    async fn cancel_futile_moves(
        &self,
        silences: &BTreeMap<NodeId, Duration>,
        survey: &Survey,
    ) -> Result<(), PlacementError> {
        let futile: Vec<_> = self.read(|catalog| {
            let reason = |to: NodeId| match (silences.get(&to), survey.get(&to)) {
                _ if !catalog.nodes().get(&to).is_some_and(CatalogNode::is_usable) => Some("is drained or dead"),
                (Some(silence), _) if *silence >= SILENT_TARGET_TIMEOUT => Some("does not answer"),
                (_, Some(facts)) if facts.space == 0 => Some("has no space left"),
                _ => None,
            };
            let futile = catalog.moves().filter_map(|(id, moving)| {
                let log = catalog.logs().get(&id)?;
                let is_surplus = moving.from.is_none() && log.wanted.len() > catalog.replicas_due(log);
                // A reassignment may keep the new replica, and drop another one later.
                let is_surplus = is_surplus && catalog.target_of(log).is_none();
                let reason = |to| reason(to).or(is_surplus.then_some("needs no replica any more"));
                moving.targets().find_map(|to| Some((id, moving.revision, to, reason(to)?)))
            });
            Ok(futile.collect())
        })?;
        for (id, revision, to, reason) in futile {
            self.change(catalog::cancel_move(id, revision)).await?;
            let log = self.catalog.view(|catalog| catalog.group_name(id));
            tracing::warn!(log, "a move is cancelled: node {to} {reason}");
        }
        Ok(())
    }

    /// Begins moves of the waiting logs, which take turns. A log's size is requested only if an empty log could move in
    /// its place.
    async fn begin_moves(&self, backlog: &mut Backlog, mut survey: Survey) {
        let lost = lost_logs(&survey);
        let plan = |id: LogId, survey: &Survey, bytes: u64| {
            let route = self.catalog.view(|catalog| {
                let log = catalog.logs().get(&id).filter(|log| is_waiting(catalog, log) && !lost.contains(&id))?;
                let is_reassigned = catalog.target_of(log).is_some();
                Some((next_move(catalog, log, survey, bytes).ok()?, is_reassigned))
            });
            route.flatten()
        };
        let in_turn = backlog.waiting.range(backlog.last..).chain(backlog.waiting.range(..backlog.last));
        let movable: Vec<LogId> =
            in_turn.copied().filter(|id| plan(*id, &survey, 0).is_some()).take(LOGS_PER_ROUND).collect();
        for id in movable {
            let moving = self.catalog.view(|catalog| catalog.moves().filter(|(id, _)| !lost.contains(id)).count());
            if moving.is_some_and(|moving| moving >= CONCURRENT_MOVES) {
                return;
            }
            backlog.last = id;
            let Some(bytes) = self.size_of(id, &survey).await else { continue };
            let Some((Route { from, to, companion }, is_reassigned)) = plan(id, &survey, bytes) else { continue };
            let log = self.catalog.view(|catalog| catalog.group_name(id));
            let command = match to.zip(companion) {
                _ if is_reassigned => catalog::reassignment_step(id, from, to, companion, bytes),
                Some(nodes) => catalog::add_two_replicas(id, nodes.into(), bytes),
                None => catalog::begin_move(id, from, to, bytes),
            };
            if let Err(error) = self.change(command).await {
                return tracing::warn!(log, %error, "cannot begin a move");
            }
            tracing::info!(log, from = from.map(NodeId::get), to = to.map(NodeId::get), bytes, "a move has begun");
            // The move may finish before this round does. `has_space` would then no longer count it, so its bytes are
            // deducted here.
            for target in to.into_iter().chain(companion) {
                if let Some(facts) = survey.get_mut(&target) {
                    facts.space = facts.space.saturating_sub(bytes);
                }
            }
        }
    }
}
