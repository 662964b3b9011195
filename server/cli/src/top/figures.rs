//! Computes rates and lag from two samples.
//!
//! A rate is the growth of a counter, divided by the time between the samples. A counter that
//! decreased belongs to a restarted process: the rate is unknown then.

use std::time::Duration;

use quipu_sdk::{
    ClusterStatus, JournalCounters, LogDescription, Move, NodeId, NodeState, NodeStatus, ReplicaDescription,
    ServiceCounters,
};

use super::sample::Sample;

/// Figures of a cluster.
#[derive(Clone, Debug)]
pub(super) struct Figures {
    /// The cluster's id, as text.
    pub(super) cluster: String,
    pub(super) catalog_leader: Option<NodeId>,
    /// Figures of the nodes, sorted by id.
    pub(super) nodes: Vec<NodeFigures>,
    /// Figures of the sampled logs, sorted by name.
    pub(super) logs: Vec<LogFigures>,
    /// Number of logs in the cluster.
    pub(super) all_logs: u64,
    /// Number of logs that match the filter.
    pub(super) matching_logs: usize,
    /// Moves of replicas that are in progress.
    pub(super) moves: Vec<Move>,
}

/// Figures of a node.
#[derive(Clone, Debug)]
pub(super) struct NodeFigures {
    pub(super) node: NodeStatus,
    /// Number of the sampled logs that the node leads.
    pub(super) leads: usize,
    pub(super) leads_catalog: bool,
    /// Rates since the previous sample. `None` if there is none, or if the node was down or was restarted in between.
    pub(super) rates: Option<NodeRates>,
}

/// Rates of a node, per second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct NodeRates {
    pub(super) appends: f64,
    pub(super) appended_bytes: f64,
    pub(super) append_errors: f64,
    pub(super) reads: f64,
    pub(super) read_batches: f64,
    pub(super) read_bytes: f64,
    pub(super) fsyncs: f64,
    pub(super) written_bytes: f64,
    /// Processors in use: 1.5 is one and a half.
    pub(super) processors: f64,
}

/// Figures of a log.
#[derive(Clone, Debug)]
pub(super) struct LogFigures {
    pub(super) log: LogDescription,
    /// Records appended per second.
    pub(super) records: Option<f64>,
    /// Largest number of entries that a running replica has not fsynced.
    pub(super) lag: u64,
    /// Largest number of records that a running replica has not applied.
    pub(super) behind: u64,
    /// Number of running replicas.
    pub(super) running: usize,
}

impl LogFigures {
    /// Returns the number of the log's records that `replica` has not applied.
    pub(super) fn behind_of(&self, replica: &ReplicaDescription) -> u64 {
        behind(&self.log, replica)
    }
}

impl Figures {
    /// Computes the figures of `now`, with rates since `before`.
    pub(super) fn of(before: Option<&Sample>, now: &Sample) -> Self {
        let ClusterStatus { cluster, nodes, logs, catalog_leader, moves, .. } = &now.status;
        let node = |node: &NodeStatus| {
            let earlier = before.and_then(|before| {
                let earlier = before.status.nodes.iter().find(|earlier| earlier.id == node.id)?;
                Some((earlier, now.at.checked_sub(before.at)?))
            });
            NodeFigures {
                leads: now.logs.iter().filter(|log| log.leader == Some(node.id)).count(),
                leads_catalog: *catalog_leader == Some(node.id),
                rates: earlier.and_then(|(earlier, elapsed)| NodeRates::between(earlier, node, elapsed)),
                node: node.clone(),
            }
        };
        let log = |log: &LogDescription| {
            let earlier = before.and_then(|before| {
                let earlier = before.logs.iter().find(|earlier| earlier.log.id == log.log.id)?;
                Some((earlier, now.logs_at.checked_sub(before.logs_at)?))
            });
            LogFigures::of(earlier, log)
        };
        Self {
            cluster: cluster.to_string(),
            catalog_leader: *catalog_leader,
            nodes: nodes.iter().map(node).collect(),
            logs: now.logs.iter().map(log).collect(),
            all_logs: *logs,
            matching_logs: now.matching,
            moves: moves.clone(),
        }
    }
}

impl NodeRates {
    /// Returns `None` if the node was down or was restarted.
    fn between(before: &NodeStatus, now: &NodeStatus, elapsed: Duration) -> Option<Self> {
        let down = |node: &NodeStatus| node.state == NodeState::Down;
        if down(before) || down(now) {
            return None;
        }
        let services = before.services?;
        let journal = before.journal?;
        let services_now = now.services?;
        let journal_now = now.journal?;
        let service =
            |counter: fn(&ServiceCounters) -> u64| per_second(counter(&services), counter(&services_now), elapsed);
        let disk = |counter: fn(&JournalCounters) -> u64| per_second(counter(&journal), counter(&journal_now), elapsed);
        let cpu = now.cpu.checked_sub(before.cpu)?;
        Some(Self {
            appends: service(|counters| counters.appends)?,
            appended_bytes: service(|counters| counters.appended_bytes)?,
            append_errors: service(|counters| counters.append_errors)?,
            reads: service(|counters| counters.reads)?,
            read_batches: service(|counters| counters.read_batches)?,
            read_bytes: service(|counters| counters.read_bytes)?,
            fsyncs: disk(|counters| counters.fsyncs)?,
            written_bytes: disk(|counters| counters.written_bytes)?,
            processors: ratio(cpu.as_secs_f64(), elapsed)?,
        })
    }
}

impl LogFigures {
    /// Computes the figures of `log`. `earlier` is its description in the previous sample, with the time since then.
    fn of(earlier: Option<(&LogDescription, Duration)>, log: &LogDescription) -> Self {
        let records = earlier
            .and_then(|(earlier, elapsed)| per_second(earlier.range.end().get(), log.range.end().get(), elapsed));
        let running = || log.replicas.iter().filter(|replica| replica.state.is_healthy());
        Self {
            records,
            lag: running().map(|replica| replica.lag).max().unwrap_or_default(),
            behind: running().map(|replica| behind(log, replica)).max().unwrap_or_default(),
            running: running().count(),
            log: log.clone(),
        }
    }
}

fn behind(log: &LogDescription, replica: &ReplicaDescription) -> u64 {
    log.range.end().get().saturating_sub(replica.end.get())
}

/// Growth of a counter per second; `None` if it decreased.
fn per_second(before: u64, now: u64, elapsed: Duration) -> Option<f64> {
    ratio(now.checked_sub(before)? as f64, elapsed)
}

/// Returns `amount` per second, or `None` if no time has elapsed.
fn ratio(amount: f64, elapsed: Duration) -> Option<f64> {
    (!elapsed.is_zero()).then(|| amount / elapsed.as_secs_f64())
}

#[cfg(test)]
pub(super) mod tests {
    use quipu_protocol::{ClusterId, LogId, ReplicaId, Term};
    use quipu_sdk::{LogConfig, LogSummary, Offset, OffsetRange, ReplicaRole, ReplicaState};

    use super::*;

    /// A node that has done `appends` appends of 100 bytes, two reads each.
    pub(in super::super) fn node(id: u64, appends: u64) -> NodeStatus {
        let services = changed!(
            ServiceCounters::default(),
            appends = appends,
            appended_records = appends,
            appended_bytes = 100 * appends,
            reads = 2 * appends,
            read_batches = 2 * appends,
            read_bytes = 200 * appends
        );
        let journal = changed!(JournalCounters::default(), fsyncs = appends / 2, written_bytes = 4096 * appends);
        changed!(
            NodeStatus::default(),
            id = NodeId::new(id),
            address = format!("127.0.0.1:{}", 7000 + id),
            state = NodeState::Up,
            version = "0.1.0".to_owned(),
            journal = Some(journal),
            cpu = Duration::from_millis(appends),
            services = Some(services),
            clock_ahead_ms = Some(0)
        )
    }

    pub(in super::super) fn down(id: u64) -> NodeStatus {
        let version = String::new();
        let cpu = Duration::ZERO;
        changed!(node(id, 0), state = NodeState::Down, version = version, journal = None, cpu = cpu, services = None)
    }

    /// A log that ends at `end`, led by node 1. Each replica lags by the given number of entries,
    /// with one record each.
    pub(in super::super) fn log(name: &str, id: u64, end: u64, lags: &[u64]) -> LogDescription {
        let replica = |(position, lag): (usize, &u64)| {
            changed!(
                ReplicaDescription::default(),
                node = NodeId::new(position as u64 + 1),
                address = format!("127.0.0.1:{}", 7001 + position),
                replica = ReplicaId::new(1000 * id + position as u64),
                role = Some(if position == 0 { ReplicaRole::Leader } else { ReplicaRole::Follower }),
                state = ReplicaState::Running,
                durable_index = end + 3 - lag,
                applied_index = end + 3 - lag,
                lag = *lag,
                end = Offset::new(end - lag)
            )
        };
        changed!(
            LogDescription::new(LogSummary::new(name.parse().expect("a name"), LogId::new(id), LogConfig::default())),
            range = OffsetRange::new(Offset::new(0), Offset::new(end)),
            leader = Some(NodeId::new(1)),
            term = Term::new(4),
            bytes = 100 * end,
            entries = end,
            replicas = lags.iter().enumerate().map(replica).collect()
        )
    }

    pub(in super::super) fn sample(seconds: u64, nodes: Vec<NodeStatus>, logs: Vec<LogDescription>) -> Sample {
        let at = Duration::from_secs(seconds);
        let status = changed!(
            ClusterStatus::default(),
            cluster = ClusterId::new(0xabc),
            nodes = nodes,
            logs = logs.len() as u64,
            catalog_leader = Some(NodeId::new(2))
        );
        Sample { at, logs_at: at, status, matching: logs.len(), logs }
    }

    #[test]
    fn rates_are_the_increase_of_counters_per_second() {
        let before = sample(10, vec![node(1, 1_000)], vec![log("orders", 7, 500, &[0, 0, 0])]);
        let now = sample(12, vec![node(1, 1_500)], vec![log("orders", 7, 900, &[0, 0, 0])]);
        let figures = Figures::of(Some(&before), &now);
        let rates = figures.nodes[0].rates.expect("two samples of one process");
        assert_eq!((rates.appends, rates.appended_bytes, rates.reads), (250.0, 25_000.0, 500.0));
        assert_eq!((rates.fsyncs, rates.written_bytes), (125.0, 1_024_000.0));
        assert!((rates.processors - 0.25).abs() < 1e-9, "{rates:?}");
        assert_eq!(figures.logs[0].records, Some(200.0));
        assert_eq!(figures.nodes[0].leads, 1);
    }

    #[test]
    fn restarted_node_has_no_rates() {
        let before = sample(10, vec![node(1, 1_000), node(2, 10)], Vec::new());
        let now = sample(11, vec![node(1, 5), node(2, 20)], Vec::new());
        let figures = Figures::of(Some(&before), &now);
        assert_eq!(figures.nodes[0].rates, None);
        assert_eq!(figures.nodes[1].rates.map(|rates| rates.appends), Some(10.0), "the other one is not concerned");
        // The next sample has rates again.
        let later = sample(13, vec![node(1, 25), node(2, 30)], Vec::new());
        assert_eq!(Figures::of(Some(&now), &later).nodes[0].rates.map(|rates| rates.appends), Some(10.0));
    }

    #[test]
    fn rates_need_two_samples_at_different_times() {
        let only = sample(10, vec![node(1, 1_000)], vec![log("orders", 7, 500, &[0])]);
        for before in [None, Some(&only)] {
            let figures = Figures::of(before, &only);
            assert_eq!((figures.nodes[0].rates, figures.logs[0].records), (None, None));
        }
        let was_down = sample(8, vec![down(1)], Vec::new());
        assert_eq!(Figures::of(Some(&was_down), &only).nodes[0].rates, None);
    }

    #[test]
    fn recreated_log_has_no_rate() {
        // The leader has failed, and a follower reports an older end.
        let before = sample(10, Vec::new(), vec![log("orders", 7, 500, &[0]), log("returns", 8, 100, &[0])]);
        let now = sample(11, Vec::new(), vec![log("orders", 7, 490, &[0]), log("returns", 9, 200, &[0])]);
        let figures = Figures::of(Some(&before), &now);
        assert_eq!(figures.logs.iter().map(|log| log.records).collect::<Vec<_>>(), [None, None]);
    }

    #[test]
    fn lag_is_that_of_the_replica_furthest_behind() {
        let mut described = log("orders", 7, 500, &[0, 3, 40]);
        let figures = LogFigures::of(None, &described);
        assert_eq!((figures.lag, figures.behind, figures.running), (40, 40, 3));
        assert_eq!(figures.behind_of(&described.replicas[1]), 3);
        described.replicas[2].state = ReplicaState::Unreachable;
        let figures = LogFigures::of(None, &described);
        assert_eq!((figures.lag, figures.behind, figures.running), (3, 3, 2));
    }
}
