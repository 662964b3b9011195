//! The description of a backup.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use quipu_protocol::{ClusterId, ClusterLevel, LogConfig, Offset, OffsetRange, Timestamp, v1};
use quipu_sdk::StateReportKind;

/// A complete backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backup {
    /// Id of the backup. It begins with a number that is higher for each later backup in the store.
    pub id: String,
    /// The original cluster.
    pub cluster: ClusterId,
    /// Level of that cluster. A restore needs a program and a cluster with at least this level.
    pub level: ClusterLevel,
    /// Time of the backup, by the clock of a node. The backup has all records and transactions that were acknowledged
    /// before it.
    pub created_at: Timestamp,
    /// Pattern of its logs; `None` for the whole cluster.
    pub pattern: Option<String>,
    /// Number of its logs.
    pub logs: u64,
    /// Size of its records and checkpoints, including those that other backups share.
    pub bytes: u64,
    /// Number of offsets whose records had been given up with `quipu tier accept-loss`.
    pub lost_offsets: u64,
    /// True if the backup lacks the offsets of some groups, because the user who made it could not see them.
    pub lacks_groups: bool,
}

/// The description of a complete backup, or of what an unfinished run has copied so far.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Manifest {
    /// Id of the original cluster.
    #[prost(uint64, tag = "1")]
    pub(crate) cluster: u64,
    #[prost(int64, tag = "2")]
    pub(crate) created_at: i64,
    /// Time at which a marker or a progress was written, by the clock of the run. A prune finds abandoned runs by it.
    #[prost(int64, tag = "3")]
    pub(crate) updated_at: i64,
    /// Pattern that has selected the logs and topics. Empty for the whole cluster.
    #[prost(string, tag = "4")]
    pub(crate) pattern: String,
    /// The cluster's own state, such as its users. Opaque; empty unless the backup is of the whole cluster.
    #[prost(bytes = "bytes", tag = "5")]
    pub(crate) state: Bytes,
    /// Sorted by name.
    #[prost(message, repeated, tag = "6")]
    pub(crate) topics: Vec<SavedTopic>,
    #[prost(message, repeated, tag = "7")]
    pub(crate) groups: Vec<v1::GroupOffsets>,
    #[prost(message, repeated, tag = "8")]
    pub(crate) logs: Vec<SavedLog>,
    /// Id of the key with which the run writes.
    #[prost(fixed64, tag = "9")]
    pub(crate) key: u64,
    /// Says which transactions were committed at the time of the backup, and so are in it.
    #[prost(message, required, tag = "10")]
    pub(crate) cut: v1::TransactionCut,
    /// Ids of the logs, ascending, in which the backup may lack the offsets of groups that its user could not see.
    #[prost(uint64, repeated, tag = "11")]
    pub(crate) logs_with_hidden_groups: Vec<u64>,
    /// Level of the cluster at the end of the run, and the first release that supports it.
    #[prost(uint32, tag = "12")]
    pub(crate) level: u32,
    #[prost(string, tag = "13")]
    pub(crate) release: String,
}

/// A topic. All its partitions are among the logs.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SavedTopic {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(uint32, tag = "2")]
    pub(crate) partitions: u32,
    #[prost(message, required, tag = "3")]
    pub(crate) config: LogConfig,
    #[prost(btree_map = "string, string", tag = "4")]
    pub(crate) properties: BTreeMap<String, String>,
}

/// A log as of one moment.
///
/// ```text
///   start                       a last stable offset before the cut         an end after the cut
///     │ parts: the next backup continues them │ tail: of this backup only │
/// ```
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SavedLog {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(uint64, tag = "2")]
    pub(crate) id: u64,
    #[prost(message, required, tag = "3")]
    pub(crate) config: LogConfig,
    /// The log's state from its last export: start, ends, checksums, cursors and checkpoints.
    #[prost(message, required, tag = "4")]
    pub(crate) state: v1::ExportLogResponse,
    /// Offset up to which key compaction may have removed records from the parts.
    #[prost(uint64, tag = "5")]
    pub(crate) gaps_end: u64,
    /// The parts with stable records, in the order of their offsets. The first one may begin before the log's start.
    #[prost(message, repeated, tag = "6")]
    pub(crate) parts: Vec<Part>,
    #[prost(message, repeated, tag = "7")]
    pub(crate) checkpoints: Vec<SavedCheckpoint>,
    /// The parts with the records that follow `parts`. Placeholders replace the transactions that were not committed at the
    /// cut. These may have committed since, so a later backup cannot reuse the tail.
    #[prost(message, repeated, tag = "8")]
    pub(crate) tail: Vec<Part>,
    /// The log's checksum at the end of the parts or later, by which the next run detects a rollback of the log. `None`
    /// if key compaction has removed batches that were needed to compute it.
    #[prost(message, optional, tag = "9")]
    pub(crate) history: Option<History>,
    /// Extent of the key compaction when the first part was copied.
    #[prost(message, required, tag = "10")]
    pub(crate) compaction: v1::KeyCompaction,
    /// The log's checksums at the ends that earlier runs have seen beyond their parts. The commit markers of
    /// transactions in the parts may lie before those ends. So the next run must compute the same checksums before it
    /// may keep the parts.
    #[prost(message, repeated, tag = "11")]
    pub(crate) unconfirmed_ends: Vec<History>,
}

/// The checksum that a log had at an offset.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct History {
    /// Offset up to which `checksum` covers the log. It is never before the end of the parts.
    #[prost(uint64, tag = "1")]
    pub(crate) offset: u64,
    #[prost(fixed64, tag = "2")]
    pub(crate) checksum: u64,
}

/// A checkpoint, with a part for each chunk.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SavedCheckpoint {
    #[prost(uint64, tag = "1")]
    pub(crate) offset: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) root: Bytes,
    #[prost(int64, tag = "4")]
    pub(crate) created_at: i64,
    #[prost(message, repeated, tag = "3")]
    pub(crate) parts: Vec<Part>,
}

/// An object below `data/`, with batches or with one chunk of a checkpoint. A chunk sets only `name`, `hash` and
/// `bytes`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Part {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) hash: Bytes,
    #[prost(uint64, tag = "3")]
    pub(crate) bytes: u64,
    /// Offset after its last record.
    #[prost(uint64, tag = "4")]
    pub(crate) end: u64,
    /// First offset that it covers. Its first batch may begin earlier.
    #[prost(uint64, tag = "5")]
    pub(crate) start: u64,
    /// Time by which all its records were appended.
    #[prost(int64, tag = "6")]
    pub(crate) appended_until: i64,
    /// True if it has batches of transactions, or markers.
    #[prost(bool, tag = "7")]
    pub(crate) has_transactions: bool,
    /// The ranges of offsets that placeholders in the part declare as lost.
    #[prost(message, repeated, tag = "8")]
    pub(crate) losses: Vec<Loss>,
}

/// Offsets whose records had been given up before they were copied.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Loss {
    #[prost(uint64, tag = "1")]
    pub(crate) start: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) end: u64,
}

impl Manifest {
    pub(crate) fn parts(&self) -> impl Iterator<Item = &Part> {
        self.logs.iter().flat_map(SavedLog::all_parts)
    }

    /// Returns true if both are of the same cluster and have the same pattern.
    pub(crate) fn is_of_same_series(&self, other: &Self) -> bool {
        self.cluster == other.cluster && self.pattern == other.pattern
    }

    /// Names of the logs in which it lacks the offsets of some groups.
    pub(crate) fn logs_without_groups(&self) -> impl Iterator<Item = &str> {
        let lacks_groups = |log: &&SavedLog| self.logs_with_hidden_groups.binary_search(&log.id).is_ok();
        self.logs.iter().filter(lacks_groups).map(|log| log.name.as_str())
    }

    pub(crate) fn summary(&self, id: String) -> Backup {
        let losses = self.logs.iter().flat_map(SavedLog::losses);
        Backup {
            id,
            cluster: ClusterId::new(self.cluster),
            level: ClusterLevel::new(self.level),
            created_at: Timestamp::new(self.created_at),
            pattern: Some(self.pattern.clone()).filter(|pattern| !pattern.is_empty()),
            logs: self.logs.len() as u64,
            bytes: size(self.parts()),
            lacks_groups: self.logs_without_groups().next().is_some(),
            lost_offsets: losses.map(|loss| loss.end().since(loss.start())).fold(0, u64::saturating_add),
        }
    }
}

impl SavedLog {
    pub(crate) fn all_parts(&self) -> impl Iterator<Item = &Part> {
        let of_checkpoints = self.checkpoints.iter().flat_map(|checkpoint| &checkpoint.parts);
        self.record_parts().chain(of_checkpoints)
    }

    /// The parts with records, including the tail, in the order of their offsets.
    pub(crate) fn record_parts(&self) -> impl Iterator<Item = &Part> {
        self.parts.iter().chain(&self.tail)
    }

    /// The ranges between its start and its end whose records had been given up, ascending.
    pub(crate) fn losses(&self) -> Vec<OffsetRange> {
        let mut joined: Vec<Loss> = Vec::new();
        for loss in self.record_parts().flat_map(|part| &part.losses) {
            match joined.last_mut() {
                Some(last) if last.end == loss.start => last.end = loss.end,
                _ => joined.push(*loss),
            }
        }
        let within_log = |loss: Loss| {
            let start = Offset::new(loss.start.max(self.state.start));
            let end = Offset::new(loss.end.min(self.state.end));
            (start < end).then(|| OffsetRange::new(start, end))
        };
        joined.into_iter().filter_map(within_log).collect()
    }

    /// Returns true if it has batches of transactions, or markers, in a part that ends after `offset`.
    pub(crate) fn has_transactions_after(&self, offset: u64) -> bool {
        self.record_parts().any(|part| part.has_transactions && part.end > offset)
    }

    /// The topic of which it is a partition, with its number, if that topic is among `topics`.
    pub(crate) fn partition_of<'a>(&self, topics: &'a [SavedTopic]) -> Option<(&'a SavedTopic, u32)> {
        let (name, number) = self.name.rsplit_once('/')?;
        let position = topics.binary_search_by(|topic| topic.name.as_str().cmp(name)).ok()?;
        Some((&topics[position], number.parse().ok()?))
    }

    /// Prepares the copy of an earlier run for its continuation: drops its tail, and notes its end as unconfirmed.
    pub(crate) fn reopen(&mut self) {
        self.tail.clear();
        let end = History { offset: self.state.end, checksum: self.state.end_checksum };
        let is_beyond_parts = self.history.is_some_and(|history| history.offset < end.offset);
        if is_beyond_parts && !self.unconfirmed_ends.contains(&end) {
            self.unconfirmed_ends.push(end);
        }
    }

    /// Offset of the first record that both the parts and the tail lack.
    pub(crate) fn tail_end(&self) -> u64 {
        self.tail.last().map_or(self.parts_end(), |last| last.end)
    }

    /// Offset of the first record that the parts lack.
    pub(crate) fn parts_end(&self) -> u64 {
        self.parts.last().map_or(self.state.start, |last| last.end)
    }

    /// Lowest offset at which the log can end, or have a checkpoint. Earlier records were trimmed, or may have been compacted.
    pub(crate) fn earliest_end(&self) -> u64 {
        self.state.start.max(self.gaps_end)
    }
}

impl SavedCheckpoint {
    /// Returns true if it only lists the chunks of a download that has not ended.
    pub(crate) fn is_placeholder(&self) -> bool {
        self.root.is_empty()
    }
}

/// Returns true if the cursor `name` is the state report of a running replica, other than a report of divergence. Such
/// a report is not restored: it would be wrong for the restored log, which goes on with different records.
pub(crate) fn is_transient_report(name: &str) -> bool {
    StateReportKind::of_cursor(name).is_some_and(|(kind, _)| kind != StateReportKind::Diverged)
}

/// Returns the total size of `parts`, in bytes.
pub(crate) fn size<'a>(parts: impl IntoIterator<Item = &'a Part>) -> u64 {
    parts.into_iter().fold(0, |sum, part| sum.saturating_add(part.bytes))
}
