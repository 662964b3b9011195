//! `quipu group seek`: sets the offsets of a consumer group.

use std::collections::BTreeMap;

use clap::Args;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quipu_admin::Since;
use quipu_admin::failure::Failure;
use quipu_output::{self as output, Table};
use quipu_sdk::{
    Client, Consistency, ConsumerGroupId, Environment, Offset, PartitionDescription, PartitionOffset, ReadFrom,
    TopicName,
};
use serde_json::json;

use super::CONCURRENT_LOGS;
use super::consumers::number;
use crate::read::Position;

/// Reset the offsets at which a consumer group continues in a topic.
///
/// Stop the group's consumers first: a group with members is refused. A group that does not exist is
/// created. Prints the offset of each partition before and after the change. For the positions of a
/// reader group, see quipu cursor.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu group seek billing --topic orders --to start
  quipu group seek billing --topic orders --since -2h --dry-run
  quipu group seek billing --topic orders --partition 3 --to 1042")]
pub(crate) struct SeekArguments {
    /// The consumer group's id.
    group: ConsumerGroupId,
    /// The topic's name.
    #[arg(long, value_name = "TOPIC")]
    topic: TopicName,
    /// Number of a partition, from 0. Default: all partitions.
    #[arg(long, value_name = "N")]
    partition: Option<u32>,
    /// Continue at this offset, at the start, or at the end. An offset outside a partition is an error.
    #[arg(long, value_name = "OFFSET|start|end", required_unless_present = "since", conflicts_with = "since")]
    to: Option<Position>,
    /// Continue at the first record with this timestamp or a later one, or at the end if there is none.
    /// Accepts the times of quipu read --since, such as 2026-11-25T12:00:00Z or -5m.
    #[arg(long, value_name = "TIME|-DURATION", allow_hyphen_values = true)]
    since: Option<Since>,
    /// Print the offsets, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Print one line of JSON for each partition.
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(arguments: SeekArguments, client: &Client, environment: &Environment) -> Result<(), Failure> {
    let SeekArguments { group, topic, partition: only, to, since, .. } = &arguments;
    let target = match (since, to) {
        (Some(since), _) => ReadFrom::Time(since.timestamp(environment.clock.wall())),
        (None, Some(Position(position))) => *position,
        (None, None) => unreachable!("clap requires --since or --to"),
    };
    let described = client.describe_topic(topic).await?;
    let last_partition = described.topic.partitions - 1;
    if let Some(only) = only.filter(|only| *only > last_partition) {
        return Err(Failure::Refused(format!("topic {topic} has no partition {only}: expected 0 to {last_partition}")));
    }
    let chosen = (0..).zip(&described.partitions).filter(|(number, _)| only.is_none_or(|only| only == *number));
    let offsets = stream::iter(chosen).map(|(partition, log)| async move {
        let offset = offset_in(log, target, client).await?;
        Ok::<_, Failure>(PartitionOffset::new(topic.to_string(), partition, offset))
    });
    let offsets: Vec<PartitionOffset> = offsets.buffered(CONCURRENT_LOGS).try_collect().await?;
    let existing_group = client.describe_consumer_group(group).await?;
    if existing_group.is_none() {
        crate::report("there is no such group yet: these offsets create it");
    }
    let consumed = existing_group.into_iter().flat_map(|group| group.partitions);
    let before: BTreeMap<u32, Offset> = consumed
        .filter(|partition| partition.topic == topic.as_str())
        .filter_map(|partition| Some((partition.partition, partition.offset?)))
        .collect();
    if arguments.dry_run {
        crate::report("dry run: nothing is changed");
    } else {
        client.seek_consumer_group(group, &offsets).await?;
    }
    let mut table = Table::new(["TOPIC", " PARTITION", " BEFORE", " AFTER"]);
    for PartitionOffset { topic, partition, offset, .. } in &offsets {
        let before = before.get(partition).copied();
        if arguments.json {
            output::print_json(&json!({ "topic": topic, "partition": partition, "before": before, "after": offset }))?;
        } else {
            table.row([topic, partition, &number(before.map(Offset::get)), offset]);
        }
    }
    if !arguments.json {
        table.write(&mut output::for_people(), "")?;
    }
    Ok(())
}

/// Returns the offset that `target` stands for in `partition`. Fails if an explicit offset is outside the partition.
async fn offset_in(partition: &PartitionDescription, target: ReadFrom, client: &Client) -> Result<Offset, Failure> {
    let range = client.offsets(partition.log_ref(), Consistency::Linearizable).await?;
    match target {
        ReadFrom::Start => Ok(range.start()),
        ReadFrom::End => Ok(range.end()),
        ReadFrom::Time(at) => Ok(client.offset_at(partition.log_ref(), at, Consistency::Linearizable).await?.offset),
        ReadFrom::Offset(offset) if (range.start()..=range.end()).contains(&offset) => Ok(offset),
        ReadFrom::Offset(offset) => {
            Err(Failure::Refused(format!("offset {offset} is outside {}, which has {range}", partition.log)))
        }
    }
}
