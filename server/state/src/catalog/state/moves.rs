//! Moves of replicas between nodes.
//!
//! ```text
//!                  BeginMove                       FinishMove
//!   wanted: A B C ──────────▶ A B C D, from C to D ──────────▶ A B D
//!                                   │ CancelMove
//!                                   ▼
//!                             A B C D, from D to C ──────────▶ A B C
//! ```
//!
//! Both replicas run for as long as the move lasts. The group's leader finishes it, once its voters are
//! the wanted replicas without the one that leaves. Only then are that replica's data removed.
//!
//! # Invariant
//! `FinishMove` takes effect only if it names the current revision of the move. A cancellation changes the revision, so
//! a report that was sent before it cannot remove a replica.

use quipu_formats::stored;
use quipu_protocol::{ApiError, LogId, NodeId, ReplicaId, Timestamp};

use crate::catalog::changes::Affected;
use crate::catalog::{Catalog, CatalogLog, MAX_MOVES, Move, Place};

impl CatalogLog {
    /// Returns the replicas that remain when the move in progress has finished. Without a move, these are all replicas.
    pub fn staying(&self) -> impl Iterator<Item = Place> {
        let leaving = self.moving.as_ref().map(|moving| moving.leaving()).unwrap_or_default();
        self.wanted.iter().copied().filter(move |place| !leaving.contains(&Some(place.node)))
    }

    /// Returns the nodes that had a replica before the move in progress began. The nodes that the move has added are
    /// left out, also if it was cancelled.
    pub fn established(&self) -> impl Iterator<Item = NodeId> {
        let added = self.moving.as_ref().and_then(|moving| if moving.is_cancelled { moving.from } else { moving.to });
        let companion = self.moving.as_ref().and_then(|moving| moving.companion);
        self.wanted.iter().map(|place| place.node).filter(move |node| ![added, companion].contains(&Some(*node)))
    }

    fn position_of(&self, node: NodeId) -> Option<usize> {
        self.wanted.iter().position(|place| place.node == node)
    }

    /// Returns true if the replica on `node` is one that the move in progress has created. No other replica depends on
    /// it yet.
    ///
    /// Returns false once that replica was lost and replaced, because it may have become a voter before the loss.
    pub fn is_arriving_at(&self, node: NodeId) -> bool {
        self.moving.as_ref().is_some_and(|moving| {
            moving.targets().any(|target| target == node) && self.replica_on(node) <= Some(moving.last_replica)
        })
    }
}

impl Catalog {
    /// The moves in progress.
    pub fn moves(&self) -> impl Iterator<Item = (LogId, &Move)> {
        self.moving.iter().filter_map(|id| Some((*id, self.logs.get(id)?.moving.as_deref()?)))
    }

    /// Number of replicas that `log` should have while no move is in progress.
    pub fn replicas_due(&self, log: &CatalogLog) -> usize {
        if log.is_internal() { self.voters().count() } else { log.config.replicas.unwrap_or_default() as usize }
    }

    /// True if `log` has one replica, and should have three or more.
    pub fn needs_two_more(&self, log: &CatalogLog) -> bool {
        log.wanted.len() == 1 && self.replicas_due(log) >= 3
    }

    /// Begins a move. Returns false if the same move is already in progress, or finished.
    pub(super) fn begin_move(&mut self, request: &stored::BeginMove, now: Timestamp) -> Result<bool, ApiError> {
        let id = LogId::new(request.log);
        if request.for_reassignment && !self.reassignments.contains_key(&id) {
            return Ok(false);
        }
        let from = node_or_none(request.from);
        let to = node_or_none(request.to);
        if !self.check_move(id, from, to)? {
            return Ok(false);
        }
        let companion = node_or_none(request.companion);
        if companion.is_some() {
            self.check_move(id, None, companion)?;
            let adds_two_nodes = from.is_none() && companion != to;
            if !adds_two_nodes || !self.needs_two_more(&self.logs[&id]) {
                return Err(ApiError::invalid_argument("companion", "expected two nodes for a log with one replica"));
            }
        }
        if request.by_operator {
            self.hand_placed.insert(id);
        }
        let mut arriving = Vec::new();
        for node in to.into_iter().chain(companion) {
            arriving.push(Place { replica: self.next_replica(), node });
        }
        self.changed(Affected::One(id));
        let moving = Move {
            revision: self.version,
            from,
            to,
            companion,
            is_cancelled: false,
            bytes: request.bytes,
            began_at: now,
            last_replica: arriving.last().map(|place| place.replica).unwrap_or_default(),
        };
        self.change_places(id, |log| {
            log.wanted.extend(arriving);
            log.moving = Some(Box::new(moving));
        });
        Ok(true)
    }

    /// Checks a move of the log `id`. Returns true if it can begin, false if it is already in progress or finished, and
    /// an error if it is not allowed.
    pub fn check_move(&self, id: LogId, from: Option<NodeId>, to: Option<NodeId>) -> Result<bool, ApiError> {
        let log = self.logs.get(&id).ok_or_else(|| ApiError::unknown_log(&format!("with id {id}")))?;
        let name = self.group_name(id);
        let refuse = |field, reason: String| Err(ApiError::invalid_argument(field, reason));
        let has_replica = |node: &NodeId| log.replica_on(*node).is_some();
        let node_list = || log.wanted.iter().map(|place| place.node.to_string()).collect::<Vec<_>>().join(", ");
        let is_finished = to.is_some_and(|to| has_replica(&to)) && from.is_some_and(|from| !has_replica(&from));
        match &log.moving {
            Some(moving) if (moving.from, moving.to) == (from, to) => return Ok(false),
            Some(_) => return refuse("log", format!("{name} is being moved: wait for that move, or cancel it")),
            None if is_finished => return Ok(false),
            None => {}
        }
        if let Some(from) = from.filter(|from| !has_replica(from)) {
            return refuse("from", format!("node {from} has no replica of {name}: its nodes are {}", node_list()));
        }
        if let Some(to) = to {
            self.check_active("to", to)?;
            if has_replica(&to) {
                return refuse(
                    "to",
                    format!("node {to} has a replica of {name} already: its nodes are {}", node_list()),
                );
            }
        }
        if let Some(target) = self.target_of(log)
            && (from.is_some_and(|from| target.contains(&from)) || to.is_some_and(|to| !target.contains(&to)))
        {
            return refuse("log", format!("{name} is being reassigned: wait for that, or cancel it"));
        }
        let due = self.replicas_due(log);
        let approaches_due_count = match (from, to) {
            (Some(_), Some(_)) => true,
            (Some(_), None) => log.wanted.len() > due.max(1),
            (None, Some(_)) => log.wanted.len() < due,
            (None, None) => false,
        };
        if !approaches_due_count {
            return refuse("log", format!("{name} has {} replicas, and should have {due}", log.wanted.len()));
        }
        if self.moving.len() >= MAX_MOVES {
            return Err(ApiError::too_large("max_moves", MAX_MOVES as u64, MAX_MOVES as u64 + 1));
        }
        Ok(true)
    }

    /// Reverses a move, and ends the reassignment that it belongs to. Returns false if there is no such move.
    pub(super) fn cancel_move(&mut self, named: &stored::MoveRevision) -> bool {
        let Some((id, moving)) = self.named_move(named) else { return false };
        self.changed(Affected::One(id));
        self.hand_placed.insert(id);
        self.reassignments.remove(&id);
        let Move { from, to, is_cancelled, .. } = moving;
        let reversed = Move { revision: self.version, from: to, to: from, is_cancelled: !is_cancelled, ..moving };
        self.change_places(id, |log| log.moving = Some(Box::new(reversed)));
        true
    }

    /// Ends a move, and drops the replicas that leave. Returns false if there is no such move.
    pub(super) fn finish_move(&mut self, named: &stored::MoveRevision) -> bool {
        let Some((id, moving)) = self.named_move(named) else { return false };
        for node in moving.leaving() {
            self.end_move(id, node);
        }
        self.changed(Affected::One(id));
        true
    }

    /// Ends the move of the log `id`, and drops the replica on `node` if a node is given.
    pub(super) fn end_move(&mut self, id: LogId, node: Option<NodeId>) {
        self.change_places(id, |log| {
            // The new replica takes the position of the old one, so that the leaders stay spread as they were.
            let ended = log.moving.take();
            let to = ended.filter(|moving| !moving.is_cancelled).and_then(|moving| moving.to);
            if let Some(old) = node.and_then(|node| log.position_of(node))
                && let Some(new) = to.and_then(|to| log.position_of(to))
            {
                log.wanted.swap(old, new);
            }
            log.wanted.retain(|place| Some(place.node) != node);
            if log.is_internal() {
                log.config.replicas = u32::try_from(log.wanted.len()).ok();
            }
        });
    }

    /// Makes a node the preferred leader of a log. Returns false if the node is already preferred, or has no replica of
    /// the log.
    pub(super) fn prefer_leader(&mut self, request: &stored::PreferLeader) -> bool {
        let id = LogId::new(request.log);
        let position = self.logs.get(&id).and_then(|log| log.position_of(NodeId::new(request.node)));
        let Some(position @ 1..) = position else { return false };
        if request.by_operator {
            self.hand_placed.insert(id);
        }
        self.change_places(id, |log| log.wanted.swap(0, position));
        self.changed(Affected::One(id));
        true
    }

    /// Returns the move that a command refers to; `None` if the log has no move with that revision.
    fn named_move(&self, named: &stored::MoveRevision) -> Option<(LogId, Move)> {
        let id = LogId::new(named.log);
        let moving = self.logs.get(&id)?.moving.as_deref().filter(|moving| moving.revision == named.revision)?;
        Some((id, moving.clone()))
    }

    /// Applies `change` to the replicas or the move of a log, and updates the derived fields `loads` and `moving`.
    pub(super) fn change_places(&mut self, id: LogId, change: impl FnOnce(&mut CatalogLog)) {
        let Some(log) = self.logs.get_mut(&id) else { return };
        self.loads.remove(log);
        change(log);
        self.loads.add(log);
        if log.moving.is_some() {
            self.moving.insert(id);
        } else {
            self.moving.remove(&id);
        }
    }
}

impl Move {
    /// Returns the nodes to which the log is being copied. A cancelled move has none.
    pub fn targets(&self) -> impl Iterator<Item = NodeId> {
        self.to.into_iter().chain(self.companion).filter(|_| !self.is_cancelled)
    }

    /// The nodes that lose their replicas.
    pub fn leaving(&self) -> [Option<NodeId>; 2] {
        [self.from, self.companion.filter(|_| self.is_cancelled)]
    }

    pub(super) fn to_stored(&self) -> stored::Move {
        let Self { revision, from, to, companion, is_cancelled, bytes, began_at, last_replica } = *self;
        let [from, to, companion] = [from, to, companion].map(|node| node.map_or(0, NodeId::get));
        stored::Move {
            revision,
            from,
            to,
            companion,
            is_cancelled,
            bytes,
            began_at: began_at.get(),
            last_replica: last_replica.get(),
        }
    }

    pub(super) fn from_stored(moving: stored::Move) -> Self {
        let stored::Move { revision, from, to, companion, is_cancelled, bytes, began_at, last_replica } = moving;
        let [from, to, companion] = [from, to, companion].map(node_or_none);
        Self {
            revision,
            from,
            to,
            companion,
            is_cancelled,
            bytes,
            began_at: Timestamp::new(began_at),
            last_replica: ReplicaId::new(last_replica),
        }
    }
}

/// The node with this number; `None` for 0.
pub(super) fn node_or_none(number: u64) -> Option<NodeId> {
    (number != 0).then(|| NodeId::new(number))
}
