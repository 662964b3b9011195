//! Lag of cursors, for metrics.

use std::collections::BTreeSet;

use quipu_protocol::{CursorName, LogId, Offset, OffsetRange, v1};

use super::Reports;

/// Number of records that the reader of a cursor has not read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CursorLag {
    /// The log that stores the cursor.
    pub log: String,
    /// Name of the cursor.
    pub cursor: String,
    /// Number of unread records that still exist.
    pub records: u64,
    /// Size of the batches that the cursor's hold retains, in bytes; `None` without an active hold.
    pub held_bytes: Option<u64>,
    /// The queue whose position the cursor is.
    pub queue: Option<v1::QueueDescription>,
}

impl Reports {
    /// Returns the lags of at most `max_cursors` cursors, and a lower bound of the number of further ones. Covers the
    /// logs that this node leads, or led before they fell asleep. Cursors with a position in a log without a replica
    /// here are not counted. Wakes no log.
    pub async fn cursor_lags(&self, max_cursors: usize) -> (Vec<CursorLag>, usize) {
        let (logs, mut left_out) = {
            let logs = self.table.lock();
            let ids: BTreeSet<LogId> =
                logs.with_cursors.iter().take(max_cursors).chain(logs.active().keys()).copied().collect();
            (ids, logs.with_cursors.len().saturating_sub(max_cursors))
        };
        let mut lags = Vec::new();
        for log in logs {
            let Some(log) = self.observe(log).await.filter(|log| log.is_last_leader) else { continue };
            let cursors: Vec<_> = log.view.local_cursors(|cursors| {
                cursors.named("", "").map(|(name, cursor)| (name.to_owned(), cursor.of, cursor.position)).collect()
            });
            // If the rows are unreadable, no holds are reported until the rows are restored.
            let holds = log.view.hold_usages().unwrap_or_default();
            let queues = log.view.local_queues();
            for (cursor, target_log, position) in cursors {
                // The position of such a cursor is a number of dead letters, and no offset.
                if cursor.starts_with(CursorName::DEAD_LETTERS) {
                    continue;
                }
                if lags.len() >= max_cursors {
                    let is_countable = target_log.is_none_or(|target| self.table.lock().get(target).is_some());
                    left_out += usize::from(is_countable);
                    continue;
                }
                // A cursor's position may refer to another log than the one that stores it.
                let range = match target_log {
                    Some(target) => self.observe(target).await.map(|observed| observed.range),
                    None => Some(log.range),
                };
                let records = range.map(|range| unread_records(position, range));
                let held_bytes = holds.iter().find(|usage| usage.hold.cursor == cursor).map(|usage| usage.bytes);
                if let Some(records) = records {
                    let queue_name = cursor.strip_prefix(CursorName::QUEUES);
                    let queue = queues.iter().find(|queue| Some(queue.name.as_str()) == queue_name).cloned();
                    lags.push(CursorLag { log: log.name.clone(), cursor, records, held_bytes, queue });
                }
            }
        }
        (lags, left_out)
    }
}

/// Number of records in `range` from `position` on. A cursor without a position has read nothing.
fn unread_records(position: Option<Offset>, range: OffsetRange) -> u64 {
    let from = position.unwrap_or_default().clamp(range.start(), range.end());
    range.end().since(from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trimmed_and_missing_records_do_not_count_as_lag() {
        let range = OffsetRange::new(Offset::new(5), Offset::new(9));
        let lags = [None, Some(3), Some(6), Some(9), Some(12)].map(|at| unread_records(at.map(Offset::new), range));
        assert_eq!(lags, [4, 4, 3, 0, 0]);
    }
}
