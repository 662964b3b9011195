//! One log, as a bar from its start to its end.

use std::ops::Range;

use maud::{Html, html};
use quipu_output::grouped;
use quipu_sdk::{ByteCount, LogContent, LogDescription, LogRef, LogSummary, QueueDescription, ReplicaRole, TimeSpan};

use super::groups::{CURSOR_PREFIX, Consumers, lag};
use super::logs::retention;
use super::settings;
use crate::html::chart::bar;
use crate::html::layout::{Answer, Page};
use crate::html::{button, log_link, number, rate, state, table, time, url};
use crate::visit::Visit;

/// Maximum number of rows for each kind of position: groups, cursors and checkpoints.
const MAX_MARKS: usize = 200;

pub(super) async fn log(visit: &Visit<'_>) -> Answer {
    let (log, content) = visit.log_with_content().await?;
    let described = visit.within(3_000, visit.client.describe_log(LogRef::new(&log.name, log.id)));
    let (described, consumers) = tokio::join!(described, Consumers::ask(visit));
    let described = described.and_then(Result::ok);
    let query = [("log", log.name.as_str())];
    let tools = html! {
        (button("Records", "/records", &query))
        (button("Append", "/change/append", &query))
        (button("Alter", "/change/alter-log", &query))
        (button("Trim", "/change/trim", &query))
        (button("Delete", "/change/delete-log", &query))
    };
    let writer = match content.writer.as_str() {
        "" => "none".to_owned(),
        holder => format!("{holder}, epoch {}", content.writer_epoch),
    };
    let facts = [
        ("Size", ByteCount(content.bytes).to_string()),
        ("Records per second", rate(visit.rate(&format!("{} 1", log.id), content.end.get()))),
        ("Retention", retention(&log.config)),
        ("Exclusive writer", writer),
    ];
    Page::new(format!("Log {}", log.name)).tools(tools).live(visit.interval()).body(html! {
        .cards { @for (name, value) in facts { .card.fact { span.muted { (name) } strong { (value) } } } }
        @if !content.queues.is_empty() { (queues(&content.queues)) }
        h2 { "From start to end" }
        (table(&["Kind", "Name", "Place", " Offset", ""], "", marks(&log, &content, described.as_ref(), &consumers)))
        @if described.is_none() { p.notice.warning { "Its replicas are unknown now. This is the copy of node " (content.node) "." } }
        @if content.cursors.len() > MAX_MARKS { p.muted { code { "quipu cursor list" } " has the further cursors." } }
        (consumers.caveat())
        (settings::of_log(&log.config))
    })
}

/// Renders a table of the log's work queues, and a notice for each one that cannot store its dead letters.
fn queues(queues: &[QueueDescription]) -> Html {
    let headings = [
        "Queue",
        " Waiting",
        " Delayed",
        " Locked",
        " Workers",
        " Oldest job",
        " Accepted",
        " Dead letters",
        "Dead-letter log",
    ];
    let rows = html! { @for queue in queues { tr {
        td.wrap { (queue.name) @if queue.is_full { " " (state("full", false)) } }
        (number(queue.waiting)) (number(queue.delayed)) (number(queue.locked)) (number(queue.workers))
        td.number { @if let Some(age) = queue.oldest_age { (TimeSpan(age)) } }
        (number(queue.totals.accepted)) (number(queue.totals.dead_letters))
        td.wrap { @if let Some(log) = &queue.dead_letter_log { (log_link(log.as_str())) } @else { span.muted { "none" } } }
    } } };
    html! {
        h2 { "Work queues" }
        (table(&headings, "", rows))
        @for queue in queues {
            @if let Some(problem) = &queue.dead_letter_problem {
                p.notice.warning { "The queue " (queue.name) " cannot store its dead letters: " (problem) }
            }
            @if queue.hold && !queue.is_holding {
                p.notice.warning { "The queue " (queue.name) " does not hold its records now, so retention may delete its jobs." }
            }
            @if queue.totals.trimmed > 0 {
                p.notice.warning {
                    "Records that were deleted before the queue " (queue.name) " had finished them: " (grouped(queue.totals.trimmed))
                }
            }
        }
    }
}

/// Renders one row for each replica, group, queue, hold, cursor and checkpoint, with its position on a bar of the log.
fn marks(log: &LogSummary, content: &LogContent, described: Option<&LogDescription>, consumers: &Consumers) -> Html {
    let range = content.start.get()..content.end.get();
    let row = |kind: &str, name: Html, offset: Option<u64>, filled: Range<u64>, note: Html| {
        html! { tr {
            td { (kind) } td.wrap { (name) }
            td.wide { @if let Some(offset) = offset { (bar(&range, offset, filled, kind)) } }
            (number(offset)) td.wrap { (note) }
        } }
    };
    let lag_note = |position| html! { "lag " (grouped(lag(position, content))) @if position < range.start { " " (state("before the start", false)) } };
    html! {
        tr { td colspan="2" {} td { .axis { span { "start " (grouped(range.start)) } span { "end " (grouped(range.end)) } } } td colspan="2" {} }
        @for replica in described.iter().flat_map(|description| &description.replicas) {
            @let end = (replica.state.is_healthy() || replica.end.get() > 0).then_some(replica.end.get());
            (row("replica", html! { "node " (replica.node) }, end, 0..replica.end.get(), html! {
                (state(&format!("{:?}", replica.state).to_lowercase(), replica.state.is_healthy()))
                @match replica.role { Some(ReplicaRole::Leader) => " leader", Some(ReplicaRole::Learner) => " learner", _ => {} }
            }))
        }
        @for (group, position) in consumers.groups_in(log, content).into_iter().take(MAX_MARKS) {
            (row("group", group.link(), Some(position), 0..position, lag_note(position)))
        }
        @for cursor in content.cursors.iter().take(MAX_MARKS) {
            @let position = cursor.position.get();
            @if let Some(queue) = content.queues.iter().find(|queue| queue.name.cursor().as_str() == cursor.name) {
                (row("queue", html! { (queue.name) }, Some(position), 0..position, html! {
                    @if cursor.held_until.is_some() { "holds " (ByteCount(cursor.held_bytes)) }
                }))
            } @else if let Some(held_until) = cursor.held_until {
                (row("hold", html! { (cursor.name) }, Some(position), position..range.end, html! {
                    (ByteCount(cursor.held_bytes)) " until " (time(held_until.get())) " "
                    a href=(url("/change/release", &[("log", log.name.as_str()), ("cursor", &cursor.name)])) { "Release" }
                }))
            } @else if !cursor.name.starts_with(CURSOR_PREFIX) {
                (row("cursor", html! { (cursor.name) }, Some(position), 0..position, lag_note(position)))
            }
        }
        @for checkpoint in content.checkpoints.iter().take(MAX_MARKS) {
            (row("checkpoint", html! { (checkpoint.id) }, Some(checkpoint.offset.get()), 0..0, html! { (ByteCount(checkpoint.bytes)) ", " (time(checkpoint.created_at.get())) }))
        }
    }
}
