//! Records: a list, a search, a tail, and one record.
//!
//! A list is read in steps, one for each request. Each step ends with a link to the next one. The script in the browser
//! follows that link, and adds the new rows to the page. The link has the next offset in the field `at`, and the range
//! of the whole list in `began` and `until`.

use std::ops::ControlFlow;

use http::StatusCode;
use http::header::CONTENT_DISPOSITION;
use maud::{Markup, html};
use quipu_admin::failure::Failure;
use quipu_output::grouped;
use quipu_sdk::{ByteCount, Bytes, Consistency, LogContent, LogRef, LogSummary, ReadFrom, ReadRecord};

use super::search::Filter;
use crate::html::layout::{Answer, Page, Reply, response, with_header};
use crate::html::{button, bytes, hidden, input, log_link, table, time, url};
use crate::visit::Visit;

/// Maximum number of records that one step shows.
const ROWS: u64 = 50;
/// Maximum number of bytes that are shown of a value in a list, and of a header's value.
const ROW_BYTES: usize = 2_000;
/// Maximum number of bytes that are shown of a key or a value on the page of one record.
const PAGE_BYTES: usize = 64_000;
const MAX_HEADERS: usize = 100;

/// The offsets of one step of a list.
struct Step {
    /// Offset at which the request asks this step to begin.
    wanted: u64,
    /// Offset at which this step begins. It is later than `wanted` after a trim, or if a tail skips records.
    from: u64,
    /// Offset before which this step ends at the latest.
    end: u64,
    /// Offset at which the first step has begun.
    began: u64,
    /// Offset before which the last step ends.
    until: u64,
}

impl Step {
    /// Computes the offsets of the requested step. Without a start in the request, a search begins at the log's start,
    /// and a plain list or a tail begins near its end.
    async fn of(
        visit: &Visit<'_>,
        log: &LogSummary,
        content: &LogContent,
        filter: &Filter<'_>,
    ) -> Result<Self, Failure> {
        let fields = &visit.fields;
        let follows = fields.has("follow");
        let newest = content.end.get().saturating_sub(ROWS).max(content.start.get());
        let wanted = match (fields.optional("at")?, visit.position("from")?) {
            (Some(at), _) => at,
            (None, Some(from)) => offset_of(visit, log, content, from).await?.min(content.end.get()),
            (None, None) if filter.is_empty() || follows => newest,
            (None, None) => content.start.get(),
        };
        // A tail without a filter skips ahead to the newest records. It would otherwise fall further and further behind
        // a log that grows quickly.
        let earliest = if follows && filter.is_empty() { newest } else { content.start.get() };
        let from = wanted.max(earliest);
        let began = fields.optional("began")?.unwrap_or(from);
        let until = match fields.optional("until")? {
            Some(until) if !follows => until,
            _ => content.end.get(),
        };
        let has_row_for_each_offset = filter.is_empty() && !log.config.is_compacted();
        let end = if has_row_for_each_offset { until.min(from.saturating_add(ROWS)) } else { until };
        Ok(Self { wanted, from, end: end.min(content.end.get()), began, until })
    }
}

/// Shows one step of a list: reads its records, and links to the next step or to the next partition.
pub(super) async fn records(visit: &Visit<'_>) -> Answer {
    let fields = &visit.fields;
    let (log, content) = &visit.log_with_content().await?;
    let filter = Filter::of(fields)?;
    let follows = fields.has("follow");
    let Step { wanted, from, end, began, until } = Step::of(visit, log, content, &filter).await?;

    let mut rows = Vec::new();
    let mut add_row = |record| {
        rows.push(row(log, &record, fields.has("topic")));
        if (rows.len() as u64) < ROWS { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    let next = filter.scan(visit, log, content, from..end, &mut add_row).await?;

    let goes_on = follows || next < until;
    let link = if goes_on {
        Some(fields.with(&[("id", &log.id), ("at", &next), ("began", &began), ("until", &until)]).url("/records"))
    } else {
        next_partition(visit, log).await?
    };
    let pause_ms = if goes_on && next >= content.end.get() { 1_000 } else { 0 };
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
                @if filter.is_empty() && began > content.start.get() {
                    (button("Older", "/records", &[("log", log.name.as_str()), ("from", &began.saturating_sub(ROWS).max(content.start.get()).to_string())]))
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

/// Shows one record, or sends its key or its value as a file.
pub(super) async fn record(visit: &Visit<'_>) -> Answer {
    let (log, content) = &visit.log_with_content().await?;
    let offset = visit.fields.required::<u64>("offset")?;
    let ReadRecord { timestamp, key, value, headers, .. } = read_one(visit, log, content, offset).await?;
    match visit.fields.text("download") {
        "key" => return Ok(download(log, offset, "key", key)),
        "value" => return Ok(download(log, offset, "value", value)),
        _ => {}
    }
    let as_hex = visit.fields.has("hex");
    let url_with = |name, value: &str| visit.fields.with(&[(name, &value)]).url("/record");
    let tools = html! {
        (button("Records from here", "/records", &[("log", log.name.as_str()), ("from", &offset.to_string())]))
        @if as_hex { a.button href=(url_with("hex", "")) { "As text" } } @else { a.button href=(url_with("hex", "1")) { "As hex" } }
    };
    Page::new(format!("Record {} of {}", grouped(offset), log.name)).tools(tools).body(html! {
        p { (time(timestamp.get())) span.muted { " (" (timestamp.get()) " ms since 1970)" } }
        @for (title, part) in [("Key", &key), ("Value", &value)] {
            h2 { (title) @if let Some(part) = part {
                " " small { a href=(url_with("download", &title.to_lowercase())) { "Download " (ByteCount(part.len() as u64)) } }
            } }
            .card { (bytes::block(part.as_deref(), PAGE_BYTES, as_hex)) }
        }
        h2 { "Headers" @if headers.len() > MAX_HEADERS { ": the first " (MAX_HEADERS) " of " (headers.len()) } }
        (table(&["Name", "Value"], "None.", html! { @for header in headers.iter().take(MAX_HEADERS) { tr {
            td.wrap { (bytes::line(Some(header.key.as_bytes()))) } td.wrap { (bytes::block(header.value.as_deref(), ROW_BYTES, as_hex)) }
        } } }))
    })
}

/// Reads the record at `offset`. Fails with the reason if the log has none there.
async fn read_one(
    visit: &Visit<'_>,
    log: &LogSummary,
    content: &LogContent,
    offset: u64,
) -> Result<ReadRecord, Failure> {
    let mut found = None;
    let mut keep = |record| {
        found = Some(record);
        ControlFlow::Break(())
    };
    let range = offset..offset.saturating_add(1).min(content.end.get());
    Filter::default().scan(visit, log, content, range, &mut keep).await?;
    if let Some(record) = found {
        return Ok(record);
    }
    let LogContent { start, end, .. } = *content;
    let reason = if (start.get()..end.get()).contains(&offset) {
        "compaction has removed it".to_owned()
    } else {
        format!("it has {start}..{end}")
    };
    Err(Failure::Refused(format!("{} has no record at offset {offset}: {reason}", log.name)))
}

/// Returns `bytes`, which are this `part` of the record at `offset`, as a file.
fn download(log: &LogSummary, offset: u64, part: &str, bytes: Option<Bytes>) -> Reply {
    let file = response(StatusCode::OK, "application/octet-stream", bytes.unwrap_or_default());
    let disposition = format!("attachment; filename=\"{}-{offset}.{part}\"", log.name.as_str().replace('/', "-"));
    Reply::Other(with_header(file, CONTENT_DISPOSITION, &disposition))
}

/// Returns the offset that the position `from` stands for in `log`.
async fn offset_of(visit: &Visit<'_>, log: &LogSummary, content: &LogContent, from: ReadFrom) -> Result<u64, Failure> {
    match from {
        ReadFrom::Start => Ok(content.start.get()),
        ReadFrom::End => Ok(content.end.get()),
        ReadFrom::Offset(offset) => Ok(offset.get()),
        ReadFrom::Time(at) => {
            let found = visit.client.offset_at(LogRef::new(&log.name, log.id), at, Consistency::Local).await?;
            Ok(found.offset.get())
        }
    }
}

/// Returns the link that continues the search of a topic in the partition after `log`, if there is one.
async fn next_partition(visit: &Visit<'_>, log: &LogSummary) -> Result<Option<String>, Failure> {
    if !visit.fields.has("topic") {
        return Ok(None);
    }
    let Some((topic, number)) = log.name.as_partition() else { return Ok(None) };
    let next_name = format!("{topic}/{}", u64::from(number) + 1).parse()?;
    let Some((next, _)) = visit.find(&next_name).await? else { return Ok(None) };
    let fields = visit.fields.with(&[("log", &next.name), ("id", &""), ("at", &""), ("began", &""), ("until", &"")]);
    Ok(Some(fields.url("/records")))
}

/// Renders the search form. The search of a topic begins in its first partition.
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

/// Renders the row of one record. With `names_log`, the row also names its log, as the search of a topic needs.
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
