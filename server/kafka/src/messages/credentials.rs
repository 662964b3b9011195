//! Messages about the SCRAM credentials of users.

messages! {
    /// Lists the mechanisms for which users have a credential.
    mod describe_user_scram_credentials {
        Request {
            users: Option<Vec<UserName>>;
        }
        UserName {
            name: String;
        }
        Response {
            throttle_time_ms: i32;
            error_code: ErrorCode;
            error_message: Option<String>;
            results: Vec<UserResult>;
        }
        UserResult {
            user: String;
            error_code: ErrorCode;
            error_message: Option<String>;
            credential_infos: Vec<CredentialInfo>;
        }
        CredentialInfo {
            mechanism: i8;
            iterations: i32;
        }
    }

    /// Sets and removes credentials.
    mod alter_user_scram_credentials {
        Request {
            deletions: Vec<Deletion>;
            upsertions: Vec<Upsertion>;
        }
        Deletion {
            name: String;
            mechanism: i8;
        }
        Upsertion {
            name: String;
            mechanism: i8;
            iterations: i32;
            salt: Bytes;
            salted_password: Bytes;
        }
        Response {
            throttle_time_ms: i32;
            results: Vec<UserResult>;
        }
        UserResult {
            user: String;
            error_code: ErrorCode;
            error_message: Option<String>;
        }
    }
}
