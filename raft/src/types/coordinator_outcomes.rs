//! Outcomes of commands to a coordinator, as its state machine reports them to the proposer.

use quipu_protocol::access::Quota;
use quipu_protocol::v1::{self, transaction_refused::Reason};
use quipu_protocol::{Generation, MemberId};

/// Response of a coordinator to a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CoordinatorAnswer {
    /// The client is a member, possibly since an earlier attempt of the same request.
    Joined {
        /// Number of the member.
        member: MemberId,
        /// Generation at which the member joined.
        generation: Generation,
        /// Session timeout in ms. A member without heartbeats for so long is removed.
        session_ms: u64,
    },
    /// A Kafka consumer has become a member. Its join request is answered with this generation, or a later one.
    Admitted(i32),
    /// Number of a new writer session.
    Opened(u64),
    /// Number of members, logs or sessions that were changed.
    Done(usize),
    /// A command to a transactional id was applied.
    Transaction(TransactionAnswer),
    /// Nothing was changed.
    Refused(Refused),
}

/// Result of a command to a transactional id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransactionAnswer {
    /// Number of the id's last transaction.
    pub number: u64,
    /// True if the transaction that the sender has ended is committed.
    pub is_committed: bool,
    /// Producer of the sender's next transaction; `None` if it is fenced.
    pub next: Option<v1::TransactionalProducer>,
}

/// Reason why a coordinator refused a command. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The reader group does not exist.
    #[error("there is no such reader group")]
    UnknownGroup,
    /// The group does not have this member, or not any more.
    #[error("the reader group has no such member (any more)")]
    UnknownMember,
    /// The group has members and shares the logs of another pattern.
    #[error("the reader group shares the logs of {pattern:?}")]
    OtherPattern {
        /// Pattern of the group.
        pattern: String,
    },
    /// Reader groups and consumer groups share their names.
    #[error("a group of the other kind (reader group or Kafka's consumer group) has this name: choose another one")]
    OtherKind,
    /// A rule of Kafka's group protocol forbids it.
    #[error(transparent)]
    Consumer(#[from] ConsumerRefusal),
    /// A rule of transactions forbids it.
    #[error("{0}")]
    Transaction(Reason),
    /// A participant lacks the marker of the producer's last transaction.
    #[error("the producer's last transaction waits for one of its logs: see `quipu transaction describe`")]
    TransactionEnding,
    /// The command has to be repeated with a spare producer id.
    #[error("the transactional id needs a new producer id")]
    NeedsProducerId,
    /// No log matches.
    #[error("no log matches")]
    NoLogs,
    /// A quota of the user would be exceeded.
    #[error("the user's quota {} ({limit}) is used up", quota.name())]
    QuotaExceeded {
        /// The quota.
        quota: Quota,
        /// Its value.
        limit: u64,
    },
    /// The report of a fence lacks the session's key.
    #[error("only a client that has fenced a session may report that")]
    WrongFenceKey,
    /// A limit would be exceeded.
    #[error("{actual} would exceed {bound}, which is {limit}")]
    TooMany {
        /// Name of the limit.
        bound: &'static str,
        /// Value of the limit.
        limit: u64,
        /// Value that would be reached.
        actual: u64,
    },
}

impl From<Reason> for Refused {
    fn from(reason: Reason) -> Self {
        Self::Transaction(reason)
    }
}

impl From<Refused> for v1::Error {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::QuotaExceeded { quota, limit } => Self::quota_exceeded(quota.name(), limit),
            Refused::OtherKind | Refused::Consumer(_) => Self::invalid_argument("group", refused),
            Refused::TooMany { bound, limit, actual } => Self::too_large(bound, limit, actual),
            Refused::Transaction(reason) => Self::transaction_refused(reason),
            _ => Self::unavailable(refused),
        }
    }
}

/// Refusals of Kafka's group protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConsumerRefusal {
    /// The group has another generation.
    #[error("the group has another generation: join again")]
    IllegalGeneration,
    /// The group's members are joining again.
    #[error("the group is rebalancing: join again")]
    Rebalancing,
    /// Another member has the static member's instance id.
    #[error("another member has joined with this instance id")]
    FencedInstance,
    /// The member supports no protocol that all others do.
    #[error("the member has no protocol in common with the group")]
    InconsistentProtocol,
    /// The change needs a group without members.
    #[error("the group has members, or offsets in an open transaction: stop its consumers and producers first")]
    NotEmpty,
    /// A heartbeat has another epoch than its member.
    #[error("the member has another epoch: release all partitions, and join again")]
    FencedEpoch,
    /// The member has lost partitions since the epoch of a commit.
    #[error("the member has another epoch: commit again after the next heartbeat")]
    StaleEpoch,
    /// A member that has not left has the instance id.
    #[error("another member has this instance id: stop it, or wait for the end of its session")]
    UnreleasedInstance,
    /// The members use the classic protocol.
    #[error("the group's members use group.protocol=classic: join again with the epoch 0")]
    ClassicGroup,
    /// A request of a consumer names a share group.
    #[error("the group is a share group: use a share consumer, or choose another id")]
    ShareGroup,
    /// A request for a share group names a consumer group.
    #[error("the group is a consumer group, and no share group: choose another id, or delete it")]
    NoShareGroup,
}

outcomes! { CoordinatorAnswer:
    Result<(MemberId, Generation, u64), Refused> {
        Joined { member, generation, session_ms } => Ok((member, generation, session_ms)),
        Refused(refused) => Err(refused)
    }
    Result<i32, Refused> { Admitted(generation) => Ok(generation), Refused(refused) => Err(refused) }
    Result<TransactionAnswer, Refused> { Transaction(answer) => Ok(answer), Refused(refused) => Err(refused) }
    Result<u64, Refused> { Opened(number) => Ok(number), Refused(refused) => Err(refused) }
    Result<usize, Refused> { Done(count) => Ok(count), Refused(refused) => Err(refused) }
}
