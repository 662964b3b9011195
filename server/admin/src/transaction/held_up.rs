//! The records and the readers that wait for a transaction. Wakes no log.

use std::collections::{BTreeMap, BTreeSet};

use quipu_output::counted;
use quipu_sdk::{Client, LogName, LogQuery, StateReportKind, TransactionDescription, TransactionalId};
use serde::Serialize;

use crate::failure::Failure;

/// Numbers of the logs of a transaction, and of the lagging consumer groups, that are examined.
const MAX_LOGS: usize = 100;
const MAX_GROUPS: usize = 100;

/// A transaction, and its effect on others.
#[derive(Clone, Debug)]
pub struct HeldUp {
    /// The transaction.
    pub transaction: TransactionDescription,
    /// The first of its logs, by name.
    pub logs: BTreeMap<String, HeldLog>,
    /// Consumer groups of which it has offsets.
    pub groups: Vec<String>,
}

/// A log of a transaction.
#[derive(Clone, Debug, Serialize)]
pub struct HeldLog {
    /// Offset at which readers wait, for this transaction or an older one.
    pub stable_end: u64,
    /// Number of the offsets from there on.
    pub waiting: u64,
    /// Cursors and consumer groups that have not passed that offset.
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
            let log: LogName = name.parse()?;
            let unstable = client.unstable_offsets(&log).await?;
            let mut held =
                HeldLog { stable_end: unstable.start().get(), waiting: unstable.count(), readers: BTreeSet::new() };
            let query = LogQuery::default().pattern(Some((&log).into())).limit(1);
            for cursor in client
                .inspect_logs(query)
                .await?
                .logs
                .into_iter()
                .filter_map(|(_, content)| content)
                .flat_map(|content| content.cursors)
                // The report of a replica is not its position.
                .filter(|cursor| StateReportKind::of_cursor(&cursor.name).is_none())
            {
                held.note(format!("cursor {}", cursor.name), cursor.position);
            }
            logs.insert(name.clone(), held);
        }
        let all = if transaction.state.is_unfinished() { client.consumer_groups().await? } else { Vec::new() };
        let producer = transaction.producer.unwrap_or_default().id;
        let groups = all
            .iter()
            .filter(|group| group.pending_producers.contains(&producer))
            .map(|group| group.group.clone())
            .collect();
        for group in all.iter().filter(|group| group.lag > 0 || group.members > 0).take(MAX_GROUPS) {
            for partition in client
                .describe_consumer_group(&group.group.parse()?)
                .await?
                .into_iter()
                .flat_map(|described| described.partitions)
            {
                let name = if logs.contains_key(&partition.topic) {
                    partition.topic
                } else {
                    format!("{}/{}", partition.topic, partition.partition)
                };
                logs.entry(name)
                    .and_modify(|log| log.note(format!("group {}", group.group), partition.offset.unwrap_or(0)));
            }
        }
        Ok(Self { transaction, logs, groups })
    }

    /// Such as `7 records in 2 logs, for group billing`.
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

    fn note(&mut self, reader: String, position: u64) {
        if self.waiting > 0 && position <= self.stable_end {
            self.readers.insert(reader);
        }
    }
}

pub(super) async fn find(client: &Client, id: &TransactionalId) -> Result<TransactionDescription, Failure> {
    let unknown = || {
        Failure::Refused(format!("there is no transactional id {:?}: see `quipu transaction list --all`", id.as_str()))
    };
    client.describe_transaction(id).await?.ok_or_else(unknown)
}
