//! Output of the consumer groups of Kafka's clients.

use std::collections::BTreeMap;
use std::io::{self, Write as _};

use quipu_admin::escape::escaped;
use quipu_output::{self as output, Table, counted};
use quipu_sdk::{Client, ConsumerGroupDescription, ConsumerGroupState, ConsumerGroupSummary, Offset, TopicName};
use serde_json::{Value, json};

/// Protocol type of a share group, and the name of that kind of groups.
const SHARE: &str = "share";

/// Counts the partitions of the group's topics that its lag leaves out.
///
/// A partition without a commit is listed only while a member has it, so the topics are asked for their sizes. If that
/// fails, only the listed partitions of a topic count.
pub(super) async fn count_partitions_without_lag(described: &ConsumerGroupDescription, client: &Client) -> u64 {
    let mut listed: BTreeMap<&str, u64> = BTreeMap::new();
    let mut without_lag = 0;
    for partition in &described.partitions {
        *listed.entry(&partition.topic).or_default() += 1;
        if partition.lag.is_none() {
            without_lag += 1;
        }
    }
    for (topic, listed_count) in listed {
        let Ok(name) = topic.parse::<TopicName>() else { continue };
        let Ok(topic) = client.describe_topic(&name).await else { continue };
        without_lag += (topic.partitions.len() as u64).saturating_sub(listed_count);
    }
    without_lag
}

/// Prints a group. `uncounted` is the number of partitions that its lag leaves out.
pub(super) fn print(described: &ConsumerGroupDescription, uncounted: u64) -> io::Result<()> {
    let ConsumerGroupDescription { group, protocol, members, partitions, .. } = described;
    let mut output = output::for_people();
    let id = escaped(&group.group);
    let count = counted(group.members, "member", "members");
    writeln!(
        output,
        "{id}: {} group, {}, {count}, generation {}, lag {}",
        kind(group),
        state(group),
        group.generation,
        group.lag
    )?;
    if uncounted > 0 {
        let uncounted = counted(uncounted, "partition", "partitions");
        writeln!(output, "the lag may be higher: it leaves out {uncounted} without a committed offset or a known end")?;
    }
    if !group.pending_producers.is_empty() {
        writeln!(output, "an open transaction has newer offsets: see `quipu transaction list`")?;
    }
    if !members.is_empty() {
        if kind(group) != SHARE {
            let setting = if group.is_server_assigned { "consumer" } else { "classic" };
            writeln!(
                output,
                "group.protocol={setting}, type {}, assignor {}",
                text(&group.protocol_type),
                text(protocol)
            )?;
        }
        writeln!(output)?;
        let mut table = Table::new(["MEMBER", "INSTANCE", "CLIENT", "HOST"]);
        for member in members {
            let instance = member.instance.as_deref().unwrap_or_default();
            table.row([&text(&member.member), &text(instance), &text(&member.client), &text(&member.host)]);
        }
        table.write(&mut output, "")?;
    }
    if !partitions.is_empty() {
        writeln!(output)?;
        let mut table = Table::new(["TOPIC", " PARTITION", " OFFSET", " END", " LAG", "MEMBER"]);
        for partition in partitions {
            let offset = number(partition.offset.map(Offset::get));
            let end = number(partition.end.map(Offset::get));
            let lag = number(partition.lag);
            table.row([&text(&partition.topic), &partition.partition, &offset, &end, &lag, &text(&partition.member)]);
        }
        table.write(&mut output, "")?;
    }
    Ok(())
}

pub(super) fn to_json(described: &ConsumerGroupDescription) -> Value {
    let members = described
        .members
        .iter()
        .map(|member| json!({ "member": member.member, "instance": member.instance, "client": member.client, "host": member.host }));
    let partitions = described.partitions.iter().map(|partition| {
        json!({
            "topic": partition.topic,
            "partition": partition.partition,
            "offset": partition.offset,
            "end": partition.end,
            "lag": partition.lag,
            "member": non_empty(&partition.member),
        })
    });
    let mut json = summary_to_json(&described.group);
    json["protocol"] = non_empty(&described.protocol).into();
    json["members"] = members.collect();
    json["partitions"] = partitions.collect();
    json
}

pub(super) fn summary_to_json(group: &ConsumerGroupSummary) -> Value {
    json!({
        "group": group.group,
        "kind": kind(group),
        "state": state(group),
        "protocol_type": non_empty(&group.protocol_type),
        "members": group.members,
        "partitions": group.partitions,
        "generation": group.generation,
        "lag": group.lag,
        "owner": non_empty(&group.owner),
    })
}

/// Returns `share` for a share group, and otherwise `consumer`.
pub(super) fn kind(group: &ConsumerGroupSummary) -> &'static str {
    if group.is_server_assigned && group.protocol_type == SHARE { SHARE } else { "consumer" }
}

fn state(group: &ConsumerGroupSummary) -> &'static str {
    match group.state {
        ConsumerGroupState::Empty => "empty",
        ConsumerGroupState::PreparingRebalance => "preparing-rebalance",
        ConsumerGroupState::CompletingRebalance => "completing-rebalance",
        ConsumerGroupState::Stable => "stable",
        _ => "unknown",
    }
}

/// Formats a number for a table. An absent number is a dash.
pub(super) fn number(number: Option<u64>) -> String {
    number.map_or("-".to_owned(), |number| number.to_string())
}

/// Formats a text that a client has chosen for a table: control characters are escaped, and an empty text is a dash.
pub(super) fn text(text: &str) -> String {
    escaped(non_empty(text).unwrap_or("-"))
}

fn non_empty(text: &str) -> Option<&str> {
    Some(text).filter(|text| !text.is_empty())
}
