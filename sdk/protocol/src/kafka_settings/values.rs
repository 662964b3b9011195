//! The texts that Kafka accepts for a setting. Blanks around a value or an item of a list are ignored.

use std::fmt;

/// Maximum length of a value, in bytes.
const MAX_VALUE_BYTES: usize = 64;
/// Maximum length of a list of replicas, in bytes. Kafka's protocol has no longer strings.
const MAX_REPLICAS_BYTES: usize = 32_767;

/// The values that a setting may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Values {
    /// `true` or `false`, in any case.
    Boolean,
    /// An integer of 32 bits, from the first bound to the second.
    Int(i32, i32),
    /// An integer of 64 bits that is at least this one.
    Long(i64),
    /// A number from 0 to 1.
    Ratio,
    /// One of these words.
    Word(&'static [&'static str]),
    /// Any short text.
    Text,
    /// A list of `compact` and `delete`, which may be empty.
    Policies,
    /// `*`, or a list of `PARTITION:BROKER`.
    Replicas,
}

impl Values {
    /// Returns true if `text` is one of the values.
    pub(super) fn contains(self, text: &str) -> bool {
        let max_bytes = if self == Self::Replicas { MAX_REPLICAS_BYTES } else { MAX_VALUE_BYTES };
        if text.len() > max_bytes {
            return false;
        }
        let text = text.trim();
        match self {
            Self::Boolean => is_true(text) || text.eq_ignore_ascii_case("false"),
            Self::Int(min, max) => text.parse().is_ok_and(|number: i32| (min..=max).contains(&number)),
            Self::Long(min) => text.parse().is_ok_and(|number: i64| number >= min),
            Self::Ratio => without_type_suffix(text).parse().is_ok_and(|ratio: f64| (0.0..=1.0).contains(&ratio)),
            Self::Word(words) => words.contains(&text),
            Self::Text => !text.contains(char::is_control),
            Self::Policies => list_items(text).all(|item| matches!(item, "compact" | "delete")),
            Self::Replicas => text == "*" || list_items(text).all(is_replica),
        }
    }

    /// Returns true if a value is a list, to which items can be added.
    pub const fn is_list(self) -> bool {
        matches!(self, Self::Policies | Self::Replicas)
    }
}

/// Describes the values for an error, after the word "expected".
impl fmt::Display for Values {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Boolean => f.write_str("true or false"),
            Self::Int(min, max) => write!(f, "a number from {min} to {max}"),
            Self::Long(i64::MIN) => f.write_str("a number"),
            Self::Long(min) => write!(f, "a number from {min}"),
            Self::Ratio => f.write_str("a number from 0 to 1"),
            Self::Word(words) => f.write_str(&words.join(" or ")),
            Self::Text => write!(f, "a text of at most {MAX_VALUE_BYTES} bytes"),
            Self::Policies => f.write_str("delete, compact, both with a comma, or nothing"),
            Self::Replicas => write!(f, "*, or a list of PARTITION:BROKER of at most {MAX_REPLICAS_BYTES} bytes"),
        }
    }
}

/// Returns true if `text` is a spelling of `true`.
pub fn is_true(text: &str) -> bool {
    text.trim().eq_ignore_ascii_case("true")
}

/// Returns the items of a list that commas separate, without the empty ones.
pub fn list_items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Removes the letter with which Java's numbers may name their type, as in `0.5d`.
pub(super) fn without_type_suffix(number: &str) -> &str {
    number.strip_suffix(['d', 'D', 'f', 'F']).unwrap_or(number)
}

fn is_replica(item: &str) -> bool {
    let is_number = |digits: &str| !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    item.split_once(':').is_some_and(|(partition, broker)| is_number(partition) && is_number(broker))
}
