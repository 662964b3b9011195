//! Lists of logs and of topics.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use maud::{Html, html};
use quipu_admin::failure::Failure;
use quipu_output::grouped;
use quipu_sdk::{ByteCount, InspectedLogs, LogConfig, LogContent, LogPattern, LogQuery, LogSelection, LogSummary};

use super::groups::{CURSOR_PREFIX, Consumers, lag};
use crate::html::layout::{Answer, Page};
use crate::html::{button, input, log_link, number, pager, rate, span, state, table, url};
use crate::visit::Visit;

const LOGS_OF_A_PAGE: u32 = 50;
const TOPICS_OF_A_PAGE: u32 = 20;
/// Maximum number of partitions whose figures are added up in the row of a topic.
const SUMMED_PARTITIONS: u32 = 100;
/// Maximum number of groups that are named in one row.
const GROUPS_OF_A_ROW: usize = 4;

/// A choice of the logs to list, and of their order.
#[derive(PartialEq)]
struct Order {
    /// Value of the field `order` that selects this choice.
    value: &'static str,
    label: &'static str,
    selection: LogSelection,
}

const ORDERS: [Order; 4] = [
    Order { value: "", label: "all, by name", selection: LogSelection::ByName },
    Order { value: "size", label: "largest first", selection: LogSelection::BySize },
    Order { value: "awake", label: "in use now", selection: LogSelection::Awake },
    Order { value: "cursors", label: "with cursors", selection: LogSelection::WithCursors },
];

pub(super) async fn logs(visit: &Visit<'_>) -> Answer {
    let order = ORDERS.iter().find(|order| order.value == visit.fields.text("order")).unwrap_or(&ORDERS[0]);
    let body = list(visit, searched(visit, "")?, order.selection).await?;
    let tools = html! {
        (button("Create a log", "/change/create-log", &[]))
        form.row role="search" {
            (input("Name", "q", visit.fields.text("q"), "a part, or orders/*"))
            label { span { "Show" } select name="order" {
                @for choice in &ORDERS { option value=(choice.value) selected[choice == order] { (choice.label) } }
            } }
            button { "Search" }
        }
    };
    Page::new("Logs").tools(tools).live(visit.interval()).body(body)
}

pub(super) async fn topics(visit: &Visit<'_>) -> Answer {
    let skip = visit.fields.optional("skip")?.unwrap_or(0);
    let topics_query = query(searched(visit, "/0")?, LogSelection::Topics, skip, TOPICS_OF_A_PAGE);
    let InspectedLogs { topics, total, .. } = visit.client.inspect_logs(topics_query).await?;
    let partition_requests = topics.iter().map(|name| {
        visit.client.inspect_logs(query(format!("{name}/*").parse().ok(), LogSelection::ByName, 0, SUMMED_PARTITIONS))
    });
    let (partitions, consumers) = tokio::join!(join_all(partition_requests), Consumers::ask(visit));
    let partitions: Vec<_> = partitions.into_iter().collect::<Result<_, _>>()?;
    let rows = html! { @for (name, page) in topics.iter().zip(&partitions) { tr {
        td.wrap {
            a href=(url("/topic", &[("topic", name)])) { (name) }
            @let summed = page.logs.iter().filter(|(_, content)| content.is_some()).count() as u64;
            @if summed < page.total { span.muted { " (figures of " (summed) " partitions)" } }
        }
        (number(page.total)) (figures(visit, &page.logs, &consumers, Some(retention)))
    } } };
    let tools = html! {
        (button("Create a topic", "/change/create-topic", &[]))
        form.row role="search" { (input("Name", "q", visit.fields.text("q"), "a part, or orders*")) button { "Search" } }
    };
    Page::new("Topics").tools(tools).live(visit.interval()).body(html! {
        (table(&headings("Topic", " Partitions"), "No topics found. A topic is a set of logs, its partitions.", rows))
        (pager(skip, TOPICS_OF_A_PAGE.into(), total, &|skip| visit.fields.with(&[("skip", &skip)]).url("/topics")))
        (consumers.caveat())
    })
}

/// Renders one page of the logs that match `pattern`.
async fn list(visit: &Visit<'_>, pattern: Option<LogPattern>, selection: LogSelection) -> Result<Html, Failure> {
    let skip = visit.fields.optional("skip")?.unwrap_or(0);
    let page = visit.client.inspect_logs(query(pattern, selection, skip, LOGS_OF_A_PAGE));
    let (page, consumers) = tokio::join!(page, Consumers::ask(visit));
    let page = page?;
    let rows = html! { @for row in &page.logs { tr {
        @let (log, content) = row;
        td.wrap { (log_link(log.name.as_str())) }
        td { (activity(content.as_ref())) }
        (figures(visit, std::slice::from_ref(row), &consumers, Some(retention)))
    } } };
    Ok(html! {
        (table(&headings("Log", "State"), "No logs found.", rows))
        (pager(skip, LOGS_OF_A_PAGE.into(), page.total, &|skip| visit.fields.with(&[("skip", &skip)]).url("/logs")))
        (consumers.caveat())
    })
}

/// Returns a query for one page of logs. Of their cursors, it requests only those that belong to reader groups.
pub(super) fn query(pattern: Option<LogPattern>, selection: LogSelection, skip: u64, limit: u32) -> LogQuery {
    LogQuery::default()
        .pattern(pattern)
        .selection(selection)
        .skip(skip)
        .limit(limit)
        .cursor_prefix(CURSOR_PREFIX.to_owned())
}

/// Returns the pattern for the search field `q`, with `suffix` at its end, or `None` if the field is empty. A text
/// without wildcards matches any part of a name.
fn searched(visit: &Visit<'_>, suffix: &str) -> Result<Option<LogPattern>, Failure> {
    Ok(match visit.fields.text("q").trim() {
        "" => None,
        pattern if pattern.contains(['*', '?']) => Some(format!("{pattern}{suffix}").parse()?),
        part => Some(format!("*{part}*{suffix}").parse()?),
    })
}

fn headings<'a>(first: &'a str, second: &'a str) -> [&'a str; 7] {
    [first, second, " Offsets", " Size", " Records/s", "Retention", "Groups and their lag"]
}

/// Renders the four cells with the summed figures of `logs`, and a fifth if `describe` gives a text for their
/// configuration. Logs whose replicas did not answer are left out.
pub(super) fn figures(
    visit: &Visit<'_>,
    logs: &[(LogSummary, Option<LogContent>)],
    consumers: &Consumers,
    describe: Option<fn(&LogConfig) -> String>,
) -> Html {
    let cells = if describe.is_some() { 5 } else { 4 };
    let known: Vec<_> = logs.iter().filter_map(|(log, content)| Some((log, content.as_ref()?))).collect();
    let Some((first, _)) = known.first() else { return html! { td.muted colspan=(cells) { "unknown" } } };
    let sum =
        |figure: fn(&LogContent) -> u64| known.iter().map(|(_, content)| figure(content)).fold(0, u64::saturating_add);
    let mut lags = BTreeMap::<_, u64>::new();
    for (log, content) in &known {
        for (group, position) in consumers.groups_in(log, content) {
            *lags.entry(group).or_default() += lag(position, content);
        }
    }
    html! {
        (number(sum(|content| content.end.get().saturating_sub(content.start.get()))))
        td.number { (ByteCount(sum(|content| content.bytes))) }
        td.number { (rate(visit.rate(&format!("{} {}", first.id, known.len()), sum(|content| content.end.get())))) }
        @if let Some(describe) = describe { td { (describe(&first.config)) } }
        td.wrap {
            @for (group, lag) in lags.iter().take(GROUPS_OF_A_ROW) { span.chip { (group.link()) " " (grouped(*lag)) } " " }
            @if lags.len() > GROUPS_OF_A_ROW { "and " (lags.len() - GROUPS_OF_A_ROW) " more" }
        }
    }
}

pub(super) fn activity(content: Option<&LogContent>) -> Html {
    match content {
        None => state("no answer", false),
        Some(content) if content.is_awake => state("awake", true),
        Some(_) => html! { span.muted { "asleep" } },
    }
}

/// Describes the settings that limit the size of a log.
pub(super) fn retention(config: &LogConfig) -> String {
    let limits = [
        config.retention_bytes.map(|bytes| ByteCount(bytes).to_string()),
        config.retention_ms.map(|ms| span(ms).to_string()),
        config.trim_to_checkpoint.then(|| "to checkpoints".to_owned()),
        config.is_compacted().then(|| "compacted".to_owned()),
        config.is_tiered().then(|| "tiered".to_owned()),
    ];
    let limits: Vec<String> = limits.into_iter().flatten().collect();
    if limits.is_empty() { "unlimited".to_owned() } else { limits.join(", ") }
}
