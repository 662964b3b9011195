//! Requests and answers of Kafka's clients, and the promises to them. Reads no clock.

mod group;
mod partition;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub(crate) use group::GroupHistory;
pub(crate) use partition::{Batch, PartitionHistory};

use crate::history::Copies;
use crate::scenario::names::PARTITIONS;
use crate::violation::Violation;

/// The histories of all partitions and groups.
#[derive(Debug, Default)]
pub(crate) struct KafkaHistory {
    /// In the order of [`PARTITIONS`].
    pub(crate) partitions: [PartitionHistory; PARTITIONS.len()],
    pub(crate) groups: BTreeMap<String, GroupHistory>,
}

impl KafkaHistory {
    /// Judges all answers. Removes the partitions from `copies`, since no other history has their appends.
    pub(crate) fn judge(&self, copies: &mut Copies) -> Vec<Violation> {
        let mut violations = Vec::new();
        for ((topic, number), history) in PARTITIONS.iter().zip(&self.partitions) {
            let log = format!("{topic}/{number}");
            let replicas = copies.remove(&log).unwrap_or_else(|| [(0, Vec::new())].into());
            violations.extend(replicas.iter().find_map(|(node, copy)| {
                let stored: Vec<u64> = copy.iter().map(|(_, value)| *value).collect();
                Some(about(&format!("{log} on node {node}"), history.judge(&stored).err()?))
            }));
        }
        violations.extend(self.groups.iter().filter_map(|(id, group)| Some(about(id, group.judge().err()?))));
        violations
    }
}

/// Adds the partition or the group to the details of a violation.
pub(crate) fn about(subject: &str, violation: Violation) -> Violation {
    Violation { details: format!("{subject}: {}", violation.details), ..violation }
}
