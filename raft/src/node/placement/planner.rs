//! Begins the moves that drains and changed numbers of replicas need, on the catalog's leader.
//!
//! The planner has no state that it could not compute again. It visits all logs only after a change of
//! the nodes or of the catalog's leader, and sends no message while every log is in its place.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::{LogId, NodeId};

use super::Placement;
use super::plan::{Route, Space, is_waiting, next_move};
use crate::catalog::{self, Catalog, CatalogNode};
use crate::group::Role;

/// The planner begins no move while so many are in progress.
const CONCURRENT_MOVES: usize = 8;

/// Largest number of logs whose sizes one round asks for.
const LOGS_PER_ROUND: usize = 32;

/// Pause after a round, if the catalog does not change.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// A move is cancelled once its target has not answered for this time, so that another node can be chosen.
const SILENT_TARGET_TIMEOUT: Duration = Duration::from_secs(60);

/// What the planner keeps while its node leads the catalog.
#[derive(Default)]
struct Backlog {
    /// Version of the catalog that `waiting` is of.
    version: Option<u64>,
    waiting: BTreeSet<LogId>,
    /// The last log that a round has looked at. The next one continues there.
    last: LogId,
    /// Targets of moves that do not answer, and since when.
    silent: BTreeMap<NodeId, Duration>,
}

impl Backlog {
    /// Returns true if there is something to plan or to watch.
    fn update(&mut self, catalog: &Catalog) -> bool {
        let changed = self.version.replace(catalog.version()).and_then(|version| catalog.changed_since(version));
        for id in changed.unwrap_or_else(|| catalog.logs().keys().chain(&self.waiting).copied().collect()) {
            match catalog.logs().get(&id).is_some_and(|log| is_waiting(catalog, log)) {
                true => self.waiting.insert(id),
                false => self.waiting.remove(&id),
            };
        }
        !self.waiting.is_empty() || catalog.moves().next().is_some()
    }
}

impl Placement {
    /// Plans until the node ends.
    pub(crate) async fn run_planner(self: Arc<Self>) {
        let Some(catalog) = self.catalog.replica() else { return };
        let mut applied = catalog.applied();
        let mut backlog = Backlog::default();
        loop {
            let version = catalog.view(Catalog::version);
            if catalog.status().role != Role::Leader {
                backlog = Backlog::default();
            } else if catalog.view(|catalog| backlog.update(catalog)) {
                let space = self.reports.space_of_nodes().await;
                self.cancel_futile_moves(&mut backlog, &space).await;
                self.begin_moves(&mut backlog, space).await;
                let changed =
                    async { while catalog.view(Catalog::version) == version && applied.changed().await.is_ok() {} };
                let _ = self.context.clock().timeout(ROUND_INTERVAL, changed).await;
                continue;
            }
            // A new leader applies an entry of its own, but its role may be published after that.
            if self
                .context
                .clock()
                .timeout(self.context.election_limit(), applied.changed())
                .await
                .is_ok_and(|it| it.is_err())
            {
                return;
            }
        }
    }

    /// Cancels the moves to nodes that are not active any more, or have long been silent.
    async fn cancel_futile_moves(&self, backlog: &mut Backlog, space: &Space) {
        let now = self.context.clock().monotonic();
        let futile = self.catalog.view(|catalog| {
            let moves = || {
                catalog
                    .moves()
                    .filter(|(_, it)| !it.is_cancelled)
                    .filter_map(|(id, it)| Some((id, it.revision, it.to?)))
            };
            let silent = moves().map(|(.., to)| to).filter(|to| !space.contains_key(to));
            backlog.silent = silent.map(|to| (to, backlog.silent.get(&to).copied().unwrap_or(now))).collect();
            let is_futile = |to: &NodeId| {
                !catalog.nodes().get(to).is_some_and(CatalogNode::is_active)
                    || backlog.silent.get(to).is_some_and(|since| now >= *since + SILENT_TARGET_TIMEOUT)
            };
            moves().filter(|(.., to)| is_futile(to)).collect::<Vec<_>>()
        });
        for (id, revision, to) in futile.into_iter().flatten() {
            if let Err(error) = self.change(catalog::cancel_move(id, revision)).await {
                return tracing::warn!(%error, "cannot cancel a move");
            }
            let log = self.catalog.view(|catalog| catalog.group_name(id));
            tracing::warn!(log, to = to.get(), "a move is cancelled: its target is silent, or not active");
        }
    }

    async fn begin_moves(&self, backlog: &mut Backlog, mut space: Space) {
        let plan = |id: LogId, space: &Space, bytes: u64| {
            let route = self.catalog.view(|catalog| {
                let log = catalog.logs().get(&id).filter(|log| is_waiting(catalog, log))?;
                next_move(catalog, log, space, bytes).ok()
            });
            route.flatten()
        };
        let in_turn = backlog.waiting.range(backlog.last..).chain(backlog.waiting.range(..backlog.last));
        let movable: Vec<LogId> =
            in_turn.copied().filter(|id| plan(*id, &space, 0).is_some()).take(LOGS_PER_ROUND).collect();
        for id in movable {
            if self.catalog.view(|catalog| catalog.moves().count()) >= Some(CONCURRENT_MOVES) {
                return;
            }
            backlog.last = id;
            let Some(bytes) = self.size_of(id, &space).await else { continue };
            let Some(Route { from, to }) = plan(id, &space, bytes) else { continue };
            let log = self.catalog.view(|catalog| catalog.group_name(id));
            if let Err(error) = self.change(catalog::begin_move(id, from, to, bytes)).await {
                return tracing::warn!(log, %error, "cannot begin a move");
            }
            tracing::info!(log, from = from.map(NodeId::get), to = to.map(NodeId::get), bytes, "a move has begun");
            // It may be finished before this round is, and then counts nowhere else.
            if let Some(free) = to.and_then(|to| space.get_mut(&to)) {
                *free = free.saturating_sub(bytes);
            }
        }
    }
}
