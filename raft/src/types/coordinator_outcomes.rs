//! Outcomes of commands to a coordinator, as its state machine reports them to the proposer.

use quipu_protocol::access::Quota;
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
    /// A consumer is a member. Its answer is this generation, or a later one.
    Admitted(i32),
    /// Number of a new writer session.
    Opened(u64),
    /// Number of members, logs or sessions that were changed.
    Done(usize),
    /// Nothing was changed.
    Refused(Refused),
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
    #[error("the group has members: stop its consumers first")]
    NotEmpty,
}

outcomes! { CoordinatorAnswer:
    Result<(MemberId, Generation, u64), Refused> {
        Joined { member, generation, session_ms } => Ok((member, generation, session_ms)),
        Refused(refused) => Err(refused)
    }
    Result<i32, Refused> { Admitted(generation) => Ok(generation), Refused(refused) => Err(refused) }
    Result<u64, Refused> { Opened(number) => Ok(number), Refused(refused) => Err(refused) }
    Result<usize, Refused> { Done(count) => Ok(count), Refused(refused) => Err(refused) }
}
