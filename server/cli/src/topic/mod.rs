//! `quipu topic`: creates, changes, shows and deletes topics.

mod defaults;
pub(crate) mod property;
mod shortening;

use std::io::{self, IsTerminal as _, Write as _};

use clap::{Args, Subcommand};
use owo_colors::OwoColorize as _;
use quipu_admin::escape::escaped;
use quipu_admin::failure::Failure;
use quipu_output::{self as output, Table, counted};
use quipu_sdk::{
    ChangedTopic, Client, NodeId, PartitionDescription, TopicAlteration, TopicConfig, TopicDescription, TopicName,
    TopicSummary,
};
use serde_json::{Value, json};

use crate::log;
use crate::log::settings::{AlterationFlags, ConfigFlags};

/// Create, change, list, describe and delete topics.
///
/// A topic is a set of numbered logs, its partitions, with one configuration. Partition 3 of orders
/// is the log orders/3. Kafka's clients use topics, and so do quipu append, read and tail. A plain
/// log without a / in its name counts as a topic with one partition, and cannot grow.
#[derive(Debug, Subcommand)]
pub(crate) enum TopicCommand {
    Create(CreateArguments),
    Alter(AlterArguments),
    List(ListArguments),
    Describe(DescribeArguments),
    Delete(DeleteArguments),
    Defaults(defaults::DefaultsArguments),
}

/// Create a topic.
///
/// Succeeds if an equal topic exists, and fails if a different one does. A name has 1 to 249
/// characters of A-Z a-z 0-9 . _ - The settings of a log apply to each partition.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu topic create orders --partitions 12 --retention-ms 7d
  quipu topic create connect-offsets --partitions 25 --cleanup-policy compact")]
pub(crate) struct CreateArguments {
    /// The topic's name.
    name: String,
    /// Number of partitions, from 1 to 10000.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = partition_count())]
    partitions: u32,
    #[command(flatten)]
    config: ConfigFlags,
    /// A setting by Kafka's name. retention.ms=default follows quipu topic defaults. May be repeated.
    #[arg(long = "property", value_name = "NAME=VALUE", value_parser = property::property)]
    properties: Vec<(String, String)>,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

/// Change the configuration of all partitions of a topic, or add partitions.
///
/// Settings that are not given stay as they are: the defaults below are those of a new topic. The
/// value none removes a limit. Succeeds if nothing has to change, and says so.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu topic alter orders --partitions 24
  quipu topic alter orders --retention-ms none --remove-property segment.bytes")]
pub(crate) struct AlterArguments {
    /// The topic's name.
    name: String,
    /// New number of partitions, from the present one to 10000. Stored records do not move, so that
    /// later records of a key may go to another partition.
    #[arg(long, value_name = "N", value_parser = partition_count())]
    partitions: Option<u32>,
    #[command(flatten)]
    change: AlterationFlags,
    /// A setting by Kafka's name, such as segment.bytes=1MiB. The value default resets it. May be repeated.
    #[arg(long = "property", value_name = "NAME=VALUE", value_parser = property::property)]
    properties: Vec<(String, String)>,
    /// Remove a setting by Kafka's name. The corresponding setting of the partitions keeps its value.
    /// May be repeated.
    #[arg(long, value_name = "NAME")]
    remove_property: Vec<String>,
    /// Do not ask before a default of the cluster shortens the retention. Required for that if
    /// standard input is not a terminal.
    #[arg(long)]
    yes: bool,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

/// List the topics, one name per line. Includes the plain logs that count as topics.
#[derive(Debug, Args)]
pub(crate) struct ListArguments {
    /// Print one line of JSON for each topic, with its partitions and settings.
    #[arg(long)]
    json: bool,
}

/// Show a topic's configuration, and the nodes and offsets of its partitions.
///
/// Idle partitions stay asleep. `quipu log describe TOPIC/0` shows more about one partition.
#[derive(Debug, Args)]
pub(crate) struct DescribeArguments {
    /// The topic's name.
    name: String,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

/// Delete a topic with all its partitions and records.
///
/// This cannot be undone. The name can be used again at once.
#[derive(Debug, Args)]
pub(crate) struct DeleteArguments {
    /// The topic's name.
    name: String,
    /// Do not ask for confirmation. Required if standard input is not a terminal.
    #[arg(long)]
    yes: bool,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

fn partition_count() -> clap::builder::RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(1..=i64::from(TopicName::MAX_PARTITIONS))
}

impl TopicCommand {
    pub(crate) async fn run(self, client: &Client) -> Result<(), Failure> {
        match self {
            Self::Create(arguments) => create(arguments, client).await,
            Self::Alter(arguments) => alter(arguments, client).await,
            Self::List(arguments) => list(&arguments, client).await,
            Self::Describe(arguments) => describe(&arguments, client).await,
            Self::Delete(arguments) => delete(arguments, client).await,
            Self::Defaults(arguments) => defaults::run(arguments, client).await,
        }
    }
}

async fn create(arguments: CreateArguments, client: &Client) -> Result<(), Failure> {
    let properties = arguments.properties.into_iter().collect();
    let config = TopicConfig::new(arguments.partitions).config(arguments.config.0).properties(properties);
    let ChangedTopic { topic, changed, .. } = client.create_topic(&arguments.name.parse()?, config).await?;
    if arguments.json {
        return print_json(&topic, Some(("created", changed.into())));
    }
    let outcome = if changed { "created" } else { "exists already:" };
    Ok(writeln!(io::stdout(), "{outcome} {} with {}", topic.name, settings(&topic))?)
}

async fn alter(arguments: AlterArguments, client: &Client) -> Result<(), Failure> {
    let set = arguments.properties.into_iter().map(|(name, value)| (name, Some(value)));
    let properties = arguments.remove_property.into_iter().map(|name| (name, None)).chain(set).collect();
    let change =
        TopicAlteration::default().partitions(arguments.partitions).change(arguments.change.0).properties(properties);
    if change == TopicAlteration::default() {
        return Err(Failure::Usage("no setting is given: see quipu topic alter --help".to_owned()));
    }
    let name: TopicName = arguments.name.parse()?;
    if !arguments.yes {
        shortening::confirm(client, &name, &change).await?;
    }
    let ChangedTopic { topic, changed, .. } = client.alter_topic(&name, change).await?;
    if arguments.json {
        return print_json(&topic, Some(("changed", changed.into())));
    }
    let outcome = if changed { "changed" } else { "no change to" };
    Ok(writeln!(io::stdout(), "{outcome} {}: {}", topic.name, settings(&topic))?)
}

async fn list(arguments: &ListArguments, client: &Client) -> Result<(), Failure> {
    for topic in client.list_topics().await? {
        if arguments.json {
            print_json(&topic, None)?;
        } else {
            writeln!(io::stdout(), "{}", topic.name)?;
        }
    }
    Ok(())
}

async fn describe(arguments: &DescribeArguments, client: &Client) -> Result<(), Failure> {
    let described = client.describe_topic(&arguments.name.parse()?).await?;
    let TopicDescription { topic, partitions, .. } = &described;
    if arguments.json {
        return print_json(topic, Some(("logs", partitions.iter().map(partition_to_json).collect())));
    }
    let mut output = output::for_people();
    writeln!(output, "{}{}", topic.name.bold(), if topic.is_plain_log { " (a plain log)" } else { "" })?;
    writeln!(output, "  id       {}", topic.id)?;
    writeln!(output, "  config   {}", settings(topic))?;
    writeln!(output, "  size     {}\n", size(&described, "offset", "offsets"))?;
    let nodes = |nodes: &[NodeId]| match nodes {
        [] => "none".to_owned(),
        _ => nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(","),
    };
    let mut table = Table::new(["partition", "leader", "replicas", "available", "offsets"]);
    for PartitionDescription { log, leader, replicas, available, range, .. } in partitions {
        let range = range.map_or("unknown".to_owned(), |range| range.to_string());
        table.row([log, &nodes(leader.as_slice()), &nodes(replicas), &nodes(available), &range]);
    }
    Ok(table.write(&mut output, "  ")?)
}

async fn delete(arguments: DeleteArguments, client: &Client) -> Result<(), Failure> {
    let name: TopicName = arguments.name.parse()?;
    if !arguments.yes && !io::stdin().is_terminal() {
        return Err(Failure::Usage(format!("the deletion of topic {name} cannot be undone: confirm it with --yes")));
    }
    let described = client.describe_topic(&name).await?;
    if !arguments.yes {
        log::delete::ask(name.as_str(), &records(&described), "delete")?;
    }
    client.delete_topic(&name, described.topic.id).await?;
    if arguments.json {
        return print_json(&described.topic, None);
    }
    Ok(writeln!(io::stdout(), "deleted {name} (id {})", described.topic.id)?)
}

/// Number of partitions, configuration and properties, as text.
fn settings(topic: &TopicSummary) -> String {
    let mut parts = vec![counted(topic.partitions.into(), "partition", "partitions"), topic.config.to_string()];
    parts.extend(topic.properties.iter().map(|(name, value)| escaped(&format!("{name}={value}"))));
    let is_compacted = topic.config.cleanup_policy == quipu_sdk::CleanupPolicy::Compact;
    let is_overridden = is_compacted && topic.config.retention_ms.or(topic.config.retention_bytes).is_some();
    parts.join(", ") + if is_overridden { " (compact turns retention off)" } else { "" }
}

/// Returns the number of records in all partitions, as text. For a compacted topic it speaks of offsets, because not
/// every offset has a record.
fn records(described: &TopicDescription) -> String {
    if described.topic.config.is_compacted() {
        size(described, "offset", "offsets")
    } else {
        size(described, "record", "records")
    }
}

/// Returns the number of offsets in all partitions, with the noun `one` or `many`. The markers of transactions have
/// offsets too. It says "at least" if the range of a partition is unknown.
fn size(described: &TopicDescription, one: &str, many: &str) -> String {
    let counts = || described.partitions.iter().map(|partition| Some(partition.range?.count()));
    let known = counted(counts().flatten().sum(), one, many);
    if counts().all(|count| count.is_some()) { known } else { format!("at least {known}") }
}

/// Prints `topic` as one line of JSON, with one more field if `extra_field` is given.
fn print_json(topic: &TopicSummary, extra_field: Option<(&str, Value)>) -> Result<(), Failure> {
    let mut json = json!({
        "name": topic.name.as_str(),
        "id": topic.id.get(),
        "partitions": topic.partitions,
        "plain_log": topic.is_plain_log,
        "config": log::json::config(topic.config),
        "properties": topic.properties,
    });
    if let Some((key, value)) = extra_field {
        json[key] = value;
    }
    Ok(output::print_json(&json)?)
}

fn partition_to_json(partition: &PartitionDescription) -> Value {
    let nodes = |nodes: &[NodeId]| Value::from_iter(nodes.iter().map(|node| node.get()));
    json!({
        "name": partition.log.as_str(),
        "id": partition.log_id.get(),
        "leader": partition.leader.map(NodeId::get),
        "replicas": nodes(&partition.replicas),
        "available": nodes(&partition.available),
        "start": partition.range.map(|range| range.start().get()),
        "end": partition.range.map(|range| range.end().get()),
    })
}
