//! Messages about the committed offsets of consumer groups.

messages! {
    /// Stores offsets of a group.
    mod offset_commit {
        Request {
            group_id: String;
            generation_id_or_member_epoch: i32 = -1;
            member_id: String;
            group_instance_id: Option<String>, in 7..;
            retention_time_ms: i64 = -1, in ..=4;
            topics: Vec<RequestTopic>;
        }
        RequestTopic {
            name: String;
            partitions: Vec<RequestPartition>;
        }
        RequestPartition {
            partition_index: i32;
            committed_offset: i64;
            committed_leader_epoch: i32 = -1, in 6..;
            committed_metadata: Option<String>;
        }
        Response {
            throttle_time_ms: i32, in 3..;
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

    /// Reads the offsets of one group, or of several from version 8.
    mod offset_fetch {
        Request {
            group_id: String, in ..=7;
            topics: Option<Vec<RequestTopic>>, in ..=7, null 2..;
            groups: Vec<RequestGroup>, in 8..;
            require_stable: bool, in 7..;
        }
        RequestTopic {
            name: String;
            partition_indexes: Vec<i32>;
        }
        RequestGroup {
            group_id: String;
            member_id: Option<String>, in 9..;
            member_epoch: i32 = -1, in 9..;
            topics: Option<Vec<RequestTopic>>;
        }
        Response {
            throttle_time_ms: i32, in 3..;
            topics: Vec<ResponseTopic>, in ..=7;
            error_code: ErrorCode, in 2..=7;
            groups: Vec<ResponseGroup>, in 8..;
        }
        ResponseTopic {
            name: String;
            partitions: Vec<ResponsePartition>;
        }
        ResponsePartition {
            partition_index: i32;
            committed_offset: i64;
            committed_leader_epoch: i32 = -1, in 5..;
            metadata: Option<String>;
            error_code: ErrorCode;
        }
        ResponseGroup {
            group_id: String;
            topics: Vec<ResponseTopic>;
            error_code: ErrorCode;
        }
    }

    /// Deletes offsets of a group.
    mod offset_delete {
        Request {
            group_id: String;
            topics: Vec<RequestTopic>;
        }
        RequestTopic {
            name: String;
            partitions: Vec<RequestPartition>;
        }
        RequestPartition {
            partition_index: i32;
        }
        Response {
            error_code: ErrorCode;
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
        }
    }
}
