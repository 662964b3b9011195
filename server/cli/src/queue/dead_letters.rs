//! `quipu queue dead-letters`.

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_output as output;
use quipu_output::Table;
use quipu_sdk::{Client, DeadLetter};
use serde_json::{Value, json};

use super::target::Target;

/// Number of characters of a job's value that the table shows.
const VALUE_CHARACTERS: usize = 40;

/// List the dead letters of a queue that were not sent back yet, oldest first.
///
/// Each letter is numbered by its offset in the dead-letter log. It has the offset of its job, the
/// number of attempts, the end of the last one, the worker's reason, and the beginning of the job.
/// quipu read on the dead-letter log prints whole jobs.
#[derive(Debug, Args)]
pub(crate) struct DeadLettersArguments {
    #[command(flatten)]
    target: Target,
    /// List at most N.
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    count: u64,
    /// Print one line of JSON for each dead letter.
    #[arg(long)]
    json: bool,
}

pub(super) async fn list(arguments: &DeadLettersArguments, client: &Client) -> Result<(), Failure> {
    let mut letters = arguments.target.open(client)?.dead_letters().await?;
    let mut table = Table::new([" letter", " offset", " attempts", "cause", "reason", "job"]);
    let mut listed = 0;
    let mut has_more = false;
    while let Some(letter) = letters.next().await? {
        if listed == arguments.count {
            has_more = true;
            break;
        }
        listed += 1;
        if arguments.json {
            output::print_json(&to_json(&letter))?;
        } else {
            table.row([
                &letter.record.offset,
                &letter.job,
                &letter.attempts,
                &printable(&letter.cause),
                &printable(&letter.reason),
                &beginning(&letter),
            ]);
        }
    }
    if !arguments.json {
        table.write(&mut output::for_people(), "")?;
    }
    if has_more {
        crate::report(&format!("there are more than {listed}: raise --count"));
    }
    Ok(())
}

/// Returns the beginning of a job's value, in one line.
fn beginning(letter: &DeadLetter) -> String {
    let value = letter.record.value.as_deref().unwrap_or_default();
    let text = String::from_utf8_lossy(&value[..value.len().min(4 * VALUE_CHARACTERS + 1)]);
    let shown: String = text.chars().take(VALUE_CHARACTERS).collect();
    let ellipsis = if shown.len() < text.len() { "…" } else { "" };
    format!("{}{ellipsis}", printable(&shown))
}

/// Replaces the characters with which a job's text could control the terminal.
fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

fn to_json(letter: &DeadLetter) -> Value {
    json!({
        "offset": letter.job.get(),
        "attempts": letter.attempts,
        "cause": letter.cause,
        "reason": letter.reason,
        "letter": letter.record.offset.get(),
        "timestamp_ms": letter.record.timestamp.get(),
    })
}
