//! The supported APIs, with their keys and versions.

use std::ops::RangeInclusive;

macro_rules! apis {
    ($($name:ident = $code:literal, $module:ident, in $versions:expr $(, flexible $flexible:expr)?;)*) => {
        /// Kind of a request.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(i16)]
        pub enum ApiKey {
            $(#[doc = concat!("See [`crate::", stringify!($module), "`].")] $name = $code,)*
        }

        impl ApiKey {
            /// All keys, in the order of their codes.
            pub const ALL: [Self; [$($code),*].len()] = [$(Self::$name),*];

            /// Returns the key with this code; `None` if the API is not supported.
            pub const fn from_code(code: i16) -> Option<Self> {
                match code {
                    $($code => Some(Self::$name),)*
                    _ => None,
                }
            }

            /// Number of the key on the wire.
            pub const fn code(self) -> i16 {
                self as i16
            }

            /// Kafka's name of the API.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)*
                }
            }

            /// Versions that the codec decodes.
            pub const fn versions(self) -> RangeInclusive<i16> {
                match self {
                    $(Self::$name => $versions,)*
                }
            }

            /// Returns true if `version` has varint lengths and tagged fields (KIP-482).
            pub(crate) fn is_flexible(self, version: i16) -> bool {
                match self {
                    $(Self::$name => false $(|| ($flexible).contains(&version))?,)*
                }
            }
        }

        /// Expands to `callback! { (Produce, produce) (Fetch, fetch) … }`: each [`ApiKey`] with its module.
        #[macro_export]
        macro_rules! for_each_api {
            ($callback:ident) => {
                $callback! { $(($name, $module))* }
            };
        }
    };
}

apis! {
    Produce = 0, produce, in 3..=13, flexible 9..;
    Fetch = 1, fetch, in 4..=18, flexible 12..;
    ListOffsets = 2, list_offsets, in 1..=11, flexible 6..;
    Metadata = 3, metadata, in 0..=13, flexible 9..;
    OffsetCommit = 8, offset_commit, in 2..=9, flexible 8..;
    OffsetFetch = 9, offset_fetch, in 1..=9, flexible 6..;
    FindCoordinator = 10, find_coordinator, in 0..=6, flexible 3..;
    JoinGroup = 11, join_group, in 0..=9, flexible 6..;
    Heartbeat = 12, heartbeat, in 0..=4, flexible 4..;
    LeaveGroup = 13, leave_group, in 0..=5, flexible 4..;
    SyncGroup = 14, sync_group, in 0..=5, flexible 4..;
    DescribeGroups = 15, describe_groups, in 0..=6, flexible 5..;
    ListGroups = 16, list_groups, in 0..=5, flexible 3..;
    SaslHandshake = 17, sasl_handshake, in 0..=1;
    ApiVersions = 18, api_versions, in 0..=4, flexible 3..;
    CreateTopics = 19, create_topics, in 2..=7, flexible 5..;
    DeleteTopics = 20, delete_topics, in 1..=6, flexible 4..;
    DeleteRecords = 21, delete_records, in 0..=2, flexible 2..;
    InitProducerId = 22, init_producer_id, in 0..=5, flexible 2..;
    OffsetForLeaderEpoch = 23, offset_for_leader_epoch, in 2..=4, flexible 4..;
    // Only brokers send later versions.
    AddPartitionsToTxn = 24, add_partitions_to_txn, in 0..=3, flexible 3..;
    AddOffsetsToTxn = 25, add_offsets_to_txn, in 0..=4, flexible 3..;
    EndTxn = 26, end_txn, in 0..=5, flexible 3..;
    WriteTxnMarkers = 27, write_txn_markers, in 1..=1, flexible 1..;
    TxnOffsetCommit = 28, txn_offset_commit, in 0..=5, flexible 3..;
    DescribeAcls = 29, describe_acls, in 1..=3, flexible 2..;
    CreateAcls = 30, create_acls, in 1..=3, flexible 2..;
    DeleteAcls = 31, delete_acls, in 1..=3, flexible 2..;
    DescribeConfigs = 32, describe_configs, in 1..=4, flexible 4..;
    AlterConfigs = 33, alter_configs, in 0..=2, flexible 2..;
    AlterReplicaLogDirs = 34, alter_replica_log_dirs, in 1..=2, flexible 2..;
    DescribeLogDirs = 35, describe_log_dirs, in 1..=4, flexible 2..;
    SaslAuthenticate = 36, sasl_authenticate, in 0..=2, flexible 2..;
    CreatePartitions = 37, create_partitions, in 0..=3, flexible 2..;
    DeleteGroups = 42, delete_groups, in 0..=2, flexible 2..;
    ElectLeaders = 43, elect_leaders, in 0..=2, flexible 2..;
    IncrementalAlterConfigs = 44, incremental_alter_configs, in 0..=1, flexible 1..;
    AlterPartitionReassignments = 45, alter_partition_reassignments, in 0..=1, flexible 0..;
    ListPartitionReassignments = 46, list_partition_reassignments, in 0..=0, flexible 0..;
    OffsetDelete = 47, offset_delete, in 0..=0;
    DescribeClientQuotas = 48, describe_client_quotas, in 0..=1, flexible 1..;
    AlterClientQuotas = 49, alter_client_quotas, in 0..=1, flexible 1..;
    DescribeUserScramCredentials = 50, describe_user_scram_credentials, in 0..=0, flexible 0..;
    AlterUserScramCredentials = 51, alter_user_scram_credentials, in 0..=0, flexible 0..;
    DescribeQuorum = 55, describe_quorum, in 0..=2, flexible 0..;
    UpdateFeatures = 57, update_features, in 0..=2, flexible 0..;
    DescribeCluster = 60, describe_cluster, in 0..=2, flexible 0..;
    DescribeProducers = 61, describe_producers, in 0..=0, flexible 0..;
    DescribeTransactions = 65, describe_transactions, in 0..=0, flexible 0..;
    ListTransactions = 66, list_transactions, in 0..=2, flexible 0..;
    ConsumerGroupHeartbeat = 68, consumer_group_heartbeat, in 0..=1, flexible 0..;
    ConsumerGroupDescribe = 69, consumer_group_describe, in 0..=1, flexible 0..;
    ListConfigResources = 74, list_config_resources, in 0..=1, flexible 0..;
    DescribeTopicPartitions = 75, describe_topic_partitions, in 0..=0, flexible 0..;
    ShareGroupHeartbeat = 76, share_group_heartbeat, in 1..=1, flexible 0..;
    ShareGroupDescribe = 77, share_group_describe, in 1..=1, flexible 0..;
    ShareFetch = 78, share_fetch, in 1..=2, flexible 0..;
    ShareAcknowledge = 79, share_acknowledge, in 1..=2, flexible 0..;
    DescribeShareGroupOffsets = 90, describe_share_group_offsets, in 0..=1, flexible 0..;
    AlterShareGroupOffsets = 91, alter_share_group_offsets, in 0..=0, flexible 0..;
    DeleteShareGroupOffsets = 92, delete_share_group_offsets, in 0..=0, flexible 0..;
}
