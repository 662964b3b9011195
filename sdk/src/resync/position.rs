//! The position of a state in its log, with evidence that the state is made of that log.

use quipu_protocol::{ClusterId, Digest, LogId, Offset, Position};
use serde::{Deserialize, Serialize};

use crate::ReadRecord;

/// Position of a state in its log. Save it together with the state, in the same transaction.
///
/// In JSON: `{"cluster":"5c1e0f3a9b27d468","log":7,"next":42,"last_record":"af13…3262"}`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResyncPosition {
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// Id of the log.
    pub log: LogId,
    /// Offset of the next record that the state needs.
    pub next: Offset,
    /// [Hash](ReadRecord::digest) of the record before it, if that is known. A session compares it with
    /// the log's record, unless that was trimmed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_record: Option<Digest>,
}

impl ResyncPosition {
    /// The position after `record` of the log with the id `log` in `cluster`.
    pub fn after(cluster: ClusterId, log: LogId, record: &ReadRecord) -> Self {
        Self { cluster, log, next: record.offset.next(), last_record: Some(record.digest()) }
    }
}

impl From<Position> for ResyncPosition {
    fn from(Position { cluster, log, next }: Position) -> Self {
        Self { cluster, log, next, last_record: None }
    }
}

#[cfg(test)]
mod tests {
    use quipu_protocol::Timestamp;

    use super::*;
    use crate::Header;

    /// Saved positions contain this hash.
    #[test]
    fn digest_of_a_record_is_stable() {
        let (offset, timestamp) = (Offset::new(1), Timestamp::new(2));
        let headers = vec![Header { key: "h".into(), value: None }];
        let record = ReadRecord { offset, timestamp, key: None, value: Some("v".into()), headers };
        let number = |number: i64| number.to_le_bytes().to_vec();
        let fields = [8, 1, 8, 2, -1, 1].map(number).concat();
        assert_eq!(record.digest(), Digest::of(&[fields, b"v".into(), number(1), b"h".into(), number(-1)].concat()));
    }
}
