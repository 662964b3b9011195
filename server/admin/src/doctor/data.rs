//! Checks of logs, holds, replicated states, groups, transactions, backups and users.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use quipu_output::{counted, grouped};
use quipu_sdk::{ByteCount, GroupProblems, LogId, LogSummary, StateReportKind, TimeSpan, Timestamp};

use super::finding::Finding;
use super::finding::Severity::{Problem, Warning};
use super::survey::Survey;
use crate::escape::{command_line, quoted};
use crate::utc::{until_text, utc};

const HOUR: Duration = Duration::from_secs(3_600);
/// Age from which the newest backup is reported. It allows a daily backup to be two hours late.
const MAX_BACKUP_AGE: Duration = HOUR.saturating_mul(26);
/// Longest time without a commit that is accepted for a hold that keeps more than twice the `retention_bytes` of its
/// log. Any other hold is reported after an hour without a commit.
const MAX_COSTLY_HOLD: Duration = Duration::from_secs(10);
/// Minimum age of a log's oldest record for an estimate of its growth. A shorter time gives no meaningful rate.
const MIN_AGE: Duration = Duration::from_secs(600);
/// A disk is reported only if it will be full within this time.
const HORIZON_MS: i64 = 365 * 86_400_000;
const DAY_MS: u128 = 86_400_000;
/// Number of logs that the title of a finding names.
const MAX_NAMES: usize = 5;

/// A log without a retention, and its growth.
struct Growing<'a> {
    log: &'a LogSummary,
    bytes: u64,
    bytes_per_day: u128,
}

/// Runs all checks of this module, and returns their findings.
pub(super) fn check(survey: &Survey) -> Vec<Finding> {
    let checks: [fn(&Survey) -> Vec<Finding>; 10] =
        [majorities, copies, growth, holds, states, groups, transaction, backup, users, unchecked];
    checks.iter().flat_map(|check| check(survey)).collect()
}

/// Finds the logs that have lost their majority, or that would lose it with one zone.
fn majorities(Survey { status, .. }: &Survey) -> Vec<Finding> {
    let mut findings = Vec::new();
    if status.lost.count > 0 {
        let title = format!("lost for good: {}", names(&status.lost));
        let reason = "A majority of the replicas is gone. Restore a backup, or save what is left (docs/operate/failures/lost-logs.md).";
        findings.push(Problem.of("lost", "", title).advice(reason, "quipu status"));
    }
    if status.without_majority.count > 0 {
        let title = format!("without a majority: {}", names(&status.without_majority));
        // A recovery replaces the whole cluster, which is out of proportion while its catalog works.
        let is_catalog_affected = status.without_majority.first.iter().any(|group| group.group == LogId::CATALOG.get());
        let (reason, command) = if is_catalog_affected {
            ("Appends fail until the nodes return. Only if they never will:", "quipu recover --help")
        } else {
            (
                "Appends fail until the nodes return. If they never will, see docs/operate/replace-node.md.",
                "quipu status",
            )
        };
        findings.push(Problem.of("majority", "", title).advice(reason, command));
    }
    if status.zone_risks.count > 0 {
        let title = format!("dependent on one zone: {}", names(&status.zone_risks));
        let reason = "If that zone fails, these logs lose their majority. Provide nodes in three zones, then:";
        findings.push(Warning.of("zones", "", title).advice(reason, "quipu rebalance"));
    }
    findings
}

/// Names the first logs with a problem, and counts the others.
fn names(problems: &GroupProblems) -> String {
    let first_names: Vec<&str> = problems.first.iter().take(MAX_NAMES).map(|problem| problem.name.as_str()).collect();
    let unnamed_count = problems.count.saturating_sub(first_names.len() as u64);
    let named = first_names.join(", ");
    if unnamed_count == 0 {
        named
    } else if named.is_empty() {
        counted(unnamed_count, "log", "logs")
    } else {
        format!("{named} and {} more", grouped(unnamed_count))
    }
}

/// Reports a cluster of fewer than three nodes. In a larger cluster, reports the logs with fewer than three replicas.
/// In both cases, the failure of one node stops appends.
fn copies(survey: &Survey) -> Vec<Finding> {
    let nodes = survey.status.nodes.len() as u64;
    if nodes < 3 {
        let finding = Warning.of("copies", "", format!("the cluster has only {}", counted(nodes, "node", "nodes")));
        let peer = survey.status.nodes.first().map_or("ADDRESS", |node| &node.address);
        return vec![finding.advice(
            "A log needs three nodes to survive the failure of one. On a further machine, run:",
            format!("quipu serve --node-id ID --listen ADDRESS --data-dir DIR --join {}", quoted(peer)),
        )];
    }
    let mut findings = Vec::new();
    for (LogSummary { name, config, .. }, _) in survey.logs.values() {
        if let Some(replicas) = config.replicas
            && replicas < 3
        {
            let title = format!("{name} has only {}", counted(replicas.into(), "copy", "copies"));
            let command = survey.alter(name.as_str(), "--replicas 3");
            findings.push(Warning.of("copies", name, title).advice("The failure of one node stops it.", command));
        }
    }
    // The partitions of a topic share one command.
    findings.dedup_by(|later, earlier| later.command == earlier.command);
    findings
}

/// Finds the log that grows fastest, if the logs without a retention will fill a disk within a year.
fn growth(survey: &Survey) -> Vec<Finding> {
    let logs = growing_logs(survey);
    let Some(Growing { log, bytes, bytes_per_day }) = logs.first() else { return Vec::new() };
    let Some(free) = survey.status.nodes.iter().filter_map(|node| node.disk?.free).min() else { return Vec::new() };
    let Some(full_at) = time_of_full_disk(survey, &logs, free) else { return Vec::new() };
    let Ok(bytes_per_day) = u64::try_from(*bytes_per_day) else { return Vec::new() };

    let title = format!("{} has no retention, and a disk will be full on {full_at:.10}", log.name);
    let reason = format!(
        "It grows by {} a day, faster than any other log without retention. A limit deletes its oldest records.",
        ByteCount(bytes_per_day)
    );
    // If each growing log had a limit like this one, together they would grow by half of the free space.
    let limit = bytes.saturating_add(free / 2 / logs.len() as u64);
    let command = survey.alter(log.name.as_str(), &format!("--retention-bytes {limit}"));
    vec![Warning.of("retention", &log.name, title).advice(reason, command)]
}

/// Returns the logs whose size has no limit, the fastest growing first. A log's rate of growth is its size divided by
/// the age of its oldest record.
fn growing_logs(survey: &Survey) -> Vec<Growing<'_>> {
    let mut logs = Vec::new();
    for (log, content) in survey.logs.values() {
        let config = &log.config;
        let has_retention = config.retention_bytes.is_some() || config.retention_ms.is_some();
        let is_limited = has_retention || config.trim_to_checkpoint || config.is_compacted() || config.is_tiered();
        if !is_limited && content.age >= MIN_AGE {
            let bytes_per_day = u128::from(content.bytes) * DAY_MS / content.age.as_millis();
            logs.push(Growing { log, bytes: content.bytes, bytes_per_day });
        }
    }
    logs.sort_by_key(|log| Reverse(log.bytes_per_day));
    logs
}

/// Returns the time at which `logs` will have filled the disk that has `free` bytes left. Assumes that their replicas
/// are spread evenly over the nodes. Returns `None` if they do not grow, or if that time is beyond [`HORIZON_MS`].
fn time_of_full_disk(survey: &Survey, logs: &[Growing<'_>], free: u64) -> Option<String> {
    let mut all_bytes_per_day = 0;
    for Growing { log, bytes_per_day, .. } in logs {
        all_bytes_per_day += bytes_per_day * u128::from(log.config.replicas.unwrap_or(1));
    }
    let room = u128::from(free) * survey.status.nodes.len() as u128;
    let left_ms = (room * DAY_MS).checked_div(all_bytes_per_day)?;
    let left_ms = i64::try_from(left_ms).ok()?;
    if left_ms >= HORIZON_MS {
        return None;
    }
    utc(Timestamp::new(survey.now.get() + left_ms))
}

/// Finds the holds that keep records, although their readers have not committed for long.
fn holds(survey: &Survey) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (log, content) in survey.logs.values() {
        for cursor in &content.cursors {
            let has_doubled_log = log.config.retention_bytes.is_some_and(|kept| cursor.held_bytes / 2 > kept);
            let max_idle = if has_doubled_log { MAX_COSTLY_HOLD } else { HOUR };
            let idle = survey.since(cursor.committed_at);
            // The hold of a queue keeps unfinished jobs, so that its release is no remedy. Queues have their own checks.
            let is_of_queue = content.queues.iter().any(|queue| queue.name.cursor().as_str() == cursor.name);
            if cursor.held_bytes == 0 || idle <= max_idle || is_of_queue {
                continue;
            }
            let title =
                format!("the unused hold {} keeps {} of {}", cursor.name, ByteCount(cursor.held_bytes), log.name);
            let until = until_text(cursor.held_until.unwrap_or_default());
            let reason = format!(
                "Its last commit was {} ago, and it lasts {until}. If its reader is gone, let the retention delete these \
                 records:",
                TimeSpan(idle)
            );
            let command = command_line("cursor release", &[log.name.as_str(), &cursor.name], "");
            findings.push(Warning.of("hold", &log.name, title).advice(reason, command));
        }
    }
    findings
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
        for (kind, names) in replicas {
            if let Some(finding) = state_finding(log.name.as_str(), kind, &names) {
                findings.push(finding);
            }
        }
    }
    findings
}

/// Returns the finding for `replicas` of a state machine that have all reported `kind`. Returns `None` for a kind that
/// is not a problem.
fn state_finding(log: &str, kind: StateReportKind, replicas: &[&str]) -> Option<Finding> {
    let (severity, check, symptom, reason, command) = match kind {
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
    let title = format!("the state of {log} in {} {symptom}", replicas.join(", "));
    Some(severity.of(check, log, title).advice(reason, command_line(command, &[log], "")))
}

/// Finds the reader groups without members, and the consumer groups that have no members but unread records.
fn groups(survey: &Survey) -> Vec<Finding> {
    let mut names = Vec::new();
    for group in &survey.reader_groups {
        if group.members == 0 {
            names.push(group.name.as_str());
        }
    }
    for group in &survey.consumer_groups {
        if group.members == 0 && group.lag > 0 {
            names.push(group.group.as_str());
        }
    }
    let finding = |name| {
        Warning.of("group", name, format!("the group {name} has no members")).advice(
            "Start its readers. Delete it only if it is not needed: Kafka's consumers lose their offsets.",
            command_line("group delete", &[name], ""),
        )
    };
    names.into_iter().map(finding).collect()
}

/// Describes the oldest transaction, if it is old.
fn transaction(survey: &Survey) -> Vec<Finding> {
    let Some(held_up) = &survey.transaction else { return Vec::new() };
    let transaction = &held_up.transaction;
    let id = &held_up.transaction.transactional_id;
    let age = TimeSpan(transaction.age);
    let left = TimeSpan(transaction.timeout.saturating_sub(transaction.age));
    let finding = Warning.of(
        "transaction",
        id,
        format!("a transaction of {id} is {} after {age}, and holds up {}", transaction.state, held_up.summary()),
    );
    vec![if transaction.state.is_ending() {
        finding.advice(
            "Its outcome is decided, but one of its logs has not stored the outcome yet. Find that log:",
            command_line("transaction describe", &[id], ""),
        )
    } else {
        finding.advice(
            format!("It times out in {left}. If its producer is gone for good, discard its records:"),
            command_line("transaction abort", &[id], &format!("--number {}", transaction.number)),
        )
    }]
}

/// Finds that the whole cluster has no backup, or only an old one.
fn backup(survey: &Survey) -> Vec<Finding> {
    let finding = |title: String, store: &str| {
        let reason = "Replicas do not help against a deleted log or a lost region.";
        Warning.of("backup", "", title).advice(reason, format!("quipu backup create --store {store}"))
    };
    let backups = survey.nodes.values().flat_map(|node| &node.backups);
    let of_whole_cluster = backups.filter(|backup| backup.pattern.is_empty());
    let Some(newest) = of_whole_cluster.max_by_key(|backup| backup.created_at) else {
        // Without an answer of any node, nothing is known about backups.
        if survey.nodes.is_empty() || survey.status.logs == 0 {
            return Vec::new();
        }
        return vec![finding("the cluster has no backup".to_owned(), "STORE")];
    };
    let age = survey.since(newest.created_at);
    if age <= MAX_BACKUP_AGE {
        return Vec::new();
    }
    vec![finding(format!("the last backup is {} old", TimeSpan(age)), &quoted(&newest.store))]
}

/// Finds the users that may do everything.
fn users(survey: &Survey) -> Vec<Finding> {
    let mut findings = Vec::new();
    for user in &survey.users {
        let found = user.permissions.iter().find(|permission| permission.is_everything());
        let Some(permission) = found else { continue };
        let title = format!("the user {} may do everything", user.name);
        findings.push(Warning.of("administrator", &user.name, title).advice(
            "A leak of its login exposes all logs. Grant it the actions that it needs, then:",
            command_line("access revoke", &[user.name.as_str(), "administer", &permission.pattern.to_string()], ""),
        ));
    }
    findings
}

/// Reports the facts that the survey could not collect, with the reason for the first of them.
fn unchecked(survey: &Survey) -> Vec<Finding> {
    let Some(reason) = survey.unchecked.values().next() else { return Vec::new() };
    let parts: Vec<&str> = survey.unchecked.keys().copied().collect();
    let title = format!("not checked: {}", parts.join("; "));
    let reason = format!("The reason: {reason}. As an administrator, and with more time:");
    vec![Warning.of("unchecked", "", title).advice(reason, "quipu doctor --timeout 30")]
}
