//! Scenarios with two releases. Each is the scenario of another family, with the steps of an upgrade among its faults.

use quipu_protocol::{ClusterLevel, SupportedLevels, WITH_TEST_LEVEL};
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::{FaultPlan, Scenario, pick};
use crate::fault_kind::Kind;

/// Shortest phase with faults, in milliseconds. It leaves time for a finalization, and for work after it.
const MIN_CHAOS_MS: u64 = 3_500;

/// One scenario in this many has a build that writes a field too early.
const ONE_IN_DEFECTIVE: u32 = 6;

/// The steps, each as often as its share. The operator follows no order.
const STEPS: [Kind; 9] = [
    Kind::Upgrade,
    Kind::Upgrade,
    Kind::Upgrade,
    Kind::Upgrade,
    Kind::RollBack,
    Kind::RollBack,
    Kind::Finalize,
    Kind::Finalize,
    Kind::Finalize,
];

/// The levels of the two builds of a run. Nodes begin with the former one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Releases {
    pub(crate) former: SupportedLevels,
    pub(crate) next: SupportedLevels,
}

impl Scenario {
    /// The builds between which its nodes change.
    pub(crate) const fn releases(&self) -> Releases {
        if self.begins_at_first_level {
            let former = SupportedLevels { min: ClusterLevel::FIRST, max: ClusterLevel::FIRST };
            Releases { former, next: SupportedLevels::RELEASED }
        } else {
            Releases { former: SupportedLevels::RELEASED, next: WITH_TEST_LEVEL }
        }
    }

    /// Turns the scenario's upgrade into the one from the first level to this release.
    pub(super) fn beginning_at_first_level(mut self, chance: &mut StdRng) -> Self {
        self.begins_at_first_level = true;
        // That field belongs to the level of tests, which neither of the two builds has.
        self.faults.retain(|fault| fault.kind != Kind::UnknownField);
        // Without roll-backs, the finalization often comes while faults still strike.
        if chance.random_ratio(2, 3) {
            for fault in self.faults.iter_mut().filter(|fault| fault.kind == Kind::RollBack) {
                fault.kind = Kind::Upgrade;
            }
        }
        self
    }

    /// Returns true if nodes change between the builds of two releases.
    pub(crate) fn has_upgrades(&self) -> bool {
        self.begins_at_first_level || self.faults.iter().any(|fault| fault.kind.is_of_an_upgrade())
    }

    /// Returns true if further restarts of nodes would disturb nothing that the scenario judges.
    pub(super) fn suits_upgrades(&self) -> bool {
        let is_judged_alone = self.has_second_processes() || self.burst.is_some() || self.full_disks.is_some();
        // An unnoticed copy is harmless only while a peer with the lost entries runs, and an upgrade could stop that peer.
        let needs_a_witness = self.faults.iter().any(|fault| fault.kind == Kind::UnnoticedCopy);
        self.component.is_none() && !is_judged_alone && !needs_a_witness && !self.has_upgrades()
    }

    /// Adds upgrades, roll-backs and finalizations at random times.
    pub(super) fn with_upgrades(mut self, chance: &mut StdRng) -> Self {
        self.timing.chaos_ms = self.timing.chaos_ms.max(MIN_CHAOS_MS);
        let longest_pause_ms = self.timing.chaos_ms / 6;
        let mut steps = Vec::new();
        let mut at_ms = chance.random_range(0..longest_pause_ms);
        while at_ms < self.timing.chaos_ms {
            steps.push((at_ms, pick(chance, &STEPS)));
            // Some steps follow each other at once, as if two operators worked on the cluster.
            at_ms += if chance.random_ratio(1, 4) {
                chance.random_range(0..50)
            } else {
                chance.random_range(50..longest_pause_ms)
            };
        }
        if chance.random_ratio(1, ONE_IN_DEFECTIVE) {
            steps.push((chance.random_range(0..self.timing.chaos_ms), Kind::UnknownField));
        }
        for (at_ms, kind) in steps {
            let lasts_ms = pick(chance, &[0, 50, 300]);
            self.faults.push(FaultPlan { number: self.next_fault(), at_ms, lasts_ms, kind, draw: chance.random() });
        }
        self.faults.sort_by_key(|fault| fault.at_ms);
        self
    }
}
