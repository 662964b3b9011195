//! `quipu status`: state of the nodes.

mod archives;
mod disks;
mod groups;
mod security;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::{self, Write};
use std::time::Duration;

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_admin::status::{archive_losses, archive_mismatch, cut_links, disk_shortage, repeated_outages, state_name};
use quipu_admin::upgrade::Upgrade;
use quipu_admin::utc;
use quipu_output as output;
use quipu_output::{Table, counted};
use quipu_sdk::{Client, ClusterStatus, DiskUsage, Environment, NodeId, NodeStatus, TimeSpan};
use serde_json::{Value, json};

pub(crate) use groups::to_json as problems_to_json;

/// Size from which a log with a hold is reported before the disk is full. A *hold* is a cursor that keeps records from
/// being trimmed.
const LARGE_HOLD_BYTES: u64 = 100_000_000;

/// Number of columns in the table of nodes. The columns about TLS must come last, so that they can be cut off.
const ALL_COLUMNS: usize = 9;
const COLUMNS_WITHOUT_TLS: usize = 7;

/// Show the nodes and the number of logs.
///
/// A node is up, down (its peers get no response), resyncing (it copies logs onto a new disk, or
/// fetches what it missed while it was down) or degraded (a replica has failed, or its disk hangs or
/// is full). Stop or replace a node only while all others are up.
///
/// `damaged` is the number of replicas on the node with damaged entries. `refetched`
/// is the number of damaged entries that the node replaced with copies from other nodes since it
/// started. `clock` is the time by which its clock is ahead of the median of its peers' clocks, or
/// behind if it is negative.
///
/// Lines below the table name the logs for which a node is not up, the logs and internal groups
/// without a majority, the logs that are lost or depend on one zone, and the moves of replicas.
///
/// Further lines report nodes that cannot lead logs, trim logs or accept appends, and the
/// logs, holds and other files that fill a disk. They also report large logs that keep old records for longer
/// because a clock jumped, and until when.
///
/// With TLS, the table also has the dates in UTC on which each node's certificate and that of its CA
/// expire. A warning appears 30 days before, and while a node also accepts plaintext.
#[derive(Debug, Args)]
pub(crate) struct StatusArguments {
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
    /// Show what takes the space on the disk of each node.
    #[arg(long, conflicts_with = "json")]
    disks: bool,
    /// Exit with 1 unless all nodes are up, so that a script can wait before it stops the next one.
    #[arg(long)]
    check: bool,
}

pub(crate) async fn run(
    arguments: &StatusArguments,
    client: &Client,
    environment: &Environment,
) -> Result<(), Failure> {
    let status = client.status().await?;
    if arguments.json {
        output::print_json(&to_json(&status))?;
    } else {
        print(arguments, &status, environment)?;
    }
    if arguments.check
        && let Some(reason_not_to_stop) = groups::obstacle(&status)
    {
        return Err(Failure::Refused(format!("{reason_not_to_stop}: stop no other node")));
    }
    Ok(())
}

fn print(arguments: &StatusArguments, status: &ClusterStatus, environment: &Environment) -> Result<(), Failure> {
    let mut out = output::for_people();
    write_nodes(&status.nodes, &mut out)?;
    let now = environment.clock.wall();
    for warning in status.nodes.iter().flat_map(|node| security::warnings(node, now)) {
        writeln!(out, "{warning}")?;
    }
    let mut lines = groups::problems(status);
    lines.extend(node_problems(status));
    lines.extend(status.moves.iter().map(crate::moves::line));
    lines.extend(Some(Upgrade::of(status)).filter(Upgrade::is_open).map(|upgrade| upgrade.to_string()));
    for line in lines {
        writeln!(out, "{line}")?;
    }
    if arguments.disks {
        for line in status.nodes.iter().flat_map(disks::account) {
            writeln!(out, "{line}")?;
        }
    }
    if let Some((from, recovered_at)) = status.recovered {
        let time_suffix = utc(recovered_at).map(|time| format!(" at {time}")).unwrap_or_default();
        writeln!(out, "cluster {} was recovered from cluster {from}{time_suffix}", status.cluster)?;
    }
    let leader = match status.catalog_leader {
        Some(node) => format!("node {node} leads the catalog"),
        None => "the catalog has no leader".to_owned(),
    };
    writeln!(out, "{}, {leader}", counted(status.logs, "log", "logs"))?;
    Ok(())
}

/// Writes the table. It has the columns about TLS only if a node uses it.
fn write_nodes(nodes: &[NodeStatus], out: &mut impl Write) -> io::Result<()> {
    if nodes.iter().any(|node| node.security.is_some()) {
        table::<ALL_COLUMNS>(nodes).write(out, "")
    } else {
        table::<COLUMNS_WITHOUT_TLS>(nodes).write(out, "")
    }
}

/// Returns the first `COLUMNS` columns of the table.
fn table<const COLUMNS: usize>(nodes: &[NodeStatus]) -> Table<COLUMNS> {
    // A leading space makes `Table` align the column to the right.
    let heading: [&str; ALL_COLUMNS] =
        ["node", "address", "state", "version", " damaged", " refetched", "clock", "cert expires", "CA expires"];
    let mut table = Table::new(std::array::from_fn(|column| heading[column]));
    for node in nodes {
        let state = state_name(node.state);
        let clock = clock(node);
        let [certificate, authority] = security::expiry_dates(node);
        let cells: [&dyn Display; ALL_COLUMNS] = [
            &node.id,
            &node.address,
            &state,
            &node.version,
            &node.damaged_replicas,
            &node.refetched_entries,
            &clock,
            &certificate,
            &authority,
        ];
        table.row(std::array::from_fn(|column| cells[column]));
    }
    table
}

/// Returns the cell for the clock of `node`. Without a measurement, it is "unknown" if the node has therefore paused
/// trimming by age, and "-" otherwise.
fn clock(node: &NodeStatus) -> String {
    match node.clock_ahead_ms {
        Some(ms) => format!("{ms:+} ms"),
        None if node.age_retention_held => "unknown".to_owned(),
        None => "-".to_owned(),
    }
}

/// Returns the lines about problems of nodes: clocks, archives, cut links, outages, and hanging or full disks. They are followed
/// by the lines about lost records, large holds and delayed retention.
fn node_problems(status: &ClusterStatus) -> Vec<String> {
    let mut problems = Vec::new();
    let mut named_logs = BTreeSet::new();
    for node in &status.nodes {
        problems.extend(clock_problem(node));
        problems.extend(archives::problems(node));
        problems.extend(cut_links(node));
        problems.extend(repeated_outages(node));
        if let Some(stalled) = node.disk_stalled {
            let stalled = TimeSpan(stalled);
            problems.push(format!("node {} leads no log: its disk has completed no write for {stalled}", node.id));
        }
        if let Some(shortage) = disk_shortage(node) {
            problems.push(shortage);
            problems.extend(disks::details(node));
            named_logs.extend(node.largest_logs.iter().map(|usage| &usage.log));
        }
    }
    problems.extend(archive_mismatch(&status.nodes));
    problems.extend(archive_losses(&status.nodes).into_iter().map(|(_, loss)| loss));
    // A large hold is reported once, and not at all if the lines about a full disk have named its log.
    let is_large = |usage: &&DiskUsage| usage.hold.is_some() && usage.bytes >= LARGE_HOLD_BYTES;
    let large = status.nodes.iter().flat_map(|node| &node.largest_logs).filter(is_large);
    for usage in large {
        if named_logs.insert(&usage.log) {
            problems.push(usage.to_string());
        }
    }
    // Delayed retention is reported once for each node that lists the log.
    for usage in status.nodes.iter().flat_map(|node| &node.largest_logs) {
        if let Some(delay) = usage.delay {
            problems.push(format!("{}: {delay}", usage.log));
        }
    }
    problems
}

/// Returns the line that says why `node` has paused trimming by age; `None` if it has not.
fn clock_problem(node: &NodeStatus) -> Option<String> {
    if !node.age_retention_held {
        return None;
    }
    let reason = match node.clock_ahead_ms {
        Some(ms) => {
            let difference = TimeSpan(Duration::from_millis(ms.unsigned_abs()));
            let side = if ms < 0 { "behind" } else { "ahead of" };
            format!("its clock is {difference} {side} those of its peers (retention.max_clock_skew_ms)")
        }
        None => "it has not compared its clock with those of its peers lately".to_owned(),
    };
    Some(format!("node {} trims no log by age: {reason}", node.id))
}

/// Returns `status` as JSON. Cluster ids are strings, because many JSON parsers cannot hold a number of 64 bits.
pub(crate) fn to_json(status: &ClusterStatus) -> Value {
    let json = json!({
        "nodes": Value::from_iter(status.nodes.iter().map(node_to_json)),
        "logs": status.logs,
        "catalog_leader": status.catalog_leader.map(NodeId::get),
        "cluster": status.cluster.to_string(),
        "level": status.level,
        "without_majority": groups::to_json(&status.without_majority),
        "lost": groups::to_json(&status.lost),
        "zone_risks": groups::to_json(&status.zone_risks),
        "moves": Value::from_iter(status.moves.iter().map(crate::moves::to_json)),
        "recovered_from": status.recovered.map(|(from, _)| from.to_string()),
        "waiting_nodes": (!status.waiting_nodes.is_empty()).then(|| Value::from_iter(status.waiting_nodes.iter().map(waiting_to_json))),
    });
    output::without_nulls(json, &["recovered_from", "waiting_nodes"])
}

fn waiting_to_json(node: &quipu_sdk::WaitingNode) -> Value {
    let reason = match node.reason {
        quipu_sdk::WaitingReason::Removed => "removed",
        quipu_sdk::WaitingReason::NoMajority => "no-majority",
        quipu_sdk::WaitingReason::LossNotConfirmed => "loss-not-confirmed",
        _ => "unknown",
    };
    json!({ "id": node.id.get(), "address": node.address, "reason": reason })
}

/// Returns `node` as JSON. The keys `archive`, `disk`, `security`, `detours` and `probation` are omitted if they have no
/// value. Any other key without a value is null. A *detour* is a peer that the node reaches only through a relaying node.
fn node_to_json(node: &NodeStatus) -> Value {
    let detours = node.detours.iter().map(|detour| json!({ "peer": detour.peer.get(), "relay": detour.relay.get() }));
    let json = json!({
        "id": node.id.get(),
        "address": node.address,
        "state": state_name(node.state),
        "absent_replicas": groups::to_json(&node.absent_replicas),
        "version": node.version,
        "supported_levels": node.supported_levels,
        "level": node.level,
        "damaged": node.damaged_replicas,
        "refetched": node.refetched_entries,
        "clock_ahead_ms": node.clock_ahead_ms,
        "age_retention_held": node.age_retention_held,
        "disk_stalled_ms": node.disk_stalled.map(|stalled| stalled.as_millis()),
        "low_space": node.low_space.map(|low| json!({ "free_bytes": low.free_bytes, "needed_bytes": low.needed_bytes })),
        "largest_logs": Value::from_iter(node.largest_logs.iter().map(usage_to_json)),
        "archive": archives::to_json(&node.archive),
        "disk": node.disk.map(disks::to_json),
        "security": node.security.map(security::to_json),
        "detours": (!node.detours.is_empty()).then(|| Value::from_iter(detours)),
        "probation": node.probation.as_ref().map(|probation| json!({ "left_ms": probation.left.as_millis(), "last_outage": probation.last_outage })),
    });
    output::without_nulls(json, &["archive", "disk", "security", "detours", "probation"])
}

fn usage_to_json(usage: &DiskUsage) -> Value {
    json!({
        "log": usage.log,
        "bytes": usage.bytes,
        "checkpoint_bytes": usage.checkpoint_bytes,
        "hold_cursor": usage.hold.as_ref().map(|hold| &hold.cursor),
        "hold_until_ms": usage.hold.as_ref().map(|hold| hold.until.get()),
        "retention_delayed_until_ms": usage.delay.map(|delay| delay.until.get()),
    })
}
