//! Records that cursors hold, for metrics.

use super::{ObservedLog, RaftNode};
use crate::log::HoldUsage;

impl RaftNode {
    /// Holds of each of those of `logs` that this node leads, with the log's name. Logs whose rows
    /// cannot be read are left out.
    pub fn held_records(&self, logs: &[ObservedLog]) -> Vec<(String, Vec<HoldUsage>)> {
        let led = logs.iter().filter(|log| log.is_last_leader);
        let held = led.filter_map(|log| {
            let unreadable = |error| tracing::warn!(log = log.name, %error, "cannot read which records cursors hold");
            Some((log.name.clone(), log.view.hold_usages().map_err(unreadable).ok()?))
        });
        held.collect()
    }
}
