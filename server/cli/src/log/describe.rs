//! `quipu log describe`: configuration, size and replicas of a log.

use std::io::Write as _;

use clap::Args;
use owo_colors::OwoColorize as _;
use quipu_admin::failure::Failure;
use quipu_admin::until_text;
use quipu_output as output;
use quipu_output::{Table, counted};
use quipu_sdk::{
    ByteCount, Client, Hold, HoldUsage, LogDescription, NodeId, Offset, ReplicaDescription, ReplicaRole, ReplicaState,
    Timestamp,
};
use serde_json::{Value, json};

use crate::hold::usage_to_json;
use crate::log_argument::{self, LogArgument};

/// Show a log's configuration, offsets, size and replicas.
///
/// `size` is that of the readable records: bytes of batches as stored, and the number of their
/// Raft entries. The leader reports it, or without a leader the most advanced replica that
/// responds. Each `hold` is a cursor that keeps records from trims and retention.
///
/// For each replica, `durable` is the last entry that it has fsynced, `applied` the last one that
/// it has applied, and `lag` the number of the leader's entries that it does not have yet.
/// `refetched` is the number of damaged entries that it replaced with copies from other nodes since
/// its node started.
#[derive(Debug, Args)]
pub(crate) struct DescribeArguments {
    #[arg(help = log_argument::HELP)]
    name: String,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(arguments: DescribeArguments, client: &Client) -> Result<(), Failure> {
    let described = client.describe_log(&arguments.name.parse::<LogArgument>()?).await?;
    if arguments.json {
        output::print_json(&to_json(&described))?;
        return Ok(());
    }
    let mut output = output::for_people();
    let LogDescription { log, range, leader, term, bytes, entries, replicas, .. } = &described;
    writeln!(output, "{}", log.name.to_string().bold())?;
    writeln!(output, "  id       {}", log.id)?;
    writeln!(output, "  config   {}", log.config)?;
    if log.config.restoring.is_some() {
        let step = "wait for `quipu restore`, run it again, or delete the log";
        writeln!(output, "  {}  its restore is incomplete, and it serves no clients: {step}", "warning".yellow())?;
    }
    if described.age_retention_held {
        let reason = "the clock of its leader's node differs from its peers' or cannot be compared (see quipu status)";
        writeln!(output, "  {}  nothing is trimmed by age: {reason}", "warning".yellow())?;
    } else if let Some(delay) = described.retention_delay {
        writeln!(output, "  {}  {delay}", "warning".yellow())?;
    }
    // Key compaction leaves gaps below `gaps_end`. With gaps, the range counts offsets, of which only some have a
    // record.
    let gaps_end = described.archive.and_then(|archive| archive.compaction).unwrap_or_default().gaps_end;
    let (one, many) = if gaps_end > range.start() { ("offset", "offsets") } else { ("record", "records") };
    writeln!(output, "  records  {range} ({})", counted(range.count(), one, many))?;
    let bytes = counted(*bytes, "byte", "bytes");
    let entries = counted(*entries, "entry", "entries");
    writeln!(output, "  size     {bytes} of batches in {entries}")?;
    if let Some(archive) = described.archive {
        let local = ByteCount(archive.local_bytes);
        let stored = ByteCount(archive.stored_bytes);
        let gaps = if gaps_end > Offset::ZERO { format!("; compacted up to {gaps_end}") } else { String::new() };
        writeln!(
            output,
            "  archive  up to {}: {local} on each replica, {stored} in the object store{gaps}",
            archive.end
        )?;
    }
    if described.cursor_entry_bytes > 0 {
        let cursors = counted(described.cursors, "cursor", "cursors");
        let state = described.cursor_bytes;
        let entries = counted(described.cursor_entry_bytes, "byte", "bytes");
        writeln!(output, "  cursors  {cursors}, {state} B of state; {entries} written by commits so far")?;
    }
    for HoldUsage { hold: Hold { cursor, owner, offset, until, .. }, bytes, .. } in &described.holds {
        let bytes = counted(*bytes, "byte", "bytes");
        let until = until_text(*until);
        let owner = owner.as_ref().map(|owner| format!(" of user {owner}")).unwrap_or_default();
        writeln!(output, "  hold     {cursor}{owner} keeps {bytes} from offset {offset} on, {until}")?;
    }
    match leader {
        Some(node) => writeln!(output, "  leader   node {node}, term {term}")?,
        None if described.is_asleep() => writeln!(output, "  leader   none while the log sleeps, term {term}")?,
        None => writeln!(output, "  leader   {}, term {term}", "none".red())?,
    }
    writeln!(output)?;
    let mut table = Table::new([
        "node",
        "address",
        " replica",
        "role",
        "state",
        " durable",
        " applied",
        " lag",
        " end",
        " refetched",
    ]);
    for replica in replicas {
        table.row([
            &replica.node,
            &replica.address,
            &replica.replica,
            &role_name(replica.role).unwrap_or("?"),
            &state_name(replica.state),
            &replica.durable_index,
            &replica.applied_index,
            &replica.lag,
            &replica.end,
            &replica.refetched_entries,
        ]);
    }
    table.write(&mut output, "  ")?;
    Ok(())
}

/// Returns the word for a role, or `None` if the replica did not report its role.
const fn role_name(role: Option<ReplicaRole>) -> Option<&'static str> {
    match role {
        Some(ReplicaRole::Leader) => Some("leader"),
        Some(ReplicaRole::Follower) => Some("follower"),
        Some(ReplicaRole::Learner) => Some("learner"),
        None => None,
    }
}

const fn state_name(state: ReplicaState) -> &'static str {
    match state {
        ReplicaState::Running => "running",
        ReplicaState::Asleep => "asleep",
        ReplicaState::Unreachable => "unreachable",
        ReplicaState::Failed => "failed",
        ReplicaState::Starting => "starting",
        ReplicaState::Lost => "lost",
        ReplicaState::Damaged => "damaged",
        _ => "unknown",
    }
}

pub(crate) fn to_json(described: &LogDescription) -> Value {
    json!({
        "name": described.log.name.as_str(),
        "id": described.log.id.get(),
        "config": super::json::config(described.log.config),
        "start": described.range.start().get(),
        "end": described.range.end().get(),
        "records": described.range.count(),
        "bytes": described.bytes,
        "entries": described.entries,
        "age_retention_held": described.age_retention_held,
        "retention_delayed_until_ms": described.retention_delay.map(|delay| delay.until.get()),
        "archive": described.archive.map(|archive| json!({
            "end": archive.end,
            "local_bytes": archive.local_bytes,
            "stored_bytes": archive.stored_bytes,
            "gaps_end": archive.compaction.unwrap_or_default().gaps_end,
        })),
        "cursors": described.cursors,
        "cursor_bytes": described.cursor_bytes,
        "cursor_entry_bytes": described.cursor_entry_bytes,
        "holds": Value::from_iter(described.holds.iter().map(usage_to_json)),
        "leader": described.leader.map(NodeId::get),
        "term": described.term.get(),
        "replicas": Value::from_iter(described.replicas.iter().map(replica_to_json)),
    })
}

fn replica_to_json(replica: &ReplicaDescription) -> Value {
    json!({
        "node": replica.node.get(),
        "replica": replica.replica.get(),
        "role": role_name(replica.role),
        "durable_index": replica.durable_index,
        "applied_index": replica.applied_index,
        "lag": replica.lag,
        "end": replica.end.get(),
        "state": state_name(replica.state),
        "damaged_since": replica.damaged_since.map(Timestamp::get),
        "refetched": replica.refetched_entries,
        "address": replica.address,
    })
}
