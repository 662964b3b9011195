//! The pages of reader groups and of Kafka's consumer groups. Both kinds are converted to a [`Group`], so that they
//! share their pages.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use futures_util::future::join_all;
use maud::{Html, html};
use quipu_admin::failure::Failure;
use quipu_output::grouped;
use quipu_sdk::{Client, LogContent, LogQuery, LogSummary, Offset};

use crate::html::layout::{Answer, Page};
use crate::html::{button, input, log_link, number, pager, rate, rounded, span, state, table, url};
use crate::visit::Visit;

/// Beginning of the name of a reader group's cursor.
pub(super) const CURSOR_PREFIX: &str = "group:";

const GROUPS_OF_A_PAGE: usize = 20;
/// Maximum number of logs on one page of a group.
pub(crate) const LOGS_OF_A_PAGE: u32 = 1_000;
/// Maximum number of a reader group's logs whose lag is added up for the list of all groups.
const SUMMED_LOGS: u32 = 100;
/// Maximum number of consumer groups whose offsets are requested for the pages of logs and topics.
const MAX_CONSUMERS: usize = 100;

/// The name and the kind of a group.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GroupName {
    pub(crate) name: String,
    /// True for a consumer group, and false for a reader group.
    pub(crate) is_kafka: bool,
}

/// The members and the positions of a group of either kind.
pub(crate) struct Group {
    /// The id of each member, and a description of its client.
    pub(crate) members: Vec<(String, String)>,
    /// The group's progress in the logs of one page.
    pub(crate) logs: Vec<Progress>,
    /// Number of the group's logs on all pages.
    pub(crate) total: u64,
}

/// A group's progress in one log. A consumer group names its logs `TOPIC/PARTITION`. Unknown numbers are `None`.
pub(crate) struct Progress {
    pub(crate) log: String,
    pub(crate) position: Option<u64>,
    end: Option<u64>,
    lag: Option<u64>,
    /// Id of the member that reads the log. Empty if there is none.
    member: String,
}

impl GroupName {
    /// Reads the fields `group` and `kind` of a request.
    pub(crate) fn of(visit: &Visit<'_>) -> Self {
        Self { name: visit.fields.text("group").to_owned(), is_kafka: visit.fields.text("kind") == "kafka" }
    }

    /// Returns the fields that name this group in a URL.
    pub(crate) fn query(&self) -> [(&str, &str); 2] {
        [("group", &self.name), ("kind", if self.is_kafka { "kafka" } else { "reader" })]
    }

    pub(super) fn link(&self) -> Html {
        html! { a href=(url("/group", &self.query())) { (self.name) } }
    }

    /// Returns the name of the cursor in which a reader group keeps its position in each log.
    pub(crate) fn cursor(&self) -> String {
        format!("{CURSOR_PREFIX}{}", self.name)
    }

    fn kind(&self) -> &'static str {
        if self.is_kafka { "Consumer group" } else { "Reader group" }
    }

    /// Returns the members of the group, and up to `limit` of its logs after the first `skip`.
    pub(crate) async fn describe(&self, client: &Client, skip: u64, limit: u32) -> Result<Group, Failure> {
        if self.is_kafka {
            self.describe_consumer_group(client, skip, limit).await
        } else {
            self.describe_reader_group(client, skip, limit).await
        }
    }

    async fn describe_consumer_group(&self, client: &Client, skip: u64, limit: u32) -> Result<Group, Failure> {
        let group = client.describe_consumer_group(&self.name.parse()?).await?;
        let group = group.ok_or_else(|| Failure::Refused("there is no such group".to_owned()))?;
        let total = group.partitions.len() as u64;
        let page = group.partitions.into_iter().skip(skip.try_into().unwrap_or(usize::MAX)).take(limit as usize);
        let logs = page.map(|partition| Progress {
            log: format!("{}/{}", partition.topic, partition.partition),
            position: partition.offset.map(Offset::get),
            end: partition.end.map(Offset::get),
            lag: partition.lag,
            member: partition.member,
        });
        let members = group
            .members
            .into_iter()
            .map(|consumer| (consumer.member, format!("{} at {}", consumer.client, consumer.host)));
        Ok(Group { members: members.collect(), logs: logs.collect(), total })
    }

    async fn describe_reader_group(&self, client: &Client, skip: u64, limit: u32) -> Result<Group, Failure> {
        let group = client.describe_reader_group(&self.name.parse()?).await?;
        let cursor = self.cursor();
        let query = LogQuery::default()
            .pattern(Some(group.pattern.parse()?))
            .skip(skip)
            .limit(limit)
            .cursor_prefix(cursor.clone());
        let page = client.inspect_logs(query).await?;
        let mut readers = BTreeMap::new();
        for member in &group.members {
            for log in &member.assignments {
                readers.insert(log.log_id, member.member);
            }
        }

        let mut logs = Vec::new();
        for (log, content) in &page.logs {
            let member = readers.get(&log.id).map(ToString::to_string).unwrap_or_default();
            let mut progress = Progress { log: log.name.to_string(), position: None, end: None, lag: None, member };
            if let Some(content) = content {
                let stored = content.cursors.iter().find(|stored| stored.name == cursor);
                progress.position = stored.map(|stored| stored.position.get());
                progress.end = Some(content.end.get());
                progress.lag = match progress.position {
                    Some(position) => Some(lag(position, content)),
                    // Without a position, the lag is known only in an empty log.
                    None if content.start == content.end => Some(0),
                    None => None,
                };
            }
            logs.push(progress);
        }
        let members = group.members.iter().map(|member| (member.member.to_string(), member.client.clone()));
        Ok(Group { members: members.collect(), logs, total: page.total })
    }

    /// Renders whether `lag` grows or shrinks, compared with this session's earlier requests. `part` identifies the
    /// logs that `lag` covers, so that each lag of the group has its own history.
    fn trend(&self, visit: &Visit<'_>, part: &str, lag: Option<u64>) -> Html {
        let Some(lag) = lag else { return html! { "–" } };
        html! { @match visit.rate(&format!("{} {part} {}", self.is_kafka, self.name), lag) {
            _ if lag == 0 => (state("caught up", true)),
            None => "…",
            Some(growth) if growth < 0.0 => { "↘ " (rate(Some(-growth))) "/s, caught up in " (span(rounded(1e3 * lag as f64 / growth))) },
            Some(growth) if growth > 0.0 => { "↗ " (rate(Some(growth))) "/s, falling behind" },
            Some(_) => "→ steady",
        } }
    }
}

impl Group {
    /// Returns the sum of the known lags, or `None` if no lag is known.
    fn lag(&self) -> Option<u64> {
        self.logs.iter().filter_map(|progress| progress.lag).reduce(u64::saturating_add)
    }
}

/// Returns the number of offsets that a reader at `position` has yet to read. Trimmed records do not count.
pub(super) fn lag(position: u64, content: &LogContent) -> u64 {
    content.end.get().saturating_sub(position.max(content.start.get()))
}

/// A group in the list of all groups.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Listed {
    name: GroupName,
    members: u64,
    logs: u64,
    /// The lag of a consumer group. `None` for a reader group, whose lag needs a further request.
    lag: Option<u64>,
}

impl Listed {
    async fn row(&self, visit: &Visit<'_>) -> Html {
        let Self { name, members, mut logs, mut lag } = self.clone();
        if lag.is_none()
            && let Ok(described) = name.describe(visit.client, 0, SUMMED_LOGS).await
        {
            logs = described.total;
            lag = described.lag();
        }
        html! { tr {
            td.wrap { (name.link()) } td { (name.kind()) } (number(members)) (number(logs)) (number(lag))
            td {
                (name.trend(visit, "*", lag))
                @if !name.is_kafka && logs > SUMMED_LOGS.into() { span.muted { " in its first " (SUMMED_LOGS) " logs" } }
            }
        } }
    }
}

pub(super) async fn groups(visit: &Visit<'_>) -> Answer {
    let (readers, consumers) = tokio::join!(visit.client.reader_groups(), visit.client.consumer_groups());
    let mut listed = Vec::new();
    for group in readers? {
        let name = GroupName { name: group.name.to_string(), is_kafka: false };
        listed.push(Listed { name, members: group.members, logs: group.logs, lag: None });
    }
    for group in consumers? {
        let name = GroupName { name: group.group, is_kafka: true };
        listed.push(Listed { name, members: group.members, logs: group.partitions, lag: Some(group.lag) });
    }
    listed.retain(|group| group.name.name.contains(visit.fields.text("q")));
    listed.sort();

    let skip = visit.fields.optional("skip")?.unwrap_or(0);
    let rows: Vec<_> = listed.iter().skip(skip).take(GROUPS_OF_A_PAGE).map(|group| group.row(visit)).collect();
    let rows = join_all(rows).await;
    let search =
        html! { form.row role="search" { (input("Name", "q", visit.fields.text("q"), "a part")) button { "Search" } } };
    let empty = "No groups found. A group shares logs among its members, and keeps their positions.";
    Page::new("Groups").tools(search).live(visit.interval()).body(html! {
        (table(&["Group", "Kind", " Members", " Logs", " Lag", "Trend"], empty, html! { @for row in rows { (row) } }))
        (pager(skip as u64, GROUPS_OF_A_PAGE as u64, listed.len() as u64, &|skip| visit.fields.with(&[("skip", &skip)]).url("/groups")))
    })
}

pub(super) async fn group(visit: &Visit<'_>) -> Answer {
    let name = GroupName::of(visit);
    let skip = visit.fields.optional("skip")?.unwrap_or(0);
    let group = name.describe(visit.client, skip, LOGS_OF_A_PAGE).await?;
    let logs = html! { @for progress in &group.logs { tr {
        td.wrap { (log_link(&progress.log)) } (number(progress.position)) (number(progress.end)) (number(progress.lag))
        td { (name.trend(visit, &progress.log, progress.lag)) } td.wrap { (progress.member) }
        td { a href=(visit.fields.with(&[("only", &progress.log)]).url("/change/seek")) { "Move" } }
    } } };
    let members = html! { @for (id, client) in &group.members { tr { td.wrap { (id) } td.wrap { (client) } } } };
    let tools = html! {
        a.button href=(visit.fields.url("/change/seek")) { "Move positions" }
        (button("Delete", "/change/delete-group", &name.query()))
    };
    Page::new(format!("{} {}", name.kind(), name.name)).tools(tools).live(visit.interval()).body(html! {
        .cards {
            .card.fact { span.muted { "Lag in these logs" } strong { (group.lag().map_or("–".to_owned(), grouped)) } }
            .card.fact { span.muted { "Trend" } strong { (name.trend(visit, &format!("*{skip}"), group.lag())) } }
        }
        h2 { "Logs" }
        (table(&["Log", " Position", " End", " Lag", "Trend", "Member", ""], "It reads no log.", logs))
        (pager(skip, LOGS_OF_A_PAGE.into(), group.total, &|skip| visit.fields.with(&[("skip", &skip)]).url("/group")))
        h2 { "Members" }
        (table(&["Member", "Client"], "It has no members now.", members))
    })
}

/// The offsets of consumer groups. They need requests of their own, because they are stored in the groups'
/// coordinators, and not in the logs as the cursors of reader groups are.
#[derive(Default)]
pub(super) struct Consumers {
    /// For each `TOPIC/PARTITION`, the groups that have an offset in it, with that offset.
    positions: BTreeMap<String, Vec<(GroupName, u64)>>,
    /// False if any group is missing, because there are too many or a request has failed.
    is_complete: bool,
}

impl Consumers {
    /// Requests the offsets of the consumer groups with the largest lags. If that fails or is slow, the result is empty
    /// and incomplete, so that the page is still shown.
    pub(super) async fn ask(visit: &Visit<'_>) -> Self {
        let request = async {
            let mut summaries = visit.client.consumer_groups().await.ok()?;
            let mut found = Self { is_complete: summaries.len() <= MAX_CONSUMERS, ..Self::default() };
            summaries.sort_by_key(|group| Reverse(group.lag));
            let names: Vec<_> = summaries
                .into_iter()
                .take(MAX_CONSUMERS)
                .map(|group| GroupName { name: group.group, is_kafka: true })
                .collect();
            let groups = join_all(names.iter().map(|name| name.describe(visit.client, 0, u32::MAX))).await;
            for (name, group) in names.iter().zip(groups) {
                found.is_complete &= group.is_ok();
                for log in group.into_iter().flat_map(|group| group.logs) {
                    let positions = found.positions.entry(log.log).or_default();
                    if let Some(position) = log.position {
                        positions.push((name.clone(), position));
                    }
                }
            }
            Some(found)
        };
        visit.within(700, request).await.flatten().unwrap_or_default()
    }

    /// The groups of both kinds that have a position in `log`.
    pub(super) fn groups_in(&self, log: &LogSummary, content: &LogContent) -> Vec<(GroupName, u64)> {
        let (topic, partition) = log.name.as_partition().unwrap_or((log.name.as_str(), 0));
        let mut groups = Vec::new();
        for cursor in &content.cursors {
            if let Some(name) = cursor.name.strip_prefix(CURSOR_PREFIX) {
                groups.push((GroupName { name: name.to_owned(), is_kafka: false }, cursor.position.get()));
            }
        }
        if let Some(consumers) = self.positions.get(&format!("{topic}/{partition}")) {
            groups.extend_from_slice(consumers);
        }
        groups
    }

    /// Renders a note if some consumer groups may be missing.
    pub(super) fn caveat(&self) -> Html {
        html! { @if !self.is_complete { p.muted { "Some consumer groups may be missing here. See " a href="/groups" { "Groups" } "." } } }
    }
}
