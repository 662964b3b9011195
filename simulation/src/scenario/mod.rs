//! Everything that a seed decides before a run begins.
//!
//! A scenario is plain data: it can be printed, kept, and made smaller by leaving things out, which
//! is how a failure is shrunk. Random choices *during* a run (latencies, targets) follow from the
//! seed and from the scenario's own draws, so that a smaller scenario is just as repeatable.

mod burst;
mod chain;
mod clients;
mod family;
mod full_disks;
mod kafka;
mod kafka_role;
pub(crate) mod names;
mod placement;
mod program;
mod queues;
mod security;
mod small;
mod specials;
mod upgrades;
mod wal;

use std::collections::BTreeMap;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};

use crate::fault_kind::Kind;
use clients::client;

pub use burst::BurstPlan;
pub use chain::{Action, Step, Target};
pub use clients::{ClientPlan, Job, QueuePlan, QueueRole, ReplicaPlan, WalPlan};
pub use family::Family;
pub use full_disks::{FullDisksPlan, Remedy};
pub use kafka::KAFKA_SEEDS;
pub use kafka_role::KafkaRole;
pub(crate) use security::OVERLAP_MS;
pub(crate) use upgrades::Releases;

/// Input of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scenario {
    /// Seed of the scenario, and of the run's random numbers.
    pub seed: u64,
    /// Number of nodes.
    pub nodes: u64,
    /// Number of zones, which the nodes name in turn; 0 for none.
    #[serde(default)]
    pub zones: u64,
    /// The logs that are created at the beginning.
    pub logs: Vec<LogPlan>,
    /// The nodes' settings that differ from their defaults.
    pub settings: BTreeMap<String, u64>,
    /// Timing of the hosts, their disks and the network.
    pub timing: Timing,
    /// Clients, each on its own host.
    pub clients: Vec<ClientPlan>,
    /// Faults, in the order in which they begin.
    pub faults: Vec<FaultPlan>,
    /// Times in which all clients pause, so that logs fall asleep.
    #[serde(default)]
    pub breaks: Option<Breaks>,
    /// True if nodes and clients use TLS. Clients are the administrator then.
    #[serde(default)]
    pub secured: bool,
    /// Overload at the end of the run.
    #[serde(default)]
    pub burst: Option<BurstPlan>,
    /// Disks that fill up at the end of the run.
    #[serde(default)]
    pub full_disks: Option<FullDisksPlan>,
    /// Faults that wait for points of the code, one after the other.
    #[serde(default)]
    pub chain: Vec<Step>,
    /// Checks at the end of the run.
    #[serde(default)]
    pub judgement: Judgement,
    /// The part of a node that runs in place of a cluster. Only the seed and the length of the chaos count then.
    #[serde(default)]
    pub component: Option<Component>,
    /// True if the nodes begin with a build that has only the first level, and are upgraded to this release. Otherwise
    /// they begin with this release, and an upgrade brings the level of tests.
    #[serde(default)]
    pub begins_at_first_level: bool,
}

/// A part of a node that can run alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Component {
    /// The journal, with its index.
    Journal,
    /// The store of the chunks of checkpoints.
    Chunks,
}

/// Checks at the end of a run. Histories and copies are always judged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Judgement {
    /// Also those that take seconds: leaders stay, logs fall asleep, tasks end.
    #[default]
    Full,
    /// No others.
    Brief,
    /// Also recovers a copy of each journal, and compares it with what was synced. So does each crash, and each
    /// change in the shape of a journal.
    Journals,
}

/// Work and breaks of all clients, in turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Breaks {
    /// Time between two breaks, in milliseconds.
    pub work_ms: u64,
    /// Length of a break, in milliseconds.
    pub break_ms: u64,
}

impl Breaks {
    /// Remaining time of the break at `now`; zero between two breaks.
    pub(crate) fn left(self, now: Duration) -> Duration {
        let period = (self.work_ms + self.break_ms).max(1);
        let into = u64::try_from(now.as_millis()).unwrap_or_default() % period;
        Duration::from_millis(if into < self.work_ms { 0 } else { period - into })
    }
}

/// A log that is created at the beginning.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPlan {
    /// Its name.
    pub name: String,
    /// Number of replicas.
    pub replicas: u32,
    /// Maximum size for retention, in bytes of batches; `None`: unlimited.
    #[serde(default)]
    pub retention_bytes: Option<u64>,
    /// Maximum age for retention, in milliseconds; `None`: unlimited.
    #[serde(default)]
    pub retention_ms: Option<u64>,
    /// True if it accepts no append without a writer epoch.
    #[serde(default)]
    pub exclusive: bool,
    /// True if it keeps one checkpoint, and no records before that.
    #[serde(default)]
    pub trim_to_checkpoint: bool,
}

impl LogPlan {
    /// A log without retention.
    pub(crate) const fn without_retention(name: String, replicas: u32) -> Self {
        Self { name, replicas, retention_bytes: None, retention_ms: None, exclusive: false, trim_to_checkpoint: false }
    }

    /// Returns true if it has retention.
    pub(crate) const fn has_retention(&self) -> bool {
        self.retention_bytes.is_some() || self.retention_ms.is_some()
    }
}

/// Timing of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timing {
    /// Length of a tick, for which each host runs at a time, in milliseconds.
    pub tick_ms: u64,
    /// Maximum latency of a good link, in milliseconds.
    pub latency_ms: u64,
    /// Minimum and maximum duration of a disk operation, in microseconds.
    pub disk_us: (u64, u64),
    /// Length of the phase with faults, in milliseconds.
    pub chaos_ms: u64,
}

/// A planned fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultPlan {
    /// Its number in the run.
    pub number: u64,
    /// Beginning, in milliseconds after the phase with faults began.
    pub at_ms: u64,
    /// Duration in milliseconds, for faults that last.
    pub lasts_ms: u64,
    /// Kind of the fault.
    pub kind: Kind,
    /// Seed of its random choices (of a node, of a byte).
    pub draw: u64,
}

/// Smallest limit for the messages of a log, and with it for the smallest segments of the journal.
const MAX_BATCH_BYTES: u64 = 1 << 20;

/// One run in this many has faults of single messages between nodes.
const ONE_IN_RELAYED: u32 = 3;
/// Separates their random numbers from the scenario's others.
const OF_MESSAGES: u64 = 1 << 63;
/// Choices for the longest time between the beginnings of two faults, in milliseconds.
const PAUSES_MS: &[u64] = &[300, 800, 2_000];

impl Scenario {
    /// Creates the scenario of a seed.
    pub fn draw(seed: u64) -> Self {
        match Family::of(seed) {
            Family::Kafka => Self::basic(seed, &[1, 2, 3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 4, 5]).focused_on_kafka(),
            Family::Full => Self::basic(seed, &[1, 2, 3, 3, 3, 3, 3, 3, 4, 5, 5, 5, 5, 6, 7]).with_optional_parts(),
            _ => Self::small(seed),
        }
    }

    /// Draws the parts that every scenario has, for a cluster of one of these `sizes`.
    fn basic(seed: u64, sizes: &[u64]) -> Self {
        let mut chance = StdRng::seed_from_u64(seed);
        let nodes = *sizes.choose(&mut chance).expect("not empty");
        let logs: Vec<LogPlan> = (0..chance.random_range(1..=3))
            .map(|number| LogPlan::without_retention(format!("log-{number}"), replicas(&mut chance, nodes)))
            .collect();
        let timing = Timing {
            tick_ms: *[1, 2, 2, 5, 5].choose(&mut chance).expect("not empty"),
            latency_ms: *[1, 2, 5, 10, 25].choose(&mut chance).expect("not empty"),
            disk_us: *[(20, 200), (50, 1_000), (500, 5_000), (1_000, 15_000)].choose(&mut chance).expect("not empty"),
            chaos_ms: chance.random_range(3_000..=12_000),
        };
        let mut settings = settings(&mut chance, &timing);
        let clients = (0..chance.random_range(1..=3)).map(|_| client(&mut chance, logs.len(), nodes)).collect();
        let mut faults = faults(&mut chance, timing.chaos_ms, nodes, &settings);
        faults.extend(faults_of_messages(seed, timing.chaos_ms, nodes, faults.len(), &settings));
        faults.sort_by_key(|fault| fault.at_ms);
        // Drawn last, so that seeds give the same scenarios as before this was added.
        if chance.random_range(0..4) == 0 {
            settings.insert("journal.staged_bytes".to_owned(), (64 << 10) * chance.random_range(1..=8));
        }
        Self { seed, nodes, logs, settings, timing, clients, faults, ..Self::default() }
    }

    fn with_optional_parts(self) -> Self {
        self.with_rot()
            .with_copies_to_spare()
            .with_trims()
            .with_disks_that_fill()
            .with_retention()
            .with_recreated_logs()
            .with_primaries()
            .with_late_appends()
            .with_cursors()
            .with_reader_groups()
            .with_branches()
            .with_barriers()
            .with_holds()
            .with_addresses_that_pass()
            .with_suspensions()
            .with_failing_metadata()
            .with_a_lone_fault()
            .with_sleep()
            .with_checkpoints()
            .with_replicas()
            .with_security()
            .with_wal()
            .with_full_disks()
            .with_a_recovered_copy()
            .with_an_operator()
            .with_kafka()
            .or_burst()
            .with_some_queues()
    }

    /// Numbers of the clients that compete for a leadership.
    pub(crate) fn candidates(&self) -> impl Iterator<Item = u64> {
        (1_u64..)
            .zip(&self.clients)
            .filter(|(_, client)| client.replica().is_some() || self.has_program())
            .map(|(number, _)| number)
    }

    /// Returns true if a fault may destroy the copies of a node.
    pub(crate) fn loses_copies(&self) -> bool {
        self.faults.iter().any(|fault| fault.kind.spoils())
    }

    /// Returns true if a client makes backups, prunes them and changes their key.
    pub(crate) fn has_backups(&self) -> bool {
        self.clients.iter().flat_map(|client| &client.jobs).any(|job| matches!(job, Job::Archive { .. }))
    }

    /// Returns true if a log has an archive, and the nodes have an object store.
    pub(crate) fn has_archive(&self) -> bool {
        self.clients
            .iter()
            .flat_map(|client| &client.jobs)
            .any(|job| matches!(job, Job::Archive { .. } | Job::Transactions { is_tiered: Some(true) }))
    }

    /// Returns true if nodes go around a cut link. In a quarter of the seeds, Raft itself has to cope with it.
    pub(crate) fn relays_connections(&self) -> bool {
        self.seed % 4 != 3
    }

    /// Returns true if logs never sleep.
    pub(crate) fn keeps_logs_awake(&self) -> bool {
        self.settings.get("raft.sleep_after_ms") == Some(&0)
    }

    /// Returns true if processes are started under the numbers of nodes.
    pub(crate) fn has_second_processes(&self) -> bool {
        self.faults.iter().any(|fault| fault.kind == Kind::SecondProcess)
    }

    /// Returns true if there is another cluster, to which addresses pass.
    pub(crate) fn has_another_cluster(&self) -> bool {
        self.faults.iter().any(|fault| fault.kind.needs_another_cluster())
    }

    /// Returns true if messages between nodes pass through relays.
    pub(crate) fn has_relays(&self) -> bool {
        self.faults.iter().any(|fault| fault.kind.needs_relays())
    }

    /// Longest time without a leader after which a follower campaigns.
    pub fn election_timeout(&self) -> Duration {
        Duration::from_millis(self.settings.get("raft.election_timeout_max_ms").copied().unwrap_or(1_000))
    }

    /// Settings as names and values, for a person.
    pub fn summary(&self) -> Vec<(String, String)> {
        if let Some(component) = self.component {
            return vec![("alone".to_owned(), format!("{component:?}, for {} steps", self.timing.chaos_ms))];
        }
        let mut lines = vec![
            (
                "family".to_owned(),
                if self.has_program() { "program".to_owned() } else { Family::of(self.seed).to_string() },
            ),
            ("nodes".to_owned(), self.nodes.to_string()),
            (
                "logs".to_owned(),
                self.logs.iter().map(|log| format!("{} ×{}", log.name, log.replicas)).collect::<Vec<_>>().join(", "),
            ),
            ("clients".to_owned(), format!("{} with {} jobs", self.clients.len(), self.jobs())),
            (
                "chaos".to_owned(),
                format!("{} ms, {} planned faults", self.timing.chaos_ms, self.faults.len() + self.chain.len()),
            ),
            ("tick".to_owned(), format!("{} ms", self.timing.tick_ms)),
            ("latency".to_owned(), format!("up to {} ms", self.timing.latency_ms)),
            ("disk".to_owned(), format!("{} to {} µs an operation", self.timing.disk_us.0, self.timing.disk_us.1)),
        ];
        let step = |step: &Step| {
            format!("after {}: {:?} {:?}", step.after.as_deref().unwrap_or("that"), step.action, step.target)
        };
        lines.extend((1..).zip(&self.chain).map(|(number, planned)| (format!("step {number}"), step(planned))));
        if self.begins_at_first_level {
            lines.push(("first build".to_owned(), self.releases().former.to_string()));
        }
        if self.secured {
            lines.push(("TLS".to_owned(), "on".to_owned()));
        }
        if let Some(burst) = self.burst {
            lines.push(("burst".to_owned(), format!("{} logs, {} µs a poll", burst.logs, burst.poll_us)));
        }
        lines.extend(self.settings.iter().map(|(key, value)| (key.clone(), value.to_string())));
        lines
    }

    fn jobs(&self) -> usize {
        self.clients.iter().map(|client| client.jobs.len()).sum()
    }
}

fn pick<T: Clone>(chance: &mut StdRng, choices: &[T]) -> T {
    choices.choose(chance).expect("not empty").clone()
}

fn replicas(chance: &mut StdRng, nodes: u64) -> u32 {
    let most = u32::try_from(nodes.min(5)).expect("at most five");
    match chance.random_range(0..4) {
        0 => chance.random_range(1..=most),
        _ => most.min(3),
    }
}

fn settings(chance: &mut StdRng, timing: &Timing) -> BTreeMap<String, u64> {
    // A heartbeat has to arrive in time on the slowest good link and disk.
    let slowest_ms = timing.latency_ms * 2 + timing.tick_ms * 2 + timing.disk_us.1 / 1_000;
    let heartbeat = chance.random_range(40..=120_u64).max(slowest_ms);
    let election_min = heartbeat * chance.random_range(3..=5);
    let election_max = election_min + heartbeat * chance.random_range(2..=5);
    let mut set = BTreeMap::from([
        ("raft.heartbeat_ms".to_owned(), heartbeat),
        ("raft.heartbeat_followers".to_owned(), heartbeat_followers(heartbeat)),
        ("raft.election_timeout_min_ms".to_owned(), election_min),
        ("raft.election_timeout_max_ms".to_owned(), election_max),
        ("log.max_batch_bytes".to_owned(), MAX_BATCH_BYTES),
        ("log.largest_max_batch_bytes".to_owned(), MAX_BATCH_BYTES),
        ("log.append_queue_bytes".to_owned(), MAX_BATCH_BYTES * chance.random_range(1..=8)),
        ("journal.segment_bytes".to_owned(), *[2 << 20, 2 << 20, 4 << 20].choose(chance).expect("not empty")),
        ("journal.tail_cache_bytes".to_owned(), 1 << 20),
        ("raft.save_state_bytes".to_owned(), 1 << *[10, 12, 16, 20, 26].choose(chance).expect("not empty")),
        ("raft.replication_bytes".to_owned(), 1 << *[10, 14, 20, 20].choose(chance).expect("not empty")),
        ("server.shutdown_grace_ms".to_owned(), chance.random_range(100..=2_000)),
    ]);
    if chance.random_range(0..4) == 0 {
        set.insert("server.read_response_bytes".to_owned(), 1 << chance.random_range(10..=16));
    }
    if chance.random_range(0..4) == 0 {
        set.insert("server.append_stream_appends".to_owned(), chance.random_range(1..=16));
    }
    set
}

fn faults(chance: &mut StdRng, chaos_ms: u64, nodes: u64, settings: &BTreeMap<String, u64>) -> Vec<FaultPlan> {
    let share = *[15, 30, 60].choose(chance).expect("not empty");
    let possible = Kind::ALL.iter().copied().filter(|kind| nodes >= kind.least_nodes());
    let possible = possible.filter(|kind| !kind.is_drawn_apart());
    let on: Vec<Kind> = possible.filter(|_| chance.random_range(0..100) < share).collect();
    plan(chance, &on, chaos_ms, PAUSES_MS, settings)
}

/// Plans when faults of these kinds begin, and how long they last.
fn plan(
    chance: &mut StdRng,
    on: &[Kind],
    chaos_ms: u64,
    pauses_ms: &[u64],
    settings: &BTreeMap<String, u64>,
) -> Vec<FaultPlan> {
    let pause_ms = pick(chance, pauses_ms);
    let mut planned = Vec::new();
    let mut at_ms = 0;
    while let Some(kind) = on.choose(chance) {
        at_ms += chance.random_range(10..=pause_ms);
        if at_ms >= chaos_ms {
            break;
        }
        planned.push(FaultPlan {
            number: planned.len() as u64,
            at_ms,
            lasts_ms: lasts_ms(chance, *kind, settings),
            kind: *kind,
            draw: chance.random(),
        });
    }
    planned
}

/// Faults of single messages, in one run of [`ONE_IN_RELAYED`], since relays take time. They have
/// random numbers of their own: everything else is the same without them.
fn faults_of_messages(
    seed: u64,
    chaos_ms: u64,
    nodes: u64,
    others: usize,
    settings: &BTreeMap<String, u64>,
) -> Vec<FaultPlan> {
    let mut chance = StdRng::seed_from_u64(seed ^ OF_MESSAGES);
    if chance.random_range(0..ONE_IN_RELAYED) > 0 {
        return Vec::new();
    }
    let possible: Vec<Kind> =
        Kind::ALL.iter().copied().filter(|kind| kind.needs_relays() && nodes >= kind.least_nodes()).collect();
    let on: Vec<Kind> = possible.into_iter().filter(|_| chance.random_range(0..3) > 0).collect();
    let mut planned = plan(&mut chance, &on, chaos_ms, PAUSES_MS, settings);
    for (number, fault) in (others as u64..).zip(&mut planned) {
        fault.number = number;
    }
    planned
}

/// In a third of the runs, a few logs are enough for a node to leave out heartbeats.
fn heartbeat_followers(heartbeat_ms: u64) -> u64 {
    if heartbeat_ms.is_multiple_of(3) { 1 } else { 192 }
}

fn lasts_ms(chance: &mut StdRng, kind: Kind, settings: &BTreeMap<String, u64>) -> u64 {
    if kind != Kind::Pause {
        return *[50, 300, 1_000, 3_000].choose(chance).expect("not empty");
    }
    // From a length that no node notices to one that changes everything.
    let heartbeat = settings["raft.heartbeat_ms"];
    let election = settings["raft.election_timeout_max_ms"];
    *[heartbeat / 2, 2 * heartbeat, election, 2 * election, 5 * election].choose(chance).expect("not empty")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_seeds_give_equal_scenarios_and_others_do_not() {
        assert_eq!(Scenario::draw(1), Scenario::draw(1));
        assert_ne!(Scenario::draw(1), Scenario { seed: 1, ..Scenario::draw(2) });
    }

    #[test]
    fn every_scenario_has_a_valid_configuration() {
        for seed in 0..2_000 {
            let scenario = Scenario::draw(seed);
            crate::cluster::node_config(&scenario, 1).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            let text = serde_json::to_string(&scenario).expect("plain data");
            assert_eq!(serde_json::from_str::<Scenario>(&text).expect("plain data"), scenario);
        }
    }

    #[test]
    fn second_processes_start_before_any_other_fault() {
        let scenarios: Vec<Scenario> = Family::Full.seeds(0).take(600).map(Scenario::draw).collect();
        let doubled: Vec<_> = scenarios.iter().filter(|scenario| scenario.has_second_processes()).collect();
        assert!((20..100).contains(&doubled.len()), "{} of 600", doubled.len());
        for scenario in doubled {
            let [first, others @ ..] = &scenario.faults[..] else { unreachable!("it has one") };
            assert_eq!(first.kind, Kind::SecondProcess);
            assert!(others.iter().all(|fault| fault.at_ms > first.at_ms + first.lasts_ms), "{:?}", scenario.faults);
        }
    }

    #[test]
    fn some_runs_have_message_faults_and_most_have_no_relays() {
        let scenarios: Vec<Scenario> = Family::Full.seeds(0).take(600).map(Scenario::draw).collect();
        let relayed = scenarios.iter().filter(|scenario| scenario.has_relays()).count();
        assert!((100..300).contains(&relayed), "{relayed} of 600");
        assert!(scenarios.iter().all(|scenario| scenario.nodes > 1 || !scenario.has_relays()));
        for scenario in scenarios {
            let numbers: std::collections::BTreeSet<u64> = scenario.faults.iter().map(|fault| fault.number).collect();
            assert_eq!(numbers.len(), scenario.faults.len(), "no number twice: {:?}", scenario.faults);
            assert!(scenario.faults.is_sorted_by_key(|fault| fault.at_ms));
        }
    }
}
