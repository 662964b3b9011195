//! One topic: its health, the leader and the replicas of each partition, and its settings.

use std::collections::BTreeMap;

use maud::{Html, html};
use quipu_admin::failure::Failure;
use quipu_output::{counted, grouped};
use quipu_sdk::{LogName, LogPattern, LogSelection, NodeId, PartitionDescription, TopicDescription, TopicName};

use super::groups::Consumers;
use super::logs::{activity, figures, query, retention};
use super::settings;
use crate::html::layout::{Answer, Page};
use crate::html::{button, pager, state, table, url};
use crate::visit::Visit;

const PARTITIONS_OF_A_PAGE: u32 = 50;
/// Time in which the leaders have to be known. Without them, the page shows the rest.
const DESCRIPTION_TIMEOUT_MS: u64 = 4_000;

const HEADINGS: [&str; 9] =
    [" Partition", "State", "Leader", "Replicas", " Offsets", " Size", " Records/s", "Groups and their lag", ""];

pub(super) async fn topic(visit: &Visit<'_>) -> Answer {
    let name: TopicName = visit.fields.required("topic")?;
    let skip = visit.fields.optional::<u32>("skip")?.unwrap_or(0);
    let described = visit.within(DESCRIPTION_TIMEOUT_MS, visit.client.describe_topic(&name));
    let defaults = visit.within(DESCRIPTION_TIMEOUT_MS, visit.client.topic_defaults());
    let (described, defaults, consumers) = tokio::join!(described, defaults, Consumers::ask(visit));
    let defaults = defaults.and_then(Result::ok);
    let described = described.and_then(Result::ok);
    let places = described.as_ref().map_or(&[][..], |described| &described.partitions);

    // Logs are listed by name, which puts 10 before 2. A description allows asking for them by their numbers.
    let names: Vec<LogName> =
        places.iter().skip(skip as usize).take(PARTITIONS_OF_A_PAGE as usize).map(|place| place.log.clone()).collect();
    let pattern = Some(LogPattern::partitions_of(&name));
    let wanted = if names.is_empty() {
        query(pattern, LogSelection::ByName, skip.into(), PARTITIONS_OF_A_PAGE)
    } else {
        query(None, LogSelection::ByName, 0, PARTITIONS_OF_A_PAGE).names(names)
    };
    let mut page = visit.client.inspect_logs(wanted).await?;
    let total = page.total.max(places.len() as u64);
    if total == 0 {
        return Err(Failure::Refused("there is no such topic, or you may not see it".to_owned()));
    }
    page.logs.sort_by_key(|(log, _)| number_of(&log.name));

    let rows = html! { @for row in &page.logs { tr {
        @let (log, content) = row;
        @let number = number_of(&log.name);
        @let of_log = [("log", log.name.as_str())];
        td.number { a href=(url("/log", &of_log)) title=(log.name) { (number) } }
        td { (activity(content.as_ref())) }
        @match places.get(number as usize) {
            Some(place) => { td { (leader(place)) } td { (replicas(place)) } }
            None => { td.muted colspan="2" { "unknown" } }
        }
        (figures(visit, std::slice::from_ref(row), &consumers, None))
        td.number { a href=(url("/records", &of_log)) { "Read" } }
    } } };
    let of_topic = [("topic", name.as_str())];
    let tools = html! {
        (button("Records", "/topic-records", &of_topic))
        (button("Produce", "/change/produce", &of_topic))
        (button("Alter", "/change/alter-topic", &of_topic))
        (button("Delete", "/change/delete-topic", &of_topic))
    };
    Page::new(format!("Topic {name}")).tools(tools).live(visit.interval()).body(html! {
        @match &described {
            Some(described) => { (facts(described)) }
            None => { p.notice.warning { "Its leaders and replicas are unknown now, or you may not see them." } }
        }
        h2 { "Partitions" }
        (table(&HEADINGS, "No partitions on this page.", rows))
        (pager(skip.into(), PARTITIONS_OF_A_PAGE.into(), total, &|skip| visit.fields.with(&[("skip", &skip)]).url("/topic")))
        (consumers.caveat())
        @if let (Some(described), Some(defaults)) = (&described, &defaults) {
            (settings::of_topic(&described.topic, defaults))
        } @else if let Some((log, _)) = page.logs.first() {
            (settings::of_log(&log.config))
            p.muted { "These are the settings of " (log.name) ". Kafka's settings and their sources are unknown now." }
        }
    })
}

/// Returns the number of a partition. A plain log counts as partition 0.
fn number_of(log: &LogName) -> u32 {
    log.as_partition().map_or(0, |(_, number)| number)
}

/// Renders the figures of all partitions, including those on other pages.
fn facts(TopicDescription { topic, partitions, .. }: &TopicDescription) -> Html {
    let ranges: Vec<_> = partitions.iter().filter_map(|partition| partition.range).collect();
    let offsets = ranges.iter().map(|range| range.count()).fold(0, u64::saturating_add);
    let leaderless = partitions.iter().filter(|partition| partition.leader.is_none()).count() as u64;
    let incomplete = partitions.iter().filter(|partition| lacks_replica(partition)).count() as u64;
    let mut led = BTreeMap::<NodeId, u64>::new();
    for leader in partitions.iter().filter_map(|partition| partition.leader) {
        *led.entry(leader).or_default() += 1;
    }
    html! { .cards {
        .card.fact {
            span.muted { "Partitions" } strong { (grouped(topic.partitions.into())) }
            @if leaderless > 0 { (state(&format!("{} no leader", counted(leaderless, "has", "have")), false)) }
            @else if incomplete > 0 { (state(&format!("{} a replica", counted(incomplete, "lacks", "lack")), false)) }
            @else { (state("all replicas are available", true)) }
        }
        .card.fact {
            span.muted { "Offsets" } strong { @if ranges.len() < partitions.len() { "at least " } (grouped(offsets)) }
        }
        .card.fact { span.muted { "Retention" } strong { (retention(&topic.config)) } }
        .card.fact {
            span.muted { "Leaders" } strong { "on " (counted(led.len() as u64, "node", "nodes")) }
            @for (node, count) in &led { span.chip { "node " (node) ": " (grouped(*count)) } " " }
        }
    } }
}

fn lacks_replica(partition: &PartitionDescription) -> bool {
    partition.replicas.iter().any(|node| !partition.available.contains(node))
}

fn leader(partition: &PartitionDescription) -> Html {
    match partition.leader {
        Some(node) => html! { "node " (node) },
        None => state("none", false),
    }
}

fn replicas(partition: &PartitionDescription) -> Html {
    html! { @for node in &partition.replicas {
        @if partition.available.contains(node) { span.chip { (node) } }
        @else { span.chip { (state(&format!("{node} unavailable"), false)) } }
        " "
    } }
}
