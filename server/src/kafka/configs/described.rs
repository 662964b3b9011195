//! The description of one setting in a response.

use quipu_kafka::describe_configs::{ResponseConfig as Described, Synonym};
use quipu_protocol::kafka_settings::Values;

/// Sources of a value.
pub(super) const SET_ON_TOPIC: i8 = 1;
pub(super) const SET_ON_ALL_BROKERS: i8 = 3;
pub(super) const SET_AT_START: i8 = 4;
pub(super) const BUILT_IN: i8 = 5;
pub(super) const SET_ON_LOGGER: i8 = 6;
pub(super) const SET_ON_GROUP: i8 = 8;

/// Types of a value.
pub(super) const BOOLEAN: i8 = 1;
pub(super) const STRING: i8 = 2;
pub(super) const INT: i8 = 3;
const LONG: i8 = 5;
const DOUBLE: i8 = 6;
const LIST: i8 = 7;

/// Builds the description of one setting. Its synonyms are the places that have a value for it, the effective one
/// first. So far, that is only the setting itself.
pub(super) fn described(name: &str, value: impl ToString, config_type: i8, config_source: i8) -> Described {
    let value = value.to_string();
    Described {
        name: name.to_owned(),
        synonyms: vec![synonym(name, &value, config_source)],
        value: Some(value),
        config_type,
        config_source,
        ..Default::default()
    }
}

pub(super) fn synonym(name: &str, value: &str, source: i8) -> Synonym {
    Synonym { name: name.to_owned(), value: Some(value.to_owned()), source }
}

/// Returns Kafka's type of a setting with these `values`.
pub(super) const fn type_of(values: Values) -> i8 {
    match values {
        Values::Boolean => BOOLEAN,
        Values::Int(..) => INT,
        Values::Long(_) => LONG,
        Values::Ratio => DOUBLE,
        Values::Word(_) | Values::Text => STRING,
        Values::Policies | Values::Replicas => LIST,
    }
}
