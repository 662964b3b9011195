//! Promises of the page: no text becomes markup, no event is missing, and the same run gives the
//! same page.

use std::time::Duration;

use serde_json::Value;

use super::sample::{Sample, lost_record};
use super::{Heading, html};
use crate::event::{CallResult, Event, EventKind, Phase, Role, Stop};
use crate::history::{AppendConditions, Call, Operation, Outcome};
use crate::violation::Violation;

/// Text that ends a script, an attribute and a comment, loads resources, and looks like a place in
/// the template.
const HOSTILE: &str = "</script><script>alert(1)</script><!-- \" ' & {{script}} <img src=x onerror=alert(2)> \u{2028}";

/// Data for the scripts of the page.
fn data(page: &str) -> Value {
    let (_, after) = page.split_once(r#"<script type="application/json" id="data">"#).expect("the page holds data");
    let (json, _) = after.split_once("</script>").expect("the data ends");
    serde_json::from_str(json).expect("the data is JSON")
}

fn event(what: EventKind) -> Event {
    Event { at: Duration::from_micros(1_500), what }
}

fn every_kind(text: &str) -> Vec<Event> {
    let text = || text.to_owned();
    let mut kinds = vec![
        EventKind::Started { node: 1, boot: 1 },
        EventKind::Serves { node: 1 },
        EventKind::FaultBegins { fault: 1, kind: text(), nodes: vec![1, 2], details: text() },
        EventKind::FaultEnds { fault: 1 },
        EventKind::FaultEnds { fault: 9 },
        EventKind::Invoked { operation: 0, client: 1, log: text(), call: text() },
        EventKind::Mark { mark: text() },
        EventKind::Violated { promise: text(), details: text(), node: None },
        EventKind::Violated { promise: text(), details: text(), node: Some(2) },
    ];
    kinds.extend(
        [Phase::Founding, Phase::Chaos, Phase::Healing, Phase::Liveness, Phase::Judgement]
            .map(|phase| EventKind::Phase { phase }),
    );
    kinds.extend([Stop::Killed, Stop::PowerLost, Stop::ShutDown, Stop::Failed].map(|how| EventKind::Stopped {
        node: 1,
        how,
        why: (how == Stop::Failed).then(text),
    }));
    kinds.extend([Role::Leader, Role::Follower, Role::Learner].map(|role| EventKind::Role {
        node: 1,
        group: 7,
        replica: u64::MAX,
        role,
        term: 3,
    }));
    kinds.extend([CallResult::Done, CallResult::Failed, CallResult::Unknown].map(|answer| EventKind::Completed {
        operation: 0,
        answer,
        details: text(),
    }));
    kinds.into_iter().map(event).collect()
}

fn every_call(text: &str) -> Vec<Operation> {
    let why = text.to_owned();
    let calls = [
        (Call::Create { replicas: 3 }, Outcome::Created),
        (
            Call::Append { producer: 1, values: vec![5, 6], conditions: AppendConditions::default() },
            Outcome::Appended { start: 0, end: 2 },
        ),
        (
            Call::Append { producer: 1, values: (0..100).collect(), conditions: AppendConditions::default() },
            Outcome::Unknown { why: why.clone() },
        ),
        (Call::Read { from: 0, max: 9, local: false }, Outcome::Read { records: vec![(0, 5), (1, 6)] }),
        (Call::Read { from: 0, max: 9, local: true }, Outcome::Read { records: vec![] }),
        (Call::End, Outcome::End { end: 2 }),
        (Call::End, Outcome::Failed { why }),
        (Call::End, Outcome::Pending),
        (Call::Delete, Outcome::Deleted),
    ];
    let at = Duration::from_millis(2);
    let made = (0..).zip(calls).map(|(id, (call, outcome))| Operation {
        id,
        client: 1,
        log: text.to_owned(),
        call,
        invoked: at,
        completed: (outcome != Outcome::Pending).then_some(at * 2),
        outcome,
    });
    made.collect()
}

#[test]
fn text_from_a_run_is_escaped() {
    let text = || HOSTILE.to_owned();
    let heading = Heading {
        seed: u64::MAX,
        commit: text(),
        replay: text(),
        settings: vec![(text(), text())],
        groups: vec![(7, text())],
        promises: vec![(text(), text())],
    };
    let violations = [Violation::new(HOSTILE, HOSTILE).shown_by([0, 99])];
    let page = html(&heading, &every_kind(HOSTILE), &every_call(HOSTILE), &violations);
    let bare = html(&Heading::default(), &[], &[], &[]);
    for markup in ["<script", "</script", "<img", "<!--", "\u{2028}"] {
        assert_eq!(page.matches(markup).count(), bare.matches(markup).count(), "{markup:?} comes from the run");
    }
    let data = data(&page);
    assert_eq!(data["commit"], HOSTILE);
    assert_eq!(data["violations"][0]["meaning"], HOSTILE);
    assert_eq!(data["operations"][6]["answer"], format!("failed: {HOSTILE}"));
}

#[test]
fn every_kind_of_event_has_a_description() {
    let events = every_kind("words");
    let heading = Heading { groups: vec![(7, "orders".to_owned())], ..Heading::default() };
    let data = data(&html(&heading, &events, &every_call("words"), &[]));
    let rows = data["events"].as_array().expect("events");
    assert_eq!(rows.len(), events.len());
    for row in rows {
        assert_eq!(row["at"], 1_500);
        assert!(row["text"].as_str().is_some_and(|text| !text.is_empty()), "{row} says nothing");
        assert!(row["topic"].is_string(), "{row} has no topic");
    }
    let all = rows.iter().filter_map(|row| row["text"].as_str()).collect::<Vec<_>>().join("\n");
    for words in [
        "node 1 starts, boot 1",
        "lost its power",
        "chaos: faults strike",
        "leads orders in term 3, replica 18446744073709551615",
        "fault 1, words, is over",
        "fault 9 is over",
    ] {
        assert!(all.contains(words), "{words:?} is missing in\n{all}");
    }
    let append = &data["operations"][2];
    assert_eq!(append["state"], "unknown");
    assert!(append["call"].as_str().is_some_and(|call| call.contains("7, … 92 more")), "{append}");
}

#[test]
fn timeline_of_an_empty_run_can_be_drawn() {
    let page = html(&Heading::default(), &[], &[], &[]);
    assert!(page.starts_with("<!doctype html>"));
    let data = data(&page);
    assert_eq!(data["end"], 0);
    assert_eq!(data["violations"], Value::Array(vec![]));
}

#[test]
fn same_run_gives_the_same_timeline() {
    let page = || lost_record(4, Duration::from_millis(60)).html();
    assert!(page() == page(), "two pages of one run differ");
}

#[test]
fn timeline_page_loads_no_other_files() {
    let page = lost_record(4, Duration::from_millis(60)).html();
    for outside in ["http://", "https://", "src=", "@import", "url(", "fetch(", "XMLHttpRequest"] {
        assert!(!page.contains(outside), "the page names {outside:?}");
    }
    assert!(page.contains("default-src 'none'"), "the page does not forbid the browser to load resources");
    assert!(!page.contains("{{"), "a place in the template was left open");
}

#[test]
fn violation_is_drawn_at_its_time() {
    let found = Violation::new("one-leader", "two leaders in term 3");
    let judged = Violation::new("no-lost-record", "value 5 is gone").shown_by([1, 3]);
    let seen = Event {
        at: Duration::from_millis(1),
        what: EventKind::Violated { promise: found.promise.clone(), details: found.details.clone(), node: Some(2) },
    };
    let unseen = Violation::new("bounded-memory", "queues grew");
    let data = data(&html(&Heading::default(), &[seen], &every_call("log"), &[found, judged, unseen]));
    let placed = |index: usize| (data["violations"][index]["at"].as_u64(), data["violations"][index]["node"].as_str());
    assert_eq!(placed(0), (Some(1_000), Some("2")));
    assert_eq!(placed(1), (Some(4_000), None), "with the last answer that shows it");
    assert_eq!(placed(2), (Some(4_000), None), "at the end of the run");
}

/// Writes pages for a visual check after a change of the drawing.
#[test]
#[ignore = "writes files for a person to open"]
fn sample_pages_for_a_look_in_a_browser() {
    let directory = std::env::temp_dir().join("quipu-timeline");
    std::fs::create_dir_all(&directory).expect("a directory to write to");
    let sample = lost_record(4, Duration::from_millis(90));
    let large = lost_record(16, Duration::from_millis(4));
    assert!(large.events.len() > 20_000, "{} events are not many", large.events.len());
    let unlisted = Sample { violations: vec![], ..lost_record(3, Duration::from_millis(200)) };
    let pages = [
        ("sample", sample.html()),
        ("large", large.html()),
        ("unlisted", unlisted.html()),
        ("hostile", html(&Heading::default(), &every_kind(HOSTILE), &every_call(HOSTILE), &[])),
        ("empty", html(&Heading::default(), &[], &[], &[])),
    ];
    for (name, page) in pages {
        std::fs::write(directory.join(format!("{name}.html")), page).expect("the page is written");
    }
}
