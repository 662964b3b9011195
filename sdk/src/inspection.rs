//! Facts for consoles and checks. `inspection.proto` describes the calls.

use std::time::Duration;

use quipu_protocol::v1::inspection_client::InspectionClient;
use quipu_protocol::{CheckpointId, LogId, LogName, LogPattern, NodeId, Offset, Timestamp, WriterEpoch, v1};

use crate::cluster::{CallError, Channel, MAX_MESSAGE_BYTES, Target};
use crate::options::setters;
use crate::queues::QueueDescription;
use crate::requests::decode;
use crate::wire::{FromMessage, MalformedResponse, TryFromMessage};
use crate::{Client, LogSummary, RequestError};

/// Selects a page of logs.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct LogQuery {
    /// Pattern of the names of the logs. Default: all.
    pub pattern: Option<LogPattern>,
    /// Names to which the logs are limited, up to 1,000. Default: empty, which is no limit.
    pub names: Vec<LogName>,
    /// State of the logs, and their order.
    pub selection: LogSelection,
    /// Number of logs before the page.
    pub skip: u64,
    /// Maximum number of logs, up to 1,000.
    pub limit: u32,
    /// Beginning of the names of the cursors to return.
    pub cursor_prefix: String,
}

setters!(LogQuery {
    pattern: impl Into<Option<LogPattern>>,
    names: Vec<LogName>,
    selection: LogSelection,
    skip: u64,
    limit: u32,
    cursor_prefix: impl Into<String>,
});

/// A page of logs.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct InspectedLogs {
    /// Each log, and its content if a replica has answered.
    pub logs: Vec<(LogSummary, Option<LogContent>)>,
    /// Number of logs on all pages.
    pub total: u64,
    /// Topics of which the page has partitions.
    pub topics: Vec<String>,
}

/// The logs that a [`LogQuery`] returns, and their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum LogSelection {
    /// All logs, by name.
    #[default]
    ByName,
    /// All logs, those that take the most space on a node first.
    BySize,
    /// Logs that are awake, by name.
    Awake,
    /// Logs with cursors, by name. A sleeping one is left out while its last leader is down.
    WithCursors,
    /// Logs that should have fewer than three replicas, by name.
    FewReplicas,
    /// The first partition of each topic, by name.
    Topics,
}

impl LogSelection {
    const fn on_wire(self) -> v1::LogSelection {
        match self {
            Self::ByName => v1::LogSelection::ByName,
            Self::BySize => v1::LogSelection::BySize,
            Self::Awake => v1::LogSelection::Awake,
            Self::WithCursors => v1::LogSelection::WithCursors,
            Self::FewReplicas => v1::LogSelection::FewReplicas,
            Self::Topics => v1::LogSelection::Topics,
        }
    }
}

/// State of a log on the most advanced replica that has answered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogContent {
    /// Id of the log.
    pub id: LogId,
    /// Node of the replica.
    pub node: NodeId,
    /// Last Raft index that the replica has applied.
    pub applied_index: u64,
    /// False if the replica sleeps.
    pub is_awake: bool,
    /// First offset that can be read.
    pub start: Offset,
    /// Offset of the next append.
    pub end: Offset,
    /// First offset of the oldest open transaction, or `end`. Readers get no record from here on.
    pub stable_end: Offset,
    /// Upper bound of the records' timestamps. It may be that of a deleted record, and is the lowest possible time if the
    /// log is empty.
    pub newest: Timestamp,
    /// Stored size of the readable batches, as in [`LogDescription`](crate::LogDescription).
    pub bytes: u64,
    /// Age of the oldest record in log time; zero if there is none, or if it is archived.
    pub age: Duration,
    /// Its cursors: holds first, then by name. The logs of a page share a limit of 8000. Includes only holds, unless
    /// the caller may read or append.
    pub cursors: Vec<InspectedCursor>,
    /// Its work queues, by name. The logs of a page share a limit of 2000.
    pub queues: Vec<QueueDescription>,
    /// The newest checkpoints, within the limit of the cursors.
    pub checkpoints: Vec<InspectedCheckpoint>,
    /// Holder of the writer epoch; empty for none.
    pub writer: String,
    /// The writer epoch.
    pub writer_epoch: WriterEpoch,
}

/// A cursor with a position in its own log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct InspectedCursor {
    /// Its name.
    pub name: String,
    /// Offset of the next record to read.
    pub position: Offset,
    /// Time of its last commit.
    pub committed_at: Timestamp,
    /// End of its hold; `None` without an active one.
    pub held_until: Option<Timestamp>,
    /// Bytes that its hold keeps; 0 without an active one.
    pub held_bytes: u64,
}

/// A checkpoint of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct InspectedCheckpoint {
    /// Its id within the log.
    pub id: CheckpointId,
    /// The state includes the records before this offset.
    pub offset: Offset,
    /// Size of the state in bytes.
    pub bytes: u64,
    /// Time of its commit.
    pub created_at: Timestamp,
}

/// The settings and the recent work of a node, and the cluster's backups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct InspectedNode {
    /// The settings that differ from their defaults, as `key=value`.
    pub settings: Vec<String>,
    /// Its work in the last hour, or since its start. The oldest sample is first.
    pub activity: Vec<ActivitySample>,
    /// The last 20 reports that the cluster has received, oldest first: the newest one of each store and pattern.
    pub backups: Vec<BackupReport>,
    /// The last 20 topics whose settings the node has refused to Kafka's clients within an hour.
    pub refused_topics: Vec<RefusedTopic>,
    /// Its listeners for Kafka's clients.
    pub kafka_listeners: Vec<KafkaListener>,
    /// Reason why its last load of the OpenID provider's keys has failed; empty if it has not.
    pub provider_failure: String,
}

/// A listener of a node for Kafka's clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct KafkaListener {
    /// Its name. Clients are sent to the listeners of the same name on other nodes.
    pub name: String,
    /// Address to which its clients are sent, `host:port`.
    pub advertised: String,
    /// The values of `security.protocol` that it accepts, separated by commas.
    pub protocol: String,
    /// True if it accepts TLS 1.2.
    pub allows_tls12: bool,
    /// User as which clients without a login act; empty for none.
    pub anonymous_user: String,
    /// Rules that name the user of a certificate by its subject; empty for none.
    pub mapping_rules: String,
    /// True if it trusts its own CAs instead of the cluster's.
    pub has_client_authorities: bool,
    /// End of its own certificate; `None` if it presents the node's, or has no TLS.
    pub certificate_expires_at: Option<Timestamp>,
    /// True if the certificate that it presents does not name the advertised host.
    pub certificate_lacks_host: bool,
}

/// A topic that one of Kafka's clients could not create or change, because of its settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RefusedTopic {
    /// Name of the topic.
    pub topic: String,
    /// The message that the client has received.
    pub reason: String,
}

/// Work of a node in 10 seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ActivitySample {
    /// End of these seconds. It is a multiple of 10 seconds.
    pub at: Timestamp,
    /// Records of acknowledged appends.
    pub records: u64,
    /// Bytes of the batches of acknowledged appends.
    pub bytes: u64,
    /// 99th percentile of their time in the node. It is up to a quarter too high.
    pub p99: Duration,
    /// Commits of the journal.
    pub fsyncs: u64,
    /// Estimate of the time for which a commit was running.
    pub fsync_time: Duration,
}

/// A complete backup. Its encoding has at most 2048 bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupReport {
    /// Its id.
    pub id: String,
    /// Location of its object store.
    pub store: String,
    /// Pattern of its logs; empty for the whole cluster.
    pub pattern: String,
    /// Time of its creation.
    pub created_at: Timestamp,
    /// Number of its logs.
    pub logs: u64,
    /// Its size in bytes.
    pub bytes: u64,
}

setters!(BackupReport {
    id: impl Into<String>,
    store: impl Into<String>,
    pattern: impl Into<String>,
    created_at: Timestamp,
    logs: u64,
    bytes: u64,
});

impl Client {
    /// Returns a page of logs. Needs no majority and wakes no log, so the answer may be slightly old.
    pub async fn inspect_logs(&self, query: LogQuery) -> Result<InspectedLogs, RequestError> {
        let LogQuery { pattern, names, selection, skip, limit, cursor_prefix } = query;
        let pattern = pattern.map(|pattern| pattern.to_string()).unwrap_or_default();
        let names = names.iter().map(LogName::to_string).collect();
        let request = v1::InspectLogsRequest {
            pattern,
            names,
            selection: selection.on_wire().into(),
            skip,
            limit,
            cursor_prefix,
        };
        let call = |channel| async { client(channel).inspect_logs(request.clone()).await };
        decode(self.cluster().call(Target::Any, call).await.map_err(CallError::into_request_error)?)
    }

    /// Returns the settings and the last hour of a node, and the cluster's backups. Needs `monitor` on `*`.
    pub async fn inspect_node(&self, node: NodeId) -> Result<InspectedNode, RequestError> {
        let call = |channel| async { client(channel).inspect_node(v1::InspectNodeRequest {}).await };
        let answer = self.cluster().call(Target::Node(node), call).await.map_err(CallError::into_request_error)?;
        Ok(InspectedNode::of(answer.value))
    }

    /// Reports to the cluster that a backup is complete. Needs `administer` on `*`. May be repeated.
    pub async fn report_backup(&self, report: BackupReport) -> Result<(), RequestError> {
        let BackupReport { id, store, pattern, created_at, logs, bytes } = report;
        let request = v1::BackupReport { id, store, pattern, created_at: created_at.get(), logs, bytes };
        let call = |channel| async { client(channel).report_backup(request.clone()).await };
        self.cluster().call(Target::Any, call).await.map(drop).map_err(CallError::into_request_error)
    }
}

fn content_of(mut content: v1::LogContent) -> Result<LogContent, MalformedResponse> {
    let queues = std::mem::take(&mut content.queues).into_iter().map(TryFromMessage::of).collect::<Result<_, _>>()?;
    Ok(LogContent { queues, ..LogContent::of(content) })
}

impl TryFromMessage<v1::InspectLogsResponse> for InspectedLogs {
    fn of(page: v1::InspectLogsResponse) -> Result<Self, MalformedResponse> {
        let mut logs = Vec::new();
        for inspected in page.logs {
            let summary: LogSummary = TryFromMessage::of(inspected.log.unwrap_or_default())?;
            logs.push((summary, inspected.content.map(content_of).transpose()?));
        }
        Ok(Self { logs, total: page.total, topics: page.topics })
    }
}

fn client(channel: Channel) -> InspectionClient {
    InspectionClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES)
}
