//! The configuration of a log.
//!
//! The fields and their methods are derived from the table of settings in `quipu-protocol`. The checks and the texts are
//! those of the messages, so that a client and a node agree on them.

use std::fmt;

use quipu_protocol::batch::Codecs;
use quipu_protocol::{BadSetting, CleanupPolicy, LogUnit, ParseSettingError, Writers, v1};

use crate::options::setters;
use crate::wire::FromMessage;

/// Declares [`LogConfig`] and [`LogAlteration`], given the rows of the table.
macro_rules! log_types {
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
        #[non_exhaustive]
        pub struct LogConfig {
            $(
                #[doc = $help]
                #[doc = concat!("Default: ", $default_text, ".")]
                pub $field: $type,
            )*
        }

        setters!(LogConfig { $($field: impl Into<$type>),* });

        impl LogConfig {
            pub(crate) const fn on_wire(self) -> v1::LogConfig {
                v1::LogConfig { $($field: self.$field),* }
            }
        }

        impl FromMessage<v1::LogConfig> for LogConfig {
            fn of(message: v1::LogConfig) -> Self {
                Self { $($field: message.$field),* }
            }
        }

        alteration! { $($($field: $type = $alteration,)?)* }
    };
}

/// Declares [`LogAlteration`], given the settings that have a number in alterations.
macro_rules! alteration {
    ($($field:ident: $type:ty = $number:literal,)*) => {
        /// A change of a log's configuration. `None` changes nothing, `Some(None)` sets the default.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        pub struct LogAlteration {
            $(
                #[doc = concat!("New value of [`LogConfig::", stringify!($field), "`](field@LogConfig::", stringify!($field), ").")]
                pub $field: Option<$type>,
            )*
        }

        impl LogAlteration {
            $(
                #[doc = concat!("Changes [`", stringify!($field), "`](field@LogConfig::", stringify!($field), ").")]
                #[must_use]
                pub fn $field(mut self, $field: impl Into<$type>) -> Self {
                    self.$field = Some($field.into());
                    self
                }
            )*

            pub(crate) const fn on_wire(self) -> v1::LogAlteration {
                v1::LogAlteration { $($field: self.$field),* }
            }
        }

        impl FromMessage<v1::LogAlteration> for LogAlteration {
            fn of(message: v1::LogAlteration) -> Self {
                Self { $($field: message.$field),* }
            }
        }
    };
}

quipu_protocol::with_log_settings!(log_types);

impl LogConfig {
    /// The value of [`min_dirty_ratio`](field@Self::min_dirty_ratio) that stands for 1.
    pub const WHOLE_RATIO: u64 = v1::LogConfig::WHOLE_RATIO;
    /// The [`retention_ms`](field@Self::retention_ms) of a new [audit log](crate::LogName::audit): 90 days.
    pub const AUDIT_RETENTION_MS: u64 = v1::LogConfig::AUDIT_RETENTION_MS;
    /// The lowest [`retention_ms`](field@Self::retention_ms) of the audit log: 1 day.
    pub const MIN_AUDIT_RETENTION_MS: u64 = v1::LogConfig::MIN_AUDIT_RETENTION_MS;

    /// Returns true if the log keeps only the newest record of each key.
    pub const fn is_compacted(&self) -> bool {
        self.on_wire().is_compacted()
    }

    /// Returns true if old records move to the object store.
    pub const fn is_tiered(&self) -> bool {
        self.on_wire().is_tiered()
    }

    /// Returns the settings that are set, with their values.
    pub fn settings(&self) -> impl Iterator<Item = (&'static LogSetting, u64)> + '_ {
        LOG_SETTINGS.iter().filter_map(move |setting| Some((setting, setting.get(self)?)))
    }

    /// Checks the range of each value.
    ///
    /// # Errors
    /// Names the first value that is out of its range.
    pub fn check(&self) -> Result<(), BadSetting> {
        self.on_wire().check()
    }

    /// Checks that the values agree with each other.
    ///
    /// # Errors
    /// Fails if two settings contradict each other. The error names one of them.
    pub fn check_relations(&self) -> Result<(), BadSetting> {
        self.on_wire().check_relations()
    }
}

impl LogAlteration {
    /// Returns `config` with this change.
    ///
    /// # Errors
    /// Names the first value that is out of its range.
    pub fn applied_to(&self, config: LogConfig) -> Result<LogConfig, BadSetting> {
        self.on_wire().applied_to(config.on_wire()).map(LogConfig::of)
    }
}

/// Shows the settings that are set: `replicas 3, max_batch_bytes 1048576`.
impl fmt::Display for LogConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.on_wire(), f)
    }
}

/// Shows the settings that it changes, and 0 for one that gets its default.
impl fmt::Display for LogAlteration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.on_wire(), f)
    }
}

/// All settings of a log, for programs that handle them by name.
pub const LOG_SETTINGS: &[LogSetting] = &{
    const ROWS: &[quipu_protocol::LogSetting] = quipu_protocol::LOG_SETTINGS;
    let mut settings = [LogSetting::of(&ROWS[0]); ROWS.len()];
    let mut index = 1;
    while index < ROWS.len() {
        settings[index] = LogSetting::of(&ROWS[index]);
        index += 1;
    }
    settings
};

/// A setting of a log. Its values are numbers here, whatever the type of its field is.
#[derive(Clone, Copy, derive_more::Debug)]
#[debug("LogSetting({name})")]
pub struct LogSetting {
    /// Name of its field.
    pub name: &'static str,
    /// Unit of its value.
    pub unit: LogUnit,
    /// Smallest value.
    pub least: u64,
    /// Largest value.
    pub most: u64,
    /// Value that holds while it is not set; 0 if the default is not a number.
    pub default: u64,
    /// The default, for people.
    pub default_text: &'static str,
    /// Its effect, for people.
    pub help: &'static str,
    row: &'static quipu_protocol::LogSetting,
}

impl LogSetting {
    const fn of(row: &'static quipu_protocol::LogSetting) -> Self {
        let quipu_protocol::LogSetting { name, unit, least, most, default, default_text, help, .. } = *row;
        Self { name, unit, least, most, default, default_text, help, row }
    }

    /// Returns its value in `config`; `None` while it is not set.
    pub fn get(&self, config: &LogConfig) -> Option<u64> {
        self.row.get(&config.on_wire())
    }

    /// Sets it in `config`.
    pub fn set(&self, config: &mut LogConfig, value: u64) {
        let mut message = config.on_wire();
        self.row.set(&mut message, value);
        *config = LogConfig::of(message);
    }

    /// Adds it to `change`, if it is alterable.
    pub fn alter(&self, change: &mut LogAlteration, value: u64) {
        let mut message = change.on_wire();
        self.row.alter(&mut message, value);
        *change = LogAlteration::of(message);
    }

    /// Returns true if it can be altered while the log is in use.
    pub const fn is_alterable(&self) -> bool {
        self.row.is_alterable()
    }

    /// Returns false for a setting that only programs use.
    pub fn has_flag(&self) -> bool {
        self.row.has_flag()
    }

    /// Returns true if it is a limit, which the text `none` removes.
    pub fn is_limit(&self) -> bool {
        self.row.is_limit()
    }

    /// Returns the text of a value.
    pub fn text(&self, value: u64) -> String {
        self.row.text(value)
    }

    /// Parses a value. A size or a duration may have a [unit](crate::units). The cluster checks the range of a count.
    ///
    /// # Errors
    /// The message says which texts are expected.
    pub fn parse(&self, text: &str) -> Result<u64, ParseSettingError> {
        self.row.parse(text)
    }

    /// Returns its help, its range and its default in one paragraph.
    pub fn description(&self) -> String {
        self.row.description()
    }
}
