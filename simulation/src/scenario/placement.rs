//! Scenarios in which nodes come and go, and logs move.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::{ClientPlan, Job, Scenario};

/// One run in this many, of those with three nodes or more, has an operator.
const ONE_IN_OPERATED: u32 = 3;
/// Separates the random numbers for that from all others.
const OF_PLACEMENT: u64 = 0x91ace << 28;

impl Scenario {
    /// Adds an operator to some scenarios, and a fourth node if they have three.
    pub(super) fn with_an_operator(mut self) -> Self {
        let mut chance = StdRng::seed_from_u64(self.seed ^ OF_PLACEMENT);
        if self.nodes < 3 || chance.random_range(0..ONE_IN_OPERATED) > 0 {
            return self;
        }
        self.nodes = self.nodes.max(4);
        self.zones = *[0, 0, 2, 3].choose(&mut chance).expect("not empty");
        let pause_ms = *[100, 400, 1_000].choose(&mut chance).expect("not empty");
        self.clients.push(ClientPlan { jobs: vec![Job::Operate { pause_ms, until_ms: self.timing.chaos_ms }] });
        self
    }

    /// Lets the first log have one replica, and adds a client that raises and lowers that number.
    pub(super) fn with_resizes(mut self) -> Self {
        self.nodes = 3;
        self.logs[0].replicas = 1;
        self.clients.push(ClientPlan { jobs: vec![Job::Resize { until_ms: self.timing.chaos_ms }] });
        self
    }

    /// Returns true if a client changes nodes and moves logs.
    pub(crate) fn has_operator(&self) -> bool {
        self.clients
            .iter()
            .flat_map(|client| &client.jobs)
            .any(|job| matches!(job, Job::Operate { .. } | Job::Resize { .. }))
    }
}
