//! `quipu backup list`, `show` and `verify`, and the words in which all commands describe a backup.

use std::io::Write as _;

use quipu_admin::failure::Failure;
use quipu_admin::utc;
use quipu_backup::{Backup, BackupError, Backups, Contents, Entry, LogContents};
use quipu_output::{self as output, Table, counted, grouped};
use quipu_sdk::{ByteCount, LogPattern};
use serde_json::{Value, json};

pub(super) async fn list(backups: &Backups, pattern: Option<&LogPattern>, json: bool) -> Result<(), Failure> {
    let entries = backups.list(pattern).await?;
    if json {
        return Ok(output::print_json(&Value::from_iter(entries.iter().map(entry_to_json)))?);
    }
    let mut table = Table::new(["id", "time", "cluster", " level", "pattern", " logs", " size", "problem"]);
    for Entry { id, backup, problem } in &entries {
        let problem = problem.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string);
        match backup {
            Some(Backup { cluster, level, created_at, pattern, logs, bytes, .. }) => {
                let time = utc(*created_at).unwrap_or_default();
                let pattern = pattern.as_deref().unwrap_or("(all)");
                table.row([id, &time, cluster, level, &pattern, logs, &ByteCount(*bytes), &problem]);
            }
            None => table.row([id, &"?", &"?", &"?", &"?", &"?", &"?", &problem]),
        }
    }
    Ok(table.write(&mut output::for_people(), "")?)
}

pub(super) async fn show(backups: &Backups, id: Option<&str>, json: bool) -> Result<(), Failure> {
    let Contents { backup, logs } = backups.contents(id).await?;
    if json {
        return Ok(output::print_json(&with_logs_to_json(&backup, &logs))?);
    }
    let mut table = Table::new(["log", "offsets", " size", " checkpoints"]);
    for log in &logs {
        table.row([&log.name, &log.offsets, &ByteCount(log.bytes), &log.checkpoints]);
    }
    let time = utc(backup.created_at).unwrap_or_default();
    let mut screen = output::for_people();
    writeln!(screen, "backup {} of {time}: {}", backup.id, content(&backup))?;
    table.write(&mut screen, "  ")?;
    for log in &logs {
        for loss in &log.losses {
            writeln!(screen, "{} lacks the records at {loss}: their loss was accepted", log.name)?;
        }
    }
    Ok(())
}

/// Prints a line for each verified backup, and fails if any of them has a problem.
pub(super) fn print_verified(entries: &[Entry]) -> Result<(), Failure> {
    let mut screen = output::for_people();
    for Entry { id, backup, problem } in entries {
        match problem {
            Some(problem) => writeln!(screen, "backup {id} cannot be restored as a whole: {problem}")?,
            None => writeln!(screen, "backup {id} is intact: {}", backup.as_ref().map(content).unwrap_or_default())?,
        }
    }
    let problems: Vec<&BackupError> = entries.iter().filter_map(|entry| entry.problem.as_ref()).collect();
    if !problems.is_empty() {
        let all = counted(entries.len() as u64, "backup", "backups");
        let next_step = if problems.iter().all(|problem| problem.is_about_format()) {
            "use the release of Quipu that has made them, or a later one"
        } else {
            "make a new one, which copies the affected logs again"
        };
        return Err(Failure::Refused(format!(
            "{} of {all} cannot be restored as a whole: {next_step}",
            grouped(problems.len() as u64)
        )));
    }
    Ok(())
}

/// Returns a text such as `3 logs, 12 MB`.
pub(super) fn content(backup: &Backup) -> String {
    let mut parts = vec![counted(backup.logs, "log", "logs"), ByteCount(backup.bytes).to_string()];
    if backup.lost_offsets > 0 {
        parts.push(format!("without {}", counted(backup.lost_offsets, "lost offset", "lost offsets")));
    }
    if backup.lacks_groups {
        parts.push("without the groups that its user could not see".to_owned());
    }
    parts.join(", ")
}

pub(super) fn to_json(backup: &Backup) -> Value {
    json!({
        "id": backup.id,
        "cluster": backup.cluster.to_string(),
        "level": backup.level,
        "created_at_ms": backup.created_at.get(),
        "pattern": backup.pattern,
        "logs": backup.logs,
        "bytes": backup.bytes,
        "lost_offsets": backup.lost_offsets,
        "lacks_groups": backup.lacks_groups,
    })
}

pub(super) fn with_logs_to_json(backup: &Backup, logs: &[LogContents]) -> Value {
    let log_to_json = |log: &LogContents| {
        let losses = log.losses.iter().map(|loss| json!({ "start": loss.start().get(), "end": loss.end().get() }));
        json!({
            "name": log.name,
            "start": log.offsets.start().get(),
            "end": log.offsets.end().get(),
            "bytes": log.bytes,
            "checkpoints": log.checkpoints,
            "losses": Value::from_iter(losses),
            "cut_offsets": log.cut_offsets,
        })
    };
    let mut json = to_json(backup);
    json["contents"] = logs.iter().map(log_to_json).collect();
    json
}

fn entry_to_json(entry: &Entry) -> Value {
    let mut json = entry.backup.as_ref().map_or_else(|| json!({ "id": entry.id }), to_json);
    json["problem"] = entry.problem.as_ref().map(ToString::to_string).into();
    json
}
