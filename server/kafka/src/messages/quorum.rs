//! Messages about the group that stores the cluster's metadata, and about the cluster's features.

messages! {
    /// Describes the voters and the observers of the metadata's log.
    mod describe_quorum {
        Request {
            topics: Vec<RequestTopic>;
        }
        RequestTopic {
            topic_name: String;
            partitions: Vec<RequestPartition>;
        }
        RequestPartition {
            partition_index: i32;
        }
        Response {
            error_code: ErrorCode;
            error_message: Option<String>, in 2..;
            topics: Vec<ResponseTopic>;
            nodes: Vec<Node>, in 2..;
        }
        ResponseTopic {
            topic_name: String;
            partitions: Vec<ResponsePartition>;
        }
        ResponsePartition {
            partition_index: i32;
            error_code: ErrorCode;
            error_message: Option<String>, in 2..;
            leader_id: i32;
            leader_epoch: i32;
            high_watermark: i64;
            current_voters: Vec<Replica>;
            observers: Vec<Replica>;
        }
        Replica {
            replica_id: i32;
            replica_directory_id: Uuid, in 2..;
            log_end_offset: i64;
            last_fetch_timestamp: i64 = -1, in 1..;
            last_caught_up_timestamp: i64 = -1, in 1..;
        }
        Node {
            node_id: i32;
            listeners: Vec<Listener>;
        }
        Listener {
            name: String;
            host: String;
            port: u16;
        }
    }

    /// Changes the levels of the cluster's features.
    mod update_features {
        Request {
            timeout_ms: i32 = 60_000;
            feature_updates: Vec<RequestFeature>;
            validate_only: bool, in 1..;
        }
        RequestFeature {
            feature: String;
            max_version_level: i16;
            allow_downgrade: bool, in 0..=0;
            upgrade_type: i8 = 1, in 1..;
        }
        Response {
            throttle_time_ms: i32;
            error_code: ErrorCode;
            error_message: Option<String>;
            results: Vec<ResponseFeature>, in 0..=1;
        }
        ResponseFeature {
            feature: String;
            error_code: ErrorCode;
            error_message: Option<String>;
        }
    }
}
