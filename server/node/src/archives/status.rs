//! The report of a node on its rewrites and on the object store.

use quipu_objects::Store;
use quipu_protocol::v1;
use quipu_state::catalog::Catalog;
use quipu_state::log::Work;

use super::Archives;

/// Maximum number of lost ranges in a report.
const MAX_REPORTED_RANGES: usize = 20;

impl Archives {
    /// Backlog and failures of the logs that this node leads, and the problems that it has found in the store.
    pub fn status(&self) -> v1::ArchiveStatus {
        let keys = self.store().map(Store::keys).unwrap_or_default();
        let mut status = v1::ArchiveStatus {
            has_store: self.has_store(),
            keys: keys.into_iter().map(|key| key.0).collect(),
            store_problem: self.store_problem().unwrap_or_default(),
            ..Default::default()
        };
        self.add_rewrites(&mut status);
        self.add_losses(&mut status);
        status
    }

    fn store_problem(&self) -> Option<String> {
        if self.has_store() {
            return self.findings.store_problem();
        }
        let needs_store =
            |catalog: &Catalog| catalog.store().is_some() && catalog.logs().values().any(|log| log.may_have_objects());
        if self.catalog.view(needs_store) == Some(true) {
            return Some("it has no archive.store, and logs may have records in a store".to_owned());
        }
        None
    }

    fn add_rewrites(&self, status: &mut v1::ArchiveStatus) {
        for (id, due) in self.due() {
            match due.work {
                Ok(Work::CompactKeys { bytes, .. }) => status.compaction_lag_bytes += bytes,
                Ok(Work::MoveToStore { bytes, .. }) => status.upload_lag_bytes += bytes,
                Ok(Work::Tidy) | Err(_) => {}
            }
            let reason = self.failures.lock().get(&id).map(|failure| failure.reason.clone());
            if let Some(reason) = reason {
                status.failing_logs += 1;
                status.failing_log = self.catalog.log_name(id);
                status.failure = reason;
            }
        }
    }

    fn add_losses(&self, status: &mut v1::ArchiveStatus) {
        for (log, ranges) in self.findings.lost_ranges() {
            for range in ranges {
                status.lost_offsets = status.lost_offsets.saturating_add(range.count());
                if status.lost.len() < MAX_REPORTED_RANGES {
                    let log = self.catalog.log_name(log);
                    status.lost.push(v1::LostRecords { log, start: range.start().get(), end: range.end().get() });
                }
            }
        }
    }
}
