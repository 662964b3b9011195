//! Messages of groups under `group.protocol=consumer` (KIP-848).

use super::vocabulary::{DecodeError, Reader, Wire, Writer};

messages! {
    /// Joins, renews or leaves a group. A field that is null has not changed.
    mod consumer_group_heartbeat {
        Request {
            group_id: String;
            member_id: String;
            member_epoch: i32;
            instance_id: Option<String>;
            rack_id: Option<String>;
            rebalance_timeout_ms: i32 = -1;
            subscribed_topic_names: Option<Vec<String>>;
            subscribed_topic_regex: Option<String>, in 1..;
            server_assignor: Option<String>;
            topic_partitions: Option<Vec<Topic>>;
        }
        Topic {
            topic_id: Uuid;
            partitions: Vec<i32>;
        }
        Response {
            throttle_time_ms: i32;
            error_code: ErrorCode;
            error_message: Option<String>;
            member_id: Option<String>;
            member_epoch: i32;
            heartbeat_interval_ms: i32;
            assignment: Option<Assignment>;
        }
        Assignment {
            topic_partitions: Vec<Topic>;
        }
    }

    /// Describes groups with their members.
    mod consumer_group_describe {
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
            instance_id: Option<String>;
            rack_id: Option<String>;
            member_epoch: i32;
            client_id: String;
            client_host: String;
            subscribed_topic_names: Vec<String>;
            subscribed_topic_regex: Option<String>;
            assignment: Assignment;
            target_assignment: Assignment;
            member_type: i8 = -1, in 1..;
        }
        Assignment {
            topic_partitions: Vec<Topic>;
        }
        Topic {
            topic_id: Uuid;
            topic_name: String;
            partitions: Vec<i32>;
        }
    }
}

/// Encodes the only struct that may be null. A byte before it is negative for null, and 1 otherwise.
impl Wire for Option<consumer_group_heartbeat::Assignment> {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        (i8::read(reader)? >= 0).then(|| Wire::read(reader)).transpose()
    }

    fn write(&self, writer: &mut Writer) {
        self.as_ref().map_or(-1_i8, |_| 1).write(writer);
        if let Some(assignment) = self {
            assignment.write(writer);
        }
    }
}
