//! Changes of the settings of a log that need a confirmation.

use quipu_sdk::{CleanupPolicy, LogConfig, LogSetting};

/// Returns true if a log may lose records, checkpoints, cursors or replicas when `setting` changes from its value in
/// `before` to its value in `after`.
pub fn keeps_less(setting: &LogSetting, before: &LogConfig, after: &LogConfig) -> bool {
    let old = setting.get(before).unwrap_or(setting.default);
    let new = setting.get(after).unwrap_or(setting.default);
    match setting.name {
        "retention_bytes" | "retention_ms" | "max_hold_bytes" | "max_hold_ms" | "cursor_expiry_ms" => {
            const UNLIMITED: u64 = 0;
            new != UNLIMITED && (old == UNLIMITED || new < old)
        }
        "replicas" | "keep_checkpoints" | "delete_retention_ms" | "min_compaction_lag_ms" => new < old,
        // The value is 0 or 1, so this is true if trimming is switched on.
        "trim_to_checkpoint" => new > old,
        "cleanup_policy" => {
            new != old
                && before.cleanup_policy != CleanupPolicy::CompactAndDelete
                && after.cleanup_policy != CleanupPolicy::Keep
        }
        _ => false,
    }
}
