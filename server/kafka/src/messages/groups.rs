//! Messages about consumer groups and their members.

messages! {
    /// Locates the coordinator of a group.
    mod find_coordinator {
        Request {
            key: String, in ..=3;
            key_type: i8, in 1..;
            coordinator_keys: Vec<String>, in 4..;
        }
        Response {
            throttle_time_ms: i32, in 1..;
            error_code: ErrorCode, in ..=3;
            error_message: Option<String>, in 1..=3;
            node_id: i32, in ..=3;
            host: String, in ..=3;
            port: i32, in ..=3;
            coordinators: Vec<Coordinator>, in 4..;
        }
        Coordinator {
            key: String;
            node_id: i32;
            host: String;
            port: i32;
            error_code: ErrorCode;
            error_message: Option<String>;
        }
    }

    /// Joins the next generation of a group.
    mod join_group {
        Request {
            group_id: String;
            session_timeout_ms: i32;
            rebalance_timeout_ms: i32 = -1, in 1..;
            member_id: String;
            group_instance_id: Option<String>, in 5..;
            protocol_type: String;
            protocols: Vec<Protocol>;
            reason: Option<String>, in 8..;
        }
        Protocol {
            name: String;
            metadata: Bytes;
        }
        Response {
            throttle_time_ms: i32, in 2..;
            error_code: ErrorCode;
            generation_id: i32 = -1;
            protocol_type: Option<String>, in 7..;
            protocol_name: Option<String>, null 7..;
            leader: String;
            skip_assignment: bool, in 9..;
            member_id: String;
            members: Vec<ResponseMember>;
        }
        ResponseMember {
            member_id: String;
            group_instance_id: Option<String>, in 5..;
            metadata: Bytes;
        }
    }

    /// Renews the session of a member.
    mod heartbeat {
        Request {
            group_id: String;
            generation_id: i32;
            member_id: String;
            group_instance_id: Option<String>, in 3..;
        }
        Response {
            throttle_time_ms: i32, in 1..;
            error_code: ErrorCode;
        }
    }

    /// Removes members from a group.
    mod leave_group {
        Request {
            group_id: String;
            member_id: String, in ..=2;
            members: Vec<RequestMember>, in 3..;
        }
        RequestMember {
            member_id: String;
            group_instance_id: Option<String>;
            reason: Option<String>, in 5..;
        }
        Response {
            throttle_time_ms: i32, in 1..;
            error_code: ErrorCode;
            members: Vec<ResponseMember>, in 3..;
        }
        ResponseMember {
            member_id: String;
            group_instance_id: Option<String>;
            error_code: ErrorCode;
        }
    }

    /// Distributes the assignments of a generation.
    mod sync_group {
        Request {
            group_id: String;
            generation_id: i32;
            member_id: String;
            group_instance_id: Option<String>, in 3..;
            protocol_type: Option<String>, in 5..;
            protocol_name: Option<String>, in 5..;
            assignments: Vec<Assignment>;
        }
        Assignment {
            member_id: String;
            assignment: Bytes;
        }
        Response {
            throttle_time_ms: i32, in 1..;
            error_code: ErrorCode;
            protocol_type: Option<String>, in 5..;
            protocol_name: Option<String>, in 5..;
            assignment: Bytes;
        }
    }

    /// Reports the state and the members of groups.
    mod describe_groups {
        Request {
            groups: Vec<String>;
            include_authorized_operations: bool, in 3..;
        }
        Response {
            throttle_time_ms: i32, in 1..;
            groups: Vec<ResponseGroup>;
        }
        ResponseGroup {
            error_code: ErrorCode;
            error_message: Option<String>, in 6..;
            group_id: String;
            group_state: String;
            protocol_type: String;
            protocol_data: String;
            members: Vec<ResponseMember>;
            authorized_operations: i32 = i32::MIN, in 3..;
        }
        ResponseMember {
            member_id: String;
            group_instance_id: Option<String>, in 4..;
            client_id: String;
            client_host: String;
            member_metadata: Bytes;
            member_assignment: Bytes;
        }
    }

    /// Lists the groups of one coordinator.
    mod list_groups {
        Request {
            states_filter: Vec<String>, in 4..;
            types_filter: Vec<String>, in 5..;
        }
        Response {
            throttle_time_ms: i32, in 1..;
            error_code: ErrorCode;
            groups: Vec<ResponseGroup>;
        }
        ResponseGroup {
            group_id: String;
            protocol_type: String;
            group_state: String, in 4..;
            group_type: String, in 5..;
        }
    }

    /// Deletes empty groups.
    mod delete_groups {
        Request {
            groups_names: Vec<String>;
        }
        Response {
            throttle_time_ms: i32;
            results: Vec<ResponseGroup>;
        }
        ResponseGroup {
            group_id: String;
            error_code: ErrorCode;
        }
    }
}
