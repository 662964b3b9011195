//! Every refusal in one table: its fields, its gRPC status, the retries that help, its possible
//! effect, and its message.
//!
//! Each row generates the constructor of a [`v1::Error`], and determines the status that the error travels in, its
//! `reason` in the metrics of a node, and the next step of a client. The error carries the retry and the effect as
//! fields too, for the clients of an earlier release, which lack the row.
//!
//! To add a refusal, add its message and its number in `Error.kind` to `error.proto`, generate the
//! code, and add a row.
//!
//! The status is for generic gRPC clients, which do not know the kinds. It is chosen so that their usual reaction is
//! safe:
//!
//! - `Unavailable` and `ResourceExhausted`: the same request may be sent again to the same node.
//! - `Aborted`: a sequence or an epoch has changed. See `google.rpc.Code`.
//! - `FailedPrecondition`: the same node refuses the same request until something else is done.

mod messages;
#[cfg(test)]
pub(crate) mod tests;

use tonic::Code;

use crate::v1::cursor_refused::Reason;
use crate::v1::error::{Kind, Retry as WireRetry};
use crate::{
    ByteCount, CheckpointId, ClusterId, ClusterLevel, LogConfig, NodeId, Offset, OffsetRange, ProducerEpoch,
    ProducerId, Sequence, WriterEpoch, v1,
};
use messages::{cursor_reason, held, shortened, upgrade_obstacles, within_a_header};

/// Properties of a kind of refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// Name of the kind, as in `quipu.v1.Error`. The `reason` in metrics.
    pub name: &'static str,
    /// gRPC status code.
    pub status: Code,
    /// Node at which a retry helps.
    pub retry: Retry,
    /// Possible effect of the request.
    pub changed: Changed,
}

/// Node at which a retry of the same request helps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// None: the request is refused again.
    Never,
    /// The node that has refused, after a wait.
    Later,
    /// The leader of the log.
    Leader,
    /// A node that has another replica of the log.
    OtherReplica,
    /// Any other node.
    OtherNode,
}

impl Retry {
    const fn on_wire(self) -> WireRetry {
        match self {
            Self::Never => WireRetry::Never,
            Self::Later => WireRetry::Later,
            Self::Leader => WireRetry::Leader,
            Self::OtherReplica => WireRetry::OtherReplica,
            Self::OtherNode => WireRetry::OtherNode,
        }
    }

    const fn from_wire(retry: WireRetry) -> Self {
        match retry {
            WireRetry::Unspecified | WireRetry::Never => Self::Never,
            WireRetry::Later => Self::Later,
            WireRetry::Leader => Self::Leader,
            WireRetry::OtherReplica => Self::OtherReplica,
            WireRetry::OtherNode => Self::OtherNode,
        }
    }
}

/// Possible effect of a refused request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Changed {
    /// It has changed nothing, and never will.
    Nothing,
    /// It may have been carried out, or may yet be.
    Unknown,
}

/// Derives everything from the rows. A row is a function that makes the refusal:
/// `name(arguments) => Kind { fields of its message }`, and its properties.
macro_rules! refusals {
    ($(
        $(#[$about:meta])*
        $name:ident($($argument:ident: $type:ty),*) => $kind:ident { $($field:tt)* },
            status: $status:ident, retry: $retry:ident, changed: $changed:ident,
            message: $message:expr;
    )*) => {
        /// Names of all kinds of refusals.
        pub const NAMES: &[&str] = &[$(stringify!($name)),*];

        impl Kind {
            /// Properties of this kind.
            pub const fn refusal(&self) -> Refusal {
                match self {
                    $(Self::$kind(_) => Refusal {
                        name: stringify!($name),
                        status: Code::$status,
                        retry: Retry::$retry,
                        changed: Changed::$changed,
                    },)*
                }
            }
        }

        impl v1::Error {
            $(
                $(#[$about])*
                pub fn $name($($argument: $type),*) -> Self {
                    let message = $message;
                    Self::new(message, Kind::$kind(v1::$kind { $($field)* }.into()))
                }
            )*
        }
    };
}

refusals! {
    /// Only the leader of the log can answer: `leader` if that is known. `replicas` are the nodes
    /// that have a replica.
    not_leader(leader: Option<v1::Peer>, replicas: Vec<v1::Peer>) => NotLeader {
            node: leader.as_ref().map_or(0, |leader| leader.node),
            address: leader.map(|leader| leader.address).unwrap_or_default(),
            replicas,
        },
        status: FailedPrecondition, retry: Leader, changed: Nothing,
        message: match &leader {
            Some(leader) => format!("node {} at {} leads the log", leader.node, leader.address),
            None => "this node does not lead the log and knows no leader".to_owned(),
        };

    /// There is no log of that name.
    unknown_log(name: &str) => UnknownLog { name: name.to_owned() },
        status: NotFound, retry: OtherNode, changed: Nothing,
        message: format!("there is no log {name:?}");

    /// A log of that name exists with another configuration.
    log_exists(name: &str, config: LogConfig) => LogExists { name: name.to_owned(), config: Some(config) },
        status: AlreadyExists, retry: Never, changed: Nothing,
        message: format!("log {name:?} exists with another configuration: {config}");

    /// A field of the request is invalid.
    invalid_argument(field: &str, reason: impl ToString) => InvalidArgument {
            field: field.to_owned(),
            reason: shortened(reason.to_string()),
        },
        status: InvalidArgument, retry: Never, changed: Nothing,
        message: format!("{field}: {}", shortened(reason.to_string()));

    /// A record batch is malformed.
    bad_batch(reason: v1::bad_batch::Reason, why: impl ToString) => BadBatch { reason: reason.into() },
        status: InvalidArgument, retry: Never, changed: Nothing,
        message: why;

    /// Something is larger than `bound` allows.
    too_large(bound: &str, limit: u64, actual: u64) => TooLarge { bound: bound.to_owned(), limit, actual },
        status: InvalidArgument, retry: Never, changed: Nothing,
        message: format!("{actual} is over {bound}, which is {limit}");

    /// The `setting` of the log does not allow the batch. `why` is for users.
    not_accepted(setting: &str, why: impl ToString) => NotAccepted { setting: setting.to_owned() },
        status: InvalidArgument, retry: Never, changed: Nothing,
        message: why;

    /// The queue with the limit `bound` is full.
    overloaded(bound: &str, limit: u64) => Overloaded { bound: bound.to_owned(), limit },
        status: ResourceExhausted, retry: Later, changed: Nothing,
        message: format!("{bound} ({limit}) is used up: try again later");

    /// The disk of `node`, which the log needs, has `free` bytes left and needs `bound`.
    /// `largest_logs` take the most space.
    no_space(node: NodeId, free: u64, bound: u64, largest_logs: Vec<v1::DiskUsage>) => NoSpace {
            node: node.get(),
            free,
            bound,
        },
        status: ResourceExhausted, retry: Later, changed: Nothing,
        message: format!(
            "the disk of node {node} is nearly full: {} are free, and {} have to be (storage.low_space_bytes and a \
             file of the journal){}",
            ByteCount(free),
            ByteCount(bound),
            largest_logs.into_iter().map(|usage| format!("; {}", usage.into_usage())).collect::<String>()
        );

    /// `offset` is outside of `range`, which the log has.
    out_of_range(offset: Offset, range: OffsetRange) => OutOfRange {
            start: range.start().get(),
            end: range.end().get(),
        },
        status: OutOfRange, retry: Never, changed: Nothing,
        message: if offset < range.start() {
            format!("offset {offset} is below the log's start, which is {}", range.start())
        } else {
            format!("offset {offset} is above the log's end, which is {}", range.end())
        };

    /// A log cannot have more replicas than there are nodes.
    too_few_nodes(replicas: u32, nodes: u32) => TooFewNodes { replicas, nodes },
        status: FailedPrecondition, retry: Never, changed: Nothing,
        message: format!("{replicas} replicas need as many nodes, the cluster has {nodes}");

    /// The log does not know the producer.
    unknown_producer(id: ProducerId) => UnknownProducer { producer_id: id.get() },
        status: FailedPrecondition, retry: Never, changed: Nothing,
        message: format!(
            "the log does not know producer {id}, or no longer: it has to start at sequence 0, soon after its id was \
             allocated"
        );

    /// The producer id is in use under a newer epoch.
    producer_fenced(id: ProducerId, current: ProducerEpoch) => ProducerFenced {
            producer_id: id.get(),
            current_epoch: current.get().into(),
        },
        status: Aborted, retry: Never, changed: Nothing,
        message: format!("producer {id} is fenced: its epoch is {current} now");

    /// The coordinator of a transactional id has refused a request.
    transaction_refused(reason: v1::transaction_refused::Reason) => TransactionRefused { reason: reason.into() },
        status: Aborted, retry: Never, changed: Nothing,
        message: reason.to_string();

    /// The batch does not follow the last one of its producer.
    out_of_sequence(id: ProducerId, expected: Sequence, actual: Sequence) => OutOfSequence {
            producer_id: id.get(),
            expected: expected.get(),
            actual: actual.get(),
        },
        status: Aborted, retry: Never, changed: Nothing,
        message: format!("producer {id} sent sequence {actual} where {expected} is next");

    /// Another holder has acquired the log's writer epoch.
    fenced(current: WriterEpoch, holder: &str) => Fenced { current_epoch: current.get(), holder: holder.to_owned() },
        status: Aborted, retry: Never, changed: Nothing,
        message: format!("the writer is fenced: {holder:?} holds epoch {current}");

    /// The writer epoch has never been acquired.
    epoch_ahead(current: WriterEpoch) => EpochAhead { current_epoch: current.get() },
        status: FailedPrecondition, retry: Never, changed: Nothing,
        message: format!("that writer epoch was never acquired: the log's is {current}");

    /// The writer epoch is not the one that an acquisition expects.
    epoch_mismatch(current: WriterEpoch, holder: &str) => EpochMismatch {
            current_epoch: current.get(),
            holder: holder.to_owned(),
        },
        status: Aborted, retry: Never, changed: Nothing,
        message: format!("the log's writer epoch is {current}, not the expected one");

    /// The log requires a writer epoch.
    writer_required() => WriterRequired {},
        status: FailedPrecondition, retry: Never, changed: Nothing,
        message: "this log requires a writer epoch";

    /// The log does not end at the offset that the append expects.
    offset_mismatch(end: Offset) => OffsetMismatch { end: end.get() },
        status: Aborted, retry: Never, changed: Nothing,
        message: format!("the log ends at {end}, not at the expected offset");

    /// A cursor cannot be changed as requested.
    cursor_refused(cursor: &str, reason: Reason) => CursorRefused { cursor: cursor.to_owned(), reason: Some(reason) },
        status: Aborted, retry: Never, changed: Nothing,
        message: format!("cursor {cursor:?}: {}", cursor_reason(&reason));

    /// There is no reader group of that name.
    unknown_reader_group(name: &str) => UnknownReaderGroup { name: name.to_owned() },
        status: NotFound, retry: Never, changed: Nothing,
        message: format!("there is no reader group {name:?}: joining creates it");

    /// The reader group does not have this member, or no longer.
    unknown_reader_member(group: &str, member: u64) => UnknownReaderMember { group: group.to_owned(), member },
        status: Aborted, retry: Never, changed: Nothing,
        message: format!("reader group {group:?} has no member {member}, or no longer: join again");

    /// The reader group has members and another pattern.
    other_pattern(group: &str, pattern: &str) => OtherPattern { pattern: pattern.to_owned() },
        status: FailedPrecondition, retry: Never, changed: Nothing,
        message: format!(
            "reader group {group:?} shares the logs of {pattern:?}: join with that pattern, or with another one once \
             the group has no members"
        );

    /// No log matches the pattern of the reader group.
    no_matching_logs(pattern: &str) => NoMatchingLogs { pattern: pattern.to_owned() },
        status: FailedPrecondition, retry: Never, changed: Nothing,
        message: format!("no log matches {pattern:?}: create one, or join and wait for logs");

    /// The batch may have been appended. `why` is for users.
    outcome_unknown(why: impl ToString) => OutcomeUnknown {},
        status: Unknown, retry: OtherNode, changed: Unknown,
        message: why;

    /// No answer is possible now. `why` is for users.
    unavailable(why: impl ToString) => Unavailable {},
        status: Unavailable, retry: OtherNode, changed: Nothing,
        message: why;

    /// The replica on `node` is damaged.
    damaged(node: NodeId, why: impl ToString) => Damaged { node: node.get() },
        status: DataLoss, retry: OtherReplica, changed: Nothing,
        message: why;

    /// The object store has lost the records at these `offsets`.
    records_lost(offsets: OffsetRange) => RecordsLost { start: offsets.start().get(), end: offsets.end().get() },
        status: DataLoss, retry: Never, changed: Nothing,
        message: format!("the object store has lost the records at offsets {offsets}: see `quipu tier check`");

    /// `node` has no replica of the log. `replicas` are the nodes that have one.
    no_such_replica(node: NodeId, replicas: Vec<v1::Peer>) => NoSuchReplica { node: node.get(), replicas },
        status: FailedPrecondition, retry: OtherReplica, changed: Nothing,
        message: format!("node {node} has no replica of the log");

    /// The answer of a replica may be older than the reader accepts.
    too_stale(stale: v1::TooStale) => TooStale { ..stale },
        status: FailedPrecondition, retry: OtherReplica, changed: Nothing,
        message: format!(
            "the data of node {} is {}, and the reader accepts {} ms: it ends at {}, and the leader has reported {}",
            stale.node,
            stale.age_ms.map_or("of unknown age".to_owned(), |age| format!("up to {age} ms old")),
            stale.max_age_ms,
            stale.end,
            stale.leader_end
        );

    /// `node` has applied the log up to `end`, and not yet up to `at_least`.
    not_yet_applied(node: NodeId, at_least: Offset, end: Offset) => NotYetApplied {
            node: node.get(),
            at_least: at_least.get(),
            end: end.get(),
        },
        status: FailedPrecondition, retry: OtherReplica, changed: Nothing,
        message: format!("node {node} has applied up to {end} and not yet up to {at_least}");

    /// A trim would delete records that cursors hold.
    records_held(holds: Vec<v1::Hold>) => RecordsHeld { ..within_a_header(holds) },
        status: FailedPrecondition, retry: Never, changed: Nothing,
        message: held(&holds);

    /// A call to the upload or checkpoint `id` was refused. `why` is for users.
    checkpoint_refused(id: CheckpointId, reason: v1::checkpoint_refused::Reason, why: impl ToString) => CheckpointRefused {
            id: id.get(),
            reason: reason.into(),
        },
        status: FailedPrecondition, retry: Never, changed: Nothing,
        message: format!("checkpoint {id}: {}", why.to_string());

    /// A call for the cluster `expected` has reached `node`, which belongs to `cluster`. That one may
    /// have been recovered from the expected one.
    other_cluster(node: NodeId, cluster: ClusterId, expected: ClusterId, is_recovered: bool) => OtherCluster {
            cluster_id: cluster.get(),
            expected: expected.get(),
            is_recovered,
            name: None,
        },
        status: FailedPrecondition, retry: OtherNode, changed: Nothing,
        message: format!("node {node} belongs to cluster {cluster}, and the call is for cluster {expected}");

    /// The connection has no valid login. `why` is for users.
    unauthenticated(why: impl ToString) => Unauthenticated {},
        status: Unauthenticated, retry: Never, changed: Nothing,
        message: why;

    /// The user lacks a permission. `why` is for users.
    permission_denied(denied: v1::PermissionDenied, why: impl ToString) => PermissionDenied { ..denied },
        status: PermissionDenied, retry: Never, changed: Nothing,
        message: why;

    /// The user has used up `quota` on this node for now.
    throttled(quota: &str, limit: u64, retry_after_ms: u64) => Throttled { quota: quota.to_owned(), limit, retry_after_ms },
        status: ResourceExhausted, retry: Later, changed: Nothing,
        message: format!("the user's quota {quota} ({limit}) is used up on this node: try again in {retry_after_ms} ms");

    /// The request would exceed the user's `quota`.
    quota_exceeded(quota: &str, limit: u64) => QuotaExceeded { quota: quota.to_owned(), limit },
        status: FailedPrecondition, retry: Never, changed: Nothing,
        message: format!("the user's quota {quota} ({limit}) is used up: an administrator can raise it with `quipu user quota`");

    /// There is no user of that name.
    unknown_user(name: &str) => UnknownUser { name: name.to_owned() },
        status: NotFound, retry: Never, changed: Nothing,
        message: format!("there is no user {name:?}: `quipu user list` shows all users");

    /// A user of that name exists.
    user_exists(name: &str) => UserExists { name: name.to_owned() },
        status: AlreadyExists, retry: Never, changed: Nothing,
        message: format!("user {name:?} exists: `quipu user rotate` gives it a new secret");

    /// The cluster cannot get `level`, because the builds of the nodes `lacking` do not support it, or those of the
    /// nodes that are `down` are unknown.
    upgrade_blocked(level: ClusterLevel, lacking: &[NodeId], down: &[NodeId]) => UpgradeBlocked {
            level: level.get(),
            lacking: lacking.iter().map(|node| node.get()).collect(),
            down: down.iter().map(|node| node.get()).collect(),
        },
        status: FailedPrecondition, retry: Never, changed: Nothing,
        message: upgrade_obstacles(level, lacking, down);

    /// `features`, a noun in the plural, need the level `required`, and the cluster has only `level`.
    level_too_low(features: &str, level: ClusterLevel, required: ClusterLevel) => LevelTooLow {
            level: level.get(),
            required: required.get(),
        },
        status: FailedPrecondition, retry: Never, changed: Nothing,
        message: format!(
            "{features} need level {required}, and the cluster has level {level}: once all nodes run Quipu {} or later, \
             run `quipu upgrade finalize`",
            required.first_release()
        );

    /// A request about `queue` is refused. `why` is for users.
    queue_refused(queue: &str, reason: v1::queue_refused::Reason, why: impl ToString) => QueueRefused {
            queue: queue.to_owned(),
            reason: reason.into(),
        },
        status: FailedPrecondition, retry: Never, changed: Nothing,
        message: format!("queue {queue:?}: {}", why.to_string());
}

impl v1::Error {
    /// The log has `limit` active producers, and accepts no other one. `why` says what to do.
    pub fn too_many_producers(limit: u64, why: impl ToString) -> Self {
        Self::new(why, Kind::Overloaded(v1::Overloaded { bound: "max_producers".to_owned(), limit }))
    }

    /// A call for the cluster with the name `expected` has reached `node`, whose cluster has the name `name`.
    pub fn other_cluster_name(node: NodeId, name: &str, expected: &str) -> Self {
        let why = format!("node {node} has the cluster_name {name:?}, and the call is for {expected:?}");
        let other = v1::OtherCluster { name: Some(name.to_owned()), ..v1::OtherCluster::default() };
        Self::new(why, Kind::OtherCluster(other))
    }

    /// The logs that the user may write to have `stored` bytes on this node, and its quota is `limit`.
    pub fn too_many_stored_bytes(stored: u64, limit: u64, retry_after_ms: u64) -> Self {
        let quota = crate::access::Quota::StoredBytes.name();
        let why = format!(
            "the user's quota {quota} ({limit}) is used up: the logs that it may write to have {stored} bytes on this \
             node. Trim or delete one, or let an administrator raise it with `quipu user quota`"
        );
        Self::new(why, Kind::Throttled(v1::Throttled { quota: quota.to_owned(), limit, retry_after_ms }))
    }

    fn new(message: impl ToString, kind: Kind) -> Self {
        let refusal = kind.refusal();
        Self {
            message: shortened(message.to_string()),
            retry: refusal.retry.on_wire().into(),
            may_have_changed: refusal.changed == Changed::Unknown,
            kind: Some(kind),
        }
    }

    /// Creates an error without a kind, which no retry mends. Clients describe with it an answer that they cannot use.
    pub fn without_kind(message: String, changed: Changed) -> Self {
        Self {
            message,
            retry: Retry::Never.on_wire().into(),
            may_have_changed: changed == Changed::Unknown,
            kind: None,
        }
    }

    /// Node at which a retry helps. For a kind that this build does not know, the sender's statement decides.
    pub fn helpful_retry(&self) -> Retry {
        match &self.kind {
            Some(kind) => kind.refusal().retry,
            None => Retry::from_wire(self.retry()),
        }
    }

    /// Possible effect of the request. For a kind that this build does not know, the sender's statement decides.
    pub fn effect(&self) -> Changed {
        // Every node sets `retry`. Without it, `may_have_changed` is no statement either.
        let has_statement = self.retry != i32::from(WireRetry::Unspecified);
        match &self.kind {
            Some(kind) => kind.refusal().changed,
            None if has_statement && !self.may_have_changed => Changed::Nothing,
            None => Changed::Unknown,
        }
    }
}
