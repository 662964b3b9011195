//! Comparison of one node's copy with the input.

use indicatif::ProgressBar;
use quipu_admin::failure::Failure;
use quipu_sdk::{Client, Consistency, LogName, NodeId, Offset, ReadRecord, ReaderConfig};

use super::input::Input;

/// Maximum number of a line's bytes in an error.
const SHOWN_BYTES: usize = 60;

/// Difference between a copy and the input.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Difference {
    #[error("records are missing: it ends at {end}, and {lines} lines were acknowledged")]
    Missing { end: u64, lines: u64 },
    #[error("a record is duplicated: {found:?} is at offset {offset}, after the last line")]
    Duplicated { offset: u64, found: String },
    #[error("line {line} is at offset {offset}")]
    Misplaced { line: u64, offset: u64 },
    #[error("offset {offset} contains {found:?}, and {expected:?} was appended")]
    Different { offset: u64, expected: String, found: String },
}

/// Reads the copy on `node`, and compares it with `input` record by record.
pub(super) async fn compare(
    client: &Client,
    log: &LogName,
    node: NodeId,
    input: &Input,
    bar: &ProgressBar,
) -> Result<(), Failure> {
    let config = ReaderConfig::default().node(node).consistency(Consistency::Local);
    let mut reader = client.reader(log, config)?;
    let mut lines = input.read().await?;
    let mut number = 0;
    loop {
        let line = lines.next().await.map_err(|error| Failure::Refused(error.to_string()))?;
        let difference = match (line, reader.next().await?) {
            (None, None) => return Ok(()),
            (Some(line), Some(record)) => difference(number, &line, &record),
            (Some(_), None) => Some(Difference::Missing { end: number, lines: input.lines }),
            (None, Some(record)) => {
                Some(Difference::Duplicated { offset: record.offset.get(), found: shown(record.value.as_deref()) })
            }
        };
        if let Some(difference) = difference {
            return Err(Failure::Refused(format!("the copy on node {node} differs from the input: {difference}")));
        }
        number += 1;
        bar.set_position(number);
    }
}

/// Compares `record` with the input's `line`, which has this `number`, counted from 0.
fn difference(number: u64, line: &[u8], record: &ReadRecord) -> Option<Difference> {
    let offset = record.offset.get();
    if record.offset != Offset::new(number) {
        return Some(Difference::Misplaced { line: number, offset });
    }
    if record.value.as_deref() != Some(line) || record.key.is_some() || !record.headers.is_empty() {
        let expected = shown(Some(line));
        let found = shown(record.value.as_deref());
        return Some(Difference::Different { offset, expected, found });
    }
    None
}

fn shown(value: Option<&[u8]>) -> String {
    match value {
        None => "no value".to_owned(),
        Some(value) => String::from_utf8_lossy(&value[..value.len().min(SHOWN_BYTES)]).into_owned(),
    }
}

#[cfg(test)]
mod tests {
    use quipu_sdk::{Offset, ReadRecord, Timestamp};

    use super::{Difference, difference};

    #[test]
    fn copy_must_have_the_same_bytes_at_the_same_offsets() {
        let record = |offset, value: &'static str| {
            ReadRecord::new(
                Offset::new(offset),
                quipu_sdk::Record {
                    timestamp: Timestamp::new(0),
                    key: None,
                    value: Some(value.into()),
                    headers: Vec::new(),
                },
            )
        };
        assert_eq!(difference(7, b"one", &record(7, "one")), None);
        assert_eq!(difference(7, b"one", &record(8, "one")), Some(Difference::Misplaced { line: 7, offset: 8 }));
        let different = Difference::Different { offset: 7, expected: "one".to_owned(), found: "on".to_owned() };
        assert_eq!(difference(7, b"one", &record(7, "on")), Some(different));
        let mut without = record(7, "");
        assert_eq!(difference(7, b"", &without), None);
        without.value = None;
        assert!(difference(7, b"", &without).is_some(), "no value is not an empty one");
    }
}
