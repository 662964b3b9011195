//! The longer messages of refusals, and the limits that keep an error within a gRPC header.

use crate::outcomes::SHARE;
use crate::v1::cursor_refused::Reason;
use crate::{ClusterLevel, NodeId, v1};

pub(super) fn cursor_reason(reason: &Reason) -> String {
    match reason {
        Reason::Fenced(fenced) => format!("it was claimed under generation {}, which is higher", fenced.generation),
        Reason::Mismatch(v1::CursorMismatch { position: Some(position), of: 0 }) => {
            format!("it is at {position}, and not where it was expected to be")
        }
        Reason::Mismatch(v1::CursorMismatch { position: Some(position), of }) => {
            format!("it is at {position} of log {of}, and not where it was expected to be")
        }
        Reason::Mismatch(v1::CursorMismatch { position: None, .. }) => {
            "it has no position, and was expected to have one".to_owned()
        }
        Reason::BeyondEnd(beyond) => format!("the position lies beyond the log's end, which is {}", beyond.end),
        Reason::TooMany(many) => format!("the log has no room for another one: max_cursors is {}, {SHARE}", many.limit),
        Reason::HoldBeforeStart(log) => format!("it cannot hold trimmed records: the log starts at {}", log.start),
        Reason::HoldOfOtherLog(_) => "it can hold only the log that stores it".to_owned(),
        Reason::TooManyHolds(many) => {
            format!("the log has no room for another hold: max_holds is {}, {SHARE}", many.limit)
        }
        Reason::Holds(_) => "it holds records: release its hold first".to_owned(),
        Reason::OfQueue(_) => {
            "it is the position of a queue: use `quipu queue seek` or `quipu queue delete`".to_owned()
        }
    }
}

/// Says which nodes keep the cluster from `level`, and what to do about each kind.
pub(super) fn upgrade_obstacles(level: ClusterLevel, lacking: &[NodeId], down: &[NodeId]) -> String {
    let named = |nodes: &[NodeId]| {
        let numbers: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
        format!("{} {}", if nodes.len() == 1 { "node" } else { "nodes" }, numbers.join(", "))
    };
    let mut obstacles = Vec::new();
    if !lacking.is_empty() {
        obstacles.push(format!("level {level} is not supported by {}: install the new release there", named(lacking)));
    }
    if !down.is_empty() {
        let down = named(down);
        obstacles
            .push(format!("there is no answer from {down}: start the new release there, on a new disk if need be"));
    }
    format!("the upgrade cannot be finalized, and nothing was changed: {}", obstacles.join("; "))
}

/// Maximum length of a message. Errors travel in headers, which most gRPC implementations limit to
/// 16 KiB.
pub(super) const MAX_MESSAGE_BYTES: usize = 1024;

/// Maximum encoded size of the holds in an error, which also travel in a header.
pub(super) const MAX_HOLDS_BYTES: usize = 4096;

/// Cuts `message` to [`MAX_MESSAGE_BYTES`], and marks the cut with an ellipsis.
pub(super) fn shortened(mut message: String) -> String {
    if message.len() > MAX_MESSAGE_BYTES {
        let cut = (0..=MAX_MESSAGE_BYTES).rev().find(|&at| message.is_char_boundary(at)).unwrap_or(0);
        message.truncate(cut);
        message.push('…');
    }
    message
}

/// Number of holds that fit into a header.
fn fitting(holds: &[v1::Hold]) -> usize {
    let mut bytes = 0;
    for (index, hold) in holds.iter().enumerate() {
        bytes += prost::encoding::message::encoded_len(1, hold);
        if bytes > MAX_HOLDS_BYTES {
            return index;
        }
    }
    holds.len()
}

/// The holds that fit into a header, and the number of the others.
pub(super) fn within_a_header(mut holds: Vec<v1::Hold>) -> v1::RecordsHeld {
    let all = holds.len();
    let fitting = fitting(&holds);
    holds.truncate(fitting);
    v1::RecordsHeld { holds, more: (all - fitting) as u64 }
}

/// Returns the message of a trim that is refused because of `holds`.
pub(super) fn held(holds: &[v1::Hold]) -> String {
    let name = |hold: &v1::Hold| match hold.owner.as_str() {
        "" => format!("{:?} (from offset {})", hold.cursor, hold.offset),
        owner => format!("{:?} of user {owner} (from offset {})", hold.cursor, hold.offset),
    };
    let named: Vec<String> = holds[..fitting(holds)].iter().map(name).collect();
    format!("trim would delete held records: {}", named.join(", "))
}
