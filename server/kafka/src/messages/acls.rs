//! Messages that list, create and delete access control lists (ACLs).

messages! {
    /// Lists the ACLs that match a filter.
    mod describe_acls {
        Request {
            resource_type_filter: i8;
            resource_name_filter: Option<String>;
            pattern_type_filter: i8 = 3;
            principal_filter: Option<String>;
            host_filter: Option<String>;
            operation: i8;
            permission_type: i8;
        }
        Response {
            throttle_time_ms: i32;
            error_code: ErrorCode;
            error_message: Option<String>;
            resources: Vec<Resource>;
        }
        Resource {
            resource_type: i8;
            resource_name: String;
            pattern_type: i8 = 3;
            acls: Vec<Entry>;
        }
        Entry {
            principal: String;
            host: String;
            operation: i8;
            permission_type: i8;
        }
    }

    /// Adds ACLs.
    mod create_acls {
        Request {
            creations: Vec<Creation>;
        }
        Creation {
            resource_type: i8;
            resource_name: String;
            resource_pattern_type: i8 = 3;
            principal: String;
            host: String;
            operation: i8;
            permission_type: i8;
        }
        Response {
            throttle_time_ms: i32;
            results: Vec<CreationResult>;
        }
        CreationResult {
            error_code: ErrorCode;
            error_message: Option<String>;
        }
    }

    /// Removes the ACLs that match filters.
    mod delete_acls {
        Request {
            filters: Vec<Filter>;
        }
        Filter {
            resource_type_filter: i8;
            resource_name_filter: Option<String>;
            pattern_type_filter: i8 = 3;
            principal_filter: Option<String>;
            host_filter: Option<String>;
            operation: i8;
            permission_type: i8;
        }
        Response {
            throttle_time_ms: i32;
            filter_results: Vec<FilterResult>;
        }
        FilterResult {
            error_code: ErrorCode;
            error_message: Option<String>;
            matching_acls: Vec<MatchingAcl>;
        }
        MatchingAcl {
            error_code: ErrorCode;
            error_message: Option<String>;
            resource_type: i8;
            resource_name: String;
            pattern_type: i8 = 3;
            principal: String;
            host: String;
            operation: i8;
            permission_type: i8;
        }
    }
}
