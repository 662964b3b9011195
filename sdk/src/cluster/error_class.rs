//! Classes of errors, which determine the next step after a failed attempt.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::refusals::{Changed, Retry};
use quipu_protocol::transport::{self, AddressError};
use quipu_protocol::v1::error::Kind;
use quipu_protocol::{ClusterId, v1};
use tonic::{Code, Status};

use super::Refusal;
use crate::{ClusterMismatch, FailedAttempt};

/// Upper bound for a wait that a throttling node requests. The client retries after this time, since an operator may
/// have raised the quota.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(10);

/// A failed attempt.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    /// Determines the next step.
    pub(crate) class: ErrorClass,
    /// Description for error messages.
    pub(crate) attempt: FailedAttempt,
    /// True if the node may have executed the request nevertheless.
    pub(crate) maybe_done: bool,
}

/// Next step after a failed attempt.
#[derive(Clone, Debug)]
pub(crate) enum ErrorClass {
    /// Try these nodes. The leader comes first if it is known.
    NotLeader { leader: Option<String>, others: Vec<String> },
    /// Try one of `others`, or any node: this one has no intact replica of the log.
    NoReplica { refusal: Box<Refusal>, others: Vec<String> },
    /// Try another node.
    OtherNode,
    /// Try the same node later, and not before this time has passed.
    Later(Duration),
    /// Try the other nodes: this one does not know the log.
    UnknownLog(Box<Refusal>),
    /// Try another node: this one belongs to another cluster.
    OtherCluster(Box<ClusterMismatch>),
    /// Do not retry.
    Permanent(Box<Refusal>),
}

impl Failure {
    /// Describes the failure of a client's first call to an address. A connection that breaks
    /// before any answer suggests that another service listens there.
    pub(crate) fn at_first_contact(self) -> Self {
        match self.attempt {
            FailedAttempt::Unreachable { address, source } if self.maybe_done => {
                let why = format!(
                    "{source}; is this where a node serves clients? Its HTTP port (metrics, health) is another one, \
                     and so is its port for Kafka's clients"
                );
                Self { attempt: not_reached(&address, why), ..self }
            }
            attempt => Self { attempt, ..self },
        }
    }
}

/// Classifies the status of a failed call.
pub(crate) fn of_status(address: &str, status: &Status) -> Failure {
    if let Some(error) = v1::Error::from_status(status) {
        return of_error(address, error);
    }
    let maybe_done = !never_left(status);
    // `Status` prints its metadata and all causes, which is too much for an error message.
    let attempt = || not_reached(address, transport::cause_of(status));
    match status.code() {
        Code::Unavailable
        | Code::Unknown
        | Code::Cancelled
        | Code::DeadlineExceeded
        | Code::Internal
        | Code::Aborted
        | Code::ResourceExhausted => Failure { class: ErrorClass::OtherNode, attempt: attempt(), maybe_done },
        Code::Ok
        | Code::InvalidArgument
        | Code::NotFound
        | Code::AlreadyExists
        | Code::PermissionDenied
        | Code::FailedPrecondition
        | Code::OutOfRange
        | Code::Unimplemented
        | Code::DataLoss
        | Code::Unauthenticated => {
            let error = v1::Error::without_kind(format!("{}: {}", status.code(), status.message()), Changed::Nothing);
            Failure { attempt: attempt(), ..of_error(address, error) }
        }
    }
}

/// Classifies an error that a node has returned.
pub(crate) fn of_error(address: &str, error: v1::Error) -> Failure {
    let attempt = FailedAttempt::Declined { address: address.to_owned(), message: error.message.clone() };
    let retry = error.helpful_retry();
    let maybe_done = error.effect() == Changed::Unknown;
    let (leader, others) = match &error.kind {
        Some(Kind::NotLeader(v1::NotLeader { address, replicas, .. })) => (address.clone(), addresses(replicas)),
        Some(Kind::NoSuchReplica(v1::NoSuchReplica { replicas, .. })) => (String::new(), addresses(replicas)),
        _ => (String::new(), Vec::new()),
    };
    let refusal = |error| Box::new(Refusal { address: address.to_owned(), error });
    let class = match retry {
        Retry::Leader => ErrorClass::NotLeader { leader: Some(leader).filter(|leader| !leader.is_empty()), others },
        Retry::OtherReplica => ErrorClass::NoReplica { refusal: refusal(error), others },
        Retry::OtherNode => match error.kind {
            Some(Kind::UnknownLog(_)) => ErrorClass::UnknownLog(refusal(error)),
            Some(Kind::OtherCluster(other)) => ErrorClass::OtherCluster(Box::new(mismatch(address, other))),
            _ => ErrorClass::OtherNode,
        },
        Retry::Later => ErrorClass::Later(match error.kind {
            Some(Kind::Throttled(throttled)) => Duration::from_millis(throttled.retry_after_ms).min(MAX_RETRY_AFTER),
            _ => Duration::ZERO,
        }),
        Retry::Never => ErrorClass::Permanent(refusal(error)),
    };
    Failure { class, attempt, maybe_done }
}

/// Describes the cluster of the node at `address`, which has refused a call for another one.
fn mismatch(address: &str, other: v1::OtherCluster) -> ClusterMismatch {
    if let Some(name) = other.name {
        return ClusterMismatch::Named { address: address.into(), found: name.into() };
    }
    let address = address.to_owned();
    let expected = ClusterId::new(other.expected);
    let found = ClusterId::new(other.cluster_id);
    if other.is_recovered {
        ClusterMismatch::Recovered { address, expected, found }
    } else {
        ClusterMismatch::Moved { address, expected, found }
    }
}

fn not_reached(address: &str, why: String) -> FailedAttempt {
    let source: Box<dyn Error + Send + Sync> = why.into();
    FailedAttempt::Unreachable { address: address.to_owned(), source: source.into() }
}

/// Failure of an attempt that has reached its timeout.
pub(crate) fn timed_out(address: &str, limit: Duration) -> Failure {
    let attempt = FailedAttempt::TimedOut { address: address.to_owned(), limit };
    Failure { class: ErrorClass::OtherNode, attempt, maybe_done: true }
}

/// Failure for an invalid address that a node has named.
pub(crate) fn bad_address(address: &str, error: AddressError) -> Failure {
    let attempt = FailedAttempt::Unreachable { address: address.to_owned(), source: Arc::new(error) };
    Failure { class: ErrorClass::OtherNode, attempt, maybe_done: false }
}

/// Failure for a response that violates the protocol.
pub(crate) fn violated(address: &str, violation: String) -> Failure {
    let attempt = FailedAttempt::Declined { address: address.to_owned(), message: violation };
    Failure { class: ErrorClass::OtherNode, attempt, maybe_done: true }
}

/// Failure for a stream that has ended too early, without an error.
pub(crate) fn ended(address: &str) -> Failure {
    let attempt =
        FailedAttempt::Declined { address: address.to_owned(), message: "the stream ended too early".to_owned() };
    Failure { class: ErrorClass::OtherNode, attempt, maybe_done: true }
}

/// True if the connection could not be opened, so that nothing was sent.
fn never_left(status: &Status) -> bool {
    let mut source = status.source();
    while let Some(error) = source {
        if error.is::<tonic::ConnectError>() {
            return true;
        }
        source = error.source();
    }
    false
}

fn addresses(peers: &[v1::Peer]) -> Vec<String> {
    peers.iter().map(|peer| peer.address.clone()).filter(|address| !address.is_empty()).collect()
}
