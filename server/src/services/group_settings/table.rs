//! The settings that a share group can have, with their defaults and their valid values.
//!
//! Names and defaults are Kafka's, apart from the two that begin with `quipu.`. The ranges are wider than Kafka's: they
//! are those of a queue.

use std::ops::RangeInclusive;
use std::time::Duration;

use quipu_protocol::queues::{LOCK_MS, MAX_ATTEMPTS, MAX_UNFINISHED};
use quipu_protocol::{TopicName, v1};
use quipu_state::COPY_DEAD_LETTERS;

/// Maximum length of a value, in bytes. The longest one is the name of a topic.
const MAX_VALUE_BYTES: usize = TopicName::MAX_BYTES;

/// A setting of a group.
#[derive(Clone, Copy)]
pub(crate) struct Setting {
    pub(crate) name: &'static str,
    pub(crate) default: &'static str,
    pub(crate) values: Values,
}

/// The valid values of a setting.
#[derive(Clone, Copy)]
pub(crate) enum Values {
    /// A whole number from `min` to `max`.
    Number {
        min: u64,
        max: u64,
    },
    Boolean,
    /// One of these words.
    Word(&'static [&'static str]),
    /// A [`Start`].
    Start,
    /// The name of a topic, or nothing.
    Topic,
}

/// The offset at which a share group begins in a partition that it has not read before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::services) enum Start {
    Earliest,
    Latest,
    /// The first record that is not older than this.
    Since(Duration),
}

pub(super) const START: Setting = row("share.auto.offset.reset", "latest", Values::Start);
pub(super) const LOCK_DURATION: Setting = row("share.record.lock.duration.ms", "30000", numbers(LOCK_MS));
pub(super) const DELIVERY_LIMIT: Setting = row("share.delivery.count.limit", "5", counts(MAX_ATTEMPTS));
pub(super) const MAX_LOCKS: Setting = row("share.partition.max.record.locks", "2000", counts(MAX_UNFINISHED));
pub(super) const RENEW: Setting = row("share.renew.acknowledge.enable", "true", Values::Boolean);
pub(super) const SESSION_TIMEOUT: Setting = row("share.session.timeout.ms", "45000", numbers(1_000..=1_800_000));
pub(super) const HEARTBEAT_INTERVAL: Setting = row("share.heartbeat.interval.ms", "5000", numbers(100..=900_000));
pub(super) const DEAD_LETTER_TOPIC: Setting = row("errors.deadletterqueue.topic.name", "", Values::Topic);
pub(super) const COPY_RECORDS: Setting = row(COPY_DEAD_LETTERS, "false", Values::Boolean);
pub(super) const HOLD: Setting = row("quipu.share.hold.enable", "false", Values::Boolean);
pub(super) const TRIM: Setting = row("quipu.share.trim.enable", "false", Values::Boolean);

/// All settings of groups.
pub(crate) const GROUP_SETTINGS: [Setting; 14] = [
    START,
    LOCK_DURATION,
    DELIVERY_LIMIT,
    MAX_LOCKS,
    RENEW,
    SESSION_TIMEOUT,
    HEARTBEAT_INTERVAL,
    DEAD_LETTER_TOPIC,
    COPY_RECORDS,
    HOLD,
    TRIM,
    // The others are accepted, and have no effect. A queue never delivers aborted records, and no assignor runs.
    row("share.isolation.level", "read_committed", Values::Word(&["read_committed", "read_uncommitted"])),
    row("share.assignment.interval.ms", "0", numbers(0..=15_000)),
    row("share.assignor.offload.enable", "false", Values::Boolean),
];

const fn row(name: &'static str, default: &'static str, values: Values) -> Setting {
    Setting { name, default, values }
}

const fn numbers(range: RangeInclusive<u64>) -> Values {
    Values::Number { min: *range.start(), max: *range.end() }
}

const fn counts(range: RangeInclusive<u32>) -> Values {
    Values::Number { min: *range.start() as u64, max: *range.end() as u64 }
}

impl Setting {
    /// Finds the setting that a request names.
    pub(super) fn named(name: &str) -> Result<Self, v1::Error> {
        let found = GROUP_SETTINGS.into_iter().find(|setting| setting.name == name);
        found.ok_or_else(|| v1::Error::invalid_argument("setting", format!("{name:.100} cannot be set on a group")))
    }

    /// Checks a value, and returns it in the form in which it is stored.
    pub(super) fn normalized(self, value: &str) -> Result<String, v1::Error> {
        let value = value.trim();
        let normalized = if value.len() <= MAX_VALUE_BYTES { self.values.normalized(value) } else { None };
        let invalid =
            || v1::Error::invalid_argument(self.name, format!("{value:.100} is not {}", self.values.expected()));
        normalized.ok_or_else(invalid)
    }
}

impl Values {
    fn normalized(self, value: &str) -> Option<String> {
        match self {
            Self::Number { min, max } => {
                let number: u64 = value.parse().ok()?;
                (min..=max).contains(&number).then(|| number.to_string())
            }
            Self::Boolean => value.to_lowercase().parse::<bool>().ok().map(|is_on| is_on.to_string()),
            Self::Word(words) => words.contains(&value).then(|| value.to_owned()),
            Self::Start => Start::parse(value).map(|_| value.to_owned()),
            Self::Topic if value.is_empty() => Some(String::new()),
            Self::Topic => {
                let topic: TopicName = value.parse().ok()?;
                let is_internal = value.starts_with("__") || topic.as_log().is_audit();
                (!is_internal).then(|| value.to_owned())
            }
        }
    }

    fn expected(self) -> String {
        match self {
            Self::Number { min, max } => format!("a number from {min} to {max}"),
            Self::Boolean => "true or false".to_owned(),
            Self::Word(words) => words.join(" or "),
            Self::Start => "earliest, latest, or a duration such as by_duration:P1DT2H".to_owned(),
            Self::Topic => "the name of a topic that clients may write to".to_owned(),
        }
    }
}

impl Start {
    pub(super) fn parse(value: &str) -> Option<Self> {
        match value {
            "earliest" => Some(Self::Earliest),
            "latest" => Some(Self::Latest),
            _ => parse_duration(value.strip_prefix("by_duration:")?).map(Self::Since),
        }
    }
}

/// Parses a duration of ISO 8601 in days, hours, minutes and seconds, such as `P1DT2H30M0.5S`.
fn parse_duration(text: &str) -> Option<Duration> {
    let text = text.to_ascii_uppercase();
    let parts = text.strip_prefix('P').filter(|parts| !parts.is_empty() && !parts.ends_with('T'))?;
    let (date, time) = parts.split_once('T').unwrap_or((parts, ""));
    let days = sum_of_units(date, &[('D', 86_400.0)])?;
    let rest = sum_of_units(time, &[('H', 3_600.0), ('M', 60.0), ('S', 1.0)])?;
    Duration::try_from_secs_f64(days + rest).ok()
}

/// Adds up the numbers in `text`, in seconds. Each is followed by its unit, in the order of `units`.
fn sum_of_units(mut text: &str, units: &[(char, f64)]) -> Option<f64> {
    let mut seconds = 0.0;
    for (unit, unit_seconds) in units {
        let Some((number, rest)) = text.split_once(*unit) else { continue };
        if !number.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
            return None;
        }
        seconds += number.parse::<f64>().ok()? * unit_seconds;
        text = rest;
    }
    text.is_empty().then_some(seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_default_is_valid() {
        for setting in GROUP_SETTINGS {
            assert_eq!(setting.normalized(setting.default).ok().as_deref(), Some(setting.default), "{}", setting.name);
        }
    }

    #[test]
    fn durations_have_days_and_smaller_units() {
        for (text, ms) in [("P2D", 172_800_000), ("PT1H30M", 5_400_000), ("p1dt0.5s", 86_400_500), ("PT0S", 0)] {
            assert_eq!(parse_duration(text), Some(Duration::from_millis(ms)), "{text}");
        }
        for text in ["", "P", "PT", "P1DT", "P1M", "PT1S1H", "PT-1S", "PT1", "PTS", "1H"] {
            assert_eq!(parse_duration(text), None, "{text}");
        }
    }
}
