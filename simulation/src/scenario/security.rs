//! Scenarios with TLS: users whose permissions change, and rotations of certificates.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::{ClientPlan, FaultPlan, Job, LogPlan, Scenario};
use crate::fault_kind::Kind;

/// One run in this many uses TLS.
const ONE_IN_SECURED: u32 = 3;
/// Separates the random numbers for that from all others.
const OF_SECURITY: u64 = 0x5ec0 << 32;

const MAX_RULES_AGE: &str = "security.max_rules_age_ms";
/// Default of that setting.
const DEFAULT_RULES_AGE_MS: u64 = 4_000;
/// Time on top of that setting in which a change has to reach all connections, in milliseconds.
const PROPAGATION_MS: u64 = 1_000;

/// Login timeout in scenarios with rotations, in milliseconds.
const LOGIN_TIMEOUT_MS: u64 = 1_000;
/// Time for which a certificate stays valid after it was replaced, in milliseconds.
pub(crate) const OVERLAP_MS: u64 = LOGIN_TIMEOUT_MS + 500;

impl Scenario {
    /// Lets some scenarios use TLS.
    pub(super) fn with_security(mut self) -> Self {
        let mut chance = StdRng::seed_from_u64(self.seed ^ OF_SECURITY);
        if chance.random_range(0..ONE_IN_SECURED) > 0 {
            return self;
        }
        self.secured = true;
        // Mostly below the default, since few faults last that long.
        let age_ms = *[0, 500, 500, 1_000, 1_000, DEFAULT_RULES_AGE_MS].choose(&mut chance).expect("not empty");
        self.settings.insert(MAX_RULES_AGE.to_owned(), age_ms);
        self.with_users(&mut chance).with_rotations(&mut chance)
    }

    /// Adds an administrator with its users. Not where a new client may find another cluster first, or
    /// where a second process ends with audit records in its memory.
    fn with_users(mut self, chance: &mut StdRng) -> Self {
        if self.has_another_cluster() || self.has_second_processes() || chance.random_range(0..4) == 0 {
            return self;
        }
        let log = self.logs.len();
        let replicas = u32::try_from(self.nodes.min(3)).expect("at most three");
        self.logs.push(LogPlan::without_retention("guarded".to_owned(), replicas));
        // Readers need new records also while their users may not append.
        let append = Job::Append {
            log,
            batch_records: 1,
            value_bytes: 16,
            in_flight: 1,
            pause_ms: 300,
            delivery_timeout_ms: 3_000,
            idempotent: true,
            compression: 0,
        };
        let pause_ms = *[100, 300, 600].choose(chance).expect("not empty");
        self.clients.push(ClientPlan { jobs: vec![append, Job::Access { log, pause_ms }] });
        self
    }

    /// Lets the permissions of several users change all the time, with a short limit for the age of rules.
    pub(super) fn with_busy_administrators(mut self) -> Self {
        self.settings.insert(MAX_RULES_AGE.to_owned(), 500);
        self.clients.truncate(1);
        self.clients.extend(vec![ClientPlan { jobs: vec![Job::Access { log: 0, pause_ms: 200 }] }; 2]);
        Self { secured: true, ..self }
    }

    /// Adds rotations. They close connections at any later time, which the checks of second processes
    /// and of old disks do not expect.
    fn with_rotations(mut self, chance: &mut StdRng) -> Self {
        let needs_calm = self.faults.iter().any(|fault| matches!(fault.kind, Kind::SecondProcess | Kind::OldDisk));
        if needs_calm || chance.random_range(0..4) == 0 {
            return self;
        }
        self.settings.insert("security.login_timeout_ms".to_owned(), LOGIN_TIMEOUT_MS);
        self.clients[0].jobs.push(Job::RevokeKeys);
        let mut kinds = vec![Kind::KeysRevoked, Kind::AuthorityRotated];
        if self.has_exact_clocks() {
            kinds.push(Kind::CertificatesExpire);
        }
        let mut at_ms = 0;
        loop {
            at_ms += chance.random_range(100..=3_000);
            if at_ms >= self.timing.chaos_ms {
                break;
            }
            let kind = *kinds.choose(chance).expect("not empty");
            let lasts_ms = if kind == Kind::CertificatesExpire { chance.random_range(200..=1_000) } else { OVERLAP_MS };
            let number = self.next_fault();
            self.faults.push(FaultPlan { number, at_ms, lasts_ms, kind, draw: chance.random() });
        }
        self.faults.sort_by_key(|fault| fault.at_ms);
        self
    }

    /// Returns true if all wall clocks show the time of the history, so that expiries can be judged.
    pub(crate) fn has_exact_clocks(&self) -> bool {
        !self.faults.iter().any(|fault| matches!(fault.kind, Kind::ClockSkew | Kind::ClockJump | Kind::Suspend))
    }

    /// Time after which an acknowledged revocation holds on every node; `None` if there is no limit.
    pub(crate) fn revocation_limit(&self) -> Option<Duration> {
        let age_ms = self.settings.get(MAX_RULES_AGE).copied().unwrap_or(DEFAULT_RULES_AGE_MS);
        (age_ms > 0).then(|| Duration::from_millis(age_ms + PROPAGATION_MS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn third_of_the_scenarios_is_secured() {
        let secured = crate::scenario::Family::Full
            .seeds(0)
            .take(600)
            .map(Scenario::draw)
            .filter(|scenario| scenario.secured)
            .count();
        assert!((150..250).contains(&secured), "{secured} of 600");
    }

    #[test]
    fn stored_scenario_without_the_field_is_not_secured() {
        let mut stored = serde_json::to_value(Scenario { secured: true, ..Scenario::draw(1) }).expect("plain data");
        stored.as_object_mut().expect("an object").remove("secured");
        assert!(!serde_json::from_value::<Scenario>(stored).expect("plain data").secured);
    }
}
