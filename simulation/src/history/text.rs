//! Text of calls and answers, for violations, traces and the timeline.

use std::fmt;

use super::{AppendConditions, Call, Operation, Outcome};

/// Maximum number of elements in a printed list. The history has the rest.
const MAX_LISTED: usize = 8;

/// Numbers as `[1, 2, 3]`. A long list is cut, and ends with a digest: traces of different runs differ.
pub(crate) struct List<'a>(pub(crate) &'a [u64]);

impl fmt::Display for List<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (listed, rest) = self.0.split_at(self.0.len().min(MAX_LISTED));
        write!(f, "[{}", listed.iter().map(u64::to_string).collect::<Vec<_>>().join(", "))?;
        if !rest.is_empty() {
            let digest = rest.iter().fold(0_u64, |sum, value| sum.wrapping_mul(31).wrapping_add(*value));
            write!(f, ", … {} more, digest {digest:x}", rest.len())?;
        }
        write!(f, "]")
    }
}

/// For example `#7 by client 2 (12ms to 15ms): append [4, 5] by producer 1 → appended at 8..10`.
impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, client, call, invoked, completed, outcome, .. } = self;
        let completed = completed.map_or("the end".to_owned(), |at| format!("{at:?}"));
        write!(f, "#{id} by client {client} ({invoked:?} to {completed}): {call} → {outcome}")
    }
}

/// The first word is the kind of the call.
impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Create { replicas } => write!(f, "create with {replicas} replicas"),
            Self::Delete => write!(f, "delete"),
            Self::Append { producer, values, conditions: AppendConditions { epoch, expected_end } } => {
                write!(f, "append {} by producer {producer}", List(values))?;
                epoch.map_or(Ok(()), |epoch| write!(f, " under epoch {epoch}"))?;
                expected_end.map_or(Ok(()), |end| write!(f, " if the log ends at {end}"))
            }
            Self::Acquire => write!(f, "acquire the writer epoch"),
            Self::Resolve { values } => write!(f, "resolve the append of {}", List(values)),
            Self::Read { from, max, local: false } => write!(f, "read from {from}, at most {max}"),
            Self::Read { from, max, local: true } => write!(f, "read from {from} on any replica, at most {max}"),
            Self::End => write!(f, "end"),
            Self::ReadAfter { from, max, barrier } => {
                write!(f, "read from {from} after a barrier at {barrier}, at most {max}")
            }
            Self::LocalEnd { node } => write!(f, "end on node {node}"),
            Self::Cursor { cursor, call } => write!(f, "cursor {cursor}: {call}"),
            Self::Hold { cursor, call } => write!(f, "hold of {cursor}: {call}"),
            Self::Trim { to } => write!(f, "trim to {to}"),
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pending => write!(f, "no answer"),
            Self::Created => write!(f, "created"),
            Self::Deleted => write!(f, "deleted"),
            Self::Appended { start, end } => write!(f, "appended at {start}..{end}"),
            Self::Fenced { current } => write!(f, "fenced by epoch {current}"),
            Self::Mismatch { end } => write!(f, "refused: the log ends at {end}"),
            Self::Acquired { epoch, end } => write!(f, "epoch {epoch} from {end} on"),
            Self::Resolved { landed: Some((start, end)) } => write!(f, "landed at {start}..{end}"),
            Self::Resolved { landed: None } => write!(f, "never lands"),
            Self::Read { records } => {
                let (offsets, values): (Vec<u64>, Vec<u64>) = records.iter().copied().unzip();
                match offsets.first().zip(offsets.last()) {
                    Some((first, last)) => write!(f, "saw {} at {first} to {last}", List(&values)),
                    None => write!(f, "saw nothing"),
                }
            }
            Self::End { end } => write!(f, "ends at {end}"),
            Self::LocalEnd { end, leader_end, age_ms } => {
                write!(f, "ends at {end} of {leader_end}")?;
                age_ms.map_or(Ok(()), |age| write!(f, ", up to {age} ms old"))
            }
            Self::Cursor(answer) => answer.fmt(f),
            Self::Hold(answer) => answer.fmt(f),
            Self::Trimmed { start } => write!(f, "starts at {start}"),
            Self::Held { holds } => write!(f, "refused: held by {holds:?}"),
            Self::Failed { why } => write!(f, "failed: {why}"),
            Self::Unknown { why } => write!(f, "unknown: {why}"),
        }
    }
}
