//! Messages that set up a connection and describe the cluster.

messages! {
    /// Lists the supported versions of each API.
    mod api_versions {
        Request {
            client_software_name: String, in 3..;
            client_software_version: String, in 3..;
        }
        Response {
            error_code: ErrorCode;
            api_keys: Vec<ApiVersion>;
            throttle_time_ms: i32, in 1..;
        }
        ApiVersion {
            api_key: i16;
            min_version: i16;
            max_version: i16;
        }
    }

    /// Selects an authentication mechanism.
    mod sasl_handshake {
        Request {
            mechanism: String;
        }
        Response {
            error_code: ErrorCode;
            mechanisms: Vec<String>;
        }
    }

    /// Carries one round of authentication.
    mod sasl_authenticate {
        Request {
            auth_bytes: Bytes;
        }
        Response {
            error_code: ErrorCode;
            error_message: Option<String>;
            auth_bytes: Bytes;
            session_lifetime_ms: i64, in 1..;
        }
    }

    /// Lists brokers, topics and partition leaders.
    mod metadata {
        Request {
            topics: Option<Vec<RequestTopic>>, null 1..;
            allow_auto_topic_creation: bool = true, in 4..;
            include_cluster_authorized_operations: bool, in 8..=10;
            include_topic_authorized_operations: bool, in 8..;
        }
        RequestTopic {
            topic_id: Uuid, in 10..;
            name: Option<String>, null 10..;
        }
        Response {
            throttle_time_ms: i32, in 3..;
            brokers: Vec<Broker>;
            cluster_id: Option<String>, in 2..;
            controller_id: i32 = -1, in 1..;
            topics: Vec<ResponseTopic>;
            cluster_authorized_operations: i32 = i32::MIN, in 8..=10;
            error_code: ErrorCode, in 13..;
        }
        Broker {
            node_id: i32;
            host: String;
            port: i32;
            rack: Option<String>, in 1..;
        }
        ResponseTopic {
            error_code: ErrorCode;
            name: Option<String>, null 12..;
            topic_id: Uuid, in 10..;
            is_internal: bool, in 1..;
            partitions: Vec<ResponsePartition>;
            topic_authorized_operations: i32 = i32::MIN, in 8..;
        }
        ResponsePartition {
            error_code: ErrorCode;
            partition_index: i32;
            leader_id: i32;
            leader_epoch: i32 = -1, in 7..;
            replica_nodes: Vec<i32>;
            isr_nodes: Vec<i32>;
            offline_replicas: Vec<i32>, in 5..;
        }
    }

    /// Lists the brokers.
    mod describe_cluster {
        Request {
            include_cluster_authorized_operations: bool;
            endpoint_type: i8 = 1, in 1..;
            include_fenced_brokers: bool, in 2..;
        }
        Response {
            throttle_time_ms: i32;
            error_code: ErrorCode;
            error_message: Option<String>;
            endpoint_type: i8 = 1, in 1..;
            cluster_id: String;
            controller_id: i32 = -1;
            brokers: Vec<Broker>;
            cluster_authorized_operations: i32 = i32::MIN;
        }
        Broker {
            broker_id: i32;
            host: String;
            port: i32;
            rack: Option<String>;
            is_fenced: bool, in 2..;
        }
    }

    /// Reports the disk usage of partitions.
    mod describe_log_dirs {
        Request {
            topics: Option<Vec<RequestTopic>>;
        }
        RequestTopic {
            topic: String;
            partitions: Vec<i32>;
        }
        Response {
            throttle_time_ms: i32;
            error_code: ErrorCode, in 3..;
            results: Vec<LogDir>;
        }
        LogDir {
            error_code: ErrorCode;
            log_dir: String;
            topics: Vec<ResponseTopic>;
            total_bytes: i64 = -1, in 4..;
            usable_bytes: i64 = -1, in 4..;
        }
        ResponseTopic {
            name: String;
            partitions: Vec<ResponsePartition>;
        }
        ResponsePartition {
            partition_index: i32;
            partition_size: i64;
            offset_lag: i64;
            is_future_key: bool;
        }
    }
}
