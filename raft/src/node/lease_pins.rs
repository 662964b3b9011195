//! Records that leases keep, for metrics.

use super::{ObservedLog, RaftNode};
use crate::log::Pinned;

impl RaftNode {
    /// Records that leases keep in each of those of `logs` that this node leads, with the log's
    /// name. Logs whose rows cannot be read are left out.
    pub fn lease_pins(&self, logs: &[ObservedLog]) -> Vec<(String, Pinned)> {
        let led = logs.iter().filter(|log| log.is_last_leader);
        let pins = led.filter_map(|log| {
            let pinned = log.view.pinned();
            let unreadable = |error| tracing::warn!(log = log.name, %error, "cannot read which records leases keep");
            Some((log.name.clone(), pinned.map_err(unreadable).ok()?))
        });
        pins.collect()
    }
}
