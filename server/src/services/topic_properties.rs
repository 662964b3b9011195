//! Topic properties: Kafka's topic settings that have no counterpart in a log's configuration.
//!
//! No property has an effect. They are stored and reported only because Kafka's tools set them. A value is refused if
//! it would promise clients different records, such as `message.timestamp.type=LogAppendTime`.

use quipu_protocol::v1;

/// Maximum length of a value, in bytes.
const MAX_VALUE_BYTES: usize = 64;

/// The values that a property may have.
#[derive(Clone, Copy)]
pub(crate) enum Values {
    /// Any integer that is at least this one.
    From(i64),
    OneOf(&'static [&'static str]),
}

use Values::{From, OneOf};

impl Values {
    fn contains(self, value: &str) -> bool {
        match self {
            From(min) => value.parse().is_ok_and(|number: i64| number >= min),
            OneOf(words) => words.contains(&value),
        }
    }

    fn description(self) -> String {
        match self {
            From(min) => format!("a number from {min}"),
            OneOf(words) => words.join(" or "),
        }
    }
}

const SWITCH: Values = OneOf(&["false", "true"]);

/// Name, default and values of each property.
pub(crate) const PROPERTIES: &[(&str, &str, Values)] = &[
    ("compression.gzip.level", "-1", From(-1)),
    ("compression.lz4.level", "9", From(1)),
    ("compression.type", "producer", OneOf(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"])),
    ("compression.zstd.level", "3", From(-131_072)),
    ("file.delete.delay.ms", "60000", From(0)),
    ("flush.messages", "1", From(1)),
    ("flush.ms", "0", From(0)),
    ("index.interval.bytes", "4096", From(0)),
    ("message.downconversion.enable", "false", SWITCH),
    ("message.timestamp.type", "CreateTime", OneOf(&["CreateTime"])),
    ("min.insync.replicas", "1", From(1)),
    ("preallocate", "false", SWITCH),
    ("remote.storage.enable", "false", SWITCH),
    ("segment.bytes", "1073741824", From(1)),
    ("segment.index.bytes", "10485760", From(4)),
    ("segment.jitter.ms", "0", From(0)),
    ("unclean.leader.election.enable", "false", SWITCH),
];

/// Checks that each property is known, occurs once, and has a supported value. A property without a value is a reset.
pub(super) fn check(properties: &[v1::TopicProperty]) -> Result<(), v1::Error> {
    let invalid = |reason: String| Err(v1::Error::invalid_argument("properties", reason));
    for (position, v1::TopicProperty { name, value }) in properties.iter().enumerate() {
        let Some((.., values)) = PROPERTIES.iter().find(|(known, ..)| known == name) else {
            let known: Vec<&str> = PROPERTIES.iter().map(|(name, ..)| *name).collect();
            return invalid(format!(
                "unknown property {name:.100}: expected a setting of logs, or one of {}",
                known.join(", ")
            ));
        };
        if properties[..position].iter().any(|earlier| earlier.name == *name) {
            return invalid(format!("{name} is set twice"));
        }
        let Some(value) = value else { continue };
        if !values.contains(value) || value.len() > MAX_VALUE_BYTES {
            let expected = values.description();
            return invalid(format!("{name}={value:.100} is not supported: expected {expected}"));
        }
    }
    Ok(())
}
