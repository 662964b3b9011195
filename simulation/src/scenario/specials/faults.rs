//! Faults that only some scenarios have.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::{OF_BRANCHES, OF_COPIES, OF_LONE_FAULTS, OF_METADATA, OF_PASSED, OF_ROT, OF_SUSPENSIONS, QUIET_MS, SPARE};
use crate::fault_kind::Kind;
use crate::scenario::{FaultPlan, Job, LogPlan, Scenario};

/// One run in this many has bit rot.
const ONE_IN_ROTTING: u32 = 4;
/// One run in this many cuts off leaders that have entries which others lack.
const ONE_IN_BRANCHING: u32 = 8;
/// One run in this many, of those in which it is possible, has addresses that pass to another
/// cluster.
const ONE_IN_PASSED: u32 = 4;
/// One run in this many has suspended machines.
const ONE_IN_SUSPENDED: u32 = 8;
/// Maximum number of suspensions in a run.
const MAX_SUSPENSIONS: usize = 3;
/// One run in this many has failing key-value stores.
const ONE_IN_FAILING_METADATA: u32 = 8;
/// One run in this many begins with a single fault.
const ONE_IN_LONE: u32 = 8;
/// One run in this many, of those in which it is possible, has a recovered copy.
const ONE_IN_COPIED: u32 = 6;

impl Scenario {
    /// Adds bit rot and misreads to some scenarios, with nodes that scrub again and again.
    pub(in crate::scenario) fn with_rot(mut self) -> Self {
        let mut chance = StdRng::seed_from_u64(self.seed ^ OF_ROT);
        if self.nodes < Kind::Rot.least_nodes() || chance.random_range(0..ONE_IN_ROTTING) > 0 {
            return self;
        }
        self.settings.insert("storage.scrub_bytes_per_second".to_owned(), 1 << chance.random_range(22..=27));
        self.settings.insert("storage.scrub_interval_ms".to_owned(), 1_000);
        let mut at_ms = 0;
        loop {
            at_ms += chance.random_range(1_000..=3_000);
            if at_ms >= self.timing.chaos_ms {
                break;
            }
            let lasts_ms = *[4_000, 6_000].choose(&mut chance).expect("not empty");
            let number = self.faults.len() as u64;
            let kind = *[Kind::Rot, Kind::Rot, Kind::Misread].choose(&mut chance).expect("not empty");
            self.faults.push(FaultPlan { number, at_ms, lasts_ms, kind, draw: chance.random() });
        }
        self.faults.sort_by_key(|fault| fault.at_ms);
        // Only sealed segments are scrubbed.
        self.with_much_to_append()
    }

    /// Cuts off leaders again and again in some scenarios, just long enough for the others to elect
    /// a leader, to commit a little and to trim it. A leader that comes back then receives a
    /// snapshot where it has entries of its own.
    pub(in crate::scenario) fn with_branches(mut self) -> Self {
        let mut chance = StdRng::seed_from_u64(self.seed ^ OF_BRANCHES);
        if self.nodes < u64::from(SPARE) || chance.random_range(0..ONE_IN_BRANCHING) > 0 {
            return self;
        }
        let log = self.logs.len();
        self.logs.push(LogPlan::without_retention("branching".to_owned(), SPARE));
        self.settings.insert("log.floor_step_bytes".to_owned(), 1);
        for client in &mut self.clients {
            client.jobs.push(Job::Append {
                log,
                batch_records: 1,
                value_bytes: 16,
                in_flight: 16,
                pause_ms: *[200, 500, 1_000].choose(&mut chance).expect("not empty"),
                delivery_timeout_ms: 300,
                idempotent: false,
                compression: 0,
            });
            client.jobs.push(Job::Trim { log, keep: 0, pause_ms: 20 });
        }
        self.with_leaders_cut_off(&mut chance, 0)
    }

    /// Lets addresses of nodes pass to another cluster for a while in some scenarios. Not where
    /// clients crash: a new one may find only the other cluster. Nor where clients make calls
    /// without the SDK, which name no cluster.
    pub(in crate::scenario) fn with_addresses_that_pass(mut self) -> Self {
        let mut chance = StdRng::seed_from_u64(self.seed ^ OF_PASSED);
        let mut jobs = self.clients.iter().flat_map(|client| &client.jobs);
        let names_none = jobs
            .any(|job| matches!(job, Job::Repeat { .. } | Job::Late { .. } | Job::Cursors { .. } | Job::Hold { .. }));
        let crashes = self.faults.iter().any(|fault| fault.kind == Kind::ClientCrash);
        let kind = Kind::AddressPasses;
        let possible = self.nodes >= kind.least_nodes() && !names_none && !crashes;
        if !possible || chance.random_range(0..ONE_IN_PASSED) > 0 {
            return self;
        }
        let mut at_ms = 0;
        loop {
            at_ms += chance.random_range(200..=2_000);
            if at_ms >= self.timing.chaos_ms {
                break;
            }
            let number = self.faults.len() as u64;
            let lasts_ms = chance.random_range(100..=3_000);
            self.faults.push(FaultPlan { number, at_ms, lasts_ms, kind, draw: chance.random() });
        }
        self.faults.sort_by_key(|fault| fault.at_ms);
        self
    }

    /// Suspends machines in some scenarios, while clients ask replicas for their age.
    pub(in crate::scenario) fn with_suspensions(mut self) -> Self {
        let mut chance = StdRng::seed_from_u64(self.seed ^ OF_SUSPENSIONS);
        if chance.random_range(0..ONE_IN_SUSPENDED) > 0 {
            return self;
        }
        let election_ms = self.settings["raft.election_timeout_max_ms"];
        let mut at_ms = 0;
        for _ in 0..MAX_SUSPENSIONS {
            at_ms += chance.random_range(300..=3_000);
            if at_ms >= self.timing.chaos_ms {
                break;
            }
            let lasts_ms = *[election_ms / 4, election_ms, 3 * election_ms].choose(&mut chance).expect("not empty");
            let number = self.next_fault();
            let kind = Kind::Suspend;
            self.faults.push(FaultPlan { number, at_ms, lasts_ms, kind, draw: chance.random() });
            at_ms += lasts_ms;
        }
        self.faults.sort_by_key(|fault| fault.at_ms);
        let logs = self.logs.len();
        for client in &mut self.clients {
            // A replica takes part again within one or two heartbeats after a suspension.
            let jobs = (0..2).map(|_| Job::Barrier { log: chance.random_range(0..logs), pause_ms: 5 });
            client.jobs.extend(jobs);
        }
        self
    }

    /// Restores a backup beside the cluster in some scenarios. Not with faults that would affect its
    /// machine too: every call to the copy has to succeed.
    pub(in crate::scenario) fn with_a_recovered_copy(mut self) -> Self {
        let mut chance = StdRng::seed_from_u64(self.seed ^ OF_COPIES);
        let everywhere = [Kind::Suspend, Kind::CertificatesExpire, Kind::KeysRevoked, Kind::AuthorityRotated];
        // A second process is judged without any other fault.
        let is_excluded =
            self.has_second_processes() || self.faults.iter().any(|fault| everywhere.contains(&fault.kind));
        if is_excluded || chance.random_range(0..ONE_IN_COPIED) > 0 {
            return self;
        }
        let number = self.next_fault();
        let at_ms = chance.random_range(0..self.timing.chaos_ms);
        self.faults.push(FaultPlan { number, at_ms, lasts_ms: 0, kind: Kind::RecoveredCopy, draw: chance.random() });
        self.faults.sort_by_key(|fault| fault.at_ms);
        self
    }

    /// Lets operations of key-value stores fail in some scenarios.
    pub(in crate::scenario) fn with_failing_metadata(mut self) -> Self {
        let mut chance = StdRng::seed_from_u64(self.seed ^ OF_METADATA);
        if chance.random_range(0..ONE_IN_FAILING_METADATA) > 0 {
            return self;
        }
        let mut at_ms = 0;
        loop {
            at_ms += chance.random_range(200..=3_000);
            if at_ms >= self.timing.chaos_ms {
                break;
            }
            let lasts_ms = *[20, 300, 1_000, 3_000].choose(&mut chance).expect("not empty");
            let number = self.next_fault();
            let kind = Kind::FailingMetadata;
            self.faults.push(FaultPlan { number, at_ms, lasts_ms, kind, draw: chance.random() });
        }
        self.faults.sort_by_key(|fault| fault.at_ms);
        // The index of sealed segments is in this store.
        if chance.random() { self.with_much_to_append() } else { self }
    }

    /// Lets one fault strike before all others in some scenarios, since its expected result is
    /// known only if nothing else is wrong.
    pub(in crate::scenario) fn with_a_lone_fault(mut self) -> Self {
        let mut chance = StdRng::seed_from_u64(self.seed ^ OF_LONE_FAULTS);
        let kind = *[Kind::SecondProcess, Kind::SecondProcess, Kind::OldDisk].choose(&mut chance).expect("not empty");
        if self.nodes < kind.least_nodes() || chance.random_range(0..ONE_IN_LONE) > 0 {
            return self;
        }
        let at_ms = chance.random_range(10..=1_000);
        let lasts_ms = match kind {
            Kind::OldDisk => chance.random_range(500..=3_000),
            // A second process takes a while to give up, or to catch up.
            _ => chance.random_range(2_500..=8_500),
        };
        self.faults.retain(|fault| fault.at_ms > at_ms + lasts_ms + QUIET_MS);
        let fault = FaultPlan { number: self.next_fault(), at_ms, lasts_ms, kind, draw: chance.random() };
        self.faults.insert(0, fault);
        self.with_copies_to_spare()
    }

    /// Adds a client that soon needs a new file, and trims, where disks have no space for more
    /// files.
    pub(in crate::scenario) fn with_disks_that_fill(mut self) -> Self {
        if self.faults.iter().any(|fault| fault.kind == Kind::DiskFull) {
            self.settings.insert("journal.segment_bytes".to_owned(), 2 << 20);
            self.settings.insert("log.floor_step_bytes".to_owned(), 1);
            if let Some(client) = self.clients.first_mut() {
                client.jobs.push(Job::Trim { log: 0, keep: 5, pause_ms: 500 });
            }
            return self.with_much_to_append();
        }
        self
    }
}
