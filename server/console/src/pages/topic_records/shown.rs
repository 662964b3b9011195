//! The parts of the page that a step yields, and its notes on partitions that are left out.

use maud::{Html, html};
use quipu_admin::failure::Failure;
use quipu_output::{counted, grouped};

use super::partitions::Partition;
use crate::visit::Fields;

/// Maximum number of partitions that a note names.
const NAMED_PARTITIONS: usize = 10;

/// The result of one step of a list or a tail.
pub(super) struct Shown {
    /// A sentence on the progress. Each step replaces it.
    pub(super) status: Html,
    /// Rows of the table. Each step adds to them, so a note that has to stay on the page is a row.
    pub(super) rows: Html,
    /// Fields of the link to the next step; `None` after the last one.
    pub(super) next: Option<Fields>,
    /// Time for which the browser waits before the next step.
    pub(super) pause_ms: u128,
}

/// Renders `text` as a row across the table.
pub(super) fn note(text: &str) -> Html {
    html! { tr { td.note colspan="6" { (text) } } }
}

pub(super) fn partitions_text(count: usize) -> String {
    counted(count as u64, "partition", "partitions")
}

/// Returns a sentence for the partitions that are `silent`, and one for those that have `failed`, if there are any.
pub(super) fn omissions(silent: &[u32], failed: &[(u32, Failure)]) -> Vec<String> {
    let mut sentences = Vec::new();
    if !silent.is_empty() {
        sentences.push(format!("Left out, because no replica answers: {}.", named(silent)));
    }
    if let Some((_, failure)) = failed.first() {
        let numbers: Vec<u32> = failed.iter().map(|(number, _)| *number).collect();
        sentences.push(format!("Left out: {} ({}).", named(&numbers), failure.message().unwrap_or_default()));
    }
    sentences
}

/// Returns a sentence for the `partitions` whose newest records cannot be read yet, if there are any.
pub(super) fn open_transactions(partitions: &[Partition]) -> Option<String> {
    let held_up =
        partitions.iter().filter(|partition| partition.content.stable_end.get() < partition.content.end.get());
    let numbers: Vec<u32> = held_up.map(|partition| partition.number).collect();
    if numbers.is_empty() {
        return None;
    }
    Some(format!("An open transaction hides the newest records of {}, until it ends.", named(&numbers)))
}

/// Returns a text such as `partitions 3, 7`.
fn named(numbers: &[u32]) -> String {
    let mut sorted = numbers.to_vec();
    sorted.sort_unstable();
    let first: Vec<String> = sorted.iter().take(NAMED_PARTITIONS).map(u32::to_string).collect();
    let first = first.join(", ");
    match numbers.len() {
        1 => format!("partition {first}"),
        count if count <= NAMED_PARTITIONS => format!("partitions {first}"),
        count => format!("partitions {first} and {} more", grouped((count - NAMED_PARTITIONS) as u64)),
    }
}
