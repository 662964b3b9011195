//! Messages that write, read, locate and delete records.

messages! {
    /// Appends record batches to partitions.
    mod produce {
        Request {
            transactional_id: Option<String>;
            acks: i16;
            timeout_ms: i32;
            topic_data: Vec<RequestTopic>;
        }
        RequestTopic {
            name: String, in ..=12;
            topic_id: Uuid, in 13..;
            partition_data: Vec<RequestPartition>;
        }
        RequestPartition {
            index: i32;
            records: Records;
        }
        Response {
            responses: Vec<ResponseTopic>;
            throttle_time_ms: i32;
        }
        ResponseTopic {
            name: String, in ..=12;
            topic_id: Uuid, in 13..;
            partition_responses: Vec<ResponsePartition>;
        }
        ResponsePartition {
            index: i32;
            error_code: ErrorCode;
            base_offset: i64;
            log_append_time_ms: i64 = -1;
            log_start_offset: i64 = -1, in 5..;
            record_errors: Vec<RecordError>, in 8..;
            error_message: Option<String>, in 8..;
        }
        RecordError {
            batch_index: i32;
            batch_index_error_message: Option<String>;
        }
    }

    /// Reads record batches from partitions.
    mod fetch {
        Request {
            replica_id: i32 = -1, in ..=14;
            max_wait_ms: i32;
            min_bytes: i32;
            max_bytes: i32 = i32::MAX;
            isolation_level: i8;
            session_id: i32, in 7..;
            session_epoch: i32 = -1, in 7..;
            topics: Vec<RequestTopic>;
            forgotten_topics_data: Vec<ForgottenTopic>, in 7..;
            rack_id: String, in 11..;
        }
        RequestTopic {
            topic: String, in ..=12;
            topic_id: Uuid, in 13..;
            partitions: Vec<RequestPartition>;
        }
        RequestPartition {
            partition: i32;
            current_leader_epoch: i32 = -1, in 9..;
            fetch_offset: i64;
            last_fetched_epoch: i32 = -1, in 12..;
            log_start_offset: i64 = -1, in 5..;
            partition_max_bytes: i32;
        }
        ForgottenTopic {
            topic: String, in ..=12;
            topic_id: Uuid, in 13..;
            partitions: Vec<i32>;
        }
        Response {
            throttle_time_ms: i32;
            error_code: ErrorCode, in 7..;
            session_id: i32, in 7..;
            responses: Vec<ResponseTopic>;
        }
        ResponseTopic {
            topic: String, in ..=12;
            topic_id: Uuid, in 13..;
            partitions: Vec<ResponsePartition>;
        }
        ResponsePartition {
            partition_index: i32;
            error_code: ErrorCode;
            high_watermark: i64;
            last_stable_offset: i64 = -1;
            log_start_offset: i64 = -1, in 5..;
            aborted_transactions: Option<Vec<AbortedTransaction>>;
            preferred_read_replica: i32 = -1, in 11..;
            records: Records;
        }
        AbortedTransaction {
            producer_id: i64;
            first_offset: i64;
        }
    }

    /// Finds the start, the end, or the offset of a timestamp.
    mod list_offsets {
        Request {
            replica_id: i32;
            isolation_level: i8, in 2..;
            topics: Vec<RequestTopic>;
            timeout_ms: i32, in 10..;
        }
        RequestTopic {
            name: String;
            partitions: Vec<RequestPartition>;
        }
        RequestPartition {
            partition_index: i32;
            current_leader_epoch: i32 = -1, in 4..;
            timestamp: i64;
        }
        Response {
            throttle_time_ms: i32, in 2..;
            topics: Vec<ResponseTopic>;
        }
        ResponseTopic {
            name: String;
            partitions: Vec<ResponsePartition>;
        }
        ResponsePartition {
            partition_index: i32;
            error_code: ErrorCode;
            timestamp: i64 = -1;
            offset: i64 = -1;
            leader_epoch: i32 = -1, in 4..;
        }
    }

    /// Trims partitions.
    mod delete_records {
        Request {
            topics: Vec<RequestTopic>;
            timeout_ms: i32;
        }
        RequestTopic {
            name: String;
            partitions: Vec<RequestPartition>;
        }
        RequestPartition {
            partition_index: i32;
            offset: i64;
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
            low_watermark: i64;
            error_code: ErrorCode;
        }
    }

    /// Allocates a producer id.
    mod init_producer_id {
        Request {
            transactional_id: Option<String>;
            transaction_timeout_ms: i32;
            producer_id: i64 = -1, in 3..;
            producer_epoch: i16 = -1, in 3..;
        }
        Response {
            throttle_time_ms: i32;
            error_code: ErrorCode;
            producer_id: i64 = -1;
            producer_epoch: i16;
        }
    }

    /// Finds the end of a leader epoch, so that a consumer can detect truncation.
    mod offset_for_leader_epoch {
        Request {
            replica_id: i32 = -2, in 3..;
            topics: Vec<RequestTopic>;
        }
        RequestTopic {
            topic: String;
            partitions: Vec<RequestPartition>;
        }
        RequestPartition {
            partition: i32;
            current_leader_epoch: i32 = -1;
            leader_epoch: i32;
        }
        Response {
            throttle_time_ms: i32;
            topics: Vec<ResponseTopic>;
        }
        ResponseTopic {
            topic: String;
            partitions: Vec<ResponsePartition>;
        }
        ResponsePartition {
            error_code: ErrorCode;
            partition: i32;
            leader_epoch: i32 = -1;
            end_offset: i64 = -1;
        }
    }
}
