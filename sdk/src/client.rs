//! Client of a cluster: sends each request to a node that can answer it.

use std::sync::Arc;

use quipu_protocol::environment::Environment;
use quipu_protocol::v1::cluster_client::ClusterClient;
use quipu_protocol::v1::operator_client::OperatorClient;
use quipu_protocol::{
    ClusterId, ClusterLevel, CursorName, LogId, LogName, LogPattern, NodeId, OffsetRange, ReaderGroupName, Timestamp,
    v1,
};

use crate::cluster::{CallError, Cluster, Silence, Target};
use crate::errors::UpgradeError;
use crate::reader::read_error;
use crate::requests::{Offsets, decode, offset_at, offsets, status, status_of_majority};
use crate::upgrades::{self, FinalizedUpgrade};
use crate::wire::FromMessage;
use crate::{
    AlterLogError, AlteredLog, Barrier, ClientConfig, ClusterStatus, ConfigError, Consistency, CreateLogError,
    CreatedLog, Cursor, CursorDescription, CursorError, DeleteLogError, Founding, GroupDescription, GroupError,
    GroupSummary, LocalOffsets, LogAlteration, LogConfig, LogDescription, LogError, LogFilterChange, LogRef,
    LogSummary, Logs, OffsetAt, PlacementError, Position, Positions, Producer, ProducerConfig, Queue, QueueDescription,
    QueueError, QueueName, ReadError, ReadFrom, Reader, ReaderConfig, ReaderGroup, RequestError, Staleness, cursors,
    groups, queues,
};

/// Client of a cluster, which it reaches through any of the nodes. Cheap to clone. Clones share
/// connections and the known leaders.
#[derive(Clone)]
pub struct Client {
    cluster: Arc<Cluster>,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut fields = f.debug_struct("Client");
        fields.field("bootstrap", &self.cluster.config.bootstrap).field("cluster", &self.cluster.id()).finish()
    }
}

impl Client {
    /// Creates a client of the cluster that `config` names. Connects on first use.
    ///
    /// # Errors
    /// Fails if an address is invalid, a value of `config` is out of its bounds, or it has a login without TLS.
    pub fn new(config: ClientConfig, environment: Environment) -> Result<Self, ConfigError> {
        Ok(Self { cluster: Cluster::new(config, environment)? })
    }

    pub(crate) const fn cluster(&self) -> &Arc<Cluster> {
        &self.cluster
    }

    /// Returns the id of the cluster.
    pub async fn cluster_id(&self) -> Result<ClusterId, RequestError> {
        self.cluster.bind().await.map_err(CallError::into_request_error)
    }

    /// Creates a log. Succeeds again for a log that exists with an equal
    /// configuration.
    ///
    /// ```no_run
    /// # use quipu_sdk::{Client, LogConfig};
    /// # async fn example(client: &Client) -> Result<(), quipu_sdk::BoxError> {
    /// let a_week = 7 * 24 * 3_600_000;
    /// client.create_log(&"orders".parse()?, LogConfig::default().replicas(3).retention_ms(a_week)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`CreateLogError::Exists`] if the log exists with another configuration.
    pub async fn create_log(&self, log: &LogName, config: LogConfig) -> Result<CreatedLog, CreateLogError> {
        let request = || v1::CreateLogRequest { name: log.to_string(), config: Some(config.on_wire()) };
        let call = |channel| async { ClusterClient::new(channel).create_log(request()).await };
        let answer = self.cluster.call(Target::Any, call).await.map_err(|error| CreateLogError::of(log, error))?;
        Ok(decode(answer)?)
    }

    /// Changes a log's configuration. All replicas apply it within moments of the response. May be
    /// repeated. Does not change a log that is created under the same name in the meantime.
    pub async fn alter_log(
        &self,
        log: impl Into<LogRef<'_>>,
        change: LogAlteration,
    ) -> Result<AlteredLog, AlterLogError> {
        let log: LogRef<'_> = log.into();
        let name = log.name();
        let unknown = || AlterLogError::UnknownLog { log: name.clone(), maybe_done: false };
        let id = match log.id() {
            Some(id) => id,
            None => self.find_log(log).await?.ok_or_else(unknown)?.id,
        };
        let request = || v1::AlterLogRequest { name: name.to_string(), change: Some(change.on_wire()), id: id.get() };
        let call = |channel| async { ClusterClient::new(channel).alter_log(request()).await };
        let answer = self.cluster.call(Target::Any, call).await.map_err(|error| AlterLogError::of(name, error))?;
        Ok(decode(answer)?)
    }

    /// Deletes a log and all its records on every node. Returns the deleted log.
    ///
    /// The name can be reused at once. A new log of that name has another id, and producers and
    /// readers of the deleted log never use it. May be repeated. To repeat the call after another
    /// log may have been created under the name, name the log [by its id](LogRef::new).
    pub async fn delete_log(&self, log: impl Into<LogRef<'_>>) -> Result<LogSummary, DeleteLogError> {
        let log: LogRef<'_> = log.into();
        let name = log.name();
        let found = self.find_log(log).await?;
        let found = found.ok_or_else(|| DeleteLogError::UnknownLog { log: name.clone() })?;
        let request = || v1::DeleteLogRequest { name: name.to_string(), id: found.id.get() };
        let call = |channel| async { ClusterClient::new(channel).delete_log(request()).await };
        // The id keeps a retry from deleting a later log of the same name.
        self.cluster.call(Target::Any, call).await.map_err(|error| DeleteLogError::of(name, error))?;
        Ok(found)
    }

    /// Finds a log in the catalog. Returns `None` if no log has the name, or if `log` names an id and the log has
    /// another.
    async fn find_log(&self, log: LogRef<'_>) -> Result<Option<LogSummary>, RequestError> {
        let found = self.logs(Some(log.name().into())).next().await?;
        Ok(found.filter(|found| log.id().is_none_or(|id| id == found.id)))
    }

    /// Lists all logs, sorted by name.
    pub async fn list_logs(&self) -> Result<Vec<LogSummary>, RequestError> {
        let mut logs = self.logs(None);
        let mut all = Vec::new();
        while let Some(log) = logs.next().await? {
            all.push(log);
        }
        Ok(all)
    }

    /// Lists the logs whose names match `pattern`, sorted by name. Without a pattern, lists all
    /// logs. Pages are requested as needed.
    pub fn logs(&self, pattern: Option<LogPattern>) -> Logs {
        Logs::new(Arc::clone(&self.cluster), pattern)
    }

    /// Describes a log and each of its replicas.
    pub async fn describe_log(&self, log: impl Into<LogRef<'_>>) -> Result<LogDescription, LogError> {
        let log: LogRef<'_> = log.into();
        let log_id = log.id_on_wire();
        let log = log.name();
        let request = || v1::DescribeLogRequest { name: log.to_string(), id: log_id };
        let call = |channel| async { ClusterClient::new(channel).describe_log(request()).await };
        let answer = self.cluster.call(Target::Any, call).await.map_err(|error| LogError::of(log, error))?;
        Ok(decode(answer)?)
    }

    /// Returns the nodes and the number of logs, as a node of the majority sees them. Only if none of these answers, it
    /// is the view of a node that is cut off. Fails with [`RequestError::NoCluster`] if only empty nodes answer.
    pub async fn status(&self) -> Result<ClusterStatus, RequestError> {
        let answer = status_of_majority(&self.cluster).await.map_err(CallError::into_request_error)?;
        Ok(FromMessage::of(answer))
    }

    /// Returns the time for which no node has answered although a request is open; `None` if no
    /// request is open.
    ///
    /// Requests are retried until they time out. This is only for showing progress to a waiting
    /// user. A request that timed out, or whose future was dropped, counts until the next answer.
    pub fn silence(&self) -> Option<Silence> {
        self.cluster.describe_silence()
    }

    /// Permits a node without a cluster to create one. The permit lasts only a few seconds, so repeat the call while the
    /// result is [`Founding::Waiting`]. With TLS, only the built-in administrator may call it.
    ///
    /// For nodes that are configured with an address to join, `nodes` is the number of founders: they are the nodes 1 to
    /// that number. For nodes with a list of peers, it is `None`.
    ///
    /// Call it once in the life of a cluster. At a later time, when all its nodes had started with empty data directories
    /// by mistake, it would create a second cluster.
    pub async fn create_cluster(&self, nodes: Option<u32>) -> Result<Founding, PlacementError> {
        let request = v1::CreateClusterRequest { nodes: nodes.unwrap_or(0) };
        let call = |channel| async move { OperatorClient::new(channel).create_cluster(request).await };
        let answer = self.cluster.call(Target::Any, call).await.map_err(PlacementError::of)?.value;
        Ok(match answer.cluster_id {
            0 => Founding::Waiting(answer.waits_for),
            cluster if answer.existed => Founding::Existed(ClusterId::new(cluster)),
            cluster => Founding::Created(ClusterId::new(cluster)),
        })
    }

    /// Returns the level of the cluster, as one node knows it. Unlike [`status`](Self::status), it asks no other node.
    pub async fn cluster_level(&self) -> Result<ClusterLevel, RequestError> {
        upgrades::level(&self.cluster).await
    }

    /// Raises the cluster to `level`, which ends an upgrade. No node can return to a build without that level
    /// afterwards. It is refused unless every node answers and supports the level. May be repeated.
    ///
    /// ```no_run
    /// # async fn example(client: &quipu_sdk::Client) -> Result<(), quipu_sdk::BoxError> {
    /// client.finalize_upgrade(quipu_sdk::ClusterLevel::LATEST).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn finalize_upgrade(&self, level: ClusterLevel) -> Result<FinalizedUpgrade, UpgradeError> {
        upgrades::finalize(&self.cluster, level).await
    }

    /// Returns the log filter of `node`, after changing it if `filter` is given: a level (`debug`)
    /// or directives (`info,quipu_raft=debug`). May be repeated. Sent to this node only.
    pub async fn log_filter(&self, node: NodeId, filter: Option<&str>) -> Result<LogFilterChange, RequestError> {
        let request = || v1::ChangeLogFilterRequest { filter: filter.unwrap_or_default().to_owned() };
        let call = |channel| async { OperatorClient::new(channel).change_log_filter(request()).await };
        let answer = self.cluster.call(Target::Node(node), call).await.map_err(CallError::into_request_error)?;
        let v1::ChangeLogFilterResponse { before, now } = answer.value;
        Ok(LogFilterChange { before, now })
    }

    /// Returns the offsets of a log that can be read.
    pub async fn offsets(&self, log: impl Into<LogRef<'_>>, consistency: Consistency) -> Result<OffsetRange, LogError> {
        let log: LogRef<'_> = log.into();
        let log_id = log.id_on_wire();
        let log = log.name();
        let target = match consistency {
            Consistency::Linearizable => Target::Leader(log.clone()),
            Consistency::Local => Target::Any,
        };
        let offsets = offsets(&self.cluster, target, log, log_id, consistency).await;
        offsets.map(|offsets| offsets.range).map_err(|error| LogError::of(log, error))
    }

    /// Finds the first record whose timestamp is at or after `at`, exact to the record. Records
    /// after it may have earlier timestamps, since producers set them in any order.
    pub async fn offset_at(
        &self,
        log: impl Into<LogRef<'_>>,
        at: Timestamp,
        consistency: Consistency,
    ) -> Result<OffsetAt, LogError> {
        let log: LogRef<'_> = log.into();
        let log_id = log.id_on_wire();
        let log = log.name();
        let target = match consistency {
            Consistency::Linearizable => Target::Leader(log.clone()),
            Consistency::Local => Target::Any,
        };
        let found = offset_at(&self.cluster, target, log, log_id, at, consistency).await;
        found.map(|(_, found)| found).map_err(|error| LogError::of(log, error))
    }

    /// Returns a barrier. Every record that was acknowledged before this call lies before its end.
    /// The leader answers after confirming its majority. [Readers](ReaderConfig::after) of any
    /// replica can wait for the barrier.
    pub async fn barrier(&self, log: impl Into<LogRef<'_>>) -> Result<Barrier, LogError> {
        let log: LogRef<'_> = log.into();
        let log_id = log.id_on_wire();
        let log = log.name();
        let settled = offsets(&self.cluster, Target::Leader(log.clone()), log, log_id, Consistency::Linearizable).await;
        let Offsets { log_id, range, .. } = settled.map_err(|error| LogError::of(log, error))?;
        Ok(Barrier { log: LogId::new(log_id), end: range.end() })
    }

    /// Returns the offsets of one replica's own copy, and how old they may be. Uses any replica if
    /// `node` is `None`.
    pub async fn local_offsets(
        &self,
        log: impl Into<LogRef<'_>>,
        node: Option<NodeId>,
    ) -> Result<LocalOffsets, ReadError> {
        let log: LogRef<'_> = log.into();
        let log_id = log.id_on_wire();
        let log = log.name();
        if let Some(node) = node.filter(|node| self.cluster.address_of(*node).is_none()) {
            status(&self.cluster).await.map_err(|error| read_error(log, error, None))?;
            if self.cluster.address_of(node).is_none() {
                return Err(ReadError::UnknownNode { node });
            }
        }
        let target = node.map_or(Target::Any, Target::Node);
        let local = offsets(&self.cluster, target, log, log_id, Consistency::Local).await;
        let Offsets { range, staleness, .. } = local.map_err(|error| read_error(log, error, None))?;
        // Without a report from the node, the age is unknown.
        let staleness = staleness.unwrap_or(Staleness { leader_end: range.end(), age: None });
        Ok(LocalOffsets { range, staleness })
    }

    /// Returns a cursor of a log: a named position that the log stores. Unless the log is named
    /// [by its id](LogRef::new), the first use binds it to the log that has the name then.
    ///
    /// ```no_run
    /// # use quipu_sdk::{Client, LogName, Offset};
    /// # async fn example(client: &Client, log: &LogName) -> Result<(), quipu_sdk::BoxError> {
    /// let cursor = client.cursor(log, &"billing".parse()?);
    /// cursor.commit(Offset::new(42)).await?;
    /// println!("{:?}", cursor.get().await?);
    /// # Ok(())
    /// # }
    /// ```
    pub fn cursor<'a>(&self, log: impl Into<LogRef<'a>>, name: &CursorName) -> Cursor {
        Cursor::new(Arc::clone(&self.cluster), log.into(), name.clone())
    }

    /// Lists the cursors of a log whose names begin with `prefix`, sorted by name. An empty prefix
    /// matches all. Includes every commit that was acknowledged before.
    pub async fn cursors(
        &self,
        log: impl Into<LogRef<'_>>,
        prefix: &str,
    ) -> Result<Vec<CursorDescription>, CursorError> {
        cursors::list(&self.cluster, log.into(), prefix).await
    }

    /// Returns a handle to a work queue of a log. This sends no request. [`Queue`] has an example.
    pub fn queue<'a>(&self, log: impl Into<LogRef<'a>>, name: &QueueName) -> Queue {
        Queue::new(Arc::clone(&self.cluster), log.into(), name.clone())
    }

    /// Describes the work queues of a log, sorted by name. Includes everything that was acknowledged before.
    pub async fn queues(&self, log: impl Into<LogRef<'_>>) -> Result<Vec<QueueDescription>, QueueError> {
        let (_, descriptions) = queues::list(&self.cluster, log.into()).await?;
        Ok(descriptions)
    }

    /// Creates a producer for a log. If the log does not exist, the first append fails. Unless the
    /// log is named [by its id](LogRef::new), the first append binds the producer to the log that
    /// has the name then.
    ///
    /// Starts a task, and therefore needs the environment's runtime.
    ///
    /// ```no_run
    /// # use quipu_sdk::{Client, Compression, LogName, ProducerConfig};
    /// # async fn example(client: &Client, log: &LogName) -> Result<(), quipu_sdk::BoxError> {
    /// let producer = client.producer(log, ProducerConfig::default().compression(Compression::Lz4))?;
    /// let delivery = producer.send(producer.record("paid")).await?;
    /// println!("stored at {}", delivery.await?);
    /// producer.close().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails if a value of `config` is out of its bounds.
    pub fn producer<'a>(&self, log: impl Into<LogRef<'a>>, config: ProducerConfig) -> Result<Producer, ConfigError> {
        config.validate()?;
        Ok(Producer::start(Arc::clone(&self.cluster), log.into(), config))
    }

    /// Creates a reader of a log. If the log does not exist, the first call of [`Reader::next`]
    /// fails.
    ///
    /// ```no_run
    /// # use quipu_sdk::{Client, LogName, ReadFrom, ReaderConfig};
    /// # async fn example(client: &Client, log: &LogName) -> Result<(), quipu_sdk::BoxError> {
    /// let mut reader = client.reader(log, ReaderConfig::default().from(ReadFrom::End).follow(true))?;
    /// while let Some(record) = reader.next().await? {
    ///     println!("{} {:?}", record.offset, record.value);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails if a value of `config` is out of its bounds, or if its barrier belongs to another log.
    pub fn reader<'a>(&self, log: impl Into<LogRef<'a>>, config: ReaderConfig) -> Result<Reader, ConfigError> {
        let log: LogRef<'_> = log.into();
        config.validate()?;
        // A barrier with the log id 0 names no log.
        let barrier_log = config.after.map(|barrier| barrier.log).filter(|id| id.get() != 0);
        if let (Some(log), Some(barrier)) = (log.id(), barrier_log)
            && log != barrier
        {
            return Err(ConfigError::BarrierOfOtherLog { log, barrier });
        }
        Ok(Reader::new(Arc::clone(&self.cluster), log, config))
    }

    /// Creates a reader that continues at a saved [position](Reader::position), instead of at `config.from`. If the log
    /// was deleted, [`Reader::next`] fails with [`ReadError::UnknownLog`], even if another log has its name now. If the
    /// position belongs to another cluster, it fails with [`ReadError::Diverged`], unless the client's cluster was
    /// recovered from that cluster and has kept all records before the position.
    pub fn reader_at(&self, log: &LogName, position: Position, config: ReaderConfig) -> Result<Reader, ConfigError> {
        let config = ReaderConfig { from: ReadFrom::Offset(position.next), ..config };
        Ok(self.reader(LogRef::new(log, position.log), config)?.checking(log, position))
    }

    /// Returns a reader group to join. Its members share the logs whose names match `pattern`,
    /// including logs that are created later.
    ///
    /// ```no_run
    /// # use quipu_sdk::{Client};
    /// # async fn example(client: &Client) -> Result<(), quipu_sdk::BoxError> {
    /// let mut member = client.reader_group(&"billing".parse()?, &"orders/*".parse()?).join().await?;
    /// let delivered = member.next().await?;
    /// println!("{} records of {}", delivered.records.len(), delivered.log);
    /// let committed = member.commit().await?;
    /// println!("another member reads {:?} again", committed.lost);
    /// member.leave().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn reader_group(&self, group: &ReaderGroupName, pattern: &LogPattern) -> ReaderGroup {
        ReaderGroup::new(Arc::clone(&self.cluster), group.clone(), pattern.clone())
    }

    /// Returns the default storage of a reader group's positions: a cursor in each log. Use it to
    /// build a [`Positions`] of your own on top.
    pub fn group_positions(&self, group: &ReaderGroupName) -> Arc<dyn Positions> {
        Arc::new(groups::CursorPositions::new(Arc::clone(&self.cluster), group))
    }

    /// Returns the cursor that stores a reader group's position in a log by default.
    pub fn group_cursor<'a>(&self, group: &ReaderGroupName, log: impl Into<LogRef<'a>>) -> Cursor {
        self.cursor(log, groups::CursorPositions::new(Arc::clone(&self.cluster), group).cursor())
    }

    /// Describes a reader group, its members and their logs.
    pub async fn describe_reader_group(&self, group: &ReaderGroupName) -> Result<GroupDescription, GroupError> {
        groups::describe(&self.cluster, group).await
    }

    /// Deletes a reader group. Returns false if there was none. Its positions are cursors in the logs, and
    /// remain. Members that still run lose their logs, and join again. May be repeated.
    pub async fn delete_reader_group(&self, group: &ReaderGroupName) -> Result<bool, GroupError> {
        groups::delete(&self.cluster, group).await
    }

    /// Lists all reader groups, sorted by name.
    pub async fn reader_groups(&self) -> Result<Vec<GroupSummary>, GroupError> {
        groups::list(&self.cluster).await
    }
}
