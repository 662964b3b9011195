//! Data of a run for the scripts of its page.
//!
//! Times are in microseconds since the run began. Counts and numbers of things are text: a number
//! beyond 2⁵³ would lose its last digits in the browser.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use super::Heading;
use crate::event::{Event, EventKind, Phase, Role, Stop};
use crate::history::Operation;
use crate::violation::Violation;

/// All data of the page.
pub(super) fn page(heading: &Heading, events: &[Event], operations: &[Operation], violations: &[Violation]) -> Value {
    let names = Names::new(heading, events);
    let end = events
        .iter()
        .map(|event| event.at)
        .chain(operations.iter().map(|operation| operation.completed.unwrap_or(operation.invoked)))
        .max()
        .unwrap_or_default();
    json!({
        "seed": heading.seed.to_string(),
        "commit": heading.commit,
        "replay": heading.replay,
        "settings": heading.settings,
        "groups": names.groups.iter().map(|(group, name)| (group.to_string(), name)).collect::<Vec<_>>(),
        "end": micros(end),
        "events": events.iter().map(|event| happened(event, &names)).collect::<Vec<_>>(),
        "operations": operations.iter().map(asked).collect::<Vec<_>>(),
        "violations": violations
            .iter()
            .map(|violation| broken(violation, heading, events, operations, end))
            .collect::<Vec<_>>(),
    })
}

/// Names of groups and faults.
struct Names<'a> {
    groups: BTreeMap<u64, &'a str>,
    faults: BTreeMap<u64, &'a str>,
}

impl<'a> Names<'a> {
    fn new(heading: &'a Heading, events: &'a [Event]) -> Self {
        let mut groups: BTreeMap<u64, &str> = BTreeMap::from([(0, "catalog")]);
        groups.extend(heading.groups.iter().map(|(group, name)| (*group, name.as_str())));
        let faults = events.iter().filter_map(|event| match &event.what {
            EventKind::FaultBegins { fault, kind, .. } => Some((*fault, kind.as_str())),
            _ => None,
        });
        Self { groups, faults: faults.collect() }
    }

    fn group(&self, group: u64) -> String {
        self.groups.get(&group).map_or_else(|| format!("log {group}"), |name| (*name).to_owned())
    }

    fn fault(&self, fault: u64) -> String {
        self.faults.get(&fault).map_or_else(|| format!("fault {fault}"), |kind| format!("fault {fault}, {kind},"))
    }
}

/// An event: the fields that its kind needs to be drawn, `text` for readers, and `topic` for the
/// filter of the table.
fn happened(event: &Event, names: &Names) -> Value {
    let mut row = match &event.what {
        EventKind::Phase { phase } => {
            let (name, meaning) = described_phase(*phase);
            json!({ "topic": "phase", "phase": name, "text": format!("{name}: {meaning}") })
        }
        EventKind::Started { node, boot } => json!({
            "topic": "node", "state": "starting", "node": node.to_string(), "boot": boot.to_string(),
            "text": format!("node {node} starts, boot {boot}"),
        }),
        EventKind::Serves { node } => json!({
            "topic": "node", "state": "up", "node": node.to_string(),
            "text": format!("node {node} takes part in its cluster"),
        }),
        EventKind::Stopped { node, how, why } => {
            let (how, action) = described_stop(*how);
            let why = why.as_ref().map_or(String::new(), |why| format!(": {why}"));
            json!({
                "topic": "node", "state": "down", "node": node.to_string(), "how": how,
                "text": format!("node {node} {action}{why}"),
            })
        }
        EventKind::Role { node, group, replica, role, term } => {
            let (role, action) = described_role(*role);
            let name = names.group(*group);
            json!({
                "topic": "role", "node": node.to_string(), "group": group.to_string(),
                "replica": replica.to_string(), "role": role, "term": term.to_string(),
                "text": format!("node {node} {action} {name} in term {term}, replica {replica}"),
            })
        }
        EventKind::FaultBegins { fault, kind, nodes, details } => json!({
            "topic": "fault", "begins": fault.to_string(), "kind": kind,
            "nodes": nodes.iter().map(u64::to_string).collect::<Vec<_>>(), "details": details,
            "text": format!("fault {fault}, {kind}: {details}"),
        }),
        EventKind::FaultEnds { fault } => json!({
            "topic": "fault", "ends": fault.to_string(),
            "text": format!("{} is over", names.fault(*fault)),
        }),
        EventKind::Invoked { operation, client, log, call } => json!({
            "topic": "call", "operation": operation.to_string(), "client": client.to_string(),
            "log": log, "call": call,
            "text": format!("#{operation} client {client} on {log}: {call}"),
        }),
        EventKind::Completed { operation, answer, details } => {
            let answer = answer.name();
            json!({
                "topic": "answer", "operation": operation.to_string(), "answer": answer, "details": details,
                "text": format!("#{operation} {answer}: {details}"),
            })
        }
        EventKind::Step(text) => json!({ "topic": "mark", "mark": "step", "text": text }),
        EventKind::Mark { mark } => json!({ "topic": "mark", "mark": mark, "text": mark }),
        EventKind::Violated { promise, details, node } => json!({
            "topic": "violation", "promise": promise, "node": node.map(|node| node.to_string()),
            "text": format!("{promise}: {details}"),
        }),
    };
    row["at"] = micros(event.at).into();
    row
}

fn described_phase(phase: Phase) -> (&'static str, &'static str) {
    match phase {
        Phase::Founding => ("founding", "the cluster is founded, without faults"),
        Phase::Chaos => ("chaos", "faults strike while clients work"),
        Phase::Healing => ("healing", "all faults are over; stopped nodes are started"),
        Phase::Liveness => ("liveness", "every log has to work again within its limit"),
        Phase::Judgement => ("judgement", "every replica's contents are read and compared"),
    }
}

fn described_stop(how: Stop) -> (&'static str, &'static str) {
    match how {
        Stop::Killed => ("killed", "was killed: all written data remains"),
        Stop::PowerLost => ("power lost", "lost its power: data that was not synced may be lost"),
        Stop::ShutDown => ("shut down", "was shut down in order"),
        Stop::Failed => ("failed", "failed: it reported that it cannot continue"),
    }
}

fn described_role(role: Role) -> (&'static str, &'static str) {
    match role {
        Role::Leader => ("leader", "leads"),
        Role::Follower => ("follower", "follows"),
        Role::Learner => ("learner", "learns"),
    }
}

fn asked(operation: &Operation) -> Value {
    let call = operation.call.to_string();
    json!({
        "id": operation.id.to_string(),
        "client": operation.client.to_string(),
        "log": operation.log,
        "verb": call.split(' ').next(),
        "call": call,
        "invoked": micros(operation.invoked),
        "completed": operation.completed.map(micros),
        "state": operation.completed.map_or("pending", |_| operation.outcome.result().name()),
        "answer": operation.outcome.to_string(),
    })
}

fn broken(
    violation: &Violation,
    heading: &Heading,
    events: &[Event],
    operations: &[Operation],
    end: Duration,
) -> Value {
    let meaning = heading.promises.iter().find(|(promise, _)| *promise == violation.promise).map(|(_, words)| words);
    let shown = events.iter().find_map(|event| match &event.what {
        EventKind::Violated { promise, details, node }
            if *promise == violation.promise && *details == violation.details =>
        {
            Some((event.at, *node))
        }
        _ => None,
    });
    // Violations that were found in the history after the run have no event of their own. They show
    // with the last answer that is needed to see them.
    let (at, node) = shown.unwrap_or_else(|| {
        let last = operations
            .iter()
            .filter(|operation| violation.operations.contains(&operation.id))
            .map(|operation| operation.completed.unwrap_or(operation.invoked))
            .max();
        (last.unwrap_or(end), None)
    });
    json!({
        "promise": violation.promise,
        "meaning": meaning,
        "details": violation.details,
        "operations": violation.operations.iter().map(u64::to_string).collect::<Vec<_>>(),
        "at": micros(at),
        "node": node.map(|node| node.to_string()),
    })
}

fn micros(at: Duration) -> u64 {
    u64::try_from(at.as_micros()).unwrap_or(u64::MAX)
}
