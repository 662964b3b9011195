//! Messages of share groups (KIP-932).

messages! {
    /// Joins, renews or leaves a share group. A field that is null has not changed.
    mod share_group_heartbeat {
        Request {
            group_id: String;
            member_id: String;
            member_epoch: i32;
            rack_id: Option<String>;
            subscribed_topic_names: Option<Vec<String>>;
        }
        Response {
            throttle_time_ms: i32;
            error_code: ErrorCode;
            error_message: Option<String>;
            member_id: Option<String>;
            member_epoch: i32;
            heartbeat_interval_ms: i32;
            assignment: Option<crate::consumer_group_heartbeat::Assignment>;
        }
    }

    /// Describes share groups with their members.
    mod share_group_describe {
        Request {
            group_ids: Vec<String>;
            include_authorized_operations: bool;
        }
        Response {
            throttle_time_ms: i32;
            groups: Vec<Group>;
        }
        Group {
            error_code: ErrorCode;
            error_message: Option<String>;
            group_id: String;
            group_state: String;
            group_epoch: i32;
            assignment_epoch: i32;
            assignor_name: String;
            members: Vec<Member>;
            authorized_operations: i32 = i32::MIN;
        }
        Member {
            member_id: String;
            rack_id: Option<String>;
            member_epoch: i32;
            client_id: String;
            client_host: String;
            subscribed_topic_names: Vec<String>;
            assignment: crate::consumer_group_describe::Assignment;
        }
    }

    /// Acquires records for a member of a share group, and may acknowledge earlier ones.
    mod share_fetch {
        Request {
            group_id: Option<String>;
            member_id: Option<String>;
            share_session_epoch: i32;
            max_wait_ms: i32;
            min_bytes: i32;
            max_bytes: i32 = i32::MAX;
            max_records: i32;
            batch_size: i32;
            share_acquire_mode: i8, in 2..;
            is_renew_ack: bool, in 2..;
            topics: Vec<RequestTopic>;
            forgotten_topics_data: Vec<ForgottenTopic>;
        }
        RequestTopic {
            topic_id: Uuid;
            partitions: Vec<RequestPartition>;
        }
        RequestPartition {
            partition_index: i32;
            acknowledgement_batches: Vec<AcknowledgementBatch>;
        }
        AcknowledgementBatch {
            first_offset: i64;
            last_offset: i64;
            acknowledge_types: Vec<i8>;
        }
        ForgottenTopic {
            topic_id: Uuid;
            partitions: Vec<i32>;
        }
        Response {
            throttle_time_ms: i32;
            error_code: ErrorCode;
            error_message: Option<String>;
            acquisition_lock_timeout_ms: i32;
            responses: Vec<ResponseTopic>;
            node_endpoints: Vec<crate::metadata::Broker>;
        }
        ResponseTopic {
            topic_id: Uuid;
            partitions: Vec<ResponsePartition>;
        }
        ResponsePartition {
            partition_index: i32;
            error_code: ErrorCode;
            error_message: Option<String>;
            acknowledge_error_code: ErrorCode;
            acknowledge_error_message: Option<String>;
            current_leader: Leader;
            records: Records;
            acquired_records: Vec<AcquiredRecords>;
        }
        Leader {
            leader_id: i32;
            leader_epoch: i32;
        }
        AcquiredRecords {
            first_offset: i64;
            last_offset: i64;
            delivery_count: i16;
        }
    }

    /// Accepts, releases, rejects or renews acquired records.
    mod share_acknowledge {
        Request {
            group_id: Option<String>;
            member_id: Option<String>;
            share_session_epoch: i32;
            is_renew_ack: bool, in 2..;
            topics: Vec<crate::share_fetch::RequestTopic>;
        }
        Response {
            throttle_time_ms: i32;
            error_code: ErrorCode;
            error_message: Option<String>;
            acquisition_lock_timeout_ms: i32, in 2..;
            responses: Vec<ResponseTopic>;
            node_endpoints: Vec<crate::metadata::Broker>;
        }
        ResponseTopic {
            topic_id: Uuid;
            partitions: Vec<ResponsePartition>;
        }
        ResponsePartition {
            partition_index: i32;
            error_code: ErrorCode;
            error_message: Option<String>;
            current_leader: crate::share_fetch::Leader;
        }
    }

    /// Returns the first unfinished offsets of share groups, and their lags.
    mod describe_share_group_offsets {
        Request {
            groups: Vec<RequestGroup>;
        }
        RequestGroup {
            group_id: String;
            topics: Option<Vec<RequestTopic>>;
        }
        RequestTopic {
            topic_name: String;
            partitions: Vec<i32>;
        }
        Response {
            throttle_time_ms: i32;
            groups: Vec<ResponseGroup>;
        }
        ResponseGroup {
            group_id: String;
            topics: Vec<ResponseTopic>;
            error_code: ErrorCode;
            error_message: Option<String>;
        }
        ResponseTopic {
            topic_name: String;
            topic_id: Uuid;
            partitions: Vec<ResponsePartition>;
        }
        ResponsePartition {
            partition_index: i32;
            start_offset: i64;
            leader_epoch: i32;
            lag: i64 = -1, in 1..;
            error_code: ErrorCode;
            error_message: Option<String>;
        }
    }

    /// Makes a share group without members begin again at other offsets.
    mod alter_share_group_offsets {
        Request {
            group_id: String;
            topics: Vec<RequestTopic>;
        }
        RequestTopic {
            topic_name: String;
            partitions: Vec<RequestPartition>;
        }
        RequestPartition {
            partition_index: i32;
            start_offset: i64;
        }
        Response {
            throttle_time_ms: i32;
            error_code: ErrorCode;
            error_message: Option<String>;
            responses: Vec<ResponseTopic>;
        }
        ResponseTopic {
            topic_name: String;
            topic_id: Uuid;
            partitions: Vec<ResponsePartition>;
        }
        ResponsePartition {
            partition_index: i32;
            error_code: ErrorCode;
            error_message: Option<String>;
        }
    }

    /// Deletes the state that a share group without members has in some topics.
    mod delete_share_group_offsets {
        Request {
            group_id: String;
            topics: Vec<RequestTopic>;
        }
        RequestTopic {
            topic_name: String;
        }
        Response {
            throttle_time_ms: i32;
            error_code: ErrorCode;
            error_message: Option<String>;
            responses: Vec<ResponseTopic>;
        }
        ResponseTopic {
            topic_name: String;
            topic_id: Uuid;
            error_code: ErrorCode;
            error_message: Option<String>;
        }
    }
}
