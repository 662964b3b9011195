//! Messages that create, configure and delete topics.

messages! {
    /// Creates topics.
    mod create_topics {
        Request {
            topics: Vec<RequestTopic>;
            timeout_ms: i32 = 60_000;
            validate_only: bool;
        }
        RequestTopic {
            name: String;
            num_partitions: i32;
            replication_factor: i16;
            assignments: Vec<Assignment>;
            configs: Vec<RequestConfig>;
        }
        Assignment {
            partition_index: i32;
            broker_ids: Vec<i32>;
        }
        RequestConfig {
            name: String;
            value: Option<String>;
        }
        Response {
            throttle_time_ms: i32;
            topics: Vec<ResponseTopic>;
        }
        ResponseTopic {
            name: String;
            topic_id: Uuid, in 7..;
            error_code: ErrorCode;
            error_message: Option<String>;
            num_partitions: i32 = -1, in 5..;
            replication_factor: i16 = -1, in 5..;
            configs: Option<Vec<ResponseConfig>>, in 5..;
        }
        ResponseConfig {
            name: String;
            value: Option<String>;
            read_only: bool;
            config_source: i8 = -1;
            is_sensitive: bool;
        }
    }

    /// Deletes topics by name or id.
    mod delete_topics {
        Request {
            topics: Vec<RequestTopic>, in 6..;
            topic_names: Vec<String>, in ..=5;
            timeout_ms: i32;
        }
        RequestTopic {
            name: Option<String>;
            topic_id: Uuid;
        }
        Response {
            throttle_time_ms: i32;
            responses: Vec<ResponseTopic>;
        }
        ResponseTopic {
            name: Option<String>, null 6..;
            topic_id: Uuid, in 6..;
            error_code: ErrorCode;
            error_message: Option<String>, in 5..;
        }
    }

    /// Adds partitions to topics.
    mod create_partitions {
        Request {
            topics: Vec<RequestTopic>;
            timeout_ms: i32;
            validate_only: bool;
        }
        RequestTopic {
            name: String;
            count: i32;
            assignments: Option<Vec<Assignment>>;
        }
        Assignment {
            broker_ids: Vec<i32>;
        }
        Response {
            throttle_time_ms: i32;
            results: Vec<ResponseTopic>;
        }
        ResponseTopic {
            name: String;
            error_code: ErrorCode;
            error_message: Option<String>;
        }
    }

    /// Reads the settings of topics or brokers.
    mod describe_configs {
        Request {
            resources: Vec<RequestResource>;
            include_synonyms: bool;
            include_documentation: bool, in 3..;
        }
        RequestResource {
            resource_type: i8;
            resource_name: String;
            configuration_keys: Option<Vec<String>>;
        }
        Response {
            throttle_time_ms: i32;
            results: Vec<ResponseResource>;
        }
        ResponseResource {
            error_code: ErrorCode;
            error_message: Option<String>;
            resource_type: i8;
            resource_name: String;
            configs: Vec<ResponseConfig>;
        }
        ResponseConfig {
            name: String;
            value: Option<String>;
            read_only: bool;
            config_source: i8 = -1;
            is_sensitive: bool;
            synonyms: Vec<Synonym>;
            config_type: i8, in 3..;
            documentation: Option<String>, in 3..;
        }
        Synonym {
            name: String;
            value: Option<String>;
            source: i8;
        }
    }

    /// Lists the resources that have settings.
    mod list_config_resources {
        Request {
            resource_types: Vec<i8>, in 1..;
        }
        Response {
            throttle_time_ms: i32;
            error_code: ErrorCode;
            config_resources: Vec<Resource>;
        }
        Resource {
            resource_name: String;
            resource_type: i8 = 16, in 1..;
        }
    }

    /// Replaces all settings of a resource.
    mod alter_configs {
        Request {
            resources: Vec<RequestResource>;
            validate_only: bool;
        }
        RequestResource {
            resource_type: i8;
            resource_name: String;
            configs: Vec<RequestConfig>;
        }
        RequestConfig {
            name: String;
            value: Option<String>;
        }
        Response {
            throttle_time_ms: i32;
            responses: Vec<ResponseResource>;
        }
        ResponseResource {
            error_code: ErrorCode;
            error_message: Option<String>;
            resource_type: i8;
            resource_name: String;
        }
    }

    /// Changes individual settings of a resource.
    mod incremental_alter_configs {
        Request {
            resources: Vec<RequestResource>;
            validate_only: bool;
        }
        RequestResource {
            resource_type: i8;
            resource_name: String;
            configs: Vec<RequestConfig>;
        }
        RequestConfig {
            name: String;
            config_operation: i8;
            value: Option<String>;
        }
        Response {
            throttle_time_ms: i32;
            responses: Vec<ResponseResource>;
        }
        ResponseResource {
            error_code: ErrorCode;
            error_message: Option<String>;
            resource_type: i8;
            resource_name: String;
        }
    }
}
