//! One setting of a log: reads, writes, parses, prints and checks its value.

use super::values::Value as _;
use super::{CleanupPolicy, LogAlteration, LogConfig, Writers};
use crate::batch::{Codecs, UnknownCompression};
use crate::units::{self, UnitError};

/// Unit of a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogUnit {
    /// A number of things.
    Count,
    /// Bytes.
    Bytes,
    /// Milliseconds.
    Milliseconds,
    /// A set of [`Codecs`].
    Codecs,
    /// [`Writers`].
    Writers,
    /// A [`CleanupPolicy`].
    CleanupPolicy,
    /// Millionths.
    Ratio,
    /// On or off.
    Switch,
}

/// A setting of a log. Its values are numbers here, as on the wire.
#[derive(derive_more::Debug)]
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
    pub(super) config: Field<LogConfig>,
    pub(super) alteration: Option<Field<LogAlteration>>,
}

/// A field of a message.
pub(super) struct Field<M> {
    pub(super) number: u32,
    pub(super) get: fn(&M) -> Option<u64>,
    pub(super) set: fn(&mut M, Option<u64>),
}

/// A value is out of its range.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{setting}: {reason}")]
pub struct BadSetting {
    /// Name of the setting.
    pub setting: &'static str,
    /// The value and the range.
    pub reason: String,
}

/// Reason why a text is not a value of a setting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ParseSettingError {
    /// The text has none of the setting's forms.
    #[error("expected {0}")]
    Expected(&'static str),
    /// The text is not a number, or the number is too small.
    #[error("expected a number from {least}")]
    Number {
        /// Smallest number that can be parsed.
        least: u64,
    },
    /// The text names an unknown codec.
    #[error(transparent)]
    Codec(#[from] UnknownCompression),
    /// The text is not a size, or not a duration.
    #[error(transparent)]
    Unit(#[from] UnitError),
}

/// Returns `number`, unless it stands for the default.
pub(super) fn unless_default(number: u64, default: u64) -> Option<u64> {
    (number != 0 || default != 0).then_some(number)
}

impl LogSetting {
    /// Its value in `config`; `None` while it is not set.
    pub fn get(&self, config: &LogConfig) -> Option<u64> {
        let value = (self.config.get)(config)?;
        self.unless_unset(value)
    }

    /// Sets it in `config`.
    pub fn set(&self, config: &mut LogConfig, value: u64) {
        (self.config.set)(config, self.unless_unset(value));
    }

    /// Returns `value`, or `None` if it is a 0 that is the default, or is not in the range.
    fn unless_unset(&self, value: u64) -> Option<u64> {
        let zero_is_a_value = self.least == 0 && self.default != 0;
        if value == 0 && !zero_is_a_value { None } else { Some(value) }
    }

    /// Returns true if it can be altered while the log is in use.
    pub const fn is_alterable(&self) -> bool {
        self.alteration.is_some()
    }

    /// Returns false for a setting that only programs use.
    pub fn has_flag(&self) -> bool {
        self.name != "restoring"
    }

    /// Changes it with `change`, if it is alterable.
    pub fn alter(&self, change: &mut LogAlteration, value: u64) {
        if let Some(field) = &self.alteration {
            (field.set)(change, Some(value));
        }
    }

    pub(super) const fn number(&self) -> u32 {
        self.config.number
    }

    /// Returns the number of its field in an alteration. That is 0, which no field has, if it is not alterable.
    pub(super) fn number_in_alterations(&self) -> u32 {
        self.alteration.as_ref().map_or(0, |field| field.number)
    }

    pub(crate) fn altered(&self, change: &LogAlteration) -> Option<u64> {
        self.alteration.as_ref().and_then(|field| (field.get)(change))
    }

    /// Returns true if it is a limit, which `none` removes.
    pub fn is_limit(&self) -> bool {
        self.default_text == "unlimited"
    }

    /// Text of a value.
    pub fn text(&self, value: u64) -> String {
        match self.unit {
            LogUnit::Codecs => Codecs::of(Some(value)).to_string(),
            LogUnit::Writers => Writers::of(Some(value)).to_string(),
            LogUnit::CleanupPolicy => CleanupPolicy::of(Some(value)).to_string(),
            LogUnit::Ratio => (value as f64 / LogConfig::WHOLE_RATIO as f64).to_string(),
            LogUnit::Switch => if value == 0 { "off" } else { "on" }.to_owned(),
            LogUnit::Count | LogUnit::Bytes | LogUnit::Milliseconds => value.to_string(),
        }
    }

    /// Parses a value. A size or a duration may have a [unit](crate::units).
    ///
    /// # Errors
    /// The message contains what is expected. The cluster checks the range of a count, but 0 is rejected here.
    pub fn parse(&self, text: &str) -> Result<u64, ParseSettingError> {
        match self.unit {
            LogUnit::Codecs => Ok(text.parse::<Codecs>()?.bits().into()),
            LogUnit::Writers => match text {
                "shared" => Ok(0),
                "exclusive" => Ok(1),
                _ => Err(ParseSettingError::Expected("shared or exclusive")),
            },
            LogUnit::CleanupPolicy => match text {
                "delete" => Ok(0),
                "compact" => Ok(1),
                "compact,delete" | "delete,compact" => Ok(2),
                "keep" => Ok(3),
                _ => Err(ParseSettingError::Expected("delete, compact, compact,delete or keep")),
            },
            #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it is from 0 to a million")]
            LogUnit::Ratio => match text.parse::<f64>() {
                Ok(ratio @ 0.0..=1.0) => Ok((ratio * LogConfig::WHOLE_RATIO as f64).round() as u64),
                _ => Err(ParseSettingError::Expected("a number from 0 to 1")),
            },
            LogUnit::Switch => match text {
                "off" => Ok(0),
                "on" => Ok(1),
                _ => Err(ParseSettingError::Expected("on or off")),
            },
            _ if self.is_limit() && text == "none" => Ok(0),
            LogUnit::Bytes => self.check_parsed(units::parse_size(text)?, units::size_text),
            LogUnit::Milliseconds => self.check_parsed(units::parse_milliseconds(text)?, units::milliseconds_text),
            LogUnit::Count => match text.parse() {
                Ok(count) if count >= self.least.min(1) => Ok(count),
                _ => Err(self.too_small()),
            },
        }
    }

    /// Checks the range of a size or a duration. `text` formats the bounds for the error.
    fn check_parsed(&self, value: u64, text: fn(u64) -> String) -> Result<u64, ParseSettingError> {
        if (self.least..=self.most).contains(&value) {
            return Ok(value);
        }
        if self.most == u64::MAX {
            return Err(self.too_small());
        }
        Err(UnitError::OutOfRange { least: text(self.least), most: text(self.most) }.into())
    }

    fn too_small(&self) -> ParseSettingError {
        if self.is_limit() {
            return ParseSettingError::Expected("a number from 1, or none");
        }
        ParseSettingError::Number { least: self.least.min(1) }
    }

    /// Help, range and default, in one paragraph.
    pub fn description(&self) -> String {
        format!("{}{} Default: {}", self.help, self.range(), self.default_text)
    }

    /// Returns a text such as ` From 1 to 10.`, or an empty one if any number is allowed.
    pub(super) fn range(&self) -> String {
        match (self.unit, self.most) {
            (LogUnit::Codecs | LogUnit::Writers | LogUnit::CleanupPolicy | LogUnit::Ratio | LogUnit::Switch, _)
            | (_, u64::MAX) => String::new(),
            (_, most) => format!(" From {} to {most}.", self.least),
        }
    }

    pub(super) fn check(&self, value: u64) -> Result<(), BadSetting> {
        let is_default = unless_default(value, self.default).is_none();
        if is_default || (self.least..=self.most).contains(&value) {
            return Ok(());
        }
        let reason = match self.unit {
            LogUnit::Codecs => format!("{value:#x} contains an unknown codec: expected {}", self.text(self.most)),
            LogUnit::Writers => format!("{value} is neither shared (0) nor exclusive (1)"),
            _ => {
                format!("{value} is not from {} to {}", self.least, self.most)
            }
        };
        Err(BadSetting { setting: self.name, reason })
    }
}
