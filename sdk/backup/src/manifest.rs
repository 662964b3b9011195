//! The description of a backup.
//!
//! ```text
//!   BLAKE3 hash of the rest (32)   format (1)   Manifest, in Protocol Buffers
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use quipu_objects::StoreError;
use quipu_protocol::{ClusterId, Digest, LogConfig, Timestamp, v1};

use crate::error::BackupError;

const FORMAT: u8 = 1;

/// A complete backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backup {
    /// Its id. Ids sort by time.
    pub id: String,
    /// The original cluster.
    pub cluster: ClusterId,
    /// It has everything that was acknowledged before this time.
    pub created_at: Timestamp,
    /// Pattern of its logs; `None` for the whole cluster.
    pub pattern: Option<String>,
    /// Number of its logs.
    pub logs: u64,
    /// Size of its records and checkpoints, including those that other backups share.
    pub bytes: u64,
}

/// A backup, or the part of one that a run has so far.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Manifest {
    #[prost(uint64, tag = "1")]
    pub(crate) cluster: u64,
    #[prost(int64, tag = "2")]
    pub(crate) created_at: i64,
    #[prost(int64, tag = "3")]
    pub(crate) updated_at: i64,
    /// Empty for the whole cluster.
    #[prost(string, tag = "4")]
    pub(crate) pattern: String,
    /// See `ExportCluster`.
    #[prost(bytes = "bytes", tag = "5")]
    pub(crate) state: Bytes,
    #[prost(message, repeated, tag = "6")]
    pub(crate) topics: Vec<SavedTopic>,
    #[prost(message, repeated, tag = "7")]
    pub(crate) groups: Vec<v1::SeekConsumerGroupRequest>,
    #[prost(message, repeated, tag = "8")]
    pub(crate) logs: Vec<SavedLog>,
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
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SavedLog {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(uint64, tag = "2")]
    pub(crate) id: u64,
    #[prost(message, required, tag = "3")]
    pub(crate) config: LogConfig,
    #[prost(message, required, tag = "4")]
    pub(crate) state: v1::ExportLogResponse,
    /// Offsets before this one may have no record in the parts.
    #[prost(uint64, tag = "5")]
    pub(crate) gaps_end: u64,
    /// In the order of their offsets. The first one may begin before the log's start.
    #[prost(message, repeated, tag = "6")]
    pub(crate) parts: Vec<Part>,
    #[prost(message, repeated, tag = "7")]
    pub(crate) checkpoints: Vec<SavedCheckpoint>,
}

/// A checkpoint, with a part for each chunk.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SavedCheckpoint {
    #[prost(uint64, tag = "1")]
    pub(crate) offset: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) root: Bytes,
    #[prost(message, repeated, tag = "3")]
    pub(crate) parts: Vec<Part>,
}

/// An object below `data/`.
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
    /// Newest timestamp of its records.
    #[prost(int64, tag = "5")]
    pub(crate) newest: i64,
}

impl Manifest {
    pub(crate) fn to_object(&self) -> Bytes {
        let content = [&[FORMAT], &self.encode_to_vec()[..]].concat();
        [Digest::of(&content).as_bytes(), &content[..]].concat().into()
    }

    pub(crate) fn from_object(name: String, object: &[u8]) -> Result<Self, BackupError> {
        match object.split_first_chunk().filter(|(hash, content)| Digest::of(content).as_bytes() == *hash) {
            Some((_, [FORMAT, message @ ..])) => Self::decode(message).map_err(|_| StoreError::Damaged(name).into()),
            Some((_, [found, ..])) => Err(BackupError::Format { name, found: *found, expected: FORMAT }),
            _ => Err(StoreError::Damaged(name).into()),
        }
    }

    pub(crate) fn parts(&self) -> impl Iterator<Item = &Part> {
        self.logs.iter().flat_map(SavedLog::all_parts)
    }

    pub(crate) fn summary(&self, id: String) -> Backup {
        Backup {
            id,
            cluster: ClusterId::new(self.cluster),
            created_at: Timestamp::new(self.created_at),
            pattern: Some(self.pattern.clone()).filter(|it| !it.is_empty()),
            logs: self.logs.len() as u64,
            bytes: size(self.parts()),
        }
    }
}

impl SavedLog {
    pub(crate) fn all_parts(&self) -> impl Iterator<Item = &Part> {
        self.parts.iter().chain(self.checkpoints.iter().flat_map(|it| &it.parts))
    }

    /// Offset of the first record that the parts lack.
    pub(crate) fn next(&self) -> u64 {
        self.parts.last().map_or(self.state.start, |last| last.end)
    }
}

pub(crate) fn size<'a>(parts: impl IntoIterator<Item = &'a Part>) -> u64 {
    parts.into_iter().fold(0, |sum, part| sum.saturating_add(part.bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newer_format_is_told_from_damage() {
        let newer = [Digest::of(&[2]).as_bytes(), &[2][..]].concat();
        assert!(matches!(Manifest::from_object(String::new(), &newer), Err(BackupError::Format { found: 2, .. })));
        let object = Manifest { cluster: 7, ..Manifest::default() }.to_object();
        for at in 0..object.len() {
            let mut changed = object.to_vec();
            changed[at] ^= 2;
            assert!(matches!(
                Manifest::from_object(String::new(), &changed),
                Err(BackupError::Store(StoreError::Damaged(_)))
            ));
        }
    }
}
