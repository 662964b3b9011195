//! Small scenarios: one log, three or five nodes, two clients, and a second or two of faults.
//!
//! Each has a random subset of the kinds of faults (swarm testing, by Groce and others), and one focus. That adds
//! what one feature needs: jobs, faults, or more time.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::chain::{
    self, ARCHIVE_POINTS, QUEUE_POINTS, RAFT_POINTS, SORTING_POINTS, STORAGE_POINTS, TRANSACTION_POINTS,
};
use super::{
    Breaks, ClientPlan, Component, FaultPlan, Job, Judgement, LogPlan, Scenario, Timing, faults_of_messages, pick, plan,
};
use crate::fault_kind::Kind;

/// Separates the random numbers for the focus from all others.
const OF_FOCUS: u64 = 0xf0c5 << 48;

/// The feature at which a small scenario aims.
pub(super) struct Focus {
    pub(super) name: &'static str,
    /// Its share of the seeds.
    weight: usize,
    /// Length of the phase with faults, in milliseconds.
    chaos_ms: u64,
    add: fn(Scenario, &mut StdRng) -> Scenario,
}

const fn focus(name: &'static str, weight: usize, chaos_ms: u64, add: fn(Scenario, &mut StdRng) -> Scenario) -> Focus {
    Focus { name, weight, chaos_ms, add }
}

pub(super) const FOCUSES: &[Focus] = &[
    focus("swarm", 12, 1_000, |scenario, _| scenario),
    focus("minorities", 2, 2_500, |scenario, chance| {
        scenario.with(Scenario::with_barriers).calm().splitting_five(chance)
    }),
    focus("lone-journal", 9, 15_000, |scenario, _| scenario.only(Component::Journal)),
    focus("lone-chunks", 1, 4_000, |scenario, _| scenario.only(Component::Chunks)),
    focus("replacements", 3, 4_000, |scenario, chance| {
        let replaced =
            scenario.calm().trimming().and(Kind::EmptyDisk, chance.random_range(400..900), 100, chance.random());
        replaced.and(pick(chance, &[Kind::EmptyDisk, Kind::LostMetadata]), 3_700, 100, chance.random())
    }),
    focus("indexes", 2, 2_000, |scenario, chance| {
        scenario
            .calm()
            .filling(chance)
            .often(chance, &[Kind::FailingMetadata, Kind::FailingMetadata, Kind::SlowDisk, Kind::Restart])
    }),
    focus("repairs", 1, 5_000, |scenario, chance| scenario.calm().filling(chance).rotting(chance)),
    focus("emergencies", 1, 500, |scenario, _| Scenario {
        judgement: Judgement::Journals,
        ..scenario.calm().patient().with(Scenario::with_full_disks)
    }),
    focus("coordinators", 2, 4_000, |scenario, chance| {
        let clients = pick(chance, &[Scenario::with_replicas, Scenario::with_replicas, Scenario::with_reader_groups]);
        scenario.with(clients).calm().with_leaders_cut_off(chance, 1_500)
    }),
    focus("restarts", 4, 1_500, |scenario, chance| {
        let clients = pick(
            chance,
            &[
                Scenario::with_primaries,
                Scenario::with_late_appends,
                Scenario::with_cursors,
                Scenario::with_holds,
                Scenario::with_recreated_logs,
                Scenario::with_retention,
            ],
        );
        scenario
            .calm()
            .with(clients)
            .often(chance, &[Kind::Restart, Kind::LostMetadata, Kind::PowerLossMany, Kind::EmptyDisk])
    }),
    focus("laggards", 3, 1_800, |scenario, chance| {
        let behind =
            scenario.calm().busy(chance, 600).and(Kind::Kill, chance.random_range(200..500), 1_100, chance.random());
        behind.and(Kind::LeaderTransferAll, 1_200, 0, 0)
    }),
    focus("elections", 32, 1_500, |scenario, chance| scenario.calm().chained(chance, RAFT_POINTS)),
    focus("lost-transfers", 1, 4_500, |scenario, chance| scenario.calm().losing_a_transfer(chance)),
    focus("moving-uploads", 1, 4_000, |scenario, chance| scenario.calm().moving_during_uploads(chance)),
    focus("old-disks", 3, 4_500, |scenario, chance| {
        scenario.calm().and(Kind::OldDisk, 200, chance.random_range(600..1_200), chance.random())
    }),
    focus("revocations", 3, 4_000, |scenario, chance| {
        scenario.calm().with_busy_administrators().and(
            Kind::Partition,
            chance.random_range(500..1_000),
            3_500,
            chance.random(),
        )
    }),
    focus("crashes", 10, 1_000, |scenario, chance| {
        scenario.calm().busy(chance, 3_000).chained(chance, &["journal-written", "state-saved"])
    }),
    focus("deposed-leaders", 4, 2_500, |scenario, chance| scenario.calm().busy(chance, 16).deposing(chance)),
    focus("truncations", 4, 3_000, |scenario, chance| scenario.calm().filling(chance).deposing(chance)),
    focus("relocations", 2, 3_500, |scenario, chance| scenario.calm().collecting_alone(chance)),
    focus("metadata", 3, 2_500, |scenario, chance| scenario.calm().losing_metadata(chance)),
    focus("resyncs", 3, 2_500, |scenario, chance| {
        scenario.calm().with(Scenario::with_primaries).with(Scenario::with_late_appends).trimming().deposing(chance)
    }),
    focus("reads", 2, 600, |scenario, chance| scenario.with_many_readers().often(chance, &[Kind::SlowDisk])),
    focus("memberships", 3, 5_000, |scenario, chance| {
        scenario.calm().with(Scenario::with_an_operator).chained(chance, &["membership-step"]).deposing(chance)
    }),
    focus("segments", 5, 2_500, |scenario, chance| scenario.filling(chance).chained(chance, STORAGE_POINTS)),
    focus("full-disk", 2, 4_000, |scenario, chance| scenario.calm().filling(chance).without_space(chance)),
    focus("damage", 6, 1_200, |scenario, chance| {
        scenario.often(chance, &[Kind::BitFlip, Kind::BitFlip, Kind::BadSector, Kind::EmptyDisk])
    }),
    focus("clocks", 2, 1_200, |scenario, chance| {
        scenario.often(chance, &[Kind::ClockJump, Kind::Suspend]).with(Scenario::with_barriers)
    }),
    focus("snapshots", 3, 2_000, |scenario, _| scenario.with(Scenario::with_branches)),
    focus("trims", 3, 1_500, |scenario, chance| {
        scenario.with(pick(chance, &[Scenario::with_trims, Scenario::with_retention])).with(Scenario::with_holds)
    }),
    focus("barriers", 3, 1_500, |scenario, chance| {
        scenario.with(Scenario::with_barriers).often(chance, &[Kind::Pause, Kind::IsolatedLeader])
    }),
    focus("writers", 3, 1_500, |scenario, _| scenario.with(Scenario::with_primaries).with(Scenario::with_late_appends)),
    focus("cursors", 2, 2_000, |scenario, _| scenario.with(Scenario::with_cursors)),
    focus("deletions", 2, 2_000, |scenario, _| scenario.with(Scenario::with_recreated_logs)),
    focus("sleep", 2, 2_500, |scenario, _| scenario.with(Scenario::with_sleep).with_few_logs()),
    focus("checkpoints", 2, 3_000, |scenario, chance| {
        scenario
            .calm()
            .often(chance, &[Kind::EmptyDisk, Kind::SlowDisk])
            .with(Scenario::with_trims)
            .with(Scenario::with_checkpoints)
    }),
    focus("groups", 1, 3_000, |scenario, _| scenario.with(Scenario::with_reader_groups)),
    focus("leaderships", 1, 5_000, |scenario, _| scenario.calm().with(Scenario::with_replicas)),
    focus("access", 1, 5_000, |scenario, chance| {
        scenario.calm().with_leaders_cut_off(chance, 3_000).with(Scenario::with_security)
    }),
    focus("wal", 1, 3_000, |scenario, _| scenario.with(Scenario::with_wal)),
    focus("moves", 1, 3_000, |scenario, _| scenario.trimming().with(Scenario::with_an_operator)),
    focus("impostors", 1, 6_000, |scenario, _| scenario.calm().with(Scenario::with_a_lone_fault)),
    focus("other-clusters", 1, 2_000, |scenario, _| {
        scenario.calm().with(Scenario::with_addresses_that_pass).with(Scenario::with_a_recovered_copy)
    }),
    focus("topics", 1, 2_000, |scenario, _| scenario.with_sleep().with_few_logs().with(Scenario::with_kafka)),
    focus("idle-topics", 1, 4_000, |scenario, chance| {
        scenario.calm().drowsy().with_leaders_cut_off(chance, 500).with(Scenario::with_kafka)
    }),
    focus("stability", 1, 300, |scenario, _| scenario.patient()),
    focus("archives", 0, 7_000, |scenario, chance| scenario.calm().archiving(chance)),
    focus("transactions", 0, 3_000, Scenario::transacting),
    focus("unnoticed-copies", 0, 4_000, |scenario, chance| scenario.calm().busy(chance, 16).losing_last_writes(chance)),
    focus("sorting", 0, 6_000, |scenario, chance| scenario.calm().sorting(chance)),
    focus("resizes", 0, 6_000, |scenario, chance| {
        let delays = [Kind::SlowDisk, Kind::Hold, Kind::Kill];
        scenario.calm().with_resizes().with(Scenario::with_checkpoints).calm().often(chance, &delays)
    }),
    focus("upgrades", 0, 1_000, |scenario, chance| {
        let other_seeds = std::iter::repeat_with(|| chance.random_range(LATER_SEEDS.0..1 << 40));
        let other = other_seeds.map(Scenario::draw).find(Scenario::suits_upgrades).expect("the seeds do not end");
        let upgraded = Scenario { seed: scenario.seed, ..other }.with_upgrades(chance);
        if upgraded.suits_queues() && chance.random_ratio(1, 3) {
            upgraded.beginning_at_first_level(chance).with_queues(chance)
        } else {
            upgraded
        }
    }),
    focus("queues", 0, 3_000, |scenario, chance| scenario.for_queues(chance).with_queues(chance)),
    focus("queue-upgrades", 0, 4_000, |scenario, chance| {
        scenario.for_queues(chance).with_upgrades(chance).beginning_at_first_level(chance).with_queues(chance)
    }),
];

/// From this seed on, one in so many has each focus without a weight. A weight would give the seeds of the seeded bugs other scenarios.
pub(super) const LATER_SEEDS: (u64, u64) = (1_000_000, 25);

pub(super) fn focus_of(seed: u64) -> &'static Focus {
    let mut later = (1..).zip(FOCUSES.iter().filter(|focus| focus.weight == 0));
    if let Some((_, focus)) = later.find(|(rest, _)| seed >= LATER_SEEDS.0 && seed % LATER_SEEDS.1 == *rest) {
        return focus;
    }
    let mut lots = FOCUSES.iter().flat_map(|focus| std::iter::repeat_n(focus, focus.weight));
    let lot = StdRng::seed_from_u64(seed ^ OF_FOCUS).random_range(0..lots.clone().count());
    lots.nth(lot).expect("it was drawn below their number")
}

impl Scenario {
    pub(super) fn small(seed: u64) -> Self {
        let chance = &mut StdRng::seed_from_u64(seed);
        let focus = focus_of(seed);
        let nodes = pick(chance, &[3, 3, 3, 3, 3, 3, 3, 5]);
        let timing = Timing {
            tick_ms: 5,
            latency_ms: pick(chance, &[2, 5, 10, 20]),
            disk_us: pick(chance, &[(50, 1_000), (500, 5_000), (1_000, 15_000)]),
            chaos_ms: focus.chaos_ms,
        };
        let heartbeat_ms = chance.random_range(65..=80);
        let settings = [
            ("raft.heartbeat_ms", heartbeat_ms),
            ("raft.heartbeat_followers", super::heartbeat_followers(heartbeat_ms)),
            ("raft.election_timeout_min_ms", 3 * heartbeat_ms),
            ("raft.election_timeout_max_ms", 5 * heartbeat_ms),
            ("raft.save_state_bytes", 1 << pick(chance, &[10, 12, 20])),
            ("raft.replication_bytes", 1 << pick(chance, &[10, 20])),
            ("journal.segment_bytes", 1 << 20),
            ("journal.tail_cache_bytes", 1 << pick(chance, &[10, 14, 20])),
            ("storage.low_space_bytes", 0),
            ("server.shutdown_grace_ms", 200),
        ];
        let settings = settings.map(|(key, value)| (key.to_owned(), value)).into();
        let faults = if chance.random() {
            faults_of_messages(seed, timing.chaos_ms, nodes.into(), 0, &settings)
        } else {
            Vec::new()
        };
        let is_on = |kind: &Kind| !kind.is_drawn_apart() && *kind != Kind::DiskFull && chance.random_ratio(1, 8);
        let kinds: Vec<Kind> = Kind::ALL.iter().copied().filter(is_on).collect();
        let scenario = Self {
            seed,
            nodes: nodes.into(),
            logs: vec![LogPlan::without_retention("log-0".to_owned(), nodes)],
            settings,
            timing,
            clients: vec![client(chance), client(chance)],
            faults,
            judgement: Judgement::Brief,
            ..Self::default()
        };
        (focus.add)(scenario.often(chance, &kinds), chance).with_copies_to_spare()
    }

    /// Adds a part that only some seeds get, as the first of the following seeds gets it. Adds nothing if the
    /// scenario does not suit it.
    fn with(self, part: fn(Self) -> Self) -> Self {
        let drawn = (0..100).find_map(|later| {
            let plain = Self { seed: self.seed.wrapping_mul(100).wrapping_add(later), ..self.clone() };
            Some(part(plain.clone())).filter(|drawn| {
                (&drawn.clients, &drawn.faults, &drawn.full_disks) != (&plain.clients, &plain.faults, &plain.full_disks)
            })
        });
        Self { seed: self.seed, ..drawn.unwrap_or(self) }
    }

    fn only(self, component: Component) -> Self {
        Self { component: Some(component), nodes: 1, logs: Vec::new(), clients: Vec::new(), ..self.calm() }
    }

    fn calm(self) -> Self {
        Self { faults: Vec::new(), ..self }
    }

    /// A log with an archive of tiny extents, whose leaders change and whose replicas fall behind.
    fn archiving(mut self, chance: &mut StdRng) -> Self {
        let settings = [
            ("archive.step_bytes", pick(chance, &[300, 1_000, 3_000])),
            ("archive.max_keys", pick(chance, &[8, 1_000])),
            ("archive.cache_bytes", pick(chance, &[1 << 10, 1 << 20])),
            ("log.floor_step_bytes", 1),
        ];
        self.settings.extend(settings.map(|(key, value)| (key.to_owned(), value)));
        self.timing = Timing {
            latency_ms: pick(chance, &[2, 5]),
            disk_us: pick(chance, &[(50, 1_000), (500, 5_000)]),
            ..self.timing
        };
        self.clients = vec![ClientPlan {
            jobs: vec![Job::Archive {
                is_tiered: chance.random_ratio(2, 5),
                keys: pick(chance, &[5, 20, 60]),
                trims: chance.random_ratio(1, 3),
            }],
        }];
        let kinds = [
            Kind::Kill,
            Kind::EmptyDisk,
            Kind::LostMetadata,
            Kind::PowerLossMany,
            Kind::SlowDisk,
            Kind::Pause,
            Kind::Partition,
            Kind::DeposedLeader,
            Kind::LeaderTransferAll,
        ];
        let [first, second] = [(); 2].map(|()| pick(chance, &kinds));
        self = match chance.random_range(0..6) {
            0 => Self { chain: chain::overtaken_rewrite(chance), ..self },
            1 | 2 => self.often(chance, &[first]).chained(chance, ARCHIVE_POINTS),
            _ => self.often(chance, &[first]).often(chance, &[second]),
        };
        if chance.random_ratio(1, 3) { self.drowsy() } else { self }
    }

    /// Transactions of both protocols, while coordinators and participants fail between their steps.
    fn transacting(mut self, chance: &mut StdRng) -> Self {
        use Kind::{
            DeposedLeader, EmptyDisk, FailingMetadata, Hold, Kill, LeaderTransferAll, LostReplies, Partition,
            PowerLossMany, SlowDisk,
        };
        let settings = [("archive.step_bytes", 300), ("log.floor_step_bytes", 1), ("raft.save_state_bytes", 1 << 10)];
        self.settings.extend(settings.map(|(key, value)| (key.to_owned(), value)));
        self.timing = Timing { latency_ms: pick(chance, &[2, 5]), disk_us: (50, 1_000), ..self.timing };
        let is_tiered = pick(chance, &[None, None, None, Some(false), Some(true)]);
        self.clients = vec![ClientPlan { jobs: vec![Job::Transactions { is_tiered }] }];
        let kind = pick(
            chance,
            &[
                DeposedLeader,
                EmptyDisk,
                FailingMetadata,
                Hold,
                Kill,
                LeaderTransferAll,
                LostReplies,
                Partition,
                PowerLossMany,
                SlowDisk,
            ],
        );
        self = if chance.random_ratio(1, 3) {
            self.chained(chance, TRANSACTION_POINTS)
        } else {
            self.often(chance, &[kind])
        };
        self = if chance.random_ratio(1, 4) { self.drowsy() } else { self };
        match chance.random_range(0..8) {
            0 => self.throughout(chance, Kind::PeerDuplicate, 1_500),
            1 => self.throughout(chance, FailingMetadata, 250),
            2 if chance.random() => self.with_overdue_transactions(chance),
            _ => self,
        }
    }

    /// Removes the clients, and plans faults that strike between the steps of a job or of a dead letter.
    fn for_queues(mut self, chance: &mut StdRng) -> Self {
        self.clients = Vec::new();
        self.settings.insert("log.floor_step_bytes".to_owned(), 1);
        self.timing = Timing {
            latency_ms: pick(chance, &[2, 5, 10]),
            disk_us: pick(chance, &[(50, 1_000), (500, 5_000)]),
            ..self.timing
        };
        let kinds = [
            Kind::ClientCrash,
            Kind::ClockJump,
            Kind::EmptyDisk,
            Kind::Hold,
            Kind::IsolatedLeader,
            Kind::Kill,
            Kind::LeaderTransferAll,
            Kind::LostMetadata,
            Kind::LostReplies,
            Kind::Pause,
            Kind::PowerLossMany,
            Kind::Reset,
        ];
        let chosen = [(); 2].map(|()| pick(chance, &kinds));
        self = match chance.random_range(0..4) {
            0 => self,
            1 => self.calm().chained(chance, QUEUE_POINTS),
            2 => self.calm().often(chance, &chosen).chained(chance, QUEUE_POINTS),
            _ => self.calm().often(chance, &chosen).often(chance, &chosen),
        };
        if chance.random_ratio(1, 4) { self.drowsy() } else { self }
    }

    /// Replaces all faults by one that stalls a node until it has twice looked for open transactions, 5 s apart.
    fn with_overdue_transactions(mut self, chance: &mut StdRng) -> Self {
        self.timing.chaos_ms = 11_000;
        self.chain = Vec::new();
        self.calm().and(pick(chance, &[Kind::Hold, Kind::StalledDisk]), 1_500, 9_000, chance.random())
    }

    /// Replaces all faults by many of one kind, for effects that last only a moment or need a rare message.
    fn throughout(self, chance: &mut StdRng, kind: Kind, lasts_ms: u64) -> Self {
        let times = (600..self.timing.chaos_ms).step_by(200);
        times.fold(Self { chain: Vec::new(), ..self.calm() }, |scenario, at_ms| {
            scenario.and(kind, at_ms, lasts_ms, chance.random())
        })
    }

    /// Adds about four faults of these kinds.
    fn often(mut self, chance: &mut StdRng, kinds: &[Kind]) -> Self {
        for fault in plan(chance, kinds, self.timing.chaos_ms, &[self.timing.chaos_ms / 2], &self.settings) {
            self.faults.push(FaultPlan { number: self.next_fault(), ..fault });
        }
        self.faults.sort_by_key(|fault| fault.at_ms);
        self
    }

    fn chained(self, chance: &mut StdRng, points: &[&str]) -> Self {
        Self { chain: chain::draw(chance, points), ..self }
    }

    /// Lets the log fill several segments, beside a quiet one whose entries have to be relocated.
    fn filling(mut self, chance: &mut StdRng) -> Self {
        self.logs.push(LogPlan::without_retention("quiet".to_owned(), 3));
        self.settings.extend([("log.floor_step_bytes".to_owned(), 1), ("storage.low_space_bytes".to_owned(), 2 << 20)]);
        self.clients[0].jobs = vec![append(chance, 0, 100_000, 40), append(chance, 1, 2_000, 200)];
        if chance.random_ratio(2, 3) {
            self.clients[1].jobs.push(Job::Trim { log: 0, keep: 5, pause_ms: 300 });
        }
        Self { judgement: Judgement::Journals, ..self }
    }

    /// Lets two logs fill segments with small entries, and sometimes with large ones. Faults strike while these are sorted.
    fn sorting(mut self, chance: &mut StdRng) -> Self {
        self.logs.push(LogPlan::without_retention("other".to_owned(), 3));
        self.settings.extend([("log.floor_step_bytes".to_owned(), 1), ("storage.low_space_bytes".to_owned(), 2 << 20)]);
        self.timing = Timing { latency_ms: pick(chance, &[2, 5]), disk_us: (50, 1_000), ..self.timing };
        let value_bytes = pick(chance, &[600, 600, 50_000]);
        self.clients[0].jobs = vec![append(chance, 0, 600, 40), append(chance, 1, value_bytes, 40)];
        if chance.random() {
            self.clients[1].jobs.push(Job::Trim { log: 0, keep: 200, pause_ms: 700 });
        }
        // A quiet journal seals its segment early.
        self.breaks = Some(Breaks { work_ms: 600, break_ms: 1_200 });
        self.judgement = Judgement::Journals;
        self = match chance.random_range(0..6) {
            0 => return self.rotting(chance),
            1 => self.often(chance, &[Kind::FailingMetadata]),
            2 => self.often(chance, &[Kind::DiskFull]),
            3 => self.often(chance, &[Kind::PowerLossInWrite, Kind::DeposedLeader]),
            _ => self,
        };
        self.chained(chance, SORTING_POINTS)
    }

    /// Splits five replicas for most of the run, so that a deposed leader may keep a follower. It falls silent about when
    /// its successor is elected, unless it is paused meanwhile.
    fn splitting_five(mut self, chance: &mut StdRng) -> Self {
        self.nodes = 5;
        self.logs[0].replicas = 5;
        self.clients[0].jobs.extend([Job::Repeat { log: 0, pause_ms: 100 }, Job::Barrier { log: 0, pause_ms: 20 }]);
        self.clients[1].jobs.push(Job::BarrierAtEachNode { log: 0, pause_ms: 100 });
        self = self.and(Kind::Partition, 300, 2_200, chance.random());
        if chance.random_ratio(1, 4) {
            return self;
        }
        self.and(Kind::Pause, 310, chance.random_range(900..1_600), chance.random())
    }

    /// Lets appends overlap.
    fn busy(mut self, chance: &mut StdRng, value_bytes: usize) -> Self {
        self.clients[0].jobs[0] = append(chance, 0, value_bytes, 20);
        self
    }

    /// Cuts off one leader after the other. Each returns while clients still wait for its answers.
    fn deposing(mut self, chance: &mut StdRng) -> Self {
        for at_ms in (100..self.timing.chaos_ms - 800).step_by(900) {
            self = self.and(
                Kind::DeposedLeader,
                at_ms + chance.random_range(0..200),
                chance.random_range(400..900),
                chance.random(),
            );
        }
        for job in self.clients.iter_mut().flat_map(|client| &mut client.jobs) {
            if let Job::Append { delivery_timeout_ms, .. } = job {
                *delivery_timeout_ms = 3_000;
            }
        }
        self
    }

    /// Fills a disk for most of the run, with or without a reserve. Trims that free nothing use up the prepared segments.
    fn without_space(mut self, chance: &mut StdRng) -> Self {
        self.settings.insert("storage.low_space_bytes".to_owned(), pick(chance, &[0, 0, 2 << 20]));
        if chance.random() {
            self.clients[1].jobs = vec![Job::Trim { log: 1, keep: 1 << 20, pause_ms: 5 }; 6];
            self.timing.chaos_ms *= 2;
            // A node without peers writes them fastest.
            self.nodes = 1;
            for log in &mut self.logs {
                log.replicas = 1;
            }
            self.settings.remove("log.floor_step_bytes");
            self.timing = Timing { latency_ms: 2, disk_us: (50, 1_000), ..self.timing };
        }
        self = self.often(chance, &[Kind::DiskFull]);
        self.faults.truncate(pick(chance, &[1, 3]));
        for fault in &mut self.faults {
            fault.at_ms /= 8;
            fault.lasts_ms = self.timing.chaos_ms - 500;
        }
        self
    }

    /// Lets a deposed leader collect garbage meanwhile, because its node has the only replica of a busy log.
    fn collecting_alone(mut self, chance: &mut StdRng) -> Self {
        self = self.filling(chance);
        self.logs[1] = LogPlan::without_retention("alone".to_owned(), 1);
        self.clients[0].jobs = vec![append(chance, 1, 200_000, 20), Job::Trim { log: 1, keep: 0, pause_ms: 50 }];
        self.clients[1].jobs = vec![append(chance, 0, 16, 100)];
        self.timing.disk_us = (1_000, 15_000);
        let at_ms = chance.random_range(300..600);
        let lasts_ms = chance.random_range(1_000..2_500);
        self.and(Kind::DeposedLeader, at_ms, lasts_ms, chance.random())
    }

    /// Lets a key-value store fail, and later restarts its node from what that has saved since.
    fn losing_metadata(mut self, chance: &mut StdRng) -> Self {
        self.settings.insert("raft.save_state_bytes".to_owned(), 1 << 10);
        // The same draw strikes the same node.
        let draw = chance.random();
        self.and(Kind::FailingMetadata, chance.random_range(200..800), 200, draw).and(Kind::Restart, 2_200, 0, draw)
    }

    /// Trims the newest log, so that a replica which falls behind gets a snapshot.
    fn trimming(mut self) -> Self {
        self.settings.insert("log.floor_step_bytes".to_owned(), 1);
        self.clients[0].jobs = vec![Job::Trim { log: self.logs.len() - 1, keep: 0, pause_ms: 100 }];
        self
    }

    /// Lets a bit of a sealed segment rot, early enough for its repair.
    fn rotting(mut self, chance: &mut StdRng) -> Self {
        self.settings.insert("storage.scrub_bytes_per_second".to_owned(), 1 << 27);
        self.settings.insert("storage.scrub_interval_ms".to_owned(), 1_000);
        // The repaired frame stays in the open segment.
        self.breaks = Some(Breaks { work_ms: 2_000, break_ms: 5_000 });
        self.and(Kind::Rot, chance.random_range(1_200..1_800), 3_000, chance.random())
    }

    /// Lets a leader hand over while it is cut off, for so long that its follower falls asleep. Only Kafka's clients
    /// never try the follower, which would wake it.
    fn losing_a_transfer(mut self, chance: &mut StdRng) -> Self {
        self.nodes = 2;
        self.logs[0].replicas = 2;
        self.clients.truncate(1);
        self.with(Self::with_kafka).calm().and(Kind::Partition, 600, 3_800, chance.random()).and(
            Kind::LeaderTransferAll,
            chance.random_range(600..1_500),
            0,
            0,
        )
    }

    /// Moves a log with so few replicas that all of them change during an upload.
    fn moving_during_uploads(mut self, chance: &mut StdRng) -> Self {
        self.logs[0].replicas = pick(chance, &[1, 1, 2]);
        self.with(Self::with_checkpoints).with(Self::with_an_operator)
    }

    /// Takes acknowledged entries from one of the two nodes that have them.
    fn losing_last_writes(mut self, chance: &mut StdRng) -> Self {
        self.nodes = 3;
        self.logs[0].replicas = 3;
        let at_ms = chance.random_range(600..1_400);
        let lasts_ms = chance.random_range(10..200);
        let (killed, copied) = chance.random();
        // Otherwise the third node is cut off. It has not restarted, and so asks for no veto as a candidate.
        if chance.random_ratio(1, 4) {
            self = self.and(Kind::Kill, 100, 3_500, killed);
        }
        self.and(Kind::UnnoticedCopy, at_ms, lasts_ms, copied)
    }

    /// Adds a fault after all others.
    fn and(mut self, kind: Kind, at_ms: u64, lasts_ms: u64, draw: u64) -> Self {
        self.faults.push(FaultPlan { number: self.next_fault(), at_ms, lasts_ms, kind, draw });
        self
    }

    /// Lets logs fall asleep between any two requests.
    fn drowsy(mut self) -> Self {
        self.settings.insert("raft.sleep_after_ms".to_owned(), self.settings["raft.heartbeat_ms"]);
        self.clients.truncate(1);
        Self { breaks: Some(Breaks { work_ms: 1_000, break_ms: 500 }), ..self }
    }

    fn with_many_readers(mut self) -> Self {
        self.settings.insert("journal.tail_cache_bytes".to_owned(), 1 << 10);
        self.clients[1].jobs.extend(vec![Job::Read { log: 0, max_records: 10, local: false, pause_ms: 50 }; 8]);
        self
    }

    fn with_few_logs(mut self) -> Self {
        for job in &mut self.clients[0].jobs {
            if let Job::Visit { logs, .. } = job {
                *logs = 2;
            }
        }
        self
    }

    /// Ends with the checks that wait for timeouts. These need a fast network.
    fn patient(self) -> Self {
        Self {
            timing: Timing { latency_ms: 2, disk_us: (50, 1_000), ..self.timing },
            judgement: Judgement::Full,
            ..self
        }
    }
}

fn client(chance: &mut StdRng) -> ClientPlan {
    let log = 0;
    let local = chance.random();
    let pause_ms = 200;
    let other = [
        Job::Read { log, max_records: 10, local, pause_ms },
        Job::Tail { log, local },
        Job::End { log, pause_ms },
        Job::Repeat { log, pause_ms },
    ];
    let value_bytes = pick(chance, &[16, 600]);
    let pause_ms = pick(chance, &[40, 100, 200]);
    ClientPlan { jobs: vec![append(chance, log, value_bytes, pause_ms), pick(chance, &other)] }
}

fn append(chance: &mut StdRng, log: usize, value_bytes: usize, pause_ms: u64) -> Job {
    Job::Append {
        log,
        batch_records: 2,
        value_bytes,
        in_flight: pick(chance, &[2, 4, 8]),
        pause_ms,
        delivery_timeout_ms: pick(chance, &[300, 1_000]),
        idempotent: chance.random_ratio(2, 3),
        compression: 0,
    }
}
