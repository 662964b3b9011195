//! Smaller scenarios, for shrinking a failure.
//!
//! Only proposes scenarios; the caller runs them. Every proposal is possible: it can be configured,
//! and every log has the nodes and copies that its faults need.

use crate::cluster::node_config;
use crate::scenario::{ClientPlan, Job, LogPlan, QueuePlan, Scenario};
use crate::violation::Violation;

/// Minimum length of the phase with faults, in milliseconds.
const MIN_CHAOS_MS: u64 = 500;
/// Time from the end of the last fault to the end of that phase, in milliseconds.
const AFTER_LAST_MS: u64 = 500;

/// A search for the smallest scenario that still fails.
pub trait Shrinker {
    /// The smallest one so far.
    fn best(&self) -> &Scenario;

    /// Makes the first failing scenario the best one. Returns false if there is none, or if the search is to end.
    fn take_first_that_fails(&mut self, proposed: Vec<Scenario>, what: &str) -> anyhow::Result<bool>;

    /// Reduces the faults and these `parts`, as long as anything gets smaller.
    fn shrink(&mut self, parts: &[Part]) -> anyhow::Result<()> {
        loop {
            let before = self.best().clone();
            self.shrink_faults()?;
            for part in parts {
                while self.take_first_that_fails(part.reduced(self.best()), part.name())? {}
            }
            if *self.best() == before {
                return Ok(());
            }
        }
    }

    /// Reduces the faults by delta debugging (ddmin, by Zeller and Hildebrandt).
    fn shrink_faults(&mut self) -> anyhow::Result<()> {
        if self.take_first_that_fails(fewer_faults(self.best(), &[Vec::new()]), "faults")? {
            return Ok(());
        }
        let mut granularity = 2;
        while self.best().faults.len() >= 2 {
            let count = self.best().faults.len();
            granularity = granularity.min(count);
            let chunks = chunks(count, granularity);
            let rests: Vec<Vec<usize>> = chunks.iter().map(|chunk| complement(count, chunk)).collect();
            if self.take_first_that_fails(fewer_faults(self.best(), &chunks), "faults")? {
                granularity = 2;
            } else if self.take_first_that_fails(fewer_faults(self.best(), &rests), "faults")? {
                granularity = (granularity - 1).max(2);
            } else if granularity >= count {
                return Ok(());
            } else {
                granularity *= 2;
            }
        }
        Ok(())
    }
}

/// Returns true if two violations are likely to have one cause.
pub fn is_the_same(one: &Violation, other: &Violation) -> bool {
    // A panic's details begin with its place, and one place is one assertion.
    let place = |violation: &Violation| violation.details.split(": ").next().map(ToOwned::to_owned);
    one.promise == other.promise && (one.promise != "no-panic" || place(one) == place(other))
}

/// Parts of a scenario that can be reduced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// Steps of the chain.
    Steps,
    /// Clients, with all their jobs.
    Clients,
    /// Jobs of clients.
    Jobs,
    /// Logs, with the jobs on them.
    Logs,
    /// Length of the phase with faults.
    Chaos,
    /// Nodes, with the replicas and faults that need them.
    Nodes,
    /// Settings, timing, and options of jobs.
    Settings,
}

impl Part {
    /// All parts, those first that save most.
    pub const ALL: &[Self] =
        &[Self::Steps, Self::Clients, Self::Jobs, Self::Logs, Self::Chaos, Self::Nodes, Self::Settings];

    /// Name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Steps => "steps",
            Self::Clients => "clients",
            Self::Jobs => "jobs",
            Self::Logs => "logs",

            Self::Chaos => "chaos",
            Self::Nodes => "nodes",
            Self::Settings => "settings",
        }
    }

    /// Scenarios with one step less of this part, the largest step first.
    pub fn reduced(self, scenario: &Scenario) -> Vec<Scenario> {
        let proposed = match self {
            Self::Steps => (0..scenario.chain.len())
                .map(|at| Scenario { chain: without(&scenario.chain, at), ..scenario.clone() })
                .collect(),
            Self::Clients => clients(scenario),
            Self::Jobs => jobs(scenario),

            Self::Logs => (0..scenario.logs.len()).map(|log| without_log(scenario, log)).collect(),
            Self::Chaos => chaos(scenario),
            Self::Nodes => (1..scenario.nodes).map(|nodes| with_nodes(scenario, nodes)).collect(),
            Self::Settings => plainer(scenario),
        };
        proposed.into_iter().filter(|candidate| candidate != scenario && can_be_run(candidate)).collect()
    }
}

/// Scenario with only these of its faults, by their positions.
pub fn with_faults(scenario: &Scenario, kept: &[usize]) -> Scenario {
    let faults = kept.iter().map(|position| scenario.faults[*position]).collect();
    Scenario { faults, ..scenario.clone() }
}

fn fewer_faults(scenario: &Scenario, kept: &[Vec<usize>]) -> Vec<Scenario> {
    kept.iter().map(|kept| with_faults(scenario, kept)).filter(|smaller| smaller != scenario).collect()
}

/// Splits the positions `0..count` into this many runs of about the same length.
fn chunks(count: usize, granularity: usize) -> Vec<Vec<usize>> {
    let bound = |chunk: usize| chunk * count / granularity;
    (0..granularity).map(|chunk| (bound(chunk)..bound(chunk + 1)).collect()).collect()
}

fn complement(count: usize, chunk: &[usize]) -> Vec<usize> {
    (0..count).filter(|position| !chunk.contains(position)).collect()
}

fn can_be_run(scenario: &Scenario) -> bool {
    (scenario.has_program() || !scenario.logs.is_empty()) && node_config(scenario, 1).is_ok()
}

fn clients(scenario: &Scenario) -> Vec<Scenario> {
    let none = Scenario { clients: Vec::new(), ..scenario.clone() };
    let without = |at: usize| Scenario { clients: without(&scenario.clients, at), ..scenario.clone() };
    std::iter::once(none).chain((0..scenario.clients.len()).map(without)).collect()
}

fn jobs(scenario: &Scenario) -> Vec<Scenario> {
    let mut proposed = Vec::new();
    for (number, client) in scenario.clients.iter().enumerate() {
        for job in 0..client.jobs.len() {
            let mut smaller = scenario.clone();
            smaller.clients[number] = ClientPlan { jobs: without(&client.jobs, job) };
            proposed.push(smaller);
        }
    }
    proposed
}

fn without<T: Clone>(all: &[T], at: usize) -> Vec<T> {
    all.iter().enumerate().filter(|(position, _)| *position != at).map(|(_, one)| one.clone()).collect()
}

fn without_log(scenario: &Scenario, gone: usize) -> Scenario {
    let mut smaller = Scenario { logs: without(&scenario.logs, gone), ..scenario.clone() };
    for client in &mut smaller.clients {
        client.jobs.retain_mut(|job| {
            logs_of(job).into_iter().flatten().all(|log| {
                let stays = *log != gone;
                *log -= usize::from(*log > gone);
                stays
            })
        });
    }
    smaller
}

/// Logs of a job, by their positions.
fn logs_of(job: &mut Job) -> [Option<&mut usize>; 2] {
    match job {
        Job::Append { log, .. }
        | Job::Read { log, .. }
        | Job::Tail { log, .. }
        | Job::End { log, .. }
        | Job::Barrier { log, .. }
        | Job::BarrierAtEachNode { log, .. }
        | Job::Late { log, .. }
        | Job::Hold { log, .. }
        | Job::Checkpoints { log, .. }
        | Job::Resync { log, .. }
        | Job::Replica { log, .. }
        | Job::Trim { log, .. }
        | Job::Remember { log, .. }
        | Job::Fight { log, .. }
        | Job::Cursors { log, .. }
        | Job::Access { log, .. }
        | Job::Receive { log, .. }
        | Job::Promote { log, .. }
        | Job::Repeat { log, .. } => [Some(log), None],
        Job::Pipeline { from, log, .. } => [Some(from), Some(log)],
        Job::Create { .. }
        | Job::Visit { .. }
        | Job::Recreate { .. }
        | Job::Archive { .. }
        | Job::Transactions { .. }
        | Job::Group { .. }
        | Job::Kafka { .. }
        | Job::Queue { .. }
        | Job::RevokeKeys
        | Job::Program { .. }
        | Job::Operate { .. }
        | Job::Resize { .. } => [None, None],
    }
}

fn chaos(scenario: &Scenario) -> Vec<Scenario> {
    let ends = scenario.faults.iter().map(|fault| fault.at_ms + fault.lasts_ms + AFTER_LAST_MS).max();
    let all_ms = scenario.timing.chaos_ms;
    let shorter = [MIN_CHAOS_MS, all_ms / 2, ends.unwrap_or(all_ms), all_ms * 3 / 4, all_ms * 9 / 10];
    let shorter = shorter.into_iter().filter(|chaos_ms| (MIN_CHAOS_MS..all_ms).contains(chaos_ms));
    let with = |chaos_ms| {
        let mut smaller = scenario.clone();
        smaller.timing.chaos_ms = chaos_ms;
        smaller.faults.retain(|fault| fault.at_ms < chaos_ms);
        smaller
    };
    shorter.map(with).collect()
}

fn with_nodes(scenario: &Scenario, nodes: u64) -> Scenario {
    let mut smaller = Scenario { nodes, ..scenario.clone() };
    smaller.faults.retain(|fault| fault.kind.least_nodes() <= nodes);
    // Faults that cost copies need three nodes, so that logs keep three replicas.
    let most = u32::try_from(nodes).unwrap_or(u32::MAX);
    for LogPlan { replicas, .. } in &mut smaller.logs {
        *replicas = (*replicas).min(most);
    }
    for job in smaller.clients.iter_mut().flat_map(|client| &mut client.jobs) {
        if let Job::Create { replicas, .. }
        | Job::Visit { replicas, .. }
        | Job::Recreate { replicas, .. }
        | Job::Queue { plan: QueuePlan { replicas, .. }, .. } = job
        {
            *replicas = (*replicas).min(most);
        }
    }
    smaller
}

/// Simplifies one thing after the other: default settings, a fast machine, and clients that do one
/// plain thing at a time.
fn plainer(scenario: &Scenario) -> Vec<Scenario> {
    let mut proposed = Vec::new();
    for setting in scenario.settings.keys() {
        let mut plain = scenario.clone();
        plain.settings.remove(setting);
        proposed.push(plain);
    }
    for log in 0..scenario.logs.len() {
        let mut plain = scenario.clone();
        let LogPlan { name, replicas, .. } = scenario.logs[log].clone();
        let exclusive = scenario.logs[log].exclusive;
        plain.logs[log] = LogPlan { exclusive, ..LogPlan::without_retention(name, replicas) };
        proposed.push(plain);
    }
    let timings: [fn(&mut Scenario); 3] = [
        |plain| plain.timing.latency_ms = 1,
        |plain| plain.timing.disk_us = (20, 200),
        |plain| plain.timing.tick_ms = 1,
    ];
    let jobs: [fn(&mut Job); 5] = [
        |job| {
            if let Some((compression, ..)) = append(job) {
                *compression = 0;
            }
        },
        |job| {
            if let Some((_, batch_records, ..)) = append(job) {
                *batch_records = 1;
            }
        },
        |job| {
            if let Some((_, _, value_bytes, ..)) = append(job) {
                *value_bytes = 16;
            }
        },
        |job| {
            if let Some((_, _, _, in_flight, _)) = append(job) {
                *in_flight = 1;
            }
        },
        |job| {
            if let Some((.., idempotent)) = append(job) {
                *idempotent = true;
            }
        },
    ];
    for change in timings {
        let mut plain = scenario.clone();
        change(&mut plain);
        proposed.push(plain);
    }
    for change in jobs {
        let mut plain = scenario.clone();
        for job in plain.clients.iter_mut().flat_map(|client| &mut client.jobs) {
            change(job);
        }
        proposed.push(plain);
    }
    proposed
}

/// Options of an append job: its compression, records in a batch, bytes of a value, appends in
/// progress, and deduplication of retries.
fn append(job: &mut Job) -> Option<(&mut u8, &mut u64, &mut usize, &mut usize, &mut bool)> {
    match job {
        Job::Append { compression, batch_records, value_bytes, in_flight, idempotent, .. } => {
            Some((compression, batch_records, value_bytes, in_flight, idempotent))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_cover_everything_once() {
        assert_eq!(chunks(5, 2), [vec![0, 1], vec![2, 3, 4]]);
        assert_eq!(chunks(3, 3), [vec![0], vec![1], vec![2]]);
        assert_eq!(complement(5, &[2, 3]), [0, 1, 4]);
    }

    #[test]
    fn panics_are_distinguished_by_their_location() {
        let at = |line: u32| Violation::new("no-panic", format!("raft/src/group.rs:{line}:5: applied 7 passed 6"));
        assert!(is_the_same(&at(1), &at(1)));
        assert!(!is_the_same(&at(1), &at(2)));
        assert!(is_the_same(&Violation::new("no-lost-record", "a"), &Violation::new("no-lost-record", "b")));
    }

    #[test]
    fn reduced_scenarios_are_smaller_and_valid() {
        for seed in 0..200 {
            let scenario = Scenario::draw(seed);
            for smaller in Part::ALL.iter().flat_map(|part| part.reduced(&scenario)) {
                assert_ne!(smaller, scenario);
                for job in smaller.clients.clone().iter_mut().flat_map(|client| &mut client.jobs) {
                    let all = logs_of(job).into_iter().flatten().all(|log| *log < smaller.logs.len());
                    assert!(all, "seed {seed}: {job:?} has its logs");
                }
                let most = smaller.logs.iter().map(|log| u64::from(log.replicas)).max();
                assert!(most <= Some(smaller.nodes), "seed {seed}: every replica has its node");
                let needed = smaller.faults.iter().map(|fault| fault.kind.least_nodes()).max();
                assert!(needed <= Some(smaller.nodes), "seed {seed}: faults have the nodes they need");
            }
        }
    }

    #[test]
    fn reduction_of_a_scenario_ends() {
        let mut scenario = Scenario::draw(1);
        let mut steps = 0;
        while let Some(smaller) = Part::ALL.iter().find_map(|part| part.reduced(&scenario).into_iter().next()) {
            scenario = smaller;
            steps += 1;
            assert!(steps < 1_000, "it goes on for ever at {scenario:?}");
        }
        assert_eq!((scenario.nodes, scenario.logs.len(), scenario.clients.len()), (1, 1, 0));
    }
}
