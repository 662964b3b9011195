//! Checks of logs, holds, replicated states, groups, transactions, backups and users.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use quipu_output::{counted, grouped};
use quipu_sdk::{
    Action, ByteCount, GroupProblems, LogContent, LogPattern, LogSummary, StateReportKind, TimeSpan, Timestamp,
};

use super::finding::Finding;
use super::finding::Severity::{Problem, Warning};
use super::survey::Survey;
use crate::escape::{command_line, quoted};
use crate::utc::{until_text, utc};

const HOUR: Duration = Duration::from_secs(3_600);
/// A daily backup may be two hours late.
const MAX_BACKUP_AGE: Duration = HOUR.saturating_mul(26);
/// A hold that has doubled its log is forgotten after this time without a commit, any other after an hour.
const MAX_COSTLY_HOLD: Duration = Duration::from_secs(10);
/// A younger log has no rate yet, and a later day is no concern.
const MIN_AGE_MS: u64 = 600_000;
const HORIZON_MS: i64 = 365 * 86_400_000;

pub(super) fn check(survey: &Survey) -> Vec<Finding> {
    let checks: [fn(&Survey) -> Vec<Finding>; 10] =
        [majorities, copies, growth, holds, states, groups, transaction, backup, users, unchecked];
    checks.iter().flat_map(|check| check(survey)).collect()
}

fn majorities(Survey { status, .. }: &Survey) -> Vec<Finding> {
    let names = |problems: &GroupProblems| {
        let named: Vec<&str> = problems.first.iter().take(5).map(|problem| problem.name.as_str()).collect();
        match (named.join(", "), problems.count.saturating_sub(named.len() as u64)) {
            (named, 0) => named,
            (named, more) if named.is_empty() => counted(more, "log", "logs"),
            (named, more) => format!("{named} and {} more", grouped(more)),
        }
    };
    let rows = [
        (
            &status.lost,
            Problem,
            "lost",
            "lost for good",
            "A majority of the replicas is gone. Restore a backup, or save what is left.",
            "quipu status",
        ),
        (
            &status.without_majority,
            Problem,
            "majority",
            "without a majority",
            "Appends fail until the nodes return. Only if they never will:",
            "quipu recover --help",
        ),
        (
            &status.zone_risks,
            Warning,
            "zones",
            "dependent on one zone",
            "Its failure would take their majority. Provide nodes in three zones, then:",
            "quipu rebalance",
        ),
    ];
    let rows = rows.into_iter().filter(|row| row.0.count > 0);
    rows.map(|(logs, severity, check, state, reason, command)| {
        severity.of(check, "", format!("{state}: {}", names(logs))).advice(reason, command)
    })
    .collect()
}

fn copies(survey: &Survey) -> Vec<Finding> {
    if let nodes @ 0..3 = survey.status.nodes.len() as u64 {
        let finding = Warning.of("copies", "", format!("the cluster has only {}", counted(nodes, "node", "nodes")));
        let peer = survey.status.nodes.first().map_or("ADDRESS", |node| &node.address);
        return vec![finding.advice(
            "A log needs three to outlast the failure of one. On a further machine:",
            format!("quipu serve --node-id ID --listen ADDRESS --data-dir DIR --join {}", quoted(peer)),
        )];
    }
    let mut findings: Vec<Finding> = survey
        .logs
        .values()
        .filter_map(|(LogSummary { name, config, .. }, _)| {
            let copies = counted(config.replicas.filter(|count| *count < 3)?.into(), "copy", "copies");
            Some(
                Warning
                    .of("copies", name, format!("{name} has only {copies}"))
                    .advice("The failure of one node stops it.", survey.alter(name.as_str(), "--replicas 3")),
            )
        })
        .collect();
    findings.dedup_by(|later, earlier| later.command == earlier.command);
    findings
}

/// Assumes that each log grows as it has since its oldest record, and that its copies are spread evenly.
fn growth(survey: &Survey) -> Vec<Finding> {
    let nodes = &survey.status.nodes;
    let unlimited = survey.logs.values().filter(|(LogSummary { config, .. }, content)| {
        let is_limited = config.retention_bytes.or(config.retention_ms).is_some() || config.trim_to_checkpoint;
        !(is_limited || config.is_compacted() || config.is_tiered()) && content.age_ms >= MIN_AGE_MS
    });
    let per_day = |content: &LogContent| u128::from(content.bytes) * 86_400_000 / u128::from(content.age_ms);
    let mut logs: Vec<_> = unlimited.map(|(log, content)| (log, content, per_day(content))).collect();
    logs.sort_by_key(|&(_, _, rate)| Reverse(rate));
    let total: u128 = logs.iter().map(|(log, _, rate)| rate * u128::from(log.config.replicas.unwrap_or(1))).sum();
    let finding = || {
        let (log, content, rate) = logs.first()?;
        let free = nodes.iter().filter_map(|node| node.disk?.free).min()?;
        let left = (u128::from(free) * nodes.len() as u128 * 86_400_000).checked_div(total)?;
        let full = utc(Timestamp::new(survey.now.get() + i64::try_from(left).ok().filter(|ms| *ms < HORIZON_MS)?))?;
        let limit = content.bytes.saturating_add(free / 2 / logs.len() as u64);
        Some(Warning.of("retention", &log.name, format!("{} has no retention, and a disk will be full on {:.10}", log.name, full)).advice(
            format!("It has grown by {} a day, the most of the logs without one. A limit deletes its oldest records in time.", ByteCount((*rate).try_into().ok()?)),
            survey.alter(log.name.as_str(), &format!("--retention-bytes {limit}")),
        ))
    };
    finding().into_iter().collect()
}

fn holds(survey: &Survey) -> Vec<Finding> {
    let cursors =
        survey.logs.values().flat_map(|(log, content)| content.cursors.iter().map(move |cursor| (log, cursor)));
    let forgotten = cursors.filter(|(_, cursor)| cursor.held_bytes > 0).filter_map(|(log, cursor)| {
        let is_costly = log.config.retention_bytes.is_some_and(|kept| cursor.held_bytes / 2 > kept);
        let idle = Some(survey.since(cursor.committed_at)).filter(|idle| *idle > if is_costly { MAX_COSTLY_HOLD } else { HOUR })?;
        let until = until_text(Timestamp::new(cursor.held_until));
        Some(Warning.of("hold", &log.name, format!("the unused hold {} keeps {} of {}", cursor.name, ByteCount(cursor.held_bytes), log.name)).advice(
            format!("Its last commit was {} ago, and it lasts {until}. If its reader is gone, let the retention delete these records:", TimeSpan(idle)),
            command_line("cursor release", &[log.name.as_str(), &cursor.name], ""),
        ))
    });
    forgotten.collect()
}

/// Finds the problems that the replicas of state machines have reported.
fn states(survey: &Survey) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (log, content) in survey.logs.values() {
        let mut replicas: BTreeMap<StateReportKind, Vec<&str>> = BTreeMap::new();
        for cursor in &content.cursors {
            if let Some((kind, replica)) = StateReportKind::of_cursor(&cursor.name)
                && kind.is_present_problem(survey.since(cursor.committed_at))
            {
                replicas.entry(kind).or_default().push(replica);
            }
        }
        findings
            .extend(replicas.into_iter().filter_map(|(kind, names)| state_finding(log.name.as_str(), kind, &names)));
    }
    findings
}

fn state_finding(log: &str, kind: StateReportKind, replicas: &[&str]) -> Option<Finding> {
    let (severity, check, what, reason, command) = match kind {
        StateReportKind::Diverged => (
            Problem,
            "diverged-state",
            "has differed from that of other replicas",
            "No checkpoint is stored, so the log keeps growing. Stop the replicas that are wrong, delete their state, and then:",
            "state resolve",
        ),
        StateReportKind::Stopped => {
            (Problem, "stopped-state", "has stopped", "That process applies no more records. See why:", "state list")
        }
        StateReportKind::Stalled => (
            Problem,
            "stalled-state",
            "has stalled",
            "That process cannot work with its state, usually because a command or a query does not end. See why:",
            "state list",
        ),
        StateReportKind::Behind => (
            Warning,
            "lagging-state",
            "lags behind",
            "Its reads wait. It applies records too slowly, or a transaction stays open in the log. See by how much:",
            "state list",
        ),
        StateReportKind::Unconfirmed => (
            Warning,
            "unconfirmed-checkpoint",
            "gets no checkpoint",
            "The last one has failed, or was not known to be good, so the log keeps growing. See why:",
            "state list",
        ),
        _ => return None,
    };
    let title = format!("the state of {log} in {} {what}", replicas.join(", "));
    Some(severity.of(check, log, title).advice(reason, command_line(command, &[log], "")))
}

fn groups(survey: &Survey) -> Vec<Finding> {
    let readers = survey.reader_groups.iter().filter(|group| group.members == 0).map(|group| group.name.as_str());
    let consumers = survey
        .consumer_groups
        .iter()
        .filter(|group| group.members == 0 && group.lag > 0)
        .map(|group| group.group.as_str());
    let finding = |name| {
        Warning.of("group", name, format!("the group {name} has no members")).advice(
            "Start its readers. Delete it only if it is not needed: Kafka's consumers lose their offsets.",
            command_line("group delete", &[name], ""),
        )
    };
    readers.chain(consumers).map(finding).collect()
}

fn transaction(survey: &Survey) -> Vec<Finding> {
    let Some(held_up) = &survey.transaction else { return Vec::new() };
    let transaction = &held_up.transaction;
    let id = &held_up.transaction.transactional_id;
    let [age, left] = [transaction.age_ms, transaction.timeout_ms.saturating_sub(transaction.age_ms)]
        .map(|ms| TimeSpan(Duration::from_millis(ms)));
    let finding = Warning.of(
        "transaction",
        id,
        format!("a transaction of {id} is {} after {age}, and holds up {}", transaction.state, held_up.summary()),
    );
    vec![if transaction.state.is_ending() {
        finding.advice(
            "Its outcome is final, but one of its logs does not store it. Find that log:",
            command_line("transaction describe", &[id], ""),
        )
    } else {
        finding.advice(
            format!("It times out in {left}. If its producer is gone for good, discard its records:"),
            command_line("transaction abort", &[id], &format!("--number {}", transaction.number)),
        )
    }]
}

fn backup(survey: &Survey) -> Vec<Finding> {
    let newest = survey
        .nodes
        .values()
        .flat_map(|node| &node.backups)
        .filter(|backup| backup.pattern.is_empty())
        .max_by_key(|backup| backup.created_at);
    let (title, store) = match newest.map(|backup| (survey.since(backup.created_at), quoted(&backup.store))) {
        Some((age, store)) if age > MAX_BACKUP_AGE => (format!("the last backup is {} old", TimeSpan(age)), store),
        None if !survey.nodes.is_empty() && survey.status.logs > 0 => {
            ("the cluster has no backup".to_owned(), "STORE".to_owned())
        }
        _ => return Vec::new(),
    };
    vec![Warning.of("backup", "", title).advice(
        "Replicas do not help against a deleted log or a lost region.",
        format!("quipu backup create --store {store}"),
    )]
}

fn users(survey: &Survey) -> Vec<Finding> {
    let found = survey.users.iter().filter_map(|user| {
        let permission =
            user.permissions.iter().find(|permission| permission.allows_all(Action::Administer, &LogPattern::all()))?;
        Some(Warning.of("administrator", &user.name, format!("the user {} may do everything", user.name)).advice(
            "A leak of its login exposes all logs. Grant it the actions that it needs, then:",
            command_line("access revoke", &[user.name.as_str(), "administer", permission.pattern.as_str()], ""),
        ))
    });
    found.collect()
}

fn unchecked(survey: &Survey) -> Vec<Finding> {
    let title = format!("not checked: {}", survey.unchecked.keys().copied().collect::<Vec<_>>().join("; "));
    let finding = |reason| {
        Warning.of("unchecked", "", title).advice(
            format!("The reason: {reason}. As an administrator, and with more time:"),
            "quipu doctor --timeout 30",
        )
    };
    survey.unchecked.values().next().map(finding).into_iter().collect()
}
