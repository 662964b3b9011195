//! Facts for consoles and checks. `inspection.proto` describes the calls.

use quipu_protocol::v1::inspection_client::InspectionClient;
use quipu_protocol::v1::{BackupReport, InspectNodeResponse, LogContent, LogSelection};
use quipu_protocol::{LogPattern, NodeId, v1};

use crate::cluster::{CallError, Channel, MAX_MESSAGE_BYTES, Target};
use crate::requests::decode;
use crate::wire::{MalformedResponse, TryFromMessage};
use crate::{Client, LogSummary, RequestError};

/// Selects a page of logs.
#[derive(Clone, Debug, Default)]
pub struct LogQuery {
    /// Their names. Default: all.
    pub pattern: Option<LogPattern>,
    /// Their state and their order.
    pub selection: LogSelection,
    /// Number of logs before the page.
    pub skip: u64,
    /// Maximum number of logs, up to 1,000.
    pub limit: u32,
    /// Beginning of the names of the cursors to return.
    pub cursor_prefix: String,
}

/// A page of logs.
#[derive(Clone, Debug, Default)]
pub struct InspectedLogs {
    /// Each log, and its content if a replica has answered.
    pub logs: Vec<(LogSummary, Option<LogContent>)>,
    /// Number of logs on all pages.
    pub total: u64,
    /// Topics of which the page has partitions.
    pub topics: Vec<String>,
}

impl Client {
    /// Returns a page of logs. Needs no majority and wakes no log, so the answer may be slightly old.
    pub async fn inspect_logs(&self, query: LogQuery) -> Result<InspectedLogs, RequestError> {
        let LogQuery { pattern, selection, skip, limit, cursor_prefix } = query;
        let pattern = pattern.map(|pattern| pattern.to_string()).unwrap_or_default();
        let request = v1::InspectLogsRequest { pattern, selection: selection.into(), skip, limit, cursor_prefix };
        let call = |channel| async { client(channel).inspect_logs(request.clone()).await };
        decode(self.cluster().call(Target::Any, call).await.map_err(CallError::into_request_error)?)
    }

    /// Returns the settings and the last hour of a node, and the cluster's backups. Needs `monitor` on `*`.
    pub async fn inspect_node(&self, node: NodeId) -> Result<InspectNodeResponse, RequestError> {
        let call = |channel| async { client(channel).inspect_node(v1::InspectNodeRequest {}).await };
        Ok(self.cluster().call(Target::Node(node), call).await.map_err(CallError::into_request_error)?.value)
    }

    /// Tells the cluster that a backup is complete. Needs `administer` on `*`. May be repeated.
    pub async fn report_backup(&self, report: BackupReport) -> Result<(), RequestError> {
        let call = |channel| async { client(channel).report_backup(report.clone()).await };
        self.cluster().call(Target::Any, call).await.map(drop).map_err(CallError::into_request_error)
    }
}

impl TryFromMessage<v1::InspectLogsResponse> for InspectedLogs {
    fn of(page: v1::InspectLogsResponse) -> Result<Self, MalformedResponse> {
        let logs = page
            .logs
            .into_iter()
            .map(|inspected| Ok((TryFromMessage::of(inspected.log.unwrap_or_default())?, inspected.content)));
        Ok(Self { logs: logs.collect::<Result<_, MalformedResponse>>()?, total: page.total, topics: page.topics })
    }
}

fn client(channel: Channel) -> InspectionClient {
    InspectionClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES)
}
