//! Compares the clusters that were recovered from a backup with their original, and with each other.

use std::time::Duration;

use super::Run;
use crate::cluster::Restoration;
use crate::history::{Copies, Outcome, UNSEEN};
use crate::workloads::{recreate, value_of};

/// Limit for restoring and using a backup, on a machine without faults.
const RESTORING_LIMIT: Duration = Duration::from_secs(60);

impl Run<'_> {
    /// Waits until the backup was restored and used, if the run has one.
    pub(super) fn wait_for_recovered_copy(&mut self) {
        if !self.until(RESTORING_LIMIT, |run| run.cluster.recovered_copy.as_ref().is_none_or(|copy| !copy.is_running()))
        {
            self.violated("a-recovered-copy-stands-alone", format!("it was not used within {RESTORING_LIMIT:?}"));
        }
    }

    /// `copies` are the final contents of the original.
    pub(super) fn judge_recovered_copy(&self, copies: &Copies) {
        let Some(copy) = &self.cluster.recovered_copy else { return };
        let servers = self.cluster.nodes.values().filter_map(|node| node.server());
        let logs = servers.flat_map(|server| server.node().log_names()).map(|(id, _)| id);
        let epochs = self.history.snapshot().into_iter().filter_map(|operation| match operation.outcome {
            Outcome::Acquired { epoch, .. } => Some(epoch),
            _ => None,
        });
        let mut issued = logs.chain(epochs).max().unwrap_or_default();
        for Restoration { numbers, shared } in copy.restorations() {
            if numbers.iter().any(|number| *number <= issued) {
                self.violated(
                    "no-number-is-issued-twice",
                    format!("a recovered copy issued {numbers:?} after {issued}"),
                );
            }
            issued = numbers.into_iter().fold(issued, u64::max);
            for (log, record) in shared.iter().filter(|(log, _)| !recreate::is_recreated(log.as_str())) {
                // Commands and WAL have no number.
                let (offset, Some(value)) = (record.offset.get(), value_of(record.value.as_ref())) else { continue };
                let mut originals = copies.get(log.as_str()).into_iter().flat_map(|log| log.values().flatten());
                let differs = |original: u64| original != value && original != UNSEEN;
                if let Some((_, original)) = originals.find(|(at, original)| *at == offset && differs(*original)) {
                    let details = format!("{log} has {original} at offset {offset}, and its recovered copy {value}");
                    self.violated("survived-records-are-the-same", details);
                }
            }
        }
    }
}
