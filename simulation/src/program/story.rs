//! A failed run in a few lines.

use crate::event::{CallResult, Event, EventKind};

/// Number of the last lines that a story keeps. The timeline has the earlier ones.
const MAX_LINES: usize = 40;

/// Lists faults, calls and notes, up to the answer to the last of the `wrong` calls.
pub(super) fn of(events: &[Event], wrong: &[u64]) -> Vec<String> {
    let is_last =
        |event: &Event| matches!(event.what, EventKind::Completed { operation, .. } if wrong.contains(&operation));
    let events = events.iter().rposition(is_last).map_or(events, |last| &events[..=last]);
    let line = |event: &Event| {
        let text = match &event.what {
            EventKind::FaultBegins { kind, nodes, details, .. } => {
                let nodes = if nodes.is_empty() || details.contains("node") {
                    String::new()
                } else {
                    format!(" on nodes {nodes:?}")
                };
                format!("fault: {kind}{nodes}: {}", details.replace("client ", "process "))
            }
            EventKind::Invoked { operation, client, call, .. } => {
                format!("process {client}: #{operation} {call} → {}", answer(events, *operation))
            }
            EventKind::Step(note) => note.clone(),
            _ => return None,
        };
        Some(format!("{:>7} ms  {text}", event.at.as_millis()))
    };
    let mut lines: Vec<String> = events.iter().filter_map(line).collect();
    if let Some(earlier @ 2..) = lines.len().checked_sub(MAX_LINES) {
        lines.splice(..earlier, [format!("{:>10}  {earlier} earlier lines", "…")]);
    }
    lines
}

fn answer(events: &[Event], call: u64) -> String {
    let answer = events.iter().find_map(|event| match &event.what {
        EventKind::Completed { operation, answer, details } if *operation == call => {
            let kind = if *answer == CallResult::Done { "" } else { "error: " };
            Some(format!("{kind}{details}, at {} ms", event.at.as_millis()))
        }
        _ => None,
    });
    answer.unwrap_or_else(|| "no answer".to_owned())
}
