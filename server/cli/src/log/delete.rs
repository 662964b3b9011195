//! `quipu log delete`: deletes a log and all its records.

use std::io::{IsTerminal as _, Write as _};

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_output::{self as output, counted};
use quipu_sdk::{Client, LogId, LogRef};

use super::json;
use crate::confirmation;
use crate::log_argument::{self, LogArgument};

/// Delete a log and all its records, on every node.
///
/// This cannot be undone. The name can be used again at once: a new log of that name has another
/// id, and producers and readers of the deleted log do not use it. Nodes that are down delete their
/// replicas when they return. Disk space is freed later, in whole journal segments.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu log delete orders              asks first
  quipu log delete orders --yes")]
pub(crate) struct DeleteArguments {
    #[arg(help = log_argument::HELP)]
    name: String,
    /// Do not ask for confirmation. Required if standard input is not a terminal.
    #[arg(long)]
    yes: bool,
    /// Print the deleted log as one line of JSON.
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(arguments: DeleteArguments, client: &Client) -> Result<(), Failure> {
    let name: LogArgument = arguments.name.parse()?;
    let target: LogRef<'_> = if arguments.yes {
        (&name).into()
    } else {
        if !std::io::stdin().is_terminal() {
            let message = format!("the deletion of log {name} cannot be undone: confirm it with --yes");
            return Err(Failure::Usage(message));
        }
        LogRef::new(&name.name, confirm(&name, client).await?)
    };
    let deleted = client.delete_log(target).await?;
    if arguments.json {
        output::print_json(&json::log(&deleted, None))?;
        return Ok(());
    }
    writeln!(std::io::stdout(), "deleted {} (id {})", deleted.name, deleted.id)?;
    Ok(())
}

/// Asks the user to confirm the deletion. Returns the log's id.
async fn confirm(name: &LogArgument, client: &Client) -> Result<LogId, Failure> {
    let described = client.describe_log(name).await?;
    let records = counted(described.range.count(), "record", "records");
    ask(name.name.as_str(), &records, "delete")?;
    Ok(described.log.id)
}

/// Asks on the terminal for the confirmation of an action that cannot be undone. `verb` names the action, and
/// `contents` the data that it would lose. Fails unless the user types `name`.
pub(crate) fn ask(name: &str, contents: &str, verb: &str) -> Result<(), Failure> {
    confirmation::expect(&format!("{name} has {contents}. This cannot be undone. Type its name to {verb} it"), name)
}
