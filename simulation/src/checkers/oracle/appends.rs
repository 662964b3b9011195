//! Checks of appends.

use std::collections::BTreeMap;

use super::{Authors, Findings};
use crate::checkers::reference::ReferenceCopy;
use crate::history::{Call, List, Operation, Outcome};

/// One append of the log.
#[derive(Clone, Copy)]
struct Append<'a> {
    operation: &'a Operation,
    producer: u64,
    values: &'a [u64],
}

impl Append<'_> {
    fn failed(&self) -> bool {
        matches!(self.operation.outcome, Outcome::Failed { .. } | Outcome::Fenced { .. } | Outcome::Mismatch { .. })
    }

    /// Acknowledged offsets.
    fn acknowledged(&self) -> Option<(u64, u64)> {
        match self.operation.outcome {
            Outcome::Appended { start, end } => Some((start, end)),
            _ => None,
        }
    }

    /// Offset of the batch, or of any of its records if it is incomplete.
    fn place(&self, reference: &ReferenceCopy) -> Option<u64> {
        let any = || self.values.iter().filter_map(|&value| reference.places(value).first().copied()).min();
        reference.find(self.values).or_else(any)
    }

    /// Values that are in the log if `there` is true, otherwise those that are not.
    fn values_that_are(&self, there: bool, reference: &ReferenceCopy) -> Vec<u64> {
        self.values.iter().copied().filter(|&value| reference.places(value).is_empty() != there).collect()
    }
}

pub(super) fn check(
    calls: &[&Operation],
    reference: &ReferenceCopy,
    authors: &Authors<'_>,
    findings: &mut Findings<'_>,
) {
    let appends: Vec<Append<'_>> = calls
        .iter()
        .filter_map(|&operation| match &operation.call {
            Call::Append { producer, values, .. } => Some(Append { operation, producer: *producer, values }),
            _ => None,
        })
        .collect();
    no_lost_record(&appends, reference, findings);
    no_doubled_record(reference, authors, findings);
    no_invented_record(calls, reference, authors, findings);
    failed_never_lands(&appends, reference, findings);
    batch_is_atomic(&appends, reference, findings);
    range_fits_batch(&appends, findings);
    offset_never_changes_meaning(&appends, reference, findings);
    producer_order(&appends, reference, findings);
}

fn no_lost_record(appends: &[Append<'_>], reference: &ReferenceCopy, findings: &mut Findings<'_>) {
    for append in appends.iter().filter(|append| append.acknowledged().is_some()) {
        let lost = append.values_that_are(false, reference);
        if !lost.is_empty() {
            let details = format_args!("{} are not there, though acknowledged: {}", List(&lost), append.operation);
            findings.add("no-lost-record", [append.operation.id], details);
        }
    }
}

fn no_doubled_record(reference: &ReferenceCopy, authors: &Authors<'_>, findings: &mut Findings<'_>) {
    for (value, places) in reference.all_places().filter(|(_, places)| places.len() > 1) {
        let author = authors.get(&value).map(|author| author.id);
        findings.add("no-doubled-record", author, format_args!("value {value} is at offsets {}", List(places)));
    }
}

fn no_invented_record(
    calls: &[&Operation],
    reference: &ReferenceCopy,
    authors: &Authors<'_>,
    findings: &mut Findings<'_>,
) {
    // A log without any call has records only if they were invented.
    let log = calls.first().map(|operation| operation.log.as_str());
    for (value, places) in reference.all_places() {
        match authors.get(&value) {
            None => {
                let details = format_args!("value {value} at {} was never appended", List(places));
                findings.add("no-invented-record", [], details);
            }
            Some(author) if log != Some(&author.log) => {
                let places = List(places);
                let other = &author.log;
                let details = format_args!("value {value} at {places} was appended to log {other}: {author}");
                findings.add("no-invented-record", [author.id], details);
            }
            Some(_) => {}
        }
    }
}

fn failed_never_lands(appends: &[Append<'_>], reference: &ReferenceCopy, findings: &mut Findings<'_>) {
    for append in appends.iter().filter(|append| append.failed()) {
        let landed = append.values_that_are(true, reference);
        if let Some(place) = append.place(reference) {
            let operation = append.operation;
            let details =
                format_args!("{} are there, at {place} first, though they failed: {operation}", List(&landed));
            findings.add("failed-append-is-not-stored", [append.operation.id], details);
        }
    }
}

fn batch_is_atomic(appends: &[Append<'_>], reference: &ReferenceCopy, findings: &mut Findings<'_>) {
    for append in appends.iter().filter(|append| !append.failed()) {
        let there = append.values_that_are(true, reference);
        if there.is_empty() || reference.find(append.values).is_some() {
            continue;
        }
        let offsets: Vec<u64> = there.iter().filter_map(|&value| reference.places(value).first().copied()).collect();
        let there = List(&there);
        let offsets = List(&offsets);
        let operation = append.operation;
        let details =
            format_args!("of one batch {there} are at offsets {offsets}, not complete and in order: {operation}");
        findings.add("batch-is-atomic", [append.operation.id], details);
    }
}

fn range_fits_batch(appends: &[Append<'_>], findings: &mut Findings<'_>) {
    for append in appends {
        let Some((start, end)) = append.acknowledged() else { continue };
        let records = append.values.len() as u64;
        if end.checked_sub(start) != Some(records) {
            let details = format_args!("{records} records were given {start}..{end}: {}", append.operation);
            findings.add("range-fits-batch", [append.operation.id], details);
        }
    }
}

fn offset_never_changes_meaning(appends: &[Append<'_>], reference: &ReferenceCopy, findings: &mut Findings<'_>) {
    for append in appends {
        let Some((start, _)) = append.acknowledged() else { continue };
        // A record that is nowhere is lost, which is reported already.
        let moved = append.values.iter().zip(start..).find_map(|(&value, offset)| {
            let places = reference.places(value);
            (!places.is_empty() && !places.contains(&offset)).then_some((offset, value, places))
        });
        if let Some((offset, value, places)) = moved {
            let places = List(places);
            let operation = append.operation;
            let instead = match reference.at(offset) {
                Some(other) => format!("where value {other} is"),
                None => format!("and the log ends at {}", reference.end()),
            };
            let details = format_args!("value {value} is at {places}, not at {offset}, {instead}: {operation}");
            findings.add("offset-never-changes-meaning", [append.operation.id], details);
        }
    }
}

/// Compares acknowledged appends only: one that was given up may still be in flight, and land after
/// later calls.
fn producer_order(appends: &[Append<'_>], reference: &ReferenceCopy, findings: &mut Findings<'_>) {
    let mut furthest: BTreeMap<u64, (u64, Append<'_>)> = BTreeMap::new();
    for append in appends.iter().filter(|append| append.acknowledged().is_some()) {
        let Some(place) = append.place(reference) else { continue };
        match furthest.get(&append.producer) {
            Some((before, earlier)) if place < *before => {
                let (earlier, later) = (earlier.operation, append.operation);
                let details = format_args!(
                    "producer {} called {} first, which is at {before}, and {}, which is at {place}",
                    append.producer, earlier, later
                );
                findings.add("producer-order", [earlier.id, later.id], details);
            }
            _ => {
                furthest.insert(append.producer, (place, *append));
            }
        }
    }
}
