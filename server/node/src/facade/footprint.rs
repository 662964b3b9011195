//! Current use of everything that a node limits, with the limits.
//!
//! Changes nothing, and holds each lock only to read a few counts.

use quipu_raft::gauge::Gauge;
use quipu_raft::peers::bounds::MAX_APPEND_BYTES_IN_FLIGHT;
use quipu_state::coordinator::{self, CoordinatorFootprint, CoordinatorReplica};
use quipu_state::log::{
    LogMachine, LogOptions, LogReplica, MAX_CARRIED_BYTES, MAX_CURSORS, MAX_PRODUCER_SLOTS, QueueFootprint,
};
use quipu_storage::journal::{MAX_ENTRY_BYTES, MAX_EXPECTED_READERS, MAX_WAITING_CLIENT_READS};

use super::RaftNode;

/// Largest number of journal reads that one group has in flight: one to apply entries, one for
/// compaction, one for a snapshot, and one for each other member that receives entries or
/// requests damaged ones.
const INTERNAL_READS_OF_GROUP: u64 = 16;

impl RaftNode {
    /// Current use of each of the node's limits. If a limit applies to each log or each link, reports the one that is
    /// closest to it.
    pub fn footprint(&self) -> Vec<Gauge> {
        let (logs, groups): (Vec<LogReplica>, usize) = {
            let here = self.parts.table.lock();
            let here = here.active();
            (here.values().filter_map(|here| here.state.log().cloned()).collect(), here.len())
        };
        let queues: Vec<(QueueFootprint, &LogOptions)> = logs.iter().map(LogReplica::footprint).collect();
        let worst_queue = |name, measure: fn(&QueueFootprint, &LogOptions) -> (u64, u64)| {
            Gauge::worst(name, queues.iter().map(|(queue, options)| measure(queue, options)))
        };
        let queued = [
            worst_queue("append-queue-batches", |queue, options| (queue.batches, options.append_queue_batches as u64)),
            // A single batch is always accepted.
            worst_queue("append-queue-bytes", |queue, options| {
                (queue.bytes, options.append_queue_bytes.max(options.max_batch_bytes + MAX_CARRIED_BYTES))
            }),
            worst_queue("entries-in-flight", |queue, options| {
                (queue.entries_in_flight, options.entries_in_flight as u64)
            }),
            worst_queue("waiting-commands", |queue, options| (queue.commands, options.waiting_commands as u64)),
            Gauge::worst("cursors", logs.iter().map(|log| (cursors(log), MAX_CURSORS as u64))),
            Gauge::worst("producers", logs.iter().map(|log| (producers(log), MAX_PRODUCER_SLOTS as u64))),
        ];
        let mut gauges: Vec<Gauge> = queued.into_iter().flatten().collect();
        gauges.extend(self.coordinator_gauges());
        gauges.extend(self.journal_gauges(groups as u64));
        gauges.extend(self.parts.context.peers().footprint());
        gauges.push(self.parts.chunk_replication.chunks().calls());
        gauges.push(self.parts.chunk_replication.chunks().served_calls());
        gauges.extend(self.parts.replicas.gauges());
        gauges.push(self.parts.couriers.transactions.gauge());
        gauges.push(self.parts.context.config().log.job_pages.footprint());
        gauges
    }

    /// Use of the coordinators' limits. Empty if no coordinator runs on this node.
    fn coordinator_gauges(&self) -> Vec<Gauge> {
        let here = self.parts.table.lock().active().clone();
        let usage: Vec<CoordinatorFootprint> =
            here.values().filter_map(|here| here.state.coordinator().map(CoordinatorReplica::held)).collect();
        let worst_coordinator = |name, bound: usize, measure: fn(&CoordinatorFootprint) -> usize| {
            Gauge::worst(name, usage.iter().map(|usage| (measure(usage) as u64, bound as u64)))
        };
        let gauges = [
            worst_coordinator("reader-groups", coordinator::MAX_GROUPS, |usage| usage.groups),
            worst_coordinator("reader-members", coordinator::MAX_MEMBERS_IN_ALL, |usage| usage.members),
            worst_coordinator("reader-logs", coordinator::MAX_LOGS_IN_ALL, |usage| usage.logs),
            worst_coordinator("writer-sessions", coordinator::MAX_WRITER_SESSIONS, |usage| usage.writer_sessions),
            worst_coordinator("transactional-ids", coordinator::MAX_TRANSACTIONAL_IDS, |usage| usage.transactional_ids),
            worst_coordinator("consumer-groups", coordinator::MAX_GROUPS, |usage| usage.consumers.groups),
            worst_coordinator("consumers", coordinator::MAX_MEMBERS_IN_ALL, |usage| usage.consumers.members),
            worst_coordinator("committed-offsets", coordinator::MAX_OFFSETS, |usage| usage.consumers.offsets),
            worst_coordinator("consumer-bytes", coordinator::MAX_CONSUMER_BYTES, |usage| usage.consumers.bytes),
        ];
        gauges.into_iter().flatten().collect()
    }

    /// Use of the journal's limits, on a node with this number of awake `groups`, not counting the catalog.
    fn journal_gauges(&self, groups: u64) -> [Gauge; 7] {
        let usage = self.parts.context.journal().footprint();
        let reads = self.parts.context.journal().waiting_reads();
        let options = &self.parts.context.config().log;
        // The staged bytes may exceed their limit: a leader checks the limit before it proposes, and a follower accepts
        // everything that its leader has in flight. This is the largest excess for one group.
        let max_entry_bytes = options.entry_bytes.max(options.max_batch_bytes);
        let excess_per_group =
            (MAX_APPEND_BYTES_IN_FLIGHT as u64).max(max_entry_bytes * options.entries_in_flight as u64);
        [
            Gauge {
                name: "staged-bytes",
                value: usage.staged_bytes,
                bound: options.staged_bytes.saturating_add(excess_per_group.saturating_mul(groups + 1)),
            },
            Gauge {
                name: "tail-cache-bytes",
                value: usage.tail_cache_bytes,
                bound: self
                    .parts
                    .context
                    .config()
                    .storage
                    .journal
                    .tail_cache_bytes
                    .saturating_add(usage.tail_cache_staged_bytes),
            },
            Gauge {
                name: "sorting-bytes",
                value: usage.sorting_bytes,
                bound: self.parts.context.config().storage.journal.sort_portion_bytes() + MAX_ENTRY_BYTES,
            },
            Gauge {
                name: "frame-cache-bytes",
                value: usage.frame_cache_bytes,
                bound: self.parts.context.config().storage.journal.frame_cache_bytes,
            },
            Gauge { name: "expected-readers", value: usage.expected_readers, bound: MAX_EXPECTED_READERS as u64 },
            Gauge { name: "waiting-client-reads", value: reads.client, bound: MAX_WAITING_CLIENT_READS as u64 },
            Gauge {
                name: "waiting-internal-reads",
                value: reads.internal,
                bound: INTERNAL_READS_OF_GROUP.saturating_mul(groups + 1),
            },
        ]
    }
}

fn cursors(log: &LogReplica) -> u64 {
    log.local_cursors(|cursors| cursors.totals().count)
}

fn producers(log: &LogReplica) -> u64 {
    log.group().view(LogMachine::producer_slots) as u64
}
