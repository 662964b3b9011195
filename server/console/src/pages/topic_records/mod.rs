//! The records of all partitions of a topic in one table: a list, a search, or a tail.
//!
//! ```text
//!   partitions ─▶ a window of each ─▶ merged by time ─▶ rows, and a link with the position in each partition
//! ```
//!
//! Like the records of a log, they are read in steps, and the node keeps no state between these. A link has room for
//! [`MAX_PARTITIONS`](partitions::MAX_PARTITIONS) positions. Of a larger topic, a plain list and a tail read the
//! partitions with the newest records, and a search reads one group of partitions after the other.
//!
//! # Invariant
//!
//! If a partition with records is left out, the page says so.

mod list;
mod merge;
mod partitions;
mod shown;
mod step;
mod tail;

use maud::{Html, html};
use quipu_sdk::TopicName;

use super::records::{conditions, records_table};
use super::search::Filter;
use crate::html::layout::{Answer, Page};
use crate::html::{button, hidden, input};
use crate::visit::{Fields, Visit};

pub(super) async fn topic_records(visit: &Visit<'_>) -> Answer {
    let fields = &visit.fields;
    let topic: TopicName = fields.required("topic")?;
    let filter = Filter::of(fields)?;
    let follows = fields.has("follow");
    let shown =
        if follows { tail::step(visit, &topic, &filter).await? } else { list::step(visit, &topic, &filter).await? };

    let query = [("topic", topic.as_str())];
    let tools =
        html! { (button("Topic", "/topic", &query)) (button("Produce", "/change/produce", &query)) (form(fields)) };
    Page::new(format!("Records of {topic}")).tools(tools).body(html! {
        #step .row data-follow[follows] data-pause=(shown.pause_ms) role="status" {
            (shown.status)
            @if let Some(next) = shown.next { a #more .button href=(next.url("/topic-records")) { "Continue" } }
        }
        (records_table(Some("Partition"), shown.rows))
    })
}

fn form(fields: &Fields) -> Html {
    html! { form.row role="search" {
        (hidden("topic", fields.text("topic")))
        (conditions(fields, &input("Partitions", "partitions", fields.text("partitions"), "all, or 0-3,7")))
    } }
}
