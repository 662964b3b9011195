//! Lag of cursors, for metrics.

use std::collections::BTreeMap;

use quipu_protocol::{LogId, Offset, OffsetRange};

use super::{ObservedLog, RaftNode};

/// Number of records that the reader of a cursor has not read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CursorLag {
    /// The log that holds the cursor.
    pub log: String,
    /// Name of the cursor.
    pub cursor: String,
    /// Number of unread records that still exist.
    pub records: u64,
}

impl RaftNode {
    /// Lag of each cursor in those of `logs` that this node leads, for `most` cursors at most,
    /// and the number of further ones. Cursors with a position in a log without a replica here
    /// are not counted.
    pub fn cursor_lags(&self, logs: &[ObservedLog], most: usize) -> (Vec<CursorLag>, usize) {
        let ranges: BTreeMap<LogId, OffsetRange> = logs.iter().map(|log| (log.view.key().group, log.range)).collect();
        let (mut lags, mut left_out) = (Vec::new(), 0);
        for log in logs.iter().filter(|log| log.is_last_leader) {
            log.view.local_cursors(|cursors| {
                for (name, cursor) in cursors.named("", "") {
                    let range = cursor.of.map_or(Some(&log.range), |of| ranges.get(&of));
                    let Some(range) = range else { continue };
                    if lags.len() >= most {
                        left_out += 1;
                        continue;
                    }
                    let records = behind(cursor.position, *range);
                    lags.push(CursorLag { log: log.name.clone(), cursor: name.to_owned(), records });
                }
            });
        }
        (lags, left_out)
    }
}

/// Number of records in `range` from `position` on.
fn behind(position: Option<Offset>, range: OffsetRange) -> u64 {
    let from = position.unwrap_or_default().clamp(range.start(), range.end());
    range.end().since(from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trimmed_and_missing_records_do_not_count_as_lag() {
        let range = OffsetRange::new(Offset::new(5), Offset::new(9));
        let lags = [None, Some(3), Some(6), Some(9), Some(12)].map(|at| behind(at.map(Offset::new), range));
        assert_eq!(lags, [4, 4, 3, 0, 0]);
    }
}
