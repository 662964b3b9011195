//! Errors of a store, and of its configuration.

/// Error of an operation on a store. Each names its object.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The store or its keys cannot be used as they are configured.
    #[error("{0}")]
    Config(String),
    /// The store has failed, or has not answered in time. A change may have been made.
    #[error("the object store cannot {0}")]
    Unavailable(String),
    /// The object does not exist.
    #[error("the object {0} is missing in the store")]
    Missing(String),
    /// The object has other bytes than were written.
    #[error("the object {0} is damaged")]
    Damaged(String),
    /// The object has a format or a field that this build does not know. That is no damage.
    #[error(
        "the object {0} has a format that this build does not know: it needs the later release of Quipu that has written it"
    )]
    LaterRelease(String),
    /// The object is encrypted, and there are no keys.
    #[error("the object {0} is encrypted: name its key file")]
    NoKey(String),
    /// None of the keys has encrypted the object.
    #[error("the object {0} is encrypted with a key that the key file lacks: add that key as a further line")]
    WrongKey(String),
    /// The store has keys, but the object is plain, so anybody may have written it.
    #[error("the object {0} is not encrypted: name no key file, or encrypt the store with `quipu backup rekey`")]
    NotEncrypted(String),
}

/// Reason why a text is no key file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyFileError {
    /// A line is neither empty, nor a comment, nor a key.
    #[error("line {number} is no key: {EXPECTED_KEY}")]
    InvalidLine {
        /// Number of the line, from 1.
        number: u32,
    },
    /// The file has no key. That is an error, so that an empty file cannot turn the encryption off.
    #[error("it has no key: {EXPECTED_KEY}")]
    NoKey,
}

const EXPECTED_KEY: &str = "expected 32 bytes in Base64, as from `openssl rand -base64 32`";

/// Reason why a bucket in a cloud cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum CloudError {
    /// The program was built without cloud clients.
    #[error("this program has no cloud clients: name a directory, or build it with `make install`")]
    NoClients,
    /// The URL has a scheme that no client supports.
    #[error("expected a directory, or a URL with s3://, gs:// or az://")]
    UnknownScheme,
    /// The URL has no valid name of a bucket.
    #[error("expected the name of a bucket after the scheme, as in s3://bucket/prefix")]
    InvalidBucket,
    /// The URL has a query, such as a signature.
    #[error("expected no query after the prefix: credentials come from environment variables")]
    Query,
    /// The client refuses the prefix, or its own configuration.
    #[error(transparent)]
    Client(Box<dyn std::error::Error + Send + Sync>),
}
