//! Changes of logs and topics.
//!
//! Each function that returns [`Described`] describes one change, in three nested stages. Its body builds the form. The
//! future that it passes to [`change`] checks the inputs and builds the review. The future that it passes to
//! [`Plan::new`] makes the change, after the confirmation.

use maud::html;
use quipu_admin::escape::command_line;
use quipu_admin::failure::Failure;
use quipu_output::{counted, grouped};
use quipu_sdk::{
    ByteCount, CursorName, LogContent, LogName, LogRef, LogSummary, Offset, TopicAlteration, TopicConfig,
    TopicDescription, TopicName,
};

use super::plan::{Described, Plan, change, done};
use super::settings::{self, Altered, Settings};
use crate::html::{input, url};
use crate::visit::Visit;

pub(super) async fn create<'a>(Visit { client, fields, .. }: &'a Visit<'a>) -> Described<'a> {
    let inputs = html! { (input("Name", "name", fields.text("name"), "")) (settings::inputs(fields, None)) };
    change("Create a log", "/logs", inputs, async move {
        let name = fields.required::<LogName>("name")?;
        let settings = Settings::of(fields)?;
        Ok(Plan::new(command_line("log create", &[name.as_str()], &settings.flags(None)), None, async move {
            client.create_log(&name, settings.config()).await?;
            done("/log", &[("log", name.as_str())])
        }))
    })
}

pub(super) async fn alter<'a>(visit: &'a Visit<'a>) -> Described<'a> {
    let (LogSummary { name, id, config, .. }, _) = visit.log().await?;
    change(format!("Alter {name}"), page_of(&name), settings::inputs(&visit.fields, Some(&config)), async move {
        let settings = Settings::of(&visit.fields)?;
        let Altered { alteration, loss, preview } = settings.altering(&config)?;
        let plan = Plan::new(command_line("log alter", &[name.as_str()], &settings.flags(None)), loss, async move {
            visit.client.alter_log(LogRef::new(&name, id), alteration).await?;
            done("/log", &[("log", name.as_str())])
        });
        Ok(plan.pinning("id", id).showing(preview))
    })
}

pub(super) async fn delete<'a>(visit: &'a Visit<'a>) -> Described<'a> {
    let (LogSummary { name, id, .. }, content) = visit.log().await?;
    let size = match content {
        Some(content) => {
            let offsets = counted(content.end.get().saturating_sub(content.start.get()), "offset", "offsets");
            format!(" ({offsets}, {})", ByteCount(content.bytes))
        }
        None => String::new(),
    };
    let loss = format!("All records of {name}{size} will be lost for good, with its cursors and checkpoints.");
    change(format!("Delete {name}"), page_of(&name), html! {}, async move {
        let plan = Plan::new(command_line("log delete", &[name.as_str()], ""), Some(loss), async move {
            visit.client.delete_log(LogRef::new(&name, id)).await?;
            done("/logs", &[])
        });
        Ok(plan.pinning("id", id))
    })
}

pub(super) async fn trim<'a>(visit: &'a Visit<'a>) -> Described<'a> {
    let (LogSummary { name, id, .. }, content) = visit.log_with_content().await?;
    let range = format!("{} to {}", content.start, content.end);
    let inputs = input("Delete the records before this offset", "offset", visit.fields.text("offset"), &range);
    change(format!("Trim {name}"), page_of(&name), inputs, async move {
        let to = Offset::new(visit.fields.required("offset")?);
        if to > content.end {
            return Err(Failure::Usage(format!("offset {to} is beyond the end: expected {range}")));
        }
        let loss = loss_of_trim(&content, to);
        let plan = Plan::new(command_line("log trim", &[name.as_str()], &format!("--to {to}")), loss, async move {
            visit.client.trim(LogRef::new(&name, id), to).await?;
            done("/log", &[("log", name.as_str())])
        });
        Ok(plan.pinning("id", id))
    })
}

/// Describes the records that a trim up to the offset `to` deletes, and names the first cursors that have not read them.
fn loss_of_trim(content: &LogContent, to: Offset) -> Option<String> {
    if to <= content.start {
        return None;
    }
    let loss = format!(
        "The records at offsets {} to {} will be lost for good.",
        grouped(content.start.get()),
        grouped(to.get() - 1)
    );
    let behind = content.cursors.iter().filter(|cursor| cursor.position < to);
    let names: Vec<&str> = behind.take(10).map(|cursor| cursor.name.as_str()).collect();
    if names.is_empty() {
        return Some(loss);
    }
    Some(format!("{loss} Still before their end: {}.", names.join(", ")))
}

pub(super) async fn release<'a>(visit: &'a Visit<'a>) -> Described<'a> {
    let (LogSummary { name, id, .. }, _) = visit.log().await?;
    let cursor = visit.fields.required::<CursorName>("cursor")?;
    let loss = format!("The retention of {name} may then delete the records that {cursor} has not read.");
    change(format!("Release the hold {cursor}"), page_of(&name), html! {}, async move {
        let plan =
            Plan::new(command_line("cursor release", &[name.as_str(), cursor.as_str()], ""), Some(loss), async move {
                visit.client.cursor(LogRef::new(&name, id), &cursor).release().await?;
                done("/log", &[("log", name.as_str())])
            });
        Ok(plan.pinning("id", id))
    })
}

pub(super) async fn create_topic<'a>(Visit { client, fields, .. }: &'a Visit<'a>) -> Described<'a> {
    let inputs = html! {
        (input("Name", "name", fields.text("name"), ""))
        (input("Partitions", "partitions", fields.text("partitions"), "1"))
        (settings::inputs(fields, None))
    };
    change("Create a topic", "/topics", inputs, async move {
        let name = fields.required::<TopicName>("name")?;
        let settings = Settings::of(fields)?;
        let partitions = fields.optional("partitions")?.unwrap_or(1);
        let command = command_line("topic create", &[name.as_str()], &settings.flags(Some(partitions)));
        Ok(Plan::new(command, None, async move {
            let config = TopicConfig::new(partitions).config(settings.config());
            client.create_topic(&name, config).await?;
            done("/topic", &[("topic", name.as_str())])
        }))
    })
}

pub(super) async fn alter_topic<'a>(visit: &'a Visit<'a>) -> Described<'a> {
    let Visit { client, fields, .. } = visit;
    let topic = find_topic(visit).await?.topic;
    let inputs = html! {
        (input("Partitions", "partitions", fields.text("partitions"), &topic.partitions.to_string()))
        (settings::inputs(fields, Some(&topic.config)))
    };
    let name = topic.name.clone();
    change(format!("Alter {name}"), url("/topic", &[("topic", name.as_str())]), inputs, async move {
        let settings = Settings::of(fields)?;
        let partitions = fields.optional("partitions")?;
        let Altered { alteration: change, mut loss, preview } = settings.altering(&topic.config)?;
        let preview = html! { @if let Some(count) = partitions { p { "Partitions: " (topic.partitions) " → " (count) } } (preview) };
        if partitions > Some(topic.partitions) {
            loss.get_or_insert_default()
                .push_str(" Keys will map to other partitions, so their order is lost. Partitions cannot be removed.");
        }
        let plan =
            Plan::new(command_line("topic alter", &[name.as_str()], &settings.flags(partitions)), loss, async move {
                client.alter_topic(&name, TopicAlteration::default().partitions(partitions).change(change)).await?;
                done("/topic", &[("topic", name.as_str())])
            });
        Ok(plan.pinning("id", topic.id).showing(preview))
    })
}

pub(super) async fn delete_topic<'a>(visit: &'a Visit<'a>) -> Described<'a> {
    let TopicDescription { topic, partitions, .. } = find_topic(visit).await?;
    let name = topic.name;
    let id = topic.id;
    let offsets = partitions.iter().map(|partition| Some(partition.range?.count())).sum::<Option<u64>>();
    let size = offsets.map(|count| format!(" ({})", counted(count, "offset", "offsets"))).unwrap_or_default();
    let loss = format!(
        "All records in {}{size} will be lost for good, with the positions of groups.",
        counted(partitions.len() as u64, "partition", "partitions")
    );
    change(format!("Delete {name}"), url("/topic", &[("topic", name.as_str())]), html! {}, async move {
        let plan = Plan::new(command_line("topic delete", &[name.as_str()], ""), Some(loss), async move {
            visit.client.delete_topic(&name, id).await?;
            done("/topics", &[])
        });
        Ok(plan.pinning("id", id))
    })
}

/// Finds the topic in the field `topic`. Fails if it has another id than the review has shown.
async fn find_topic(visit: &Visit<'_>) -> Result<TopicDescription, Failure> {
    let described = visit.client.describe_topic(&visit.fields.required("topic")?).await?;
    visit.check_id(described.topic.id.get())?;
    Ok(described)
}

/// Returns the URL of the page of `log`.
fn page_of(log: &LogName) -> String {
    url("/log", &[("log", log.as_str())])
}
