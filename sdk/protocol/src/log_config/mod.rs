//! Every setting of a log in one table: its name, type, unit, range, default and help.
//!
//! Each row determines a field of [`LogConfig`] and of [`LogAlteration`], its bytes on the wire and on disk, its
//! checks, its flag in `quipu log create` and `quipu log alter`, its JSON output, and its entries in `log_config.proto`
//! and in the table in `docs/reference/log-settings.md`.
//!
//! To add a setting, add a row with a number that is larger than all others, and the code that uses
//! the field. A number is never used for another setting.

mod encoding;
mod setting;
mod values;

use std::fmt;

use crate::batch::Codecs;
use setting::{Field, unless_default};
use values::Value;

pub use setting::{BadSetting, LogSetting, LogUnit, ParseSettingError};
pub use values::{CleanupPolicy, Writers};

/// Time to keep a cursor after its last commit, ms: 7 days.
pub const CURSOR_EXPIRY_MS: u64 = 7 * 24 * 60 * 60 * 1000;

/// Number of checkpoints that a log keeps by default.
pub const KEPT_CHECKPOINTS: u32 = 2;
/// Maximum number of checkpoints of a log.
pub const MAX_KEPT_CHECKPOINTS: u32 = 100;

/// Generates `LogConfig`, `LogAlteration` and `LOG_SETTINGS` from the rows of the table.
///
/// A field of `LogConfig` that is 0 is not set, unless 0 is in the range. In `LogAlteration`, 0 sets
/// the default if that is 0, and stands for itself otherwise.
macro_rules! log_settings {
    ($(
        $field:ident: $type:ty {
            number: $number:literal $(, in alterations $alteration:literal)?;
            range: $least:expr => $most:expr, $unit:ident;
            default: $default:expr, $default_text:literal;
            help: $help:literal;
        }
    )*) => {
        /// Configuration of a log. A new log has the default for each `None`.
        ///
        /// Creating a log again succeeds if the configuration is equal.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
        pub struct LogConfig {
            $(
                #[doc = $help]
                #[doc = concat!("Default: ", $default_text, ".")]
                pub $field: $type,
            )*
        }

        /// A change of a log's configuration. `None` changes nothing, `Some(None)` sets the default.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
        pub struct LogAlteration {
            $($(
                #[doc = concat!("See [`LogConfig::", stringify!($field), "`]. Number ", $alteration, " on the wire.")]
                pub $field: Option<$type>,
            )?)*
        }

        /// The table of all settings of a log.
        pub const LOG_SETTINGS: &[LogSetting] = &[$(LogSetting {
            name: stringify!($field),
            unit: LogUnit::$unit,
            least: $least,
            most: $most,
            default: $default,
            default_text: $default_text,
            help: $help,
            config: Field {
                number: $number,
                get: |config: &LogConfig| config.$field.number(),
                set: |config: &mut LogConfig, number: Option<u64>| config.$field = Value::of(number),
            },
            alteration: optional!($(Field {
                number: $alteration,
                get: |change: &LogAlteration| change.$field.map(|value| value.number().unwrap_or($default)),
                set: |change: &mut LogAlteration, number: Option<u64>| {
                    change.$field = number.map(|number| Value::of(unless_default(number, $default)));
                },
            })?),
        },)*];
    };
}

macro_rules! optional {
    () => {
        None
    };
    ($value:expr) => {
        Some($value)
    };
}

/// Passes the rows to the macro `$define`. This crate derives its messages from them, and the SDK its own types.
///
/// `number` is that of the field in `LogConfig`, and `in alterations` that in `LogAlteration`. A
/// setting without the second one cannot be altered. `default` is a number and its text.
#[macro_export]
macro_rules! with_log_settings {
    ($define:ident) => {
        $define! {
            replicas: Option<u32> {
                number: 1, in alterations 1;
                range: 1 => 1_000, Count;
                default: 0, "3, or the number of nodes until the cluster has three";
                help: "Number of nodes that keep a copy.";
            }
            max_batch_bytes: Option<u32> {
                number: 2, in alterations 2;
                range: 1 << 10 => 64 << 20, Bytes;
                default: 1 << 20, "1 MiB, unless log.max_batch_bytes of the nodes says otherwise";
                help: "Largest batch that an append may carry, in bytes.";
            }
            retention_bytes: Option<u64> {
                number: 3, in alterations 3;
                range: 1 => u64::MAX, Bytes;
                default: 0, "unlimited";
                help: "Bytes of batches to keep, as stored. Older records are deleted, but never the newest entry.";
            }
            retention_ms: Option<u64> {
                number: 4, in alterations 4;
                range: 1 => u64::MAX, Milliseconds;
                default: 0, "unlimited";
                help: "Time to keep records, in milliseconds, or with a unit on the command line, such as 7d. Time without a leader and jumps of clocks do not count.";
            }
            codecs: Codecs {
                number: 5, in alterations 5;
                range: 1 => Codecs::KNOWN as u64, Codecs;
                default: 0, "any";
                help: "Codecs that batches may have: none, gzip, snappy, lz4 and zstd, separated by commas. Clients do not compress batches that would not get smaller: include none.";
            }
            max_timestamp_before_ms: Option<u64> {
                number: 6, in alterations 6;
                range: 1 => u64::MAX, Milliseconds;
                default: 0, "unlimited";
                help: "Maximum time by which a record's timestamp may be behind the leader's clock, in milliseconds.";
            }
            max_timestamp_after_ms: Option<u64> {
                number: 7, in alterations 7;
                range: 1 => u64::MAX, Milliseconds;
                default: 0, "unlimited";
                help: "Maximum time by which a record's timestamp may be ahead of the leader's clock, in milliseconds.";
            }
            writers: Writers {
                number: 8;
                range: 1 => 1, Writers;
                default: 0, "shared";
                help: "Clients that may append: all (shared), or only the holder of the writer epoch (exclusive).";
            }
            cursor_expiry_ms: Option<u64> {
                number: 40, in alterations 40;
                range: 0 => u64::MAX, Milliseconds;
                default: CURSOR_EXPIRY_MS, "604800000, which is 7 days";
                help: "Time to keep a cursor after its last commit, in milliseconds; 0 for ever.";
            }
            max_hold_bytes: Option<u64> {
                number: 50, in alterations 50;
                range: 1 => u64::MAX, Bytes;
                default: 0, "unlimited";
                help: "Bytes of batches that a cursor may hold, beyond retention_bytes. A larger hold ends when retention or a trim reaches it.";
            }
            max_hold_ms: Option<u64> {
                number: 51, in alterations 51;
                range: 1 => u64::MAX, Milliseconds;
                default: 0, "unlimited";
                help: "Longest time for which a hold lasts without a commit of its cursor, in milliseconds.";
            }
            cursor_commit_interval_ms: Option<u64> {
                number: 52, in alterations 52;
                range: 1 => 4_000, Milliseconds;
                default: 0, "log.cursor_commit_interval_ms of the leader's node";
                help: "Longest time for which a cursor commit waits to share an entry with others, in milliseconds.";
            }
            keep_checkpoints: Option<u32> {
                number: 53, in alterations 53;
                range: 1 => MAX_KEPT_CHECKPOINTS as u64, Count;
                default: KEPT_CHECKPOINTS as u64, "2";
                help: "Number of checkpoints to keep. A new checkpoint deletes those with the lowest offsets beyond it.";
            }
            trim_to_checkpoint: bool {
                number: 54, in alterations 54;
                range: 1 => 1, Switch;
                default: 0, "off";
                help: "Each new checkpoint trims the log up to the oldest kept one, as far as holds allow.";
            }
            cleanup_policy: CleanupPolicy {
                number: 55, in alterations 55;
                range: 1 => 3, CleanupPolicy;
                default: 0, "delete";
                help: "Records to remove: those beyond the retention (delete), those whose key has a newer record (compact), both (compact,delete), or none (keep).";
            }
            delete_retention_ms: Option<u64> {
                number: 56, in alterations 56;
                range: 0 => u64::MAX, Milliseconds;
                default: LogConfig::DELETE_RETENTION_MS, "86400000, which is 1 day";
                help: "Time to keep a tombstone after key compaction has reached it, in milliseconds.";
            }
            min_compaction_lag_ms: Option<u64> {
                number: 57, in alterations 57;
                range: 0 => u64::MAX, Milliseconds;
                default: 0, "0";
                help: "Age below which key compaction leaves records alone, in milliseconds.";
            }
            max_compaction_lag_ms: Option<u64> {
                number: 58, in alterations 58;
                range: 1 => u64::MAX, Milliseconds;
                default: 0, "unlimited";
                help: "Age of a record at which key compaction begins, however few records are new, in milliseconds.";
            }
            min_dirty_ratio: Option<u64> {
                number: 59, in alterations 59;
                range: 0 => LogConfig::WHOLE_RATIO, Ratio;
                default: LogConfig::MIN_DIRTY_RATIO, "0.5";
                help: "Share of the bytes that has to be new for key compaction to begin, from 0 to 1. Programs give it in millionths.";
            }
            compaction_wait_ms: Option<u64> {
                number: 60, in alterations 60;
                range: 1 => u64::MAX, Milliseconds;
                default: LogConfig::COMPACTION_WAIT_MS, "604800000, which is 7 days";
                help: "Longest time for which key compaction waits for 4 MiB of new records, in milliseconds.";
            }
            local_retention_bytes: Option<u64> {
                number: 61, in alterations 61;
                range: 1 => u64::MAX, Bytes;
                default: 0, "unlimited";
                help: "Bytes of batches to keep on the nodes. Older records move to the object store, and stay readable.";
            }
            local_retention_ms: Option<u64> {
                number: 62, in alterations 62;
                range: 1 => u64::MAX, Milliseconds;
                default: 0, "unlimited";
                help: "Time to keep records on the nodes, in milliseconds. Older ones move to the object store, and stay readable.";
            }
            restoring: Option<u64> {
                number: 63, in alterations 63;
                range: 1 => u64::MAX, Count;
                default: 0, "none";
                help: "Id of the restore that is filling the log. Set and removed by `quipu restore`. The log serves no clients meanwhile.";
            }
            transactions: bool {
                number: 64, in alterations 64;
                range: 1 => 1, Switch;
                default: 0, "off";
                help: "Accept transactions, which leave offsets without records. Partitions of topics always do, exclusive logs never.";
            }
            append_time: bool {
                number: 68, in alterations 68;
                range: 1 => 1, Switch;
                default: 0, "off";
                help: "Replace the timestamps of new records by the time of their append, on the leader's clock. The limits of timestamps then have no effect.";
            }
        }
    };
}

with_log_settings!(log_settings);

impl LogConfig {
    /// Default of `delete_retention_ms`.
    pub const DELETE_RETENTION_MS: u64 = 24 * 60 * 60 * 1000;
    /// Default of `compaction_wait_ms`: 7 days. A log with less than 4 MiB of new records may wait this long for key
    /// compaction, which would gain little space there.
    pub const COMPACTION_WAIT_MS: u64 = 7 * 24 * 60 * 60 * 1000;
    /// `retention_ms` of a new audit log: 90 days. Its size is unlimited, so that a flood cannot displace older records.
    pub const AUDIT_RETENTION_MS: u64 = 90 * 24 * 60 * 60 * 1000;
    /// Lowest `retention_ms` of the audit log: 1 day.
    pub const MIN_AUDIT_RETENTION_MS: u64 = 24 * 60 * 60 * 1000;
    /// The number that stands for a ratio of 1. Ratios are stored in millionths.
    pub const WHOLE_RATIO: u64 = 1_000_000;
    /// Default of `min_dirty_ratio`.
    pub const MIN_DIRTY_RATIO: u64 = Self::WHOLE_RATIO / 2;

    /// Returns true if the log keeps only the newest record of each key.
    pub const fn is_compacted(&self) -> bool {
        matches!(self.cleanup_policy, CleanupPolicy::Compact | CleanupPolicy::CompactAndDelete)
    }

    /// Returns true if old records move to the object store.
    pub const fn is_tiered(&self) -> bool {
        self.local_retention_bytes.is_some() || self.local_retention_ms.is_some()
    }

    /// Checks that the values agree with each other.
    ///
    /// # Errors
    /// Fails if two settings contradict each other. The error names one of them.
    pub fn check_relations(&self) -> Result<(), BadSetting> {
        if self.is_compacted() && self.is_tiered() {
            let reason = "a compacted log stays on the nodes: remove its local retention, or use the policy delete";
            return Err(BadSetting { setting: "cleanup_policy", reason: reason.to_owned() });
        }
        if self.transactions && self.writers == Writers::Exclusive {
            let reason = "an exclusive log accepts none: use shared writers".to_owned();
            return Err(BadSetting { setting: "transactions", reason });
        }
        match (self.min_compaction_lag_ms, self.max_compaction_lag_ms) {
            (Some(least), Some(most)) if most < least => Err(BadSetting {
                setting: "max_compaction_lag_ms",
                reason: format!("{most} is below min_compaction_lag_ms, which is {least}"),
            }),
            _ => Ok(()),
        }
    }

    /// The settings that differ from their defaults, and their values.
    pub fn settings(&self) -> impl Iterator<Item = (&'static LogSetting, u64)> + '_ {
        LOG_SETTINGS.iter().filter_map(move |setting| Some((setting, setting.get(self)?)))
    }

    /// Checks the range of each value.
    ///
    /// # Errors
    /// Names the first one that is out of its range.
    pub fn check(&self) -> Result<(), BadSetting> {
        self.settings().try_for_each(|(setting, value)| setting.check(value))
    }
}

impl LogAlteration {
    /// Returns `config` with this alteration applied.
    ///
    /// # Errors
    /// Names the first value that is out of its range.
    pub fn applied_to(&self, mut config: LogConfig) -> Result<LogConfig, BadSetting> {
        for (setting, value) in self.settings() {
            setting.check(value)?;
            setting.set(&mut config, value);
        }
        Ok(config)
    }

    fn settings(&self) -> impl Iterator<Item = (&'static LogSetting, u64)> + '_ {
        LOG_SETTINGS.iter().filter_map(move |setting| Some((setting, setting.altered(self)?)))
    }
}

/// `replicas 3, max_batch_bytes 1048576`.
impl fmt::Display for LogConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let settings: Vec<String> =
            self.settings().map(|(setting, value)| format!("{} {}", setting.name, setting.text(value))).collect();
        f.write_str(&settings.join(", "))
    }
}

/// Shows the settings that it changes, and 0 for one that gets its default.
impl fmt::Display for LogAlteration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let settings: Vec<String> =
            self.settings().map(|(setting, value)| format!("{} {}", setting.name, setting.text(value))).collect();
        f.write_str(&settings.join(", "))
    }
}

#[cfg(test)]
mod documents;
#[cfg(test)]
mod tests;
