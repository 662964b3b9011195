//! Errors of the operations on topics.

use quipu_protocol::v1::error::Kind;
use quipu_protocol::{LogName, TopicName, v1};

use super::operation::operation_error;

operation_error! {
    /// Error of an operation on a topic.
    TopicError {
        /// There is no topic of that name.
        #[error("there is no topic {topic}")]
        UnknownTopic {
            /// The name.
            topic: TopicName,
        },
        /// A topic of this name exists with other partitions or settings, or a log has the name of the topic or of one
        /// of its partitions.
        #[error("{name} exists already, as a log or as a topic with other partitions or settings")]
        Exists {
            /// Name of that topic or log.
            name: String,
        },
        /// A field of the configuration or of the change is invalid.
        #[error("invalid {field}: {reason}")]
        BadConfig {
            /// The field.
            field: String,
            /// The reason.
            reason: String,
        },
    }
}

impl TopicError {
    fn refused(topic: &LogName, kind: &Kind) -> Option<Self> {
        match kind {
            Kind::UnknownLog(_) => Some(Self::UnknownTopic { topic: topic.as_str().parse().ok()? }),
            Kind::LogExists(exists) => Some(Self::Exists { name: exists.name.clone() }),
            Kind::InvalidArgument(v1::InvalidArgument { field, reason }) => {
                Some(Self::BadConfig { field: field.clone(), reason: reason.clone() })
            }
            _ => None,
        }
    }
}
