//! `quipu group`: reader groups, and the consumer groups of Kafka's clients.

mod consumers;
mod join;
mod seek;

use std::io::Write as _;

use clap::{Args, Subcommand};
use futures_util::{TryStreamExt as _, future};
use quipu_admin::escape::escaped;
use quipu_admin::failure::Failure;
use quipu_output as output;
use quipu_output::{Table, counted};
use quipu_sdk::{
    Client, ConsumerGroupId, ConsumerGroupSummary, Environment, GroupDescription, GroupError, GroupSummary,
    LogAssignment, ReaderGroupName, UserName,
};
use serde_json::{Value, json};

use crate::partitions::is_denied;

/// Number of logs that are asked for offsets at a time.
const CONCURRENT_LOGS: usize = 16;

/// Manage reader groups, and the consumer groups of Kafka's clients.
///
/// The members of a reader group share the logs whose names match a pattern. Each log is read by one
/// member at a time, from the position that the group committed last.
///
/// The members of a consumer group share the partitions of topics. A name belongs to one group of
/// either kind. A group's lag is the number of records after its committed positions.
#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    Join(join::JoinArguments),
    Describe(DescribeArguments),
    List(ListArguments),
    Seek(seek::SeekArguments),
    Delete(DeleteArguments),
}

/// Delete groups.
///
/// The positions of a reader group are cursors in the logs, and remain. Members that still run lose
/// their logs, and join again. A reader group without members ends by itself after a day, or with the
/// user that owns it.
///
/// A consumer group is deleted with its offsets. Stop its consumers first: a group with members is
/// refused.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu group delete billing
  quipu group delete --owner reports")]
pub(crate) struct DeleteArguments {
    /// Names of the groups.
    #[arg(required_unless_present = "owner", conflicts_with = "owner")]
    groups: Vec<String>,
    /// Delete all groups that count against the quotas of this user.
    #[arg(long, value_name = "USER")]
    owner: Option<UserName>,
}

/// Show a group: its members and their logs, and the offsets and lag of a consumer group.
#[derive(Debug, Args)]
pub(crate) struct DescribeArguments {
    /// The group's name.
    group: String,
    /// Also show the lag of reader groups. This wakes their logs, and needs the permission read.
    #[arg(long)]
    reader_lag: bool,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

/// List the reader groups, and then the consumer groups with their lag.
#[derive(Debug, Args)]
pub(crate) struct ListArguments {
    /// Also show the lag of reader groups. This wakes their logs, and needs the permission read.
    #[arg(long)]
    reader_lag: bool,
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
            Self::Seek(arguments) => seek::run(arguments, client, environment).await,
            Self::Delete(arguments) => delete(arguments, client).await,
        }
    }
}

async fn describe(arguments: &DescribeArguments, client: &Client) -> Result<(), Failure> {
    let (name, id) = names(&arguments.group)?;
    if let Some(name) = name {
        match client.describe_reader_group(&name).await {
            Err(GroupError::UnknownGroup { .. }) => {}
            Err(GroupError::Request(error)) if is_denied(&error) => {
                // The user may have a permission for consumer groups only.
                let is_consumer_group = matches!(client.describe_consumer_group(&id).await, Ok(Some(_)));
                if !is_consumer_group {
                    return Err(error.into());
                }
            }
            group => return describe_readers(group?, arguments, client).await,
        }
    }
    let group = client.describe_consumer_group(&id).await?.ok_or_else(|| Failure::Refused(unknown(&id)))?;
    if arguments.json {
        output::print_json(&consumers::to_json(&group))?;
    } else {
        let uncounted = consumers::count_partitions_without_lag(&group, client).await;
        consumers::print(&group, uncounted)?;
    }
    Ok(())
}

async fn describe_readers(
    group: GroupDescription,
    arguments: &DescribeArguments,
    client: &Client,
) -> Result<(), Failure> {
    let lag = if arguments.reader_lag { Some(reader_lag(&group.name, &group.pattern, client).await?) } else { None };
    if arguments.json {
        output::print_json(&to_json(&group, lag))?;
        return Ok(());
    }
    let mut output = output::for_people();
    let members = counted(group.members.len() as u64, "member", "members");
    let logs = counted(group.logs, "log", "logs");
    writeln!(output, "{}: {members}, {logs} matching {}, generation {}", group.name, group.pattern, group.generation)?;
    if let Some(lag) = lag {
        writeln!(output, "lag {lag}")?;
    }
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
        let (readers, consumers) = list_both_kinds(client).await?;
        let owned = readers.into_iter().filter(|group| group.owner.as_deref() == Some(owner.as_str()));
        groups.extend(owned.map(|group| group.name.to_string()));
        groups.extend(consumers.into_iter().filter(|group| group.owner == owner.as_str()).map(|group| group.group));
    }
    let mut readers = 0;
    let mut consumers = 0;
    for group in groups {
        match delete_one(&group, client).await? {
            Some(Kind::Reader) => readers += 1,
            Some(Kind::Consumer) => consumers += 1,
            None => {}
        }
    }
    let mut deleted = Vec::new();
    if readers > 0 {
        deleted.push(counted(readers, "reader group", "reader groups"));
    }
    if consumers > 0 {
        deleted.push(counted(consumers, "consumer group", "consumer groups"));
    }
    let deleted = if deleted.is_empty() { "0 groups".to_owned() } else { deleted.join(" and ") };
    Ok(writeln!(std::io::stdout(), "deleted {deleted}")?)
}

/// The two kinds of groups. They share one namespace, so a name belongs to at most one group.
enum Kind {
    Reader,
    Consumer,
}

/// Deletes the reader group or else the consumer group with this name. Returns its kind, or reports that there is none.
async fn delete_one(group: &str, client: &Client) -> Result<Option<Kind>, Failure> {
    let (name, id) = names(group)?;
    let mut denial = None;
    if let Some(name) = name {
        match client.delete_reader_group(&name).await {
            Ok(true) => return Ok(Some(Kind::Reader)),
            Ok(false) => {}
            // The user may have a permission for consumer groups only.
            Err(error) if is_forbidden(&error) => denial = Some(error),
            Err(error) => return Err(error.into()),
        }
    }
    if client.delete_consumer_group(&id).await? {
        return Ok(Some(Kind::Consumer));
    }
    if let Some(denial) = denial {
        return Err(denial.into());
    }
    crate::report(&unknown(&id));
    Ok(None)
}

/// Returns the name of an assigned log, with a note if it is moving to another member.
fn described(assignment: &LogAssignment) -> String {
    if assignment.returning {
        format!("{} (moves to another member)", assignment.log)
    } else {
        assignment.log.to_string()
    }
}

async fn list(arguments: &ListArguments, client: &Client) -> Result<(), Failure> {
    let (readers, consumers) = list_both_kinds(client).await?;
    let mut table = Table::new(["GROUP", "KIND", "PATTERN", " MEMBERS", " LOGS", " LAG", " GENERATION", "OWNER"]);
    for group in &readers {
        let lag =
            if arguments.reader_lag { Some(reader_lag(&group.name, &group.pattern, client).await?) } else { None };
        if arguments.json {
            output::print_json(&summary_to_json(group, lag))?;
        }
        let lag = consumers::number(lag);
        let owner = group.owner.as_deref().unwrap_or("-");
        table.row([
            &group.name,
            &"reader",
            &group.pattern,
            &group.members,
            &group.logs,
            &lag,
            &group.generation,
            &owner,
        ]);
    }
    for group in &consumers {
        if arguments.json {
            output::print_json(&consumers::summary_to_json(group))?;
        }
        let id = escaped(&group.group);
        let owner = consumers::text(&group.owner);
        let kind = consumers::kind(group);
        table.row([&id, &kind, &"-", &group.members, &group.partitions, &group.lag, &group.generation, &owner]);
    }
    if !arguments.json {
        table.write(&mut output::for_people(), "")?;
    }
    Ok(())
}

/// Lists the groups of both kinds. A permission for one kind is sufficient.
async fn list_both_kinds(client: &Client) -> Result<(Vec<GroupSummary>, Vec<ConsumerGroupSummary>), Failure> {
    match future::join(client.reader_groups(), client.consumer_groups()).await {
        (Ok(readers), Err(error)) if is_denied(&error) => Ok((readers, Vec::new())),
        (Err(error), Ok(consumers)) if is_forbidden(&error) => Ok((Vec::new(), consumers)),
        (readers, consumers) => Ok((readers?, consumers?)),
    }
}

/// Counts the records after the committed positions of a reader group.
async fn reader_lag(group: &ReaderGroupName, pattern: &str, client: &Client) -> Result<u64, Failure> {
    let logs = client.logs(Some(pattern.parse()?)).into_stream().map_err(Failure::from);
    let lags = logs.map_ok(|log| async move {
        let Some(cursor) = client.group_cursor(group, &log.name).get().await? else { return Ok(0) };
        let Some(position) = cursor.position else { return Ok(0) };
        // Records that were trimmed after the position do not count.
        let next = position.max(cursor.range.start());
        Ok(cursor.range.end().get().saturating_sub(next.get()))
    });
    lags.try_buffered(CONCURRENT_LOGS).try_fold(0, |sum, lag| future::ok(sum + lag)).await
}

/// Parses `name` as the name of a reader group and as the id of a consumer group. The first is `None` if the name is
/// not valid for a reader group, whose rules are stricter.
fn names(name: &str) -> Result<(Option<ReaderGroupName>, ConsumerGroupId), Failure> {
    Ok((name.parse().ok(), name.parse()?))
}

fn unknown(id: &ConsumerGroupId) -> String {
    format!("there is no group {}", escaped(id.as_str()))
}

const fn is_forbidden(error: &GroupError) -> bool {
    matches!(error, GroupError::Request(error) if is_denied(error))
}

fn to_json(group: &GroupDescription, lag: Option<u64>) -> Value {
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
        "kind": "reader",
        "pattern": group.pattern,
        "generation": group.generation.get(),
        "logs": group.logs,
        "lag": lag,
        "left_out": group.left_out,
        "members": Value::from_iter(members),
    })
}

fn assignment_to_json(LogAssignment { log, log_id, generation, returning, .. }: &LogAssignment) -> Value {
    json!({ "log": log.as_str(), "log_id": log_id.get(), "generation": generation.get(), "returning": returning })
}

fn summary_to_json(group: &GroupSummary, lag: Option<u64>) -> Value {
    json!({
        "group": group.name.as_str(),
        "kind": "reader",
        "pattern": group.pattern,
        "members": group.members,
        "logs": group.logs,
        "lag": lag,
        "generation": group.generation.get(),
        "owner": group.owner,
    })
}
