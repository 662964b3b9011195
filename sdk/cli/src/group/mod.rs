//! `quipu group`: readers that share logs.

mod join;

use std::io::Write as _;

use clap::{Args, Subcommand};
use quipu_output as output;
use quipu_output::{Table, counted};
use quipu_sdk::{Client, Environment, GroupDescription, GroupSummary, LogAssignment, ReaderGroupName, UserName};
use serde_json::{Value, json};

use super::failure::Failure;

/// Join, show, list and delete reader groups.
///
/// The members of a group share the logs whose names match a pattern. Each log is read by one
/// member at a time, from the position that the group committed last.
#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    Join(join::JoinArguments),
    Describe(DescribeArguments),
    List(ListArguments),
    Delete(DeleteArguments),
}

/// Delete reader groups.
///
/// Their positions are cursors in the logs, and remain. Members that still run lose their logs, and
/// join again. A group without members ends by itself after a day, or with the user that owns it.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu group delete billing
  quipu group delete --owner reports")]
pub(crate) struct DeleteArguments {
    /// Names of the groups.
    #[arg(required_unless_present = "owner", conflicts_with = "owner")]
    groups: Vec<ReaderGroupName>,
    /// Delete all groups that count against the quotas of this user.
    #[arg(long, value_name = "USER")]
    owner: Option<UserName>,
}

/// Show a reader group: its members, and the logs of each member.
#[derive(Debug, Args)]
pub(crate) struct DescribeArguments {
    /// The group's name.
    group: String,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

/// List the reader groups by name.
#[derive(Debug, Args)]
pub(crate) struct ListArguments {
    /// Print one line of JSON for each group.
    #[arg(long)]
    json: bool,
}

impl GroupCommand {
    pub(crate) async fn run(self, client: &Client, environment: &Environment) -> Result<(), Failure> {
        match self {
            Self::Join(arguments) => join::run(arguments, client, environment).await,
            Self::Describe(arguments) => describe(&arguments, client).await,
            Self::List(arguments) => list(&arguments, client).await,
            Self::Delete(arguments) => delete(arguments, client).await,
        }
    }
}

async fn describe(arguments: &DescribeArguments, client: &Client) -> Result<(), Failure> {
    let group = client.describe_reader_group(&group_name(&arguments.group)?).await?;
    if arguments.json {
        output::print_json(&to_json(&group))?;
        return Ok(());
    }
    let mut output = output::for_people();
    let members = counted(group.members.len() as u64, "member", "members");
    let logs = counted(group.logs, "log", "logs");
    writeln!(output, "{}: {members}, {logs} matching {}, generation {}", group.name, group.pattern, group.generation)?;
    if group.left_out > 0 {
        writeln!(
            output,
            "{} not read: the limit of logs is reached",
            counted(group.left_out, "more log is", "more logs are")
        )?;
    }
    if group.members.is_empty() {
        return Ok(());
    }
    let mut table = Table::new([" MEMBER", "CLIENT", " LAST HEARTBEAT", " LOGS", "LOG"]);
    for member in &group.members {
        let silent = format!("{:.1} s", member.silent_for.as_secs_f64());
        let count = member.assignments.len();
        let first = member.assignments.first().map(described).unwrap_or_default();
        table.row([&member.member, &member.client, &silent, &count, &first]);
        for further in member.assignments.iter().skip(1) {
            table.row([&"", &"", &"", &"", &described(further)]);
        }
    }
    table.write(&mut output, "")?;
    Ok(())
}

async fn delete(DeleteArguments { mut groups, owner }: DeleteArguments, client: &Client) -> Result<(), Failure> {
    if let Some(owner) = &owner {
        let listed = client.reader_groups().await?.into_iter();
        groups.extend(listed.filter(|it| it.owner.as_deref() == Some(owner.as_str())).map(|it| it.name));
    }
    let mut deleted = 0;
    for group in groups {
        match client.delete_reader_group(&group).await? {
            true => deleted += 1,
            false => crate::report(&format!("there is no reader group {group}")),
        }
    }
    Ok(writeln!(std::io::stdout(), "deleted {}", counted(deleted, "reader group", "reader groups"))?)
}

fn described(assignment: &LogAssignment) -> String {
    if assignment.returning {
        format!("{} (moves to another member)", assignment.log)
    } else {
        assignment.log.to_string()
    }
}

async fn list(arguments: &ListArguments, client: &Client) -> Result<(), Failure> {
    let groups = client.reader_groups().await?;
    if arguments.json {
        for group in &groups {
            output::print_json(&summary_to_json(group))?;
        }
        return Ok(());
    }
    let mut table = Table::new(["GROUP", "PATTERN", " MEMBERS", " LOGS", " GENERATION", "OWNER"]);
    for group in &groups {
        let owner = group.owner.as_deref().unwrap_or("-");
        table.row([&group.name, &group.pattern, &group.members, &group.logs, &group.generation, &owner]);
    }
    let mut output = output::for_people();
    table.write(&mut output, "")?;
    Ok(())
}

fn group_name(name: &str) -> Result<ReaderGroupName, Failure> {
    Ok(name.parse()?)
}

fn to_json(group: &GroupDescription) -> Value {
    let members = group.members.iter().map(|member| {
        json!({
            "member": member.member.get(),
            "client": member.client,
            "session_ms": member.session.as_millis(),
            "silent_ms": member.silent_for.as_millis(),
            "joined": member.joined.get(),
            "logs": Value::from_iter(member.assignments.iter().map(assignment_to_json)),
        })
    });
    json!({
        "group": group.name.as_str(),
        "pattern": group.pattern,
        "generation": group.generation.get(),
        "logs": group.logs,
        "left_out": group.left_out,
        "members": Value::from_iter(members),
    })
}

fn assignment_to_json(LogAssignment { log, log_id, generation, returning, .. }: &LogAssignment) -> Value {
    json!({ "log": log.as_str(), "log_id": log_id.get(), "generation": generation.get(), "returning": returning })
}

fn summary_to_json(group: &GroupSummary) -> Value {
    json!({
        "group": group.name.as_str(),
        "pattern": group.pattern,
        "members": group.members,
        "logs": group.logs,
        "generation": group.generation.get(),
        "owner": group.owner,
    })
}
