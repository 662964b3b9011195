//! Changes of the settings of a log that need a confirmation.

use quipu_sdk::{CleanupPolicy, LogConfig, LogSetting};

/// Returns true if a log may lose records, checkpoints, cursors or copies when `setting` changes in this way.
pub fn keeps_less(setting: &LogSetting, before: &LogConfig, after: &LogConfig) -> bool {
    let [old, new] = [before, after].map(|config| setting.get(config).unwrap_or(setting.default));
    match setting.name {
        // 0 is unlimited.
        "retention_bytes" | "retention_ms" | "max_hold_bytes" | "max_hold_ms" | "cursor_expiry_ms" => {
            new.wrapping_sub(1) < old.wrapping_sub(1)
        }
        "replicas" | "keep_checkpoints" | "delete_retention_ms" | "min_compaction_lag_ms" => new < old,
        "trim_to_checkpoint" => new > old,
        "cleanup_policy" => new != old && before.cleanup_policy != CleanupPolicy::CompactAndDelete,
        _ => false,
    }
}
