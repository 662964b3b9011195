//! Messages of transactional producers, and about them.

messages! {
    /// Adds partitions to a transaction, in version 1 of its protocol.
    mod add_partitions_to_txn {
        Request {
            v3_and_below_transactional_id: String;
            v3_and_below_producer_id: i64;
            v3_and_below_producer_epoch: i16;
            v3_and_below_topics: Vec<RequestTopic>;
        }
        RequestTopic {
            name: String;
            partitions: Vec<i32>;
        }
        Response {
            throttle_time_ms: i32;
            results_by_topic_v3_and_below: Vec<ResponseTopic>;
        }
        ResponseTopic {
            name: String;
            results_by_partition: Vec<ResponsePartition>;
        }
        ResponsePartition {
            partition_index: i32;
            partition_error_code: ErrorCode;
        }
    }

    /// Adds a consumer group to a transaction, in version 1 of its protocol.
    mod add_offsets_to_txn {
        Request {
            transactional_id: String;
            producer_id: i64;
            producer_epoch: i16;
            group_id: String;
        }
        Response {
            throttle_time_ms: i32;
            error_code: ErrorCode;
        }
    }

    /// Commits or aborts a transaction.
    mod end_txn {
        Request {
            transactional_id: String;
            producer_id: i64;
            producer_epoch: i16;
            committed: bool;
        }
        Response {
            throttle_time_ms: i32;
            error_code: ErrorCode;
            producer_id: i64 = -1, in 5..;
            producer_epoch: i16 = -1, in 5..;
        }
    }

    /// Stores offsets of a group, which count once their transaction commits.
    mod txn_offset_commit {
        Request {
            transactional_id: String;
            group_id: String;
            producer_id: i64;
            producer_epoch: i16;
            generation_id: i32 = -1, in 3..;
            member_id: String, in 3..;
            group_instance_id: Option<String>, in 3..;
            topics: Vec<RequestTopic>;
        }
        RequestTopic {
            name: String;
            partitions: Vec<RequestPartition>;
        }
        RequestPartition {
            partition_index: i32;
            committed_offset: i64;
            committed_leader_epoch: i32 = -1, in 2..;
            committed_metadata: Option<String>;
        }
        Response {
            throttle_time_ms: i32;
            topics: Vec<crate::offset_commit::ResponseTopic>;
        }
    }

    /// Ends transactions in partitions. Operators abort a transaction with it.
    mod write_txn_markers {
        Request {
            markers: Vec<RequestMarker>;
        }
        RequestMarker {
            producer_id: i64;
            producer_epoch: i16;
            transaction_result: bool;
            topics: Vec<RequestTopic>;
            coordinator_epoch: i32;
        }
        RequestTopic {
            name: String;
            partition_indexes: Vec<i32>;
        }
        Response {
            markers: Vec<ResponseMarker>;
        }
        ResponseMarker {
            producer_id: i64;
            topics: Vec<ResponseTopic>;
        }
        ResponseTopic {
            name: String;
            partitions: Vec<ResponsePartition>;
        }
        ResponsePartition {
            partition_index: i32;
            error_code: ErrorCode;
        }
    }

    /// Lists the producers that partitions remember.
    mod describe_producers {
        Request {
            topics: Vec<RequestTopic>;
        }
        RequestTopic {
            name: String;
            partition_indexes: Vec<i32>;
        }
        Response {
            throttle_time_ms: i32;
            topics: Vec<ResponseTopic>;
        }
        ResponseTopic {
            name: String;
            partitions: Vec<ResponsePartition>;
        }
        ResponsePartition {
            partition_index: i32;
            error_code: ErrorCode;
            error_message: Option<String>;
            active_producers: Vec<Producer>;
        }
        Producer {
            producer_id: i64;
            producer_epoch: i32;
            last_sequence: i32 = -1;
            last_timestamp: i64 = -1;
            coordinator_epoch: i32;
            current_txn_start_offset: i64 = -1;
        }
    }

    /// Describes transactional ids.
    mod describe_transactions {
        Request {
            transactional_ids: Vec<String>;
        }
        Response {
            throttle_time_ms: i32;
            transaction_states: Vec<Transaction>;
        }
        Transaction {
            error_code: ErrorCode;
            transactional_id: String;
            transaction_state: String;
            transaction_timeout_ms: i32;
            transaction_start_time_ms: i64;
            producer_id: i64;
            producer_epoch: i16;
            topics: Vec<Topic>;
        }
        Topic {
            topic: String;
            partitions: Vec<i32>;
        }
    }

    /// Lists the transactional ids that a broker coordinates.
    mod list_transactions {
        Request {
            state_filters: Vec<String>;
            producer_id_filters: Vec<i64>;
            duration_filter: i64 = -1, in 1..;
            transactional_id_pattern: Option<String>, in 2..;
        }
        Response {
            throttle_time_ms: i32;
            error_code: ErrorCode;
            unknown_state_filters: Vec<String>;
            transaction_states: Vec<Transaction>;
        }
        Transaction {
            transactional_id: String;
            producer_id: i64;
            transaction_state: String;
        }
    }
}
