//! Messages about the replicas and the leaders of partitions.

use crate::DecodeError;
use crate::reader::Reader;
use crate::wire::Wire;
use crate::writer::Writer;

messages! {
    /// Moves partitions to other brokers, or cancels that.
    mod alter_partition_reassignments {
        Request {
            timeout_ms: i32 = 60_000;
            allow_replication_factor_change: bool = true, in 1..;
            topics: Vec<RequestTopic>;
        }
        RequestTopic {
            name: String;
            partitions: Vec<RequestPartition>;
        }
        RequestPartition {
            partition_index: i32;
            replicas: Option<Vec<i32>>;
        }
        Response {
            throttle_time_ms: i32;
            allow_replication_factor_change: bool = true, in 1..;
            error_code: ErrorCode;
            error_message: Option<String>;
            responses: Vec<ResponseTopic>;
        }
        ResponseTopic {
            name: String;
            partitions: Vec<ResponsePartition>;
        }
        ResponsePartition {
            partition_index: i32;
            error_code: ErrorCode;
            error_message: Option<String>;
        }
    }

    /// Lists the partitions that are being moved.
    mod list_partition_reassignments {
        Request {
            timeout_ms: i32 = 60_000;
            topics: Option<Vec<RequestTopic>>;
        }
        RequestTopic {
            name: String;
            partition_indexes: Vec<i32>;
        }
        Response {
            throttle_time_ms: i32;
            error_code: ErrorCode;
            error_message: Option<String>;
            topics: Vec<ResponseTopic>;
        }
        ResponseTopic {
            name: String;
            partitions: Vec<ResponsePartition>;
        }
        ResponsePartition {
            partition_index: i32;
            replicas: Vec<i32>;
            adding_replicas: Vec<i32>;
            removing_replicas: Vec<i32>;
        }
    }

    /// Moves replicas between the directories of one broker.
    mod alter_replica_log_dirs {
        Request {
            dirs: Vec<RequestDir>;
        }
        RequestDir {
            path: String;
            topics: Vec<RequestTopic>;
        }
        RequestTopic {
            name: String;
            partitions: Vec<i32>;
        }
        Response {
            throttle_time_ms: i32;
            results: Vec<ResponseTopic>;
        }
        ResponseTopic {
            topic_name: String;
            partitions: Vec<ResponsePartition>;
        }
        ResponsePartition {
            partition_index: i32;
            error_code: ErrorCode;
        }
    }

    /// Elects the leaders of partitions.
    mod elect_leaders {
        Request {
            election_type: i8, in 1..;
            topic_partitions: Option<Vec<RequestTopic>>;
            timeout_ms: i32 = 60_000;
        }
        RequestTopic {
            topic: String;
            partitions: Vec<i32>;
        }
        Response {
            throttle_time_ms: i32;
            error_code: ErrorCode, in 1..;
            replica_election_results: Vec<ResponseTopic>;
        }
        ResponseTopic {
            topic: String;
            partition_result: Vec<ResponsePartition>;
        }
        ResponsePartition {
            partition_id: i32;
            error_code: ErrorCode;
            error_message: Option<String>;
        }
    }

    /// Lists the replicas and the leaders of partitions, a page at a time.
    mod describe_topic_partitions {
        Request {
            topics: Vec<RequestTopic>;
            response_partition_limit: i32 = 2_000;
            cursor: Option<Cursor>;
        }
        RequestTopic {
            name: String;
        }
        Cursor {
            topic_name: String;
            partition_index: i32;
        }
        Response {
            throttle_time_ms: i32;
            topics: Vec<ResponseTopic>;
            next_cursor: Option<Cursor>;
        }
        ResponseTopic {
            error_code: ErrorCode;
            name: Option<String>;
            topic_id: Uuid;
            is_internal: bool;
            partitions: Vec<ResponsePartition>;
            topic_authorized_operations: i32 = i32::MIN;
        }
        ResponsePartition {
            error_code: ErrorCode;
            partition_index: i32;
            leader_id: i32;
            leader_epoch: i32 = -1;
            replica_nodes: Vec<i32>;
            isr_nodes: Vec<i32>;
            eligible_leader_replicas: Option<Vec<i32>>;
            last_known_elr: Option<Vec<i32>>;
            offline_replicas: Vec<i32>;
        }
    }
}

/// A struct that may be null follows one byte, which is negative for null.
impl Wire for Option<describe_topic_partitions::Cursor> {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        if i8::read(reader)? < 0 {
            return Ok(None);
        }
        Wire::read(reader).map(Some)
    }

    fn write(&self, writer: &mut Writer) {
        match self {
            Some(cursor) => {
                1_i8.write(writer);
                cursor.write(writer);
            }
            None => (-1_i8).write(writer),
        }
    }
}
