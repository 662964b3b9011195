//! `quipu state`: the reports of the programs that keep a log's replicated state.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::time::Duration;

use clap::{Args, Subcommand};
use quipu_admin::escape::escaped;
use quipu_admin::failure::Failure;
use quipu_output::{self as output, Table, grouped};
use quipu_sdk::{Client, StateReport, StateReportKind, TimeSpan, Timestamp};
use serde_json::{Value, json};

use crate::log_argument::{self, LogArgument};

/// Show the replicas of a program's state machine or SQLite database, or resolve their divergence.
#[derive(Debug, Subcommand)]
pub(crate) enum StateCommand {
    List(ListArguments),
    Resolve(ResolveArguments),
}

/// List the replicas of a log's state, as they have last reported.
///
/// A replica reports a few seconds after each change of its state, and repeats a problem every minute. One that has
/// crashed stays in the list for a while, and falls behind. Exits with 1 if a replica has a problem.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  quipu state list jobs")]
pub(crate) struct ListArguments {
    #[arg(help = log_argument::HELP)]
    name: String,
    /// Print one line of JSON for each replica.
    #[arg(long)]
    json: bool,
}

/// Let the replicas of a log store checkpoints again, after their states have differed.
///
/// First stop each replica whose state is wrong, and delete its local state. Leave the others running: they then store
/// a new checkpoint. Start the stopped replicas only after that, since an older checkpoint may have the wrong state. If
/// running replicas still differ, they report that again, and store no checkpoint.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  quipu state resolve jobs")]
pub(crate) struct ResolveArguments {
    #[arg(help = log_argument::HELP)]
    name: String,
}

/// The reports of one replica.
struct Row<'a> {
    newest: &'a StateReport,
    /// Kinds of the reports in `problems`.
    kinds: Vec<StateReportKind>,
    /// One sentence for each present problem.
    problems: Vec<String>,
}

impl StateCommand {
    pub(crate) async fn run(self, client: &Client, now: Timestamp) -> Result<(), Failure> {
        match self {
            Self::List(arguments) => list(&arguments, client, now).await,
            Self::Resolve(arguments) => resolve(&arguments, client).await,
        }
    }
}

async fn list(arguments: &ListArguments, client: &Client, now: Timestamp) -> Result<(), Failure> {
    let log: LogArgument = arguments.name.parse()?;
    let reports = client.state_reports(&log).await?;
    let age_of = |report: &StateReport| {
        Duration::from_millis(u64::try_from(now.get().saturating_sub(report.reported_at.get())).unwrap_or(0))
    };
    let mut rows: BTreeMap<&str, Row<'_>> = BTreeMap::new();
    for report in &reports {
        let row =
            rows.entry(&report.replica).or_insert(Row { newest: report, kinds: Vec::new(), problems: Vec::new() });
        if (report.offset, report.reported_at) > (row.newest.offset, row.newest.reported_at) {
            row.newest = report;
        }
        // A replica can have several reports of one kind, such as a divergence from each of its starts. Only the first
        // one that is still a problem is shown.
        let is_repetition = row.kinds.contains(&report.kind);
        if report.kind.is_present_problem(age_of(report)) && !is_repetition {
            row.kinds.push(report.kind);
            row.problems.push(sentence_of(report));
        }
    }

    let mut table = Table::new(["replica", " offset", " lag", "reported", "problem"]);
    for (replica, Row { newest, problems, .. }) in &rows {
        let lag = newest.end.max(newest.offset).since(newest.offset);
        if arguments.json {
            output::print_json(&json!({
                "replica": replica,
                "offset": newest.offset.get(),
                "lag": lag,
                "reported_at_ms": newest.reported_at.get(),
                "problems": Value::from_iter(problems.iter().cloned()),
            }))?;
        }
        let age = format!("{} ago", TimeSpan(age_of(newest)));
        let problems = if problems.is_empty() { "-".to_owned() } else { problems.join("; ") };
        table.row([&escaped(replica), &newest.offset, &grouped(lag), &age, &escaped(&problems)]);
    }
    if rows.is_empty() {
        crate::report(&format!("no replica of {log} has reported"));
    } else if !arguments.json {
        table.write(&mut output::for_people(), "")?;
    }
    if rows.values().any(|row| !row.problems.is_empty()) {
        return Err(Failure::Refused(format!("replicas of {log} have problems")));
    }
    Ok(())
}

fn sentence_of(report: &StateReport) -> String {
    match report.kind {
        StateReportKind::Diverged => format!("has differed from other replicas at offset {}", report.offset),
        _ => report.sentence(),
    }
}

async fn resolve(arguments: &ResolveArguments, client: &Client) -> Result<(), Failure> {
    let log: LogArgument = arguments.name.parse()?;
    let diverged = client.resolve_divergence(&log).await?;
    let mut screen = output::for_people();
    if diverged.is_empty() {
        return Ok(writeln!(screen, "{log} has no divergence")?);
    }
    let names = diverged.join(", ");
    writeln!(screen, "resolved the divergence of {}", escaped(&names))?;
    Ok(writeln!(screen, "start no replica until `quipu checkpoint list {log}` shows a new checkpoint")?)
}
