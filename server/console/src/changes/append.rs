//! Appends one record to a log, or produces it to a topic.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use maud::{Html, html};
use quipu_admin::escape::{command_line, quoted};
use quipu_admin::failure::Failure;
use quipu_sdk::{
    Bytes, Header, LogConfig, LogId, LogName, LogRef, LogSummary, PartitionDescription, ProducerConfig, Record,
    partition_for_key,
};
use serde_json::{Value, json};

use super::plan::{Described, Plan, change, done};
use crate::html::{bytes, input, table, url};
use crate::visit::{Fields, Visit};

/// Time in which a record has to be acknowledged. The request itself has 8 s.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(6);

pub(super) async fn append<'a>(visit: &'a Visit<'a>) -> Described<'a> {
    let (LogSummary { name, id, config, .. }, _) = visit.log().await?;
    change(format!("Append to {name}"), url("/log", &[("log", name.as_str())]), inputs(&visit.fields), async move {
        let draft = Draft::of(&visit.fields)?;
        let command = draft.command(name.as_str());
        let preview = draft.preview();
        Ok(draft.plan(visit, name, id, &config, command).showing(preview))
    })
}

pub(super) async fn produce<'a>(visit: &'a Visit<'a>) -> Described<'a> {
    let fields = &visit.fields;
    let described = visit.client.describe_topic(&fields.required("topic")?).await?;
    let name = described.topic.name.clone();
    let inputs = html! {
        (inputs(fields))
        (input("Partition", "partition", fields.text("partition"), "by the key"))
        small.muted { "A key chooses its partition as in Kafka's Java client. Without a key, any partition is used." }
    };
    change(format!("Produce to {name}"), url("/topic", &[("topic", name.as_str())]), inputs, async move {
        let draft = Draft::of(fields)?;
        let (partition, reason) = choose_partition(visit, &described.partitions, draft.key.as_deref())?;
        let is_chosen_by_key = draft.key.is_some() && !fields.has("partition");
        let command = draft.command(if is_chosen_by_key { name.as_str() } else { partition.log.as_str() });
        let preview = html! { p { "It goes to " strong { (partition.log) } ", " (reason) "." } (draft.preview()) };
        Ok(draft
            .plan(visit, partition.log.clone(), partition.log_id, &described.topic.config, command)
            .showing(preview))
    })
}

/// Returns the partition of a record with this `key`, and the reason for it.
///
/// After a review, the field `id` names the log that the review has shown. The record goes to no other one.
fn choose_partition<'a>(
    visit: &Visit<'_>,
    partitions: &'a [PartitionDescription],
    key: Option<&str>,
) -> Result<(&'a PartitionDescription, &'static str), Failure> {
    let count = u32::try_from(partitions.len()).unwrap_or(u32::MAX).max(1);
    let reviewed = visit.fields.optional("id")?.map(LogId::new);
    let (number, reason) = match (visit.fields.optional::<u32>("partition")?, key) {
        (Some(number), _) => (number as usize, "as you have chosen"),
        (None, Some(key)) => (partition_for_key(key.as_bytes(), count) as usize, "the partition of its key"),
        (None, None) => {
            let random = usize::try_from(visit.session.environment.random.next() % u64::from(count)).unwrap_or(0);
            let kept = partitions.iter().position(|partition| Some(partition.log_id) == reviewed);
            (kept.unwrap_or(random), "chosen at random")
        }
    };
    let Some(partition) = partitions.get(number) else {
        return Err(Failure::Usage(format!("there is no partition {number}: expected 0 to {}", count - 1)));
    };
    if reviewed.is_some_and(|id| id != partition.log_id) {
        return Err(Failure::Refused("the topic has changed since the review: review the record again".to_owned()));
    }
    Ok((partition, reason))
}

fn inputs(fields: &Fields) -> Html {
    // A browser drops the first line break of a text area, so each begins with one.
    html! {
        (input("Key", "key", fields.text("key"), "none"))
        label { span { "Value" } textarea name="value" rows="8" spellcheck="false" { "\n" (fields.text("value")) } }
        label.check {
            input type="checkbox" name="tombstone" value="1" checked[fields.has("tombstone")];
            "Tombstone: no value at all, which deletes the key in a compacted log"
        }
        label {
            span { "Headers" }
            textarea name="headers" rows="3" spellcheck="false" placeholder="trace-id=4bf92f35" { "\n" (fields.text("headers")) }
        }
        small.muted { "One name=value in each line. A name alone has no value." }
    }
}

/// The record that a form describes.
#[derive(Debug)]
struct Draft {
    key: Option<String>,
    /// `None` for a tombstone.
    value: Option<String>,
    headers: Vec<Header>,
}

impl Draft {
    fn of(fields: &Fields) -> Result<Self, Failure> {
        let key = fields.optional::<String>("key")?;
        // A browser sends each line break as CR LF.
        let value = fields.text("value").replace("\r\n", "\n");
        let is_tombstone = fields.has("tombstone");
        if is_tombstone && (key.is_none() || !value.is_empty()) {
            return Err(Failure::Usage(
                "a tombstone has a key and no value: give a key, and empty the value".to_owned(),
            ));
        }
        let lines = fields.text("headers").lines().filter(|line| !line.trim().is_empty());
        let headers = lines.map(parse_header).collect::<Result<_, _>>()?;
        Ok(Self { key, value: (!is_tombstone).then_some(value), headers })
    }

    /// Returns the plan that appends this record to a log with this `config`, and then shows it.
    fn plan<'a>(self, visit: &'a Visit<'a>, log: LogName, id: LogId, config: &LogConfig, command: String) -> Plan<'a> {
        let loss = match (config.is_compacted(), &self.value) {
            (false, _) => None,
            (true, Some(_)) => Some("Compaction will remove the earlier values of this key.".to_owned()),
            (true, None) => Some("Compaction will remove this key, with all its values.".to_owned()),
        };
        let plan = Plan::new(command, loss, async move {
            let config = ProducerConfig::default().delivery_timeout(DELIVERY_TIMEOUT);
            let producer = visit.client.producer(LogRef::new(&log, id), config)?;
            let Self { key, value, headers } = self;
            let record =
                Record { timestamp: visit.now(), key: key.map(Bytes::from), value: value.map(Bytes::from), headers };
            let range = producer.append(vec![record]).await?;
            done("/record", &[("log", log.as_str()), ("offset", &range.start().to_string())])
        });
        plan.pinning("id", id)
    }

    fn preview(&self) -> Html {
        let whole = |part: Option<&[u8]>| bytes::block(part, usize::MAX, false);
        let rows = html! {
            tr { td { "Key" } td.wrap { (whole(self.key.as_deref().map(str::as_bytes))) } }
            tr { td { "Value" } td.wrap { @match &self.value {
                Some(value) => { (whole(Some(value.as_bytes()))) }
                None => { (bytes::tombstone()) }
            } } }
            @for header in &self.headers { tr {
                td { "Header " (bytes::line(Some(header.key.as_bytes()))) } td.wrap { (whole(header.value.as_deref())) }
            } }
        };
        table(&["Part", "Content"], "", rows)
    }

    /// Returns the simplest shell command that appends this record to the log or the topic `name`.
    fn command(&self, name: &str) -> String {
        let pipeline = |line: &str, flags: &str| {
            format!("printf '%s\\n' {} | {}", quoted(line), command_line("append", &[name], flags))
        };
        let is_one_line = self.headers.is_empty() && !self.value.as_ref().is_some_and(|value| value.contains('\n'));
        let fits_line = |key: &str| is_one_line && !key.contains(['=', '\n']);
        match (&self.key, &self.value) {
            (None, Some(value)) if is_one_line => pipeline(value, ""),
            (Some(key), Some(value)) if fits_line(key) => pipeline(&format!("{key}={value}"), "--key-separator ="),
            (Some(key), None) if fits_line(key) => {
                pipeline(&format!("{key}=null"), "--key-separator = --tombstone null")
            }
            _ => pipeline(&self.json().to_string(), "--format json"),
        }
    }

    /// Returns the record as `quipu append --format json` reads it.
    fn json(&self) -> Value {
        let base64 = |text: &Option<String>| text.as_ref().map(|text| STANDARD.encode(text));
        let header_json = |header: &Header| json!({ "key": header.key, "value": header.value.as_ref().map(|value| STANDARD.encode(value)) });
        let headers: Vec<Value> = self.headers.iter().map(header_json).collect();
        json!({ "key": base64(&self.key), "value": base64(&self.value), "headers": headers })
    }
}

/// Parses `name=value`, or `name` for a header without a value. The value is kept exactly as it is written.
fn parse_header(line: &str) -> Result<Header, Failure> {
    let (name, value) = match line.split_once('=') {
        Some((name, value)) => (name.trim(), Some(Bytes::from(value.to_owned()))),
        None => (line.trim(), None),
    };
    // A name with a space is most likely a line in the style of HTTP, `name: value`.
    if name.is_empty() || name.contains(char::is_whitespace) {
        return Err(Failure::Usage(format!(
            "invalid header {line:?}: expected name=value, without a space in the name"
        )));
    }
    Ok(Header { key: name.to_owned(), value })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(form: &str) -> Result<String, Failure> {
        Draft::of(&Fields::parse(form.as_bytes())).map(|draft| draft.command("orders"))
    }

    #[test]
    fn command_has_the_tombstone_and_the_headers_of_the_form() {
        let tombstone = r"printf '%s\n' k=null | quipu append orders --key-separator = --tombstone null";
        assert_eq!(command("key=k&tombstone=1").unwrap(), tombstone);
        let with_headers = command("headers=a%3Db%3D%0D%0A%0D%0Ac%0D%0Aa%3D").unwrap();
        let headers = r#"[{"key":"a","value":"Yj0="},{"key":"c","value":null},{"key":"a","value":""}]"#;
        assert!(with_headers.contains(headers) && with_headers.ends_with("--format json"), "{with_headers}");
    }

    #[test]
    fn doubtful_records_are_refused() {
        for form in ["tombstone=1", "key=k&value=v&tombstone=1", "headers=%3Dv", "headers=trace:+1"] {
            command(form).expect_err(form);
        }
    }
}
