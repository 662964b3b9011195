//! Messages about quotas. An *entity* names the clients that a quota is for, with one component for each of their
//! properties.

messages! {
    /// Lists the quotas of the entities that match a filter.
    mod describe_client_quotas {
        Request {
            components: Vec<Filter>;
            strict: bool;
        }
        Filter {
            entity_type: String;
            match_type: i8;
            r#match: Option<String>;
        }
        Response {
            throttle_time_ms: i32;
            error_code: ErrorCode;
            error_message: Option<String>;
            entries: Option<Vec<Entry>>;
        }
        Entry {
            entity: Vec<crate::alter_client_quotas::Component>;
            values: Vec<Value>;
        }
        Value {
            key: String;
            value: f64;
        }
    }

    /// Sets or removes quotas.
    mod alter_client_quotas {
        Request {
            entries: Vec<RequestEntry>;
            validate_only: bool;
        }
        RequestEntry {
            entity: Vec<Component>;
            ops: Vec<Operation>;
        }
        Component {
            entity_type: String;
            entity_name: Option<String>;
        }
        Operation {
            key: String;
            value: f64;
            remove: bool;
        }
        Response {
            throttle_time_ms: i32;
            entries: Vec<ResponseEntry>;
        }
        ResponseEntry {
            error_code: ErrorCode;
            error_message: Option<String>;
            entity: Vec<Component>;
        }
    }
}
