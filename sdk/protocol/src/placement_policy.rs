//! The defaults and the bounds of the rules by which a cluster moves replicas. Nodes and clients check the same ones.

use crate::BadSetting;
use crate::v1::PlacementPolicy;

/// Shortest delay of a rule, in milliseconds.
const MIN_DELAY_MS: u64 = 1_000;
/// Lowest limit of a copy rate, in bytes per second.
pub const MIN_RATE: u64 = 100_000;

/// The policy of a new cluster.
pub const DEFAULT: PlacementPolicy = PlacementPolicy {
    restore_after_ms: Some(30 * 60_000),
    balance_after_ms: Some(5 * 60_000),
    copy_rate: Some(0),
    busy_copy_rate_per_core: Some(4_000_000),
};

/// Checks the values that are set in `policy`. The value 0 switches a rule off, and is always valid.
///
/// # Errors
/// Names the first value that is too low.
pub fn check(policy: PlacementPolicy) -> Result<(), BadSetting> {
    for (setting, value, minimum) in [
        ("restore_after_ms", policy.restore_after_ms, MIN_DELAY_MS),
        ("balance_after_ms", policy.balance_after_ms, MIN_DELAY_MS),
        ("copy_rate", policy.copy_rate, MIN_RATE),
        ("busy_copy_rate_per_core", policy.busy_copy_rate_per_core, MIN_RATE),
    ] {
        if let Some(value) = value
            && (1..minimum).contains(&value)
        {
            let reason = format!("{value} is too low: expected at least {minimum}, or switch it off");
            return Err(BadSetting { setting, reason });
        }
    }
    Ok(())
}
