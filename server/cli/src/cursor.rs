//! `quipu cursor`: named positions in a log.

use std::io::Write as _;
use std::time::Duration;

use clap::{Args, Subcommand};
use quipu_admin::failure::Failure;
use quipu_output as output;
use quipu_output::{Table, counted};
use quipu_sdk::{Client, Consistency, CursorDescription, CursorName, LogId, Offset, UserName};
use serde_json::{Value, json};

use crate::hold;
use crate::log_argument::{self, LogArgument};

/// Commit, show, list and delete cursors: saved positions of readers, like committed offsets.
///
/// A log stores its cursors by name. A cursor may also hold records, so that retention does not
/// delete them before they are read. For the offsets of Kafka's consumer groups, see quipu group.
#[derive(Debug, Subcommand)]
pub(crate) enum CursorCommand {
    Commit(CommitArguments),
    Get(GetArguments),
    List(ListArguments),
    Hold(HoldArguments),
    Release(ReleaseArguments),
    Delete(DeleteArguments),
}

/// Move a cursor to an offset, or create it.
///
/// The cursor may move forward or backward, from 0 to the log's end. By default, a log stores
/// commits once per second, so the command may take that long. An active hold moves with the
/// cursor, and its duration starts again.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu cursor commit orders billing 1207
  quipu cursor commit orders billing 1300 --expect 1207
  quipu cursor commit orders billing 0 --expect none
  quipu cursor commit orders replica-7 1200 --hold 1h")]
pub(crate) struct CommitArguments {
    #[arg(help = log_argument::HELP)]
    log: String,
    /// The cursor's name: 1 to 255 bytes without control characters.
    cursor: String,
    /// Offset of the next record to read.
    position: u64,
    /// Commit only if the cursor is at this offset; none: only if it has no position yet. Otherwise
    /// the error names its position. Default: no condition.
    #[arg(long, value_name = "OFFSET|none")]
    expect: Option<Expected>,
    /// Generation of this commit. The commit is rejected if the cursor has a higher generation.
    /// Otherwise the cursor gets this one.
    #[arg(long, value_name = "G", default_value_t = 0)]
    generation: u64,
    /// Id of the log that the position belongs to, if that is not LOG (see quipu log describe).
    /// Default: LOG itself.
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    of: Option<u64>,
    /// Text to store with the position, up to 1024 bytes.
    #[arg(long, value_name = "TEXT", default_value = "")]
    metadata: String,
    /// Also hold the records from the position on, as quipu cursor hold does, such as 30s or 2h.
    /// Default: begin no hold.
    #[arg(long, value_name = "DURATION", value_parser = quipu_sdk::units::parse_duration, conflicts_with = "of")]
    hold: Option<Duration>,
}

/// Keep a log's records from a cursor's position on.
///
/// A trim of held records is rejected, and the error names the cursor; quipu log trim --force trims
/// them. Retention keeps them too, up to the log's --max-hold-bytes. The hold moves with each commit
/// of the cursor. A cursor without a position is set to the log's start.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu cursor hold orders replica-7 --for 1h")]
pub(crate) struct HoldArguments {
    #[arg(help = log_argument::HELP)]
    log: String,
    /// The cursor's name.
    cursor: String,
    /// The hold ends after this time without a commit of the cursor, such as 30s or 2h. The log's
    /// --max-hold-ms limits it.
    #[arg(long = "for", value_name = "DURATION", value_parser = quipu_sdk::units::parse_duration)]
    duration: Duration,
}

/// End the hold of a cursor, which keeps its position. Succeeds if it has none.
#[derive(Debug, Args)]
pub(crate) struct ReleaseArguments {
    #[arg(help = log_argument::HELP)]
    log: String,
    /// The cursor's name.
    cursor: String,
}

/// Show a cursor, and the number of records after it.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu cursor get orders billing
  quipu read orders --from \"$(quipu cursor get orders billing --json | jq .position)\"")]
pub(crate) struct GetArguments {
    #[arg(help = log_argument::HELP)]
    log: String,
    /// The cursor's name.
    cursor: String,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

/// List a log's cursors by name, each with the number of records after it.
///
/// With access control, a cursor's owner is the user that has last committed or claimed it.
#[derive(Debug, Args)]
pub(crate) struct ListArguments {
    #[arg(help = log_argument::HELP)]
    log: String,
    /// List only cursors whose names start with TEXT.
    #[arg(long, value_name = "TEXT", default_value = "")]
    prefix: String,
    /// Print one line of JSON for each cursor.
    #[arg(long)]
    json: bool,
}

/// Delete a cursor. Succeeds if it does not exist. Release its hold first.
#[derive(Debug, Args)]
pub(crate) struct DeleteArguments {
    #[arg(help = log_argument::HELP)]
    log: String,
    /// The cursor's name.
    cursor: String,
}

/// Expected position of a cursor; `None` for no position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Expected(Option<u64>);

impl std::str::FromStr for Expected {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "none" => Ok(Self(None)),
            offset => match offset.parse() {
                Ok(offset) => Ok(Self(Some(offset))),
                Err(_) => Err("expected an offset, or none"),
            },
        }
    }
}

impl CursorCommand {
    pub(crate) async fn run(self, client: &Client) -> Result<(), Failure> {
        match self {
            Self::Commit(arguments) => commit(arguments, client).await,
            Self::Get(arguments) => get(&arguments, client).await,
            Self::List(arguments) => list(&arguments, client).await,
            Self::Hold(arguments) => begin_hold(&arguments, client).await,
            Self::Release(arguments) => release(&arguments, client).await,
            Self::Delete(arguments) => delete(&arguments, client).await,
        }
    }
}

async fn commit(arguments: CommitArguments, client: &Client) -> Result<(), Failure> {
    let (log, name) = names(&arguments.log, &arguments.cursor)?;
    let cursor = client.cursor(&log, &name);
    let position = Offset::new(arguments.position);
    let mut commit = cursor.at(position).under(arguments.generation).with_metadata(arguments.metadata);
    if let Some(id) = arguments.of {
        commit = commit.of(LogId::new(id));
    }
    if let Some(Expected(expected)) = arguments.expect {
        commit = commit.expecting(expected.map(Offset::new));
    }
    if let Some(duration) = arguments.hold {
        commit = commit.holding(duration);
    }
    cursor.commit_as(commit).await?;
    writeln!(std::io::stdout(), "{name} of {log} is at {}", arguments.position)?;
    Ok(())
}

async fn begin_hold(arguments: &HoldArguments, client: &Client) -> Result<(), Failure> {
    let (log, name) = names(&arguments.log, &arguments.cursor)?;
    let cursor = client.cursor(&log, &name);
    let found = cursor.get().await?;
    let expected = found.as_ref().and_then(|found| found.position);
    let position = match expected {
        Some(position) => position,
        None => client.offsets(&log, Consistency::Linearizable).await?.start(),
    };
    // A hold begins with a commit. This commit repeats the cursor's present values, so it changes nothing else. It
    // fails if the cursor's reader moves the cursor meanwhile.
    let mut commit = cursor.at(position).expecting(expected).holding(arguments.duration);
    if let Some(CursorDescription { generation, metadata, of, .. }) = found {
        commit = commit.under(generation).with_metadata(metadata);
        if let Some(log) = of {
            commit = commit.of(log);
        }
    }
    cursor.commit_as(commit).await?;
    writeln!(std::io::stdout(), "{name} holds {log} from offset {position} on")?;
    Ok(())
}

async fn release(arguments: &ReleaseArguments, client: &Client) -> Result<(), Failure> {
    let (log, name) = names(&arguments.log, &arguments.cursor)?;
    let outcome = if client.cursor(&log, &name).release().await? { "no longer holds" } else { "did not hold" };
    writeln!(std::io::stdout(), "{name} {outcome} {log}")?;
    Ok(())
}

async fn get(arguments: &GetArguments, client: &Client) -> Result<(), Failure> {
    let (log, name) = names(&arguments.log, &arguments.cursor)?;
    let found = client.cursor(&log, &name).get().await?;
    let cursor = found.ok_or_else(|| Failure::Refused(format!("{log} has no cursor {name}")))?;
    if arguments.json {
        output::print_json(&to_json(&cursor))?;
        return Ok(());
    }
    let place = match (cursor.position, cursor.of) {
        (None, _) => "has no position yet".to_owned(),
        (Some(position), Some(of)) => format!("is at {position} of log {of}"),
        (Some(position), None) => format!("is at {position}"),
    };
    let lag = cursor.lag().map(|lag| format!(", {} behind", counted(lag, "record", "records"))).unwrap_or_default();
    let generation = match cursor.generation {
        0 => String::new(),
        generation => format!(", generation {generation}"),
    };
    let hold = hold::describe(&cursor).map(|hold| format!("; {hold}")).unwrap_or_default();
    let owner = cursor.owner.as_ref().map(|owner| format!(", owned by {owner}")).unwrap_or_default();
    writeln!(std::io::stdout(), "{name} of {log} {place}{lag}{generation}{owner}{hold}")?;
    Ok(())
}

async fn list(arguments: &ListArguments, client: &Client) -> Result<(), Failure> {
    let log: LogArgument = arguments.log.parse()?;
    let cursors = client.cursors(&log, &arguments.prefix).await?;
    if arguments.json {
        for cursor in &cursors {
            output::print_json(&to_json(cursor))?;
        }
        return Ok(());
    }
    let mut table = Table::new(["cursor", " position", " lag", " generation", " of log", "hold", "owner"]);
    for cursor in &cursors {
        let or_dash = |number: Option<u64>| number.map_or_else(|| "-".to_owned(), |number| number.to_string());
        table.row([
            &cursor.name,
            &or_dash(cursor.position.map(Offset::get)),
            &or_dash(cursor.lag()),
            &cursor.generation,
            &or_dash(cursor.of.map(LogId::get)),
            &hold::state_name(cursor).unwrap_or("-"),
            &cursor.owner.as_ref().map_or("-", UserName::as_str),
        ]);
    }
    table.write(&mut output::for_people(), "")?;
    Ok(())
}

async fn delete(arguments: &DeleteArguments, client: &Client) -> Result<(), Failure> {
    let (log, name) = names(&arguments.log, &arguments.cursor)?;
    let deleted = client.cursor(&log, &name).delete().await?;
    let outcome = if deleted { "deleted" } else { "there is no cursor" };
    writeln!(std::io::stdout(), "{outcome} {name} of {log}")?;
    Ok(())
}

/// Parses the names of a log and of a cursor in it.
fn names(log: &str, cursor: &str) -> Result<(LogArgument, CursorName), Failure> {
    Ok((log.parse()?, cursor.parse()?))
}

/// Returns `cursor` as JSON. `position` is null until the first commit. `lag` is null if there is no position, or if
/// the position belongs to another log.
fn to_json(cursor: &CursorDescription) -> Value {
    let json = json!({
        "cursor": cursor.name.as_str(),
        "position": cursor.position.map(Offset::get),
        "lag": cursor.lag(),
        "generation": cursor.generation,
        "of": cursor.of.map(LogId::get),
        "metadata": (!cursor.metadata.is_empty()).then(|| String::from_utf8_lossy(&cursor.metadata)),
        "committed_at_ms": cursor.committed_at.get(),
        "hold": hold::to_json(cursor),
        "owner": cursor.owner.as_ref().map(UserName::as_str),
        "start": cursor.range.start().get(),
        "end": cursor.range.end().get(),
    });
    output::without_nulls(json, &["of", "metadata", "hold", "owner"])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expected_position_is_an_offset_or_none() {
        assert_eq!("none".parse(), Ok(Expected(None)));
        assert_eq!("0".parse(), Ok(Expected(Some(0))));
        for text in ["", "-1", "None", "1.5", "18446744073709551616"] {
            assert!(text.parse::<Expected>().is_err(), "{text:?}");
        }
    }
}
