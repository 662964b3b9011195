//! Records: a list, a search, a tail, and one record.
//!
//! A list ends with a link to its next step, which the script follows and appends. That link has the
//! next offset in `at`, and the range of the whole search in `began` and `until`.

use http::StatusCode;
use http::header::CONTENT_DISPOSITION;
use maud::{Markup, html};
use quipu_admin::failure::Failure;
use quipu_output::grouped;
use quipu_sdk::{ByteCount, Consistency, LogContent, LogRef, LogSummary, ReadFrom, ReadRecord};

use super::search::Filter;
use crate::html::layout::{Answer, Page, Reply, response, with_header};
use crate::html::{button, bytes, hidden, input, log_link, table, time, url};
use crate::visit::Visit;

const ROWS: u64 = 50;
/// Bytes of a value that are shown in a list, and on the record's page.
const ROW_BYTES: usize = 2_000;
const PAGE_BYTES: usize = 64_000;
const MAX_HEADERS: usize = 100;

pub(super) async fn records(visit: &Visit<'_>) -> Answer {
    let fields = &visit.fields;
    let found = visit.log_with_content().await?;
    let (log, content) = &found;
    let filter = Filter::of(fields)?;
    let follows = fields.has("follow");
    let newest = content.end.saturating_sub(ROWS).max(content.start);
    let wanted = match (fields.optional("at")?, visit.position("from")?) {
        (Some(at), _) => at,
        (None, Some(from)) => offset_of(visit, &found, from).await?.min(content.end),
        (None, None) if filter.is_empty() || follows => newest,
        (None, None) => content.start,
    };
    // A tail stays at the end of a log that grows faster than anybody reads.
    let from = wanted.max(if follows && filter.is_empty() { newest } else { content.start });
    let began = fields.optional("began")?.unwrap_or(from);
    let until = fields.optional("until")?.filter(|_| !follows).unwrap_or(content.end);
    let end =
        if filter.is_empty() && !log.config.is_compacted() { until.min(from.saturating_add(ROWS)) } else { until };
    let mut rows = Vec::new();
    let mut take = |record| {
        rows.push(row(log, &record, fields.has("topic")));
        (rows.len() as u64) < ROWS
    };
    let next = filter.scan(visit, &found, from..end.min(content.end), &mut take).await?;
    let link = if follows || next < until {
        Some(fields.with(&[("id", &log.id), ("at", &next), ("began", &began), ("until", &until)]).url("/records"))
    } else {
        next_partition(visit, log).await?
    };
    let pause_ms = if next >= content.end && (follows || next < until) { 1_000 } else { 0 };
    let title = if fields.has("topic") { fields.text("topic") } else { log.name.as_str() };
    if follows {
        rows.reverse();
    }
    Page::new(format!("Records of {title}")).tools(form(visit)).body(html! {
        #step .row data-follow[follows] data-pause=(pause_ms) role="status" {
            @if follows { span { "Following " (log_link(log.name.as_str())) " at offset " (grouped(next)) ", newest first." } } @else {
                progress value=(next.saturating_sub(began)) max=(until.saturating_sub(began)) {}
                span {
                    (log_link(log.name.as_str())) ": read from offset " (grouped(began)) " to " (grouped(next))
                    @if next < until { " of " (grouped(until)) "." } @else { ", its end." }
                }
                @if filter.is_empty() && began > content.start {
                    (button("Older", "/records", &[("log", log.name.as_str()), ("from", &began.saturating_sub(ROWS).max(content.start).to_string())]))
                }
            }
            @if let Some(link) = link { a #more .button href=(link) { "Continue" } }
        }
        .scroll { table.records {
            thead { tr { th.number { "Offset" } th { "Time" } th { "Key" } th { "Value" } th.number { "Size" } } }
            tbody #rows {
                @let gap = html! { @if from > wanted { tr { td.muted colspan="5" {
                    (grouped(from - wanted)) @if follows { " offsets skipped, to keep up" } @else { " offsets are trimmed" }
                } } } };
                @if !follows { (gap) }
                @for row in rows { (row) }
                @if follows { (gap) }
            }
            tfoot { tr { td.empty colspan="5" { "No records found." } } }
        } }
    })
}

pub(super) async fn record(visit: &Visit<'_>) -> Answer {
    let found = visit.log_with_content().await?;
    let offset = visit.fields.required::<u64>("offset")?;
    let (log, content) = &found;
    let mut record = None;
    let range = offset..offset.saturating_add(1).min(content.end);
    Filter::default().scan(visit, &found, range, &mut |read| record.replace(read).is_some()).await?;
    let Some(ReadRecord { timestamp, key, value, headers, .. }) = record else {
        let name = &log.name;
        let LogContent { start, end, .. } = content;
        let reason = if (start..end).contains(&&offset) {
            "compaction has removed it".to_owned()
        } else {
            format!("it has {start}..{end}")
        };
        return Err(Failure::Refused(format!("{name} has no record at offset {offset}: {reason}")));
    };
    if let part @ ("key" | "value") = visit.fields.text("download") {
        let file = response(
            StatusCode::OK,
            "application/octet-stream",
            if part == "key" { key } else { value }.unwrap_or_default(),
        );
        let name = format!("attachment; filename=\"{}-{offset}.{part}\"", log.name.as_str().replace('/', "-"));
        return Ok(Reply::Other(with_header(file, CONTENT_DISPOSITION, &name)));
    }
    let as_hex = visit.fields.has("hex");
    let with = |name, value: &str| visit.fields.with(&[(name, &value)]).url("/record");
    let tools = html! {
        (button("Records from here", "/records", &[("log", log.name.as_str()), ("from", &offset.to_string())]))
        @if as_hex { a.button href=(with("hex", "")) { "As text" } } @else { a.button href=(with("hex", "1")) { "As hex" } }
    };
    Page::new(format!("Record {} of {}", grouped(offset), log.name)).tools(tools).body(html! {
        p { (time(timestamp.get())) span.muted { " (" (timestamp.get()) " ms since 1970)" } }
        @for (title, part) in [("Key", &key), ("Value", &value)] {
            h2 { (title) @if let Some(part) = part {
                " " small { a href=(with("download", &title.to_lowercase())) { "Download " (ByteCount(part.len() as u64)) } }
            } }
            .card { (bytes::block(part.as_deref(), PAGE_BYTES, as_hex)) }
        }
        h2 { "Headers" @if headers.len() > MAX_HEADERS { ": the first " (MAX_HEADERS) " of " (headers.len()) } }
        (table(&["Name", "Value"], "None.", html! { @for header in headers.iter().take(MAX_HEADERS) { tr {
            td.wrap { (bytes::line(Some(header.key.as_bytes()))) } td.wrap { (bytes::block(header.value.as_deref(), ROW_BYTES, as_hex)) }
        } } }))
    })
}

async fn offset_of(
    visit: &Visit<'_>,
    (log, content): &(LogSummary, LogContent),
    from: ReadFrom,
) -> Result<u64, Failure> {
    Ok(match from {
        ReadFrom::Start => content.start,
        ReadFrom::End => content.end,
        ReadFrom::Offset(offset) => offset.get(),
        ReadFrom::Time(at) => {
            visit.client.offset_at(LogRef::new(&log.name, log.id), at, Consistency::Local).await?.offset.get()
        }
    })
}

async fn next_partition(visit: &Visit<'_>, log: &LogSummary) -> Result<Option<String>, Failure> {
    let Some((topic, number)) = log.name.as_partition().filter(|_| visit.fields.has("topic")) else { return Ok(None) };
    let next = visit.find(&format!("{topic}/{}", u64::from(number) + 1).parse()?).await?;
    Ok(next.map(|(log, _)| {
        visit
            .fields
            .with(&[("log", &log.name), ("id", &""), ("at", &""), ("began", &""), ("until", &"")])
            .url("/records")
    }))
}

fn form(Visit { fields, .. }: &Visit<'_>) -> Markup {
    let topic = fields.text("topic");
    html! { form.row role="search" {
        @if topic.is_empty() { (hidden("log", fields.text("log"))) } @else { (hidden("log", &format!("{topic}/0"))) (hidden("topic", topic)) }
        (input("From", "from", fields.text("from"), "start, end, 1042, -5m"))
        (input("Key is", "key", fields.text("key"), ""))
        (input("Contains", "text", fields.text("text"), ""))
        (input("JSON field", "field", fields.text("field"), "customer.id=42"))
        button.primary { "Search" }
        @if topic.is_empty() { button name="follow" value="1" { "Follow" } }
        button #stop type="button" hidden { "Stop" }
    } }
}

pub(super) fn record_url(log: &LogSummary, record: &ReadRecord) -> String {
    url("/record", &[("log", log.name.as_str()), ("id", &log.id.to_string()), ("offset", &record.offset.to_string())])
}

fn row(log: &LogSummary, record: &ReadRecord, names_log: bool) -> Markup {
    let value = record.value.as_deref();
    html! { tr {
        td.number { @if names_log { span.muted { (log.name) " " } } a href=(record_url(log, record)) { (grouped(record.offset.get())) } }
        td { (time(record.timestamp.get())) }
        td.wrap { (bytes::line(record.key.as_deref())) }
        td.value { details { summary { (bytes::line(value)) } (bytes::block(value, ROW_BYTES, false)) } }
        td.number { (ByteCount(value.map_or(0, |value| value.len() as u64))) }
    } }
}
