//! Kafka's error code for each refusal. The code decides if a client retries, and where.

use quipu_kafka::{DecodeError, ErrorCode};
use quipu_protocol::v1::bad_batch::Reason;
use quipu_protocol::v1::transaction_refused::Reason as TransactionReason;
use quipu_protocol::v1::{self, error::Kind};
use quipu_state::{ConsumerRefusal, CoordinatorError, Refused};

use crate::services::ConsumerGroupError;

/// The reason to close a connection, for problems that Kafka's protocol has no error code for. The text is logged by
/// the node, and is not sent to the client.
pub(super) struct Close(pub(super) String);

/// An error code and its message, for a response. The default value means success.
#[derive(Clone, Debug, Default)]
pub(super) struct Failure {
    pub(super) code: ErrorCode,
    pub(super) message: Option<String>,
}

impl Failure {
    pub(super) fn new(code: ErrorCode, message: impl ToString) -> Self {
        Self { code, message: Some(message.to_string()) }
    }

    /// Creates an error for a response that has no field for a message.
    pub(super) const fn from_code(code: ErrorCode) -> Self {
        Self { code, message: None }
    }

    /// Returns the error of an outcome; [`ErrorCode::NONE`] after a success.
    pub(super) fn of<T>(outcome: &Result<T, Self>) -> Self {
        outcome.as_ref().err().cloned().unwrap_or_default()
    }

    /// Replaces the two codes that mean "this node cannot answer now" by `code`.
    ///
    /// Each kind of request has its own codes after which clients retry. For example, only producers retry after
    /// NOT_ENOUGH_REPLICAS, so Fetch reports NOT_LEADER_OR_FOLLOWER instead.
    pub(super) fn or_retry_with(self, code: ErrorCode) -> Self {
        match self.code {
            ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::NOT_ENOUGH_REPLICAS => Self { code, ..self },
            _ => self,
        }
    }

    /// Returns true if a producer sends its batch again after this error.
    pub(super) fn is_retried(&self) -> bool {
        matches!(
            self.code,
            ErrorCode::CORRUPT_MESSAGE
                | ErrorCode::KAFKA_STORAGE_ERROR
                | ErrorCode::NOT_COORDINATOR
                | ErrorCode::NOT_ENOUGH_REPLICAS
                | ErrorCode::NOT_LEADER_OR_FOLLOWER
                | ErrorCode::REQUEST_TIMED_OUT
                | ErrorCode::UNKNOWN_TOPIC_ID
                | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
        )
    }

    /// Replaces the code `old` by `code`. Any other code stays.
    pub(super) fn replacing(self, old: ErrorCode, code: ErrorCode) -> Self {
        if self.code == old { Self { code, ..self } } else { self }
    }

    /// Converts the error of a request about a transactional id.
    pub(super) fn of_transaction(error: v1::Error) -> Self {
        let code = match &error.kind {
            Some(Kind::TransactionRefused(refused)) => match refused.reason() {
                TransactionReason::UnknownId => ErrorCode::INVALID_PRODUCER_ID_MAPPING,
                TransactionReason::Fenced => ErrorCode::INVALID_PRODUCER_EPOCH,
                TransactionReason::NotOpen => ErrorCode::INVALID_TXN_STATE,
                // Only EndTxn is refused for this reason, and it closes the connection instead of sending a code.
                TransactionReason::Delayed => ErrorCode::NETWORK_EXCEPTION,
            },
            Some(Kind::PermissionDenied(_) | Kind::Unauthenticated(_)) => {
                ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED
            }
            Some(Kind::InvalidArgument(invalid)) if invalid.field == "timeout_ms" => {
                ErrorCode::INVALID_TRANSACTION_TIMEOUT
            }
            Some(Kind::InvalidArgument(_)) => ErrorCode::INVALID_REQUEST,
            Some(Kind::QuotaExceeded(_) | Kind::TooLarge(_)) => ErrorCode::POLICY_VIOLATION,
            Some(Kind::NotLeader(_)) => ErrorCode::NOT_COORDINATOR,
            // This includes an unknown outcome after a failover, and a previous transaction that is still ending
            // (Kafka's CONCURRENT_TRANSACTIONS). Clients repeat their request after this code.
            _ => ErrorCode::COORDINATOR_NOT_AVAILABLE,
        };
        Self::new(code, error.message)
    }

    /// Converts the error of adding a partition or a group to a transaction, or of verifying that it was added.
    ///
    /// `knows_abortable` is true if the client understands TRANSACTION_ABORTABLE. That code lets it abort and continue
    /// after it has written to a partition that it had not added, whereas INVALID_TXN_STATE is fatal.
    pub(super) fn of_enlisting(error: v1::Error, knows_abortable: bool) -> Self {
        let failure = Self::of_transaction(error);
        if knows_abortable {
            failure.replacing(ErrorCode::INVALID_TXN_STATE, ErrorCode::TRANSACTION_ABORTABLE)
        } else {
            failure
        }
    }

    /// Converts the error of a change of a topic.
    pub(super) fn of_change(error: v1::Error) -> Self {
        match error.kind {
            Some(Kind::TooLarge(_)) => Self::new(ErrorCode::POLICY_VIOLATION, error.message),
            _ => Self::from(error).or_retry_with(ErrorCode::REQUEST_TIMED_OUT),
        }
    }

    /// Converts the error of a request of Kafka's tools that concerns the whole cluster.
    pub(super) fn of_operation(error: v1::Error) -> Self {
        Self::of_change(error).replacing(ErrorCode::TOPIC_AUTHORIZATION_FAILED, ErrorCode::CLUSTER_AUTHORIZATION_FAILED)
    }

    /// Converts the error of a request about a consumer group.
    pub(super) fn of_group(error: v1::Error) -> Self {
        let code = match error.kind {
            Some(Kind::PermissionDenied(_)) => ErrorCode::GROUP_AUTHORIZATION_FAILED,
            Some(Kind::InvalidArgument(_)) => ErrorCode::INVALID_GROUP_ID,
            // After UNSUPPORTED_VERSION, Java's client would show a text of its own instead of the message.
            Some(Kind::LevelTooLow(_)) => ErrorCode::INVALID_REQUEST,
            Some(Kind::NotLeader(_) | Kind::UnknownReaderGroup(_)) => ErrorCode::NOT_COORDINATOR,
            _ => ErrorCode::COORDINATOR_NOT_AVAILABLE,
        };
        Self::new(code, error.message)
    }
}

/// Converts the error of a request to a topic or a partition.
impl From<v1::Error> for Failure {
    fn from(error: v1::Error) -> Self {
        let code = error.kind.as_ref().map_or(ErrorCode::UNKNOWN_SERVER_ERROR, |kind| match kind {
            // After NOT_LEADER_OR_FOLLOWER, librdkafka would assume that the batch is not stored.
            Kind::OutcomeUnknown(_) => ErrorCode::REQUEST_TIMED_OUT,
            Kind::NotLeader(_) | Kind::Unavailable(_) | Kind::NoSuchReplica(_) => ErrorCode::NOT_LEADER_OR_FOLLOWER,
            // OFFSET_OUT_OF_RANGE would make the client reset its position, and this replica may merely be behind.
            // Fetch sends that code itself, once it has confirmed the log's range.
            Kind::OutOfRange(_) => ErrorCode::NOT_LEADER_OR_FOLLOWER,
            Kind::Overloaded(_) | Kind::Throttled(_) => ErrorCode::NOT_ENOUGH_REPLICAS,
            Kind::NoSpace(_) | Kind::Damaged(_) => ErrorCode::KAFKA_STORAGE_ERROR,
            // Consumers would repeat a fetch for ever after KAFKA_STORAGE_ERROR.
            Kind::RecordsLost(_) => ErrorCode::CORRUPT_MESSAGE,
            Kind::UnknownLog(_) => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            Kind::LogExists(_) => ErrorCode::TOPIC_ALREADY_EXISTS,
            Kind::PermissionDenied(_) | Kind::Unauthenticated(_) => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
            Kind::QuotaExceeded(_) | Kind::RecordsHeld(_) => ErrorCode::POLICY_VIOLATION,
            Kind::LevelTooLow(_) => ErrorCode::INVALID_REQUEST,
            Kind::TooFewNodes(_) => ErrorCode::INVALID_REPLICATION_FACTOR,
            Kind::TooLarge(_) => ErrorCode::MESSAGE_TOO_LARGE,
            Kind::UnknownProducer(_) => ErrorCode::UNKNOWN_PRODUCER_ID,
            Kind::ProducerFenced(_) => ErrorCode::INVALID_PRODUCER_EPOCH,
            Kind::OutOfSequence(_) => ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER,
            Kind::BadBatch(bad) if bad.reason() == Reason::Crc => ErrorCode::CORRUPT_MESSAGE,
            Kind::BadBatch(_) | Kind::OffsetMismatch(_) => ErrorCode::INVALID_RECORD,
            Kind::Fenced(_) | Kind::EpochAhead(_) | Kind::WriterRequired(_) => ErrorCode::INVALID_RECORD,
            Kind::NotAccepted(refused) if refused.setting == "codecs" => ErrorCode::UNSUPPORTED_COMPRESSION_TYPE,
            Kind::NotAccepted(refused) if matches!(&*refused.setting, "cleanup_policy" | "transactions") => {
                ErrorCode::INVALID_RECORD
            }
            Kind::NotAccepted(_) => ErrorCode::INVALID_TIMESTAMP,
            Kind::InvalidArgument(invalid) => match invalid.field.as_str() {
                "name" => ErrorCode::INVALID_TOPIC_EXCEPTION,
                "batch" => ErrorCode::INVALID_RECORD,
                "partitions" => ErrorCode::INVALID_PARTITIONS,
                "replicas" => ErrorCode::INVALID_REPLICATION_FACTOR,
                "placement" => ErrorCode::INVALID_REPLICA_ASSIGNMENT,
                _ => ErrorCode::INVALID_CONFIG,
            },
            _ => ErrorCode::UNKNOWN_SERVER_ERROR,
        });
        Self::new(code, error.message)
    }
}

impl From<ConsumerGroupError> for Failure {
    fn from(error: ConsumerGroupError) -> Self {
        match error {
            ConsumerGroupError::Request(error) => Self::of_group(error),
            ConsumerGroupError::Coordinator(CoordinatorError::Refused(refused)) => refused.into(),
            ConsumerGroupError::Coordinator(CoordinatorError::OutcomeUnknown) => {
                Self::new(ErrorCode::COORDINATOR_NOT_AVAILABLE, error)
            }
            ConsumerGroupError::Coordinator(error) => Self::new(ErrorCode::NOT_COORDINATOR, error),
        }
    }
}

impl From<Refused> for Failure {
    fn from(refused: Refused) -> Self {
        let code = match refused {
            Refused::UnknownGroup | Refused::UnknownMember | Refused::Consumer(ConsumerRefusal::NotEmpty) => {
                ErrorCode::UNKNOWN_MEMBER_ID
            }
            Refused::Consumer(ConsumerRefusal::IllegalGeneration) => ErrorCode::ILLEGAL_GENERATION,
            Refused::Consumer(ConsumerRefusal::Rebalancing) => ErrorCode::REBALANCE_IN_PROGRESS,
            Refused::Consumer(ConsumerRefusal::FencedInstance) => ErrorCode::FENCED_INSTANCE_ID,
            Refused::Consumer(ConsumerRefusal::InconsistentProtocol) | Refused::OtherKind => {
                ErrorCode::INCONSISTENT_GROUP_PROTOCOL
            }
            Refused::Consumer(ConsumerRefusal::FencedEpoch) => ErrorCode::FENCED_MEMBER_EPOCH,
            Refused::Consumer(ConsumerRefusal::StaleEpoch) => ErrorCode::STALE_MEMBER_EPOCH,
            Refused::Consumer(ConsumerRefusal::UnreleasedInstance) => ErrorCode::UNRELEASED_INSTANCE_ID,
            Refused::Consumer(
                ConsumerRefusal::ClassicGroup | ConsumerRefusal::ShareGroup | ConsumerRefusal::NoShareGroup,
            ) => ErrorCode::GROUP_ID_NOT_FOUND,
            Refused::Transaction(_) | Refused::TransactionEnding | Refused::NeedsProducerId => {
                return Self::of_transaction(refused.into());
            }
            Refused::TooMany { .. } | Refused::QuotaExceeded { .. } => ErrorCode::GROUP_MAX_SIZE_REACHED,
            Refused::OtherPattern { .. } | Refused::NoLogs | Refused::WrongFenceKey => ErrorCode::UNKNOWN_SERVER_ERROR,
        };
        Self::new(code, refused)
    }
}

impl From<DecodeError> for Close {
    fn from(error: DecodeError) -> Self {
        Self(format!("invalid request: {error}"))
    }
}

impl From<v1::Error> for Close {
    fn from(error: v1::Error) -> Self {
        Self(error.message)
    }
}
