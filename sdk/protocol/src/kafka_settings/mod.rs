//! Kafka's settings of topics, and the cluster's defaults for them.
//!
//! A topic has the configuration of its logs, and *properties*: Kafka's settings, each with the text that it was set
//! to. The logs obey only the configuration. A property that has a counterpart in it determines that counterpart.
//!
//! ```text
//!   properties                          configuration
//!   max.message.bytes=104857600 ──────▶ max_batch_bytes 67108864     reported as set, capped in effect
//!   retention.ms=default ─┐
//!   log.retention.ms=1000 ┴───────────▶ retention_ms 1000            follows the cluster's default
//!   segment.bytes=1048576                                            only stored
//!                                       retention_bytes 5000         set in Quipu's own terms
//! ```
//!
//! # Invariants
//! - A topic's configuration agrees with its properties and with the cluster's present defaults.
//! - A default reaches only the topics whose property has the value [`DEFAULT`].

mod report;
mod setting;
mod table;
#[cfg(test)]
mod tests;
mod topic;
mod values;

pub use report::{Reported, Source};
pub use setting::{DEFAULT, KafkaSetting, Properties};
pub use table::{
    AUTO_CREATE_TOPICS, CLUSTER_SETTINGS, COPY_THROTTLES, MAX_MESSAGE_BYTES, NUM_PARTITIONS, TOPIC_SETTINGS,
    changed_defaults, followed_settings, in_kafkas_words, with_defaults,
};
pub use topic::TopicSettings;
pub use values::{Values, is_true, list_items};
