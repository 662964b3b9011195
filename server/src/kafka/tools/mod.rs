//! The requests of Kafka's tools for operators. Each is a view of something that Quipu has for its own commands.
//!
//! | module | is a view of |
//! |---|---|
//! | `quotas` | the rates of users, and their defaults |
//! | `reassignments` | the moves of replicas |
//! | `elections` | transfers to preferred leaders |
//! | `partitions` | the replicas and leaders that Metadata shows, in pages |
//! | `directories` | the journal of a node |
//! | `quorum` | the catalog's group |
//! | `features` | the fixed levels that ApiVersions reports |
//! | `markers` | the abort of a transaction by its coordinator |
//!
//! A request that Quipu cannot carry out as it is meant is refused, and changes nothing.

pub(super) mod directories;
pub(super) mod elections;
pub(super) mod features;
pub(super) mod markers;
pub(super) mod partitions;
pub(super) mod quorum;
pub(super) mod quotas;
pub(super) mod reassignments;
