//! Scenarios for a user's program.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::{ClientPlan, Job, Judgement, Scenario, Timing, pick, plan, settings};
use crate::fault_kind::Kind;

/// Faults of the program's processes and their connections.
const OF_PROCESSES: &[Kind] = &[Kind::ClientCrash, Kind::ClientPause, Kind::ClientCutOff, Kind::LostReplies];

/// Faults of nodes. None destroys a copy, since the program's logs may have only one.
const OF_NODES: &[Kind] = &[
    Kind::Partition,
    Kind::PartitionOneWay,
    Kind::IsolatedLeader,
    Kind::CutOffClients,
    Kind::Delay,
    Kind::Hold,
    Kind::Reset,
    Kind::Kill,
    Kind::KillAll,
    Kind::PowerLoss,
    Kind::PowerLossAll,
    Kind::Pause,
    Kind::Restart,
    Kind::LeaderTransfer,
    Kind::ClockSkew,
    Kind::ClockJump,
    Kind::SlowDisk,
    Kind::StalledDisk,
    Kind::FsyncError,
    Kind::DiskFull,
];

/// Time after the faults for which steps are planned, and their longest pause then. Most runs end long before.
const LATE_MS: u64 = 70_000;
const LATE_PAUSE_MS: u64 = 3_000;

impl Scenario {
    pub(crate) fn of_program(seed: u64, nodes: u64, processes: u64, chaos_ms: u64) -> Self {
        let chance = &mut StdRng::seed_from_u64(seed);
        let timing = Timing { tick_ms: 5, latency_ms: pick(chance, &[1, 10, 25]), disk_us: (50, 2_000), chaos_ms };
        let settings = settings(chance, &timing);
        // Each run has a few kinds, which then strike often.
        // Processes always crash, since only a new one has to live with a restored state.
        let kinds = [&[Kind::ClientCrash], OF_PROCESSES, OF_NODES, OF_NODES].map(|kinds| pick(chance, kinds));
        let kinds: Vec<Kind> = kinds.into_iter().filter(|kind| nodes >= kind.least_nodes()).collect();
        let mut faults = plan(chance, &kinds, chaos_ms, &[800, 2_000], &settings);
        // Some outlast a session.
        for fault in faults.iter_mut().filter(|fault| OF_PROCESSES.contains(&fault.kind)) {
            fault.lasts_ms *= chance.random_range(1..=2);
        }
        let process = |_| {
            let pause_ms = pick(chance, &[50, 200, 500]);
            let mut at_us = 0;
            let steps = std::iter::from_fn(|| {
                let is_late = at_us / 1_000 > chaos_ms + LATE_PAUSE_MS;
                at_us += chance.random_range(1..1_000 * if is_late { LATE_PAUSE_MS } else { pause_ms });
                (at_us / 1_000 < chaos_ms + LATE_MS).then_some(at_us)
            });
            ClientPlan { jobs: vec![Job::Program { steps_us: steps.collect() }] }
        };
        let clients = (0..processes).map(process).collect();
        Self { seed, nodes, settings, timing, clients, faults, judgement: Judgement::Brief, ..Self::default() }
    }

    /// The steps of each process.
    pub(crate) fn steps_mut(&mut self) -> impl Iterator<Item = &mut Vec<u64>> {
        let jobs = self.clients.iter_mut().flat_map(|client| &mut client.jobs);
        jobs.filter_map(|job| if let Job::Program { steps_us } = job { Some(steps_us) } else { None })
    }

    /// Returns true if the clients are processes of a user's program.
    pub(crate) fn has_program(&self) -> bool {
        self.clients.first().is_some_and(|client| matches!(client.jobs[..], [Job::Program { .. }]))
    }
}
