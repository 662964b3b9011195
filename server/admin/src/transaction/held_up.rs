//! Finds the records and the readers that wait for a transaction.
//!
//! A reader of committed records stops at the first record of an open transaction, which therefore holds up all later
//! records of its logs. The queries here do not wake idle logs.

use std::collections::{BTreeMap, BTreeSet};

use quipu_output::counted;
use quipu_sdk::{Client, LogName, LogQuery, StateReportKind, TransactionDescription, TransactionalId};
use serde::Serialize;

use crate::failure::Failure;

/// Maximum number of a transaction's logs that are examined.
const MAX_LOGS: usize = 100;
/// Maximum number of consumer groups whose positions are examined.
const MAX_GROUPS: usize = 100;

/// A transaction, and its effect on others.
#[derive(Clone, Debug)]
pub struct HeldUp {
    /// The transaction.
    pub transaction: TransactionDescription,
    /// The transaction's logs, by name. At most the first 100 are included.
    pub logs: BTreeMap<String, HeldLog>,
    /// Consumer groups for which the transaction has pending offsets.
    pub groups: Vec<String>,
}

/// A log of a transaction.
#[derive(Clone, Debug, Serialize)]
pub struct HeldLog {
    /// Offset at which readers wait, for this transaction or an older one.
    pub stable_end: u64,
    /// Number of offsets from `stable_end` to the end of the log.
    pub waiting: u64,
    /// Cursors and consumer groups that have not passed `stable_end`.
    pub readers: BTreeSet<String>,
}

impl HeldUp {
    /// Describes the last transaction of `id`.
    ///
    /// # Errors
    /// If the id is unknown, or the cluster does not answer.
    pub async fn by(client: &Client, id: &TransactionalId) -> Result<Self, Failure> {
        let transaction = find(client, id).await?;
        let mut logs = BTreeMap::new();
        for name in transaction.logs.iter().take(MAX_LOGS) {
            let held = HeldLog::inspect(client, &name.parse()?).await?;
            logs.insert(name.clone(), held);
        }
        let is_unfinished = transaction.state.is_unfinished();
        let mut held_up = Self { transaction, logs, groups: Vec::new() };
        if is_unfinished {
            held_up.add_consumer_groups(client).await?;
        }
        Ok(held_up)
    }

    /// Adds the consumer groups for which the transaction has pending offsets, and the groups that wait in one of its
    /// logs.
    async fn add_consumer_groups(&mut self, client: &Client) -> Result<(), Failure> {
        let groups = client.consumer_groups().await?;
        let producer = self.transaction.producer.unwrap_or_default().id;
        for group in &groups {
            if group.pending_producers.contains(&producer) {
                self.groups.push(group.group.clone());
            }
        }

        let may_wait = groups.iter().filter(|group| group.lag > 0 || group.members > 0);
        for group in may_wait.take(MAX_GROUPS) {
            let Some(described) = client.describe_consumer_group(&group.group.parse()?).await? else { continue };
            for partition in described.partitions {
                // A plain log is a topic of its own name.
                let name = if self.logs.contains_key(&partition.topic) {
                    partition.topic
                } else {
                    format!("{}/{}", partition.topic, partition.partition)
                };
                if let Some(log) = self.logs.get_mut(&name) {
                    log.add_if_waiting(format!("group {}", group.group), partition.offset.unwrap_or_default().get());
                }
            }
        }
        Ok(())
    }

    /// Returns a text such as `7 records in 2 logs, for group billing`.
    pub fn summary(&self) -> String {
        let records = counted(self.logs.values().map(|log| log.waiting).sum(), "record", "records");
        let logs = counted(self.logs.values().filter(|log| log.waiting > 0).count() as u64, "log", "logs");
        let mut readers: BTreeSet<String> = self.logs.values().flat_map(|log| log.readers.clone()).collect();
        readers.extend(self.groups.iter().map(|group| format!("group {group}")));
        match Vec::from_iter(readers).as_slice() {
            [] => format!("{records} in {logs}"),
            [first, rest @ ..] if rest.len() > 3 => format!("{records} in {logs}, for {first} and {} more", rest.len()),
            readers => format!("{records} in {logs}, for {}", readers.join(", ")),
        }
    }
}

impl HeldLog {
    /// The readers, separated by commas.
    pub fn reader_names(&self) -> String {
        self.readers.iter().cloned().collect::<Vec<_>>().join(", ")
    }

    /// Returns the records and the cursors that wait in `log`.
    async fn inspect(client: &Client, log: &LogName) -> Result<Self, Failure> {
        let unstable = client.unstable_offsets(log).await?;
        let mut held = Self { stable_end: unstable.start().get(), waiting: unstable.count(), readers: BTreeSet::new() };
        let query = LogQuery::default().pattern(Some(log.into())).limit(1);
        let page = client.inspect_logs(query).await?;
        for content in page.logs.into_iter().filter_map(|(_, content)| content) {
            for cursor in content.cursors {
                // Replicas of a state machine store their problem reports as cursors. These cursors belong to no
                // reader.
                let is_report = StateReportKind::of_cursor(&cursor.name).is_some();
                if !is_report {
                    held.add_if_waiting(format!("cursor {}", cursor.name), cursor.position.get());
                }
            }
        }
        Ok(held)
    }

    /// Adds `reader` if, at its `position`, it has not passed the records that wait.
    fn add_if_waiting(&mut self, reader: String, position: u64) {
        if self.waiting > 0 && position <= self.stable_end {
            self.readers.insert(reader);
        }
    }
}

/// Returns the last transaction of `id`. Fails if the cluster does not know the id.
pub(super) async fn find(client: &Client, id: &TransactionalId) -> Result<TransactionDescription, Failure> {
    let unknown = || {
        Failure::Refused(format!("there is no transactional id {:?}: see `quipu transaction list --all`", id.as_str()))
    };
    client.describe_transaction(id).await?.ok_or_else(unknown)
}
