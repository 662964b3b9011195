//! `quipu queue describe` and `quipu queue list`.

use std::io::Write as _;

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_output as output;
use quipu_output::{Table, counted, grouped};
use quipu_sdk::units::duration_text;
use quipu_sdk::{Client, LogName, QueueDescription, TimeSpan, UserName};
use serde_json::{Value, json};

use super::target::{Target, title};
use crate::log_argument::{self, LogArgument};

/// Show the jobs and the settings of a queue.
#[derive(Debug, Args)]
pub(crate) struct DescribeArguments {
    #[command(flatten)]
    target: Target,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

/// List the queues of a log, each with its jobs.
#[derive(Debug, Args)]
pub(crate) struct ListArguments {
    #[arg(help = log_argument::HELP)]
    log: String,
    /// Print one line of JSON for each queue.
    #[arg(long)]
    json: bool,
}

pub(super) async fn describe(arguments: &DescribeArguments, client: &Client) -> Result<(), Failure> {
    let handle = arguments.target.open(client)?;
    let queue = handle.describe().await?;
    if arguments.json {
        output::print_json(&to_json(handle.log(), &queue))?;
        return Ok(());
    }
    let mut out = output::for_people();
    let owner = queue.owner.as_ref().map(|owner| format!(", owned by {owner}")).unwrap_or_default();
    writeln!(out, "{}{owner}", title(&handle))?;
    let lines = [
        ("waiting", waiting_line(&queue)),
        ("locked", format!("{}, by {}", grouped(queue.locked), counted(queue.workers, "worker", "workers"))),
        ("oldest", oldest_line(&queue)),
        (
            "accepted",
            format!(
                "{}, and {}",
                grouped(queue.totals.accepted),
                counted(queue.totals.redelivered, "redelivery", "redeliveries")
            ),
        ),
        ("dead letters", dead_letter_line(&queue)),
        ("settings", settings_line(&queue)),
    ];
    for (label, line) in lines {
        writeln!(out, "  {label:<12}  {line}")?;
    }
    for warning in warnings(&queue) {
        writeln!(out, "  {:<12}  {warning}", "warning")?;
    }
    Ok(())
}

pub(super) async fn list(arguments: &ListArguments, client: &Client) -> Result<(), Failure> {
    let log: LogArgument = arguments.log.parse()?;
    let queues = client.queues(&log).await?;
    if arguments.json {
        for queue in &queues {
            output::print_json(&to_json(&log.name, queue))?;
        }
        return Ok(());
    }
    let mut table =
        Table::new(["queue", " waiting", " delayed", " locked", " oldest", " accepted", " dead letters", "owner"]);
    for queue in &queues {
        table.row([
            &queue.name,
            &grouped(queue.waiting),
            &grouped(queue.delayed),
            &grouped(queue.locked),
            &queue.oldest_age.map_or_else(|| "-".to_owned(), |age| TimeSpan(age).to_string()),
            &grouped(queue.totals.accepted),
            &grouped(queue.totals.dead_letters),
            &queue.owner.as_ref().map_or("-", UserName::as_str),
        ]);
    }
    table.write(&mut output::for_people(), "")?;
    Ok(())
}

fn waiting_line(queue: &QueueDescription) -> String {
    match queue.delayed {
        0 => grouped(queue.waiting),
        delayed => format!("{}, and {} after a delay", grouped(queue.waiting), grouped(delayed)),
    }
}

fn oldest_line(queue: &QueueDescription) -> String {
    let position = queue.position;
    match queue.oldest_age {
        Some(age) => format!("at offset {position}, appended {} ago", TimeSpan(age)),
        None if queue.unfinished() > 0 => format!("at offset {position}"),
        None => format!("none: all jobs before offset {position} are finished"),
    }
}

fn dead_letter_line(queue: &QueueDescription) -> String {
    let mut parts = vec![grouped(queue.totals.dead_letters)];
    if queue.totals.discarded > 0 {
        parts.push(format!("{} of them discarded", grouped(queue.totals.discarded)));
    }
    if queue.unstored_dead_letters > 0 {
        parts.push(format!("{} of them not stored yet", grouped(queue.unstored_dead_letters)));
    }
    match &queue.dead_letter_log {
        Some(log) => format!("{}; they go to {log}", parts.join(", ")),
        None => format!("{}; the queue keeps none", parts.join(", ")),
    }
}

fn settings_line(queue: &QueueDescription) -> String {
    let switch = |is_on: bool| if is_on { "on" } else { "off" };
    format!(
        "--lock {} --max-attempts {} --max-unfinished {} --hold {} --trim {}",
        duration_text(queue.lock),
        queue.max_attempts,
        queue.max_unfinished,
        switch(queue.hold),
        switch(queue.trim)
    )
}

/// Returns a sentence for each condition that an operator should know of.
fn warnings(queue: &QueueDescription) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(problem) = &queue.dead_letter_problem {
        warnings.push(format!("dead letters cannot be stored: {problem}"));
    }
    if queue.is_full {
        warnings.push("new jobs wait, because too many are unfinished: see --max-unfinished".to_owned());
    }
    if queue.hold && !queue.is_holding {
        warnings.push("its hold has ended, so retention may delete jobs: run quipu queue alter --hold on".to_owned());
    }
    if queue.totals.trimmed > 0 {
        let trimmed = counted(queue.totals.trimmed, "record was", "records were");
        warnings.push(format!("{trimmed} trimmed from the log before the queue had finished them"));
    }
    warnings
}

fn to_json(log: &LogName, queue: &QueueDescription) -> Value {
    let json = json!({
        "log": log.as_str(),
        "queue": queue.name.as_str(),
        "owner": queue.owner.as_ref().map(UserName::as_str),
        "position": queue.position.get(),
        "waiting": queue.waiting,
        "delayed": queue.delayed,
        "locked": queue.locked,
        "workers": queue.workers,
        "oldest_age_ms": queue.oldest_age.map(|age| age.as_millis()),
        "accepted": queue.totals.accepted,
        "redelivered": queue.totals.redelivered,
        "dead_letters": queue.totals.dead_letters,
        "dead_letter_age_ms": queue.dead_letter_age.map(|age| age.as_millis()),
        "discarded": queue.totals.discarded,
        "trimmed": queue.totals.trimmed,
        "trimmed_age_ms": queue.trimmed_age.map(|age| age.as_millis()),
        "unstored_dead_letters": queue.unstored_dead_letters,
        "dead_letter_problem": queue.dead_letter_problem,
        "is_holding": queue.is_holding,
        "is_full": queue.is_full,
        "lock_ms": queue.lock.as_millis(),
        "max_attempts": queue.max_attempts,
        "max_unfinished": queue.max_unfinished,
        "dead_letter_log": queue.dead_letter_log.as_ref().map(LogName::as_str),
        "hold": queue.hold,
        "trim": queue.trim,
    });
    output::without_nulls(json, &["owner", "dead_letter_problem"])
}
