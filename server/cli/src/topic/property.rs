//! Kafka's settings on the command line and in files. The cluster accepts only Kafka's spelling, so units are converted
//! here.

use quipu_sdk::units::{self, UnitError};

/// Reason why a text is not a setting with its value.
#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidProperty {
    #[error("expected NAME=VALUE, such as retention.ms=7d")]
    NoValue,
    #[error(transparent)]
    Unit(#[from] UnitError),
}

/// Parses `NAME=VALUE`.
pub(super) fn property(text: &str) -> Result<(String, String), InvalidProperty> {
    let (name, value) = text.split_once('=').ok_or(InvalidProperty::NoValue)?;
    Ok((name.to_owned(), without_unit(name, value)?))
}

/// Converts a `value` with a unit into a plain number, if the setting `name` is a size or a duration. Any other value,
/// such as `-1` or `default`, stays as it is written.
pub(crate) fn without_unit(name: &str, value: &str) -> Result<String, UnitError> {
    let begins_with_digit = value.starts_with(|character: char| character.is_ascii_digit());
    if !begins_with_digit || value.trim().parse::<i64>().is_ok() {
        return Ok(value.to_owned());
    }
    match name.rsplit('.').next() {
        Some("bytes" | "rate") => Ok(units::parse_size(value)?.to_string()),
        Some("ms") => Ok(units::parse_milliseconds(value)?.to_string()),
        _ => Ok(value.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sizes_and_durations_with_a_unit_are_converted() {
        for (text, value) in [
            ("segment.bytes=1GiB", "1073741824"),
            ("retention.ms=7d", "604800000"),
            ("retention.ms=007", "007"),
            ("retention.ms=-1", "-1"),
            ("retention.ms=default", "default"),
            ("min.cleanable.dirty.ratio=0.5d", "0.5d"),
        ] {
            assert_eq!(property(text).expect(text).1, value);
        }
        property("segment.bytes=1G").expect_err("the unit is ambiguous");
    }
}
