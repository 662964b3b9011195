//! The sizes of the things that `quipu apply --delete` would delete. Finding them wakes no log.

use std::collections::BTreeMap;

use quipu_admin::failure::Failure;
use quipu_output::counted;
use quipu_sdk::{ByteCount, Client, LogConfig, LogName, LogQuery};

use super::definitions::Definitions;
use super::plan::{Operation, Step};

/// Maximum number of names in one query.
const MAX_QUERIED_LOGS: u32 = 1_000;

/// The readable part of a log.
#[derive(Clone, Copy)]
struct Size {
    offsets: u64,
    bytes: u64,
}

/// Adds to the text of each of the `deletions` what it loses.
pub(super) async fn describe(deletions: &mut [Step], present: &Definitions, client: &Client) -> Result<(), Failure> {
    let names: Vec<LogName> = deletions.iter().flat_map(|step| logs_of(&step.operation, present)).collect();
    let sizes = sizes(&names, client).await?;
    for step in deletions {
        let logs = logs_of(&step.operation, present);
        let loss = match &step.operation {
            Operation::DeleteLog(name, _) => {
                let (_, config) = &present.logs[name];
                contents(&logs, config, &sizes)
            }
            Operation::DeleteTopic(name, _) => {
                let (_, topic) = &present.topics[name];
                let partitions = counted(topic.partitions.into(), "partition", "partitions");
                format!("{partitions}, {}", contents(&logs, &topic.config, &sizes))
            }
            Operation::DeleteUser(name) => {
                let (_, permissions) = &present.users[name];
                counted(permissions.len() as u64, "permission", "permissions")
            }
            _ => continue,
        };
        step.text = format!("{}: {loss}", step.text);
    }
    Ok(())
}

/// Returns the logs that `operation` deletes.
fn logs_of(operation: &Operation, present: &Definitions) -> Vec<LogName> {
    match operation {
        Operation::DeleteLog(name, _) => vec![name.clone()],
        Operation::DeleteTopic(name, _) => {
            let (_, topic) = &present.topics[name];
            (0..topic.partitions).map(|number| name.partition(number)).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the sizes of those logs of which a replica answers.
async fn sizes(names: &[LogName], client: &Client) -> Result<BTreeMap<LogName, Size>, Failure> {
    let mut sizes = BTreeMap::new();
    for page in names.chunks(MAX_QUERIED_LOGS as usize) {
        let query = LogQuery::default().names(page.to_vec()).limit(MAX_QUERIED_LOGS);
        for (log, content) in client.inspect_logs(query).await?.logs {
            if let Some(content) = content {
                let offsets = content.end.get().saturating_sub(content.start.get());
                sizes.insert(log.name, Size { offsets, bytes: content.bytes });
            }
        }
    }
    Ok(sizes)
}

/// Returns the total size of `logs` as text. A log whose size is unknown must never look empty.
fn contents(logs: &[LogName], config: &LogConfig, sizes: &BTreeMap<LogName, Size>) -> String {
    let known: Vec<Size> = logs.iter().filter_map(|log| sizes.get(log).copied()).collect();
    if known.is_empty() {
        return "size unknown, because no replica answers".to_owned();
    }
    // Not every offset of a compacted log has a record.
    let (one, many) = if config.is_compacted() { ("offset", "offsets") } else { ("record", "records") };
    let records = counted(known.iter().map(|size| size.offsets).sum(), one, many);
    let bytes = ByteCount(known.iter().map(|size| size.bytes).sum());
    let bound = if known.len() < logs.len() { "at least " } else { "" };
    format!("{bound}{records}, {bytes}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_without_an_answer_does_not_count_as_empty() {
        let logs: [LogName; 2] = ["a/0", "a/1"].map(|name| name.parse().expect("a name"));
        let sizes = BTreeMap::from([(logs[0].clone(), Size { offsets: 5, bytes: 70 })]);
        let text = |logs| contents(logs, &LogConfig::default(), &sizes);
        assert!(text(&logs[..1]).starts_with("5 records, 70"));
        assert!(text(&logs).starts_with("at least 5 records"));
        assert!(text(&logs[1..]).starts_with("size unknown"));
    }
}
