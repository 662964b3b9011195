//! A node: its journal, its replicas, its peers, and its part in the cluster.
//!
//! A node is a set of components. Each has private fields and a constructor that names the components
//! that it uses. It uses only those above it in this table:
//!
//! | module | owns |
//! |---|---|
//! | `context` | configuration, environment, journal, metadata store, peers, tasks |
//! | `bootstrap` | the way into a cluster |
//! | `reconcile_queue` | groups that the reconciler has to check |
//! | `catalog_client` | the local copy of the catalog, and calls to its leader |
//! | `upgrades` | the finalization of an upgrade, and the level of the data directory |
//! | `table` | the state of each local replica |
//! | `chunks` | the chunks of checkpoints and archives: their files, replication and repair |
//! | `checkpoints` | uploads and reads of checkpoints |
//! | `archives` | the old parts of logs: key compaction, tiering, and reads |
//! | `comparisons` | comparisons of sleeping replicas with peers |
//! | `leadership` | transfers of leadership, and failover |
//! | `replicas` | starts, heartbeats, sleep and wake-ups |
//! | `tiers` | the search for lost objects, and their repair |
//! | `readiness` | replicas that keep the node from being ready |
//! | `leaders` | the search for the leader of a log or a coordinator, anywhere in the cluster |
//! | `reports` | the status of the node, its logs and its cluster |
//! | `transactions` | calls between coordinators and participants; markers and timeouts |
//! | `dead_letters` | the way of dead letters from the leader of a queue to that of their log |
//! | `queue_tasks` | the administration of queues in many logs, wherever these are led |
//! | `members` | nodes that join, and replacements of disks and replicas |
//! | `placement` | drains and removals of nodes, moves of replicas, and elections of preferred leaders |
//! | `repair` | damaged replicas |
//! | `reconciler` | replicas and memberships that differ from the catalog |
//! | `recovery` | a new cluster from one data directory |
//! | `facade` | [`RaftNode`]: the assembly, and the life cycle |
#![forbid(unsafe_code)]

mod archives;
mod bootstrap;
mod catalog_client;
mod checkpoints;
mod chunks;
mod comparisons;
mod config;
mod context;
mod dead_letters;
mod errors;
mod facade;
mod leaders;
mod leadership;
mod members;
mod membership_plan;
mod placement;
mod queue_tasks;
mod readiness;
mod reconcile_queue;
mod reconciler;
mod recovery;
mod repair;
mod replicas;
mod reports;
mod table;
mod tiers;
mod transactions;
mod upgrades;

pub use archives::{ArchiveError, Archives, GrowthCredit, ImportedRecords};
pub use checkpoints::{CheckpointError, Checkpoints};
pub use chunks::{ChunkCounters, ChunkError};
pub use config::{
    ArchiveOptions, BootstrapOptions, ConfigError, NodeConfig, ProcessInfo, SleepOptions, StorageOptions,
};
pub use errors::{
    AllocateProducerError, CatalogError, ChangeLogError, CreateLogError, Fatal, LogLookupError, NodeStartError,
    PlacementError,
};
pub use facade::{
    CoordinatorLookupError, FailedReplica, ForwardError, LocalAccessRules, PageHandler, PeersService, RaftNode,
    SleepingReplica,
};
pub use leaders::{Broker, Leaders, Location, Locations};
pub use leadership::{Leadership, LeadershipLoss, TransferError};
pub use placement::{Election, PartitionTarget, Placement, ReassignError};
pub use queue_tasks::{QueueTasks, TaskOutcome};
pub use readiness::{Absences, Readiness};
pub use recovery::{Completeness, LogCopy, Recovered, RecoveryError, RecoveryMode, recover};
pub use replicas::{LogReader, ReadFrom, WaitEnd, WakeLane};
pub use reports::{CursorLag, MAX_INSPECTED, ObservedLog, Quorum, QuorumProgress, QuorumReplica, Reports};
pub use tiers::Tiers;
pub use transactions::{Enlistment, TransactionLoad, Transactions};
pub use upgrades::Upgrades;
