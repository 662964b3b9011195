//! The calls on which the crate `quipu-backup` is built. `backups.proto` describes them.
//!
//! They take and return the protocol's messages, which a backup stores as they are. So they are not part of this
//! crate's interface: the module is hidden, and any version may change it.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::batch::BatchHeader;
use quipu_protocol::v1::backups_client::BackupsClient;
use quipu_protocol::{LogPattern, Offset, OffsetRange, v1};

use crate::cluster::{CallError, Channel, Cluster, MAX_MESSAGE_BYTES, Target};
use crate::reader::{CallerState, read_error};
use crate::wire::FromMessage;
use crate::{Barrier, Client, Consistency, LogConfig, LogRef, ReadError, ReadFrom, Reader, ReaderConfig, RequestError};

/// Longest wait for one import, which may include a write to the nodes' object store.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(20);

/// Longest wait for a cut, which a node may have to repeat.
const CUT_TIMEOUT: Duration = Duration::from_secs(20);

/// The calls of backups and restores. Each may be repeated.
#[derive(derive_more::Debug)]
#[debug("BackupCalls {{ .. }}")]
pub struct BackupCalls {
    cluster: Arc<Cluster>,
}

/// Reads the batches of a log as they are stored, in the background and preferably from followers.
#[derive(derive_more::Debug)]
#[debug("BatchReader {{ .. }}")]
pub struct BatchReader(Reader);

/// Converts a configuration to the message that a backup stores.
pub const fn config_to_message(config: LogConfig) -> v1::LogConfig {
    config.on_wire()
}

/// Converts the message that a backup stores to a configuration.
pub fn config_from_message(message: v1::LogConfig) -> LogConfig {
    LogConfig::of(message)
}

impl BackupCalls {
    /// Returns the calls to the cluster of `client`.
    pub fn new(client: &Client) -> Self {
        Self { cluster: Arc::clone(client.cluster()) }
    }

    /// Calls `CheckReadable`. `None` stands for the whole cluster.
    pub async fn check_readable(&self, pattern: Option<&LogPattern>) -> Result<(), RequestError> {
        let request = v1::CheckReadableRequest { pattern: pattern.map(ToString::to_string).unwrap_or_default() };
        let call = |channel| async { client(channel).check_readable(request.clone()).await };
        self.cluster.call(Target::Any, call).await.map_err(CallError::into_request_error)?;
        Ok(())
    }

    /// Calls `ExportCluster`.
    pub async fn export_cluster(&self) -> Result<v1::ExportClusterResponse, RequestError> {
        let call = |channel| async { client(channel).export_cluster(v1::ExportClusterRequest {}).await };
        let answer = self.cluster.call(Target::Any, call).await;
        Ok(answer.map_err(CallError::into_request_error)?.value)
    }

    /// Calls `ImportCluster`.
    pub async fn import_cluster(
        &self,
        request: v1::ImportClusterRequest,
    ) -> Result<v1::ImportClusterResponse, RequestError> {
        let call = |channel| async { client(channel).import_cluster(request.clone()).await };
        let answer = self.cluster.call_within(IMPORT_TIMEOUT, Target::Any, call).await;
        Ok(answer.map_err(CallError::into_request_error)?.value)
    }

    /// Calls `ExportLog`.
    pub async fn export_log(
        &self,
        log: LogRef<'_>,
        request: v1::ExportLogRequest,
    ) -> Result<v1::ExportLogResponse, ReadError> {
        let request = v1::ExportLogRequest { log: log.name().to_string(), log_id: log.id_on_wire(), ..request };
        let call = |channel| async { client(channel).export_log(request.clone()).await };
        let answer = self.cluster.call(Target::Leader(log.name().clone()), call).await;
        Ok(answer.map_err(|error| read_error(log.name(), error, None))?.value)
    }

    /// Calls `CutTransactions`.
    pub async fn cut_transactions(
        &self,
        request: v1::CutTransactionsRequest,
    ) -> Result<v1::CutTransactionsResponse, RequestError> {
        let call = |channel| async move { client(channel).cut_transactions(request).await };
        let answer = self.cluster.call_within(CUT_TIMEOUT, Target::Any, call).await;
        Ok(answer.map_err(CallError::into_request_error)?.value)
    }

    /// Calls `ExportRecords`.
    pub async fn export_records(
        &self,
        log: LogRef<'_>,
        request: v1::ExportRecordsRequest,
    ) -> Result<v1::ExportRecordsResponse, ReadError> {
        let request = v1::ExportRecordsRequest { log: log.name().to_string(), log_id: log.id_on_wire(), ..request };
        let call = |channel| async { client(channel).export_records(request.clone()).await };
        let answer = self.cluster.call(Target::Leader(log.name().clone()), call).await;
        Ok(answer.map_err(|error| read_error(log.name(), error, Some(Offset::new(request.from))))?.value)
    }

    /// Calls `ExportTimes`.
    pub async fn export_times(&self, log: LogRef<'_>, offsets: Range<u64>) -> Result<Vec<v1::AppendTimes>, ReadError> {
        let request = v1::ExportTimesRequest {
            log: log.name().to_string(),
            log_id: log.id_on_wire(),
            from: offsets.start,
            end: offsets.end,
        };
        let call = |channel| async { client(channel).export_times(request.clone()).await };
        let answer = self.cluster.call(Target::Leader(log.name().clone()), call).await;
        Ok(answer.map_err(|error| read_error(log.name(), error, None))?.value.spans)
    }

    /// Calls `ImportRecords`.
    pub async fn import_records(
        &self,
        log: LogRef<'_>,
        request: v1::ImportRecordsRequest,
    ) -> Result<v1::ImportRecordsResponse, ReadError> {
        let request = v1::ImportRecordsRequest { log: log.name().to_string(), log_id: log.id_on_wire(), ..request };
        let call = |channel| async { client(channel).import_records(request.clone()).await };
        let answer = self.cluster.call_within(IMPORT_TIMEOUT, Target::Leader(log.name().clone()), call).await;
        Ok(answer.map_err(|error| read_error(log.name(), error, None))?.value)
    }

    /// Calls `ImportLog`.
    pub async fn import_log(
        &self,
        log: LogRef<'_>,
        request: v1::ImportLogRequest,
    ) -> Result<v1::ImportLogResponse, ReadError> {
        let request = v1::ImportLogRequest { log: log.name().to_string(), log_id: log.id_on_wire(), ..request };
        let call = |channel| async { client(channel).import_log(request.clone()).await };
        let answer = self.cluster.call(Target::Leader(log.name().clone()), call).await;
        Ok(answer.map_err(|error| read_error(log.name(), error, None))?.value)
    }

    /// Returns a reader of the batches of `log` that covers at least `offsets`. `bytes` is their estimated size, for
    /// progress reports. Set `has_earlier` if the caller already has earlier records of the log: an expired tombstone
    /// then causes [`ReadError::BelowStart`]. Set `yields` to let a busy node slow the reader down.
    pub fn batches(
        &self,
        log: LogRef<'_>,
        offsets: OffsetRange,
        bytes: u64,
        has_earlier: bool,
        yields: bool,
    ) -> BatchReader {
        let after = log.id().map(|log| Barrier { log, end: offsets.end() });
        let config = ReaderConfig {
            from: ReadFrom::Offset(offsets.start()),
            consistency: Consistency::Local,
            after,
            ..ReaderConfig::default()
        };
        let report = v1::SessionReport {
            id: self.cluster.environment.random.next(),
            name: "backup".to_owned(),
            done_bytes: 0,
            total_bytes: bytes,
            yields,
        };
        let state = if has_earlier { CallerState::HasRecords } else { CallerState::Empty };
        BatchReader(Reader::new(Arc::clone(&self.cluster), log, config).in_session(report).for_state(state))
    }
}

impl BatchReader {
    /// Returns the next batch, with its CRC checked. It may begin before the end of the last one.
    pub async fn next(&mut self) -> Result<Option<(BatchHeader, Bytes)>, ReadError> {
        self.0.next_batch().await
    }

    /// Returns the offset before which key compaction may have removed records, like [`Reader::gaps_end`].
    pub fn gaps_end(&self) -> Offset {
        self.0.gaps_end()
    }
}

fn client(channel: Channel) -> BackupsClient {
    BackupsClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES)
}
