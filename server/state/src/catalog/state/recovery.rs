//! Turns a surviving copy of a catalog into the catalog of a recovered cluster.
//!
//! This changes the state directly instead of by a command, because no other replica takes part.

use std::sync::Arc;

use quipu_formats::stored;
use quipu_protocol::environment::Random;
use quipu_protocol::v1::NodePhase;
use quipu_protocol::{ClusterId, NodeAddress, NodeId, Timestamp};

use crate::catalog::state::MAX_ORIGINS;
use crate::catalog::{Catalog, Origin};

/// Least number of ids that a recovery skips if it cannot trust the clock.
const SKIPPED_NUMBERS: u64 = 1 << 40;

/// Least number of producer ids that a recovery skips. It is about the range of ids that belongs to one second.
const SKIPPED_PRODUCERS: u64 = 1 << 30;

/// A clock that shows more microseconds since 1970 is wrong (the year 2112). Numbers stay below 2^53,
/// so that every reader of JSON keeps their value.
const MAX_MICROS: u64 = 1 << 52;

impl Catalog {
    /// A number above all ids, epochs and generations that this cluster can have issued by `now`, and
    /// any cluster that was recovered from it earlier.
    ///
    /// The number is the time in microseconds, because no counter grows that fast. A fixed distance from this copy's
    /// counters would give two recoveries of one backup the same numbers. If the clock is obviously wrong, a random
    /// distance is used instead.
    pub fn unissued_number(&self, now: Timestamp, random: &dyn Random) -> u64 {
        self.unissued_number_after(self.origins.last().map_or(0, |origin| origin.numbered_after), now, random)
    }

    /// Like [`unissued_number`](Self::unissued_number), but the result is also above `known`, a number that some
    /// cluster is known to have reached.
    pub fn unissued_number_after(&self, known: u64, now: Timestamp, random: &dyn Random) -> u64 {
        let known = known.max(self.next_log).max(self.next_replica).max(SKIPPED_NUMBERS);
        let micros = u64::try_from(now.get()).unwrap_or(0).saturating_mul(1_000);
        if known < micros && micros < MAX_MICROS {
            micros
        } else {
            known.saturating_add(SKIPPED_NUMBERS + random.next() % SKIPPED_NUMBERS)
        }
    }

    /// Makes this the catalog of `cluster`, in which only the node `here` has a disk and an address.
    /// The other nodes keep their numbers and their places in the logs, so that they can join again.
    pub fn recover(&mut self, cluster: ClusterId, origin: Origin, here: NodeAddress, random: &dyn Random) {
        self.cluster = cluster;
        self.continue_after(origin, random);
        self.keep_only(here.node, here.address, random);
        Arc::make_mut(&mut self.access).remove_tokens();
        self.refound_internal_groups(here.node);
    }

    /// Records the `origin`, and skips all ids that it may have issued after this copy was made.
    fn continue_after(&mut self, origin: Origin, random: &dyn Random) {
        self.next_log = self.next_log.max(origin.numbered_after + 1);
        self.next_replica = self.next_replica.max(origin.numbered_after + 1);
        self.min_leader_epoch = self.min_leader_epoch.max(origin.leader_epoch);
        // Producer ids follow the catalog's time, which a wrong clock may have moved far ahead.
        let unissued = self.unissued_producer(origin.recovered_at, 0).get();
        self.next_producer = unissued.saturating_add_unsigned(SKIPPED_PRODUCERS + random.next() % SKIPPED_PRODUCERS);
        for older in &mut self.origins {
            older.limit_to(&origin);
        }
        self.origins.push(origin);
        self.origins.drain(..self.origins.len().saturating_sub(MAX_ORIGINS));
    }

    /// Ends all moves and reassignments, and retires the disks of all nodes but `here`.
    fn keep_only(&mut self, here: NodeId, address: String, random: &dyn Random) {
        self.reassignments.clear();
        // The replicas of `here` are the only ones left. So each move ends in the direction that keeps them.
        let moves: Vec<_> = self.moves().map(|(id, moving)| (id, moving.from, moving.to)).collect();
        for (id, from, to) in moves {
            self.end_move(id, if from == Some(here) { to } else { from });
        }
        if let Some(node) = self.nodes.get_mut(&here) {
            node.phase = NodePhase::Active;
            node.successor = None;
            node.is_dead = false;
        }
        let others: Vec<NodeId> = self.nodes.keys().copied().filter(|node| *node != here).collect();
        for node in others {
            let placeholder_disk = stored::RegisterNode { incarnation: random.next().max(1), ..Default::default() };
            self.replace_disk(node, &placeholder_disk);
        }
        if let Some(node) = self.nodes.get_mut(&here) {
            node.address = address;
            node.kafka_endpoints.clear();
        }
    }
}
