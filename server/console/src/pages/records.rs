//! Records: a list, a search, a tail, and one record.
//!
//! A list is read in steps, one for each request. Each step ends with a link to the next one. The script in the browser
//! follows that link, and adds the new rows to the page. The link has the next offset in the field `at`, and the range
//! of the whole list in `began` and `until`.

use std::ops::ControlFlow;

use http::StatusCode;
use http::header::CONTENT_DISPOSITION;
use maud::{Html, html};
use quipu_admin::failure::Failure;
use quipu_output::grouped;
use quipu_sdk::{ByteCount, Bytes, Consistency, LogContent, LogRef, LogSummary, ReadFrom, ReadRecord, Timestamp};

use super::search::Filter;
use crate::html::layout::{Answer, Page, Reply, response, with_header};
use crate::html::{button, bytes, hidden, input, log_link, table, time, url};
use crate::visit::{Fields, Visit};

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
        // A reader gets no record from the first open transaction on. A tail waits there, so that it misses none of them.
        let readable_end = content.stable_end.get();
        let newest = readable_end.saturating_sub(ROWS).max(content.start.get());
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
            _ => readable_end,
        };
        let has_row_for_each_offset = filter.is_empty() && !log.config.is_compacted();
        let end = if has_row_for_each_offset { until.min(from.saturating_add(ROWS)) } else { until };
        Ok(Self { wanted, from, end: end.min(readable_end), began, until })
    }
}

/// Shows one step of a list: reads its records, and links to the next step.
pub(super) async fn records(visit: &Visit<'_>) -> Answer {
    let fields = &visit.fields;
    let (log, content) = &visit.log_with_content().await?;
    let filter = Filter::of(fields)?;
    let follows = fields.has("follow");
    let Step { wanted, from, end, began, until } = Step::of(visit, log, content, &filter).await?;

    let mut rows = Vec::new();
    let mut add_row = |record| {
        rows.push(Excerpt::of(&record).row(log, None));
        if (rows.len() as u64) < ROWS { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    let next = filter.scan(visit, log, content, from..end, &mut add_row).await?;

    let goes_on = follows || next < until;
    let next_fields = fields.with(&[("id", &log.id), ("at", &next), ("began", &began), ("until", &until)]);
    let link = goes_on.then(|| next_fields.url("/records"));
    let pause_ms = if goes_on && next >= content.stable_end.get() { 1_000 } else { 0 };
    if follows {
        rows.reverse();
    }
    let gap = html! { @if from > wanted { tr { td.note colspan="5" {
        (grouped(from - wanted)) @if follows { " offsets skipped, to keep up" } @else { " offsets are trimmed" }
    } } } };
    let is_held_up = content.stable_end.get() < content.end.get();
    let form = html! { form.row role="search" { (hidden("log", fields.text("log"))) (conditions(fields, &html! {})) } };
    Page::new(format!("Records of {}", log.name)).tools(form).body(html! {
        #step .row data-follow[follows] data-pause=(pause_ms) role="status" {
            @if follows { span { "Following " (log_link(log.name.as_str())) " at offset " (grouped(next)) ", newest first." } } @else {
                progress value=(next.saturating_sub(began)) max=(until.saturating_sub(began)) {}
                span {
                    (log_link(log.name.as_str())) ": read from offset " (grouped(began)) " to " (grouped(next))
                    @if next < until { " of " (grouped(until)) "." } @else if is_held_up { "." } @else { ", its end." }
                }
                @if filter.is_empty() && began > content.start.get() {
                    (button("Older", "/records", &[("log", log.name.as_str()), ("from", &began.saturating_sub(ROWS).max(content.start.get()).to_string())]))
                }
            }
            @if is_held_up {
                span { "An open transaction hides the offsets from " (grouped(content.stable_end.get())) " on, until it ends." }
            }
            @if let Some(link) = link { a #more .button href=(link) { "Continue" } }
        }
        (records_table(None, html! { @if !follows { (gap) } @for row in &rows { (row) } @if follows { (gap) } }))
    })
}

/// Renders the table of records. `origin` is the heading of a first column, which says where each record is from.
pub(super) fn records_table(origin: Option<&str>, rows: Html) -> Html {
    html! { .scroll { table.records {
        thead { tr {
            @if let Some(heading) = origin { th.number { (heading) } }
            th.number { "Offset" } th { "Time" } th { "Key" } th { "Value" } th.number { "Size" }
        } }
        tbody #rows { (rows) }
        tfoot { tr { td.empty colspan="6" { "No records found." } } }
    } } }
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
            .card {
                @if title == "Value" && part.is_none() { (bytes::tombstone()) }
                @else { (bytes::block(part.as_deref(), PAGE_BYTES, as_hex)) }
            }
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
    let LogContent { start, stable_end, end, .. } = *content;
    let reason = if !(start.get()..end.get()).contains(&offset) {
        format!("it has {start}..{end}")
    } else if offset >= stable_end.get() {
        format!("an open transaction hides the offsets from {stable_end} on, until it ends")
    } else {
        "compaction has removed it, its transaction was aborted, or it marks the end of a transaction".to_owned()
    };
    Err(Failure::Refused(format!("{} has no readable record at offset {offset}: {reason}", log.name)))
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

/// Renders the inputs and the buttons of a search form. `further` inputs come after the common ones.
pub(super) fn conditions(fields: &Fields, further: &Html) -> Html {
    html! {
        (input("From", "from", fields.text("from"), "start, end, 1042, -5m"))
        (input("Key is", "key", fields.text("key"), ""))
        (input("Contains", "text", fields.text("text"), ""))
        (input("JSON field", "field", fields.text("field"), "customer.id=42"))
        (further)
        button.primary { "Search" }
        button name="follow" value="1" { "Follow" }
        button #stop type="button" hidden { "Stop" }
    }
}

pub(super) fn record_url(log: &LogSummary, offset: u64) -> String {
    url("/record", &[("log", log.name.as_str()), ("id", &log.id.to_string()), ("offset", &offset.to_string())])
}

/// The parts of a record that its row shows. They are copies, so that they keep no batch in memory.
pub(super) struct Excerpt {
    offset: u64,
    timestamp: Timestamp,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    /// Size of the whole value.
    value_bytes: usize,
}

impl Excerpt {
    pub(super) fn of(record: &ReadRecord) -> Self {
        let beginning = |part: &Bytes| bytes::beginning(part, ROW_BYTES).to_vec();
        Self {
            offset: record.offset.get(),
            timestamp: record.timestamp,
            key: record.key.as_ref().map(beginning),
            value: record.value.as_ref().map(beginning),
            value_bytes: record.value.as_ref().map_or(0, Bytes::len),
        }
    }

    /// Renders the row of a record of `log`. In the table of a topic, it begins with the number of the `partition`.
    pub(super) fn row(&self, log: &LogSummary, partition: Option<u32>) -> Html {
        html! { tr {
            @if let Some(number) = partition { td.number.partition { (number) } }
            td.number { a href=(record_url(log, self.offset)) { (grouped(self.offset)) } }
            td { (time(self.timestamp.get())) }
            td.wrap { (bytes::line(self.key.as_deref())) }
            td.value { @match &self.value {
                Some(value) => { details { summary { (bytes::line(Some(value))) } (bytes::excerpt(value, self.value_bytes, false)) } }
                None => { (bytes::tombstone()) }
            } }
            td.number { @if self.value.is_some() { (ByteCount(self.value_bytes as u64)) } @else { "–" } }
        } }
    }
}
