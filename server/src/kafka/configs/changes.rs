//! The changes that a client requests for one resource.

use std::collections::{BTreeMap, BTreeSet};

use quipu_kafka::ErrorCode;
use quipu_kafka::incremental_alter_configs::RequestConfig;
use quipu_protocol::kafka_settings::list_items;

use crate::kafka::failure::Failure;

/// Operations of IncrementalAlterConfigs.
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// New values of settings, keyed by Kafka's names. `None` resets a setting to its default.
pub(in crate::kafka) type Changes = BTreeMap<String, Option<String>>;

/// Returns the values that result from `operations`. `lists` has the present value of each setting that is a list.
pub(super) fn changes_of(operations: Vec<RequestConfig>, lists: &BTreeMap<&str, String>) -> Result<Changes, Failure> {
    let mut changes = Changes::new();
    for RequestConfig { name, config_operation, value } in operations {
        let value = match (config_operation, value, lists.get(name.as_str())) {
            (SET, Some(value), _) => Some(value),
            (DELETE, ..) => None,
            (APPEND, Some(items), Some(list)) => Some(with_items(list, &items)),
            (SUBTRACT, Some(items), Some(list)) => Some(without_items(list, &items)),
            _ => {
                let message = format!("{name:.100} can be set to a value, or deleted");
                return Err(Failure::new(ErrorCode::INVALID_CONFIG, message));
            }
        };
        changes.insert(name, value);
    }
    Ok(changes)
}

/// Appends those of the `added` items that `list` lacks.
fn with_items(list: &str, added: &str) -> String {
    let mut known = BTreeSet::new();
    let mut items = Vec::new();
    for item in list_items(list).chain(list_items(added)) {
        if known.insert(item) {
            items.push(item);
        }
    }
    items.join(",")
}

fn without_items(list: &str, removed: &str) -> String {
    let removed: BTreeSet<&str> = list_items(removed).collect();
    let items: Vec<&str> = list_items(list).filter(|item| !removed.contains(item)).collect();
    items.join(",")
}
