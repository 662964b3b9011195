//! Record of a run: events, rare states, and counts of faults.
//!
//! Clones write into the same record. Everything recorded follows from the
//! scenario alone, so that two runs of it can be compared byte for byte.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::event::{Event, EventKind};
use crate::fault_kind::Kind;
use crate::violation::Violation;

/// Maximum number of recorded violations. More of them explain nothing.
const MAX_VIOLATIONS: usize = 50;

/// Counts for one kind of fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultCounts {
    /// Number of faults in the scenario.
    pub scheduled: u64,
    /// Number of faults that began: there was a node to strike, and enough good copies remained.
    pub fired: u64,
    /// Number of faults that began while a client's call was in progress.
    pub hit: u64,
}

/// The record of a run.
#[derive(Clone, Debug, Default)]
pub struct Recorder {
    state: Arc<Mutex<RecorderState>>,
}

#[derive(Default, derive_more::Debug)]
struct RecorderState {
    events: Vec<Event>,
    violations: Vec<Violation>,
    marks: BTreeSet<String>,
    faults: BTreeMap<Kind, FaultCounts>,
    /// Output for every event as it happens.
    #[debug(skip)]
    output: Option<Box<dyn Write + Send>>,
}

impl RecorderState {
    fn happened(&mut self, event: Event) {
        if let Some(output) = &mut self.output {
            // The record has the event, even if the output is closed.
            let _ = writeln!(output, "{event}");
        }
        self.events.push(event);
    }
}

/// Everything that was recorded.
#[derive(Clone, Debug, Default)]
pub struct Record {
    /// Everything that happened.
    pub events: Vec<Event>,
    /// The promises that were not kept.
    pub violations: Vec<Violation>,
    /// The rare states that were reached.
    pub marks: BTreeSet<String>,
    /// The faults.
    pub faults: BTreeMap<Kind, FaultCounts>,
}

impl Recorder {
    /// Also writes every event to `output` as it happens. A run that never ends has no other
    /// output.
    pub fn write_events_to(&self, output: impl Write + Send + 'static) {
        self.state.lock().output = Some(Box::new(output));
    }

    /// Records an event at `at`.
    pub fn event(&self, at: Duration, what: EventKind) {
        self.state.lock().happened(Event { at, what });
    }

    /// Records a broken promise.
    pub fn violated(&self, at: Duration, violation: Violation, node: Option<u64>) {
        let mut state = self.state.lock();
        if state.violations.len() >= MAX_VIOLATIONS {
            return;
        }
        let promise = violation.promise.clone();
        let details = violation.details.clone();
        state.happened(Event { at, what: EventKind::Violated { promise, details, node } });
        state.violations.push(violation);
    }

    /// Returns true if a promise was broken so far.
    pub fn has_violations(&self) -> bool {
        !self.state.lock().violations.is_empty()
    }

    /// Records a rare state.
    pub fn mark(&self, at: Duration, mark: &str) {
        let mut state = self.state.lock();
        if !state.marks.contains(mark) {
            state.marks.insert(mark.to_owned());
            state.happened(Event { at, what: EventKind::Mark { mark: mark.to_owned() } });
        }
    }

    /// Changes the counts of a kind of fault.
    pub fn count(&self, kind: Kind, change: impl FnOnce(&mut FaultCounts)) {
        change(self.state.lock().faults.entry(kind).or_default());
    }

    /// Returns everything that was recorded so far.
    pub fn record(&self) -> Record {
        let state = self.state.lock();
        Record {
            events: state.events.clone(),
            violations: state.violations.clone(),
            marks: state.marks.clone(),
            faults: state.faults.clone(),
        }
    }
}

impl Record {
    /// The events, one per line. Two runs of the same scenario agree in every byte.
    pub fn trace(&self) -> String {
        let mut text = String::new();
        for event in &self.events {
            let _ = writeln!(text, "{event}");
        }
        text
    }
}

/// Shows the first line in which two traces differ.
pub fn first_difference(one: &str, other: &str) -> Option<String> {
    if one == other {
        return None;
    }
    let (mut first, mut second) = (one.lines(), other.lines());
    for number in 1_u64.. {
        let (left, right) = (first.next(), second.next());
        if left != right {
            let text = |line: Option<&str>| line.map_or_else(|| "(ended)".to_owned(), ToOwned::to_owned);
            return Some(format!("the traces differ in line {number}:\n  {}\n  {}", text(left), text(right)));
        }
        if left.is_none() {
            break;
        }
    }
    Some("the traces differ in how their lines end".to_owned())
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    /// Everything that was written so far.
    #[derive(Clone, Default)]
    struct Written(Arc<Mutex<Vec<u8>>>);

    impl Write for Written {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn first_differing_line_is_reported() {
        assert_eq!(first_difference("a\nb\n", "a\nb\n"), None);
        let found = first_difference("a\nb\nc\n", "a\nx\ny\n").expect("they differ");
        assert_eq!(found, "the traces differ in line 2:\n  b\n  x");
        let found = first_difference("a\n", "a\nb\n").expect("they differ");
        assert_eq!(found, "the traces differ in line 2:\n  (ended)\n  b");
        assert!(first_difference("a\n", "a").is_some());
    }

    #[test]
    fn event_stream_equals_the_recorded_trace() {
        let (recorder, written) = (Recorder::default(), Written::default());
        recorder.write_events_to(written.clone());
        recorder.event(Duration::from_secs(1), EventKind::Serves { node: 1 });
        recorder.mark(Duration::from_secs(2), "vote-saved");
        recorder.mark(Duration::from_secs(3), "vote-saved");
        recorder.violated(Duration::from_secs(4), Violation::new("no-lost-record", "one is gone"), Some(1));
        let written = written.0.lock().clone();
        assert_eq!(String::from_utf8(written).expect("text"), recorder.record().trace());
        assert_eq!(recorder.record().events.len(), 3);
    }
}
