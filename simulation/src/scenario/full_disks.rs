//! Scenarios in which disks fill up, until a trim or a deletion heals them.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};

use super::Scenario;

/// Separates the random numbers for full disks from all others.
const OF_FULL_DISKS: u64 = 0xf0_11d1 << 16;
/// One run in this many, of those with small segments, has full disks.
const ONE_IN_FULL: u32 = 6;

/// Disks that fill up, and the operator's reaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FullDisksPlan {
    /// Nodes whose disks fill up, each with the number of segments that it has space for.
    pub disks: Vec<(u64, u64)>,
    /// True if another program takes the rest of these disks at once, in the middle of the appends.
    pub by_another_program: bool,
    /// Nodes that are killed and started while the disks are full.
    pub restarts: Vec<u64>,
    /// The way to free the space.
    pub remedy: Remedy,
}

/// A way to free the space of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Remedy {
    /// A trim that keeps this percentage of the records.
    Trim(u64),
    /// The deletion of the log.
    Delete,
}

impl Scenario {
    /// Fills the disks of any subset of the nodes in some scenarios.
    pub(super) fn with_full_disks(mut self) -> Self {
        let mut chance = StdRng::seed_from_u64(self.seed ^ OF_FULL_DISKS);
        if self.settings["journal.segment_bytes"] > 2 << 20 || chance.random_range(0..ONE_IN_FULL) > 0 {
            return self;
        }
        // Followers use part of the reserve, so that appends have to fill it.
        self.settings
            .insert("storage.low_space_bytes".to_owned(), *[2 << 20, 4 << 20].choose(&mut chance).expect("not empty"));
        let subset = chance.random_range(1..1_u64 << self.nodes);
        let full = (1..=self.nodes).filter(|node| subset >> (node - 1) & 1 == 1);
        self.full_disks = Some(FullDisksPlan {
            disks: full.map(|node| (node, chance.random_range(6..=8))).collect(),
            by_another_program: chance.random_range(0..3) == 0,
            restarts: (1..=self.nodes).filter(|_| chance.random_range(0..3) == 0).collect(),
            remedy: *[Remedy::Trim(0), Remedy::Trim(20), Remedy::Delete].choose(&mut chance).expect("not empty"),
        });
        self
    }
}
