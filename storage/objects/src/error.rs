//! Errors of a store.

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
    /// The object is encrypted, and there are no keys.
    #[error("the object {0} is encrypted: name its key file")]
    NoKey(String),
    /// None of the keys has encrypted the object.
    #[error("the object {0} is encrypted with a key that the key file lacks: add that key as a further line")]
    WrongKey(String),
    /// There are keys, but anybody may have written the object.
    #[error("the object {0} is not encrypted: name no key file, or encrypt the store with `quipu backup rekey`")]
    NotEncrypted(String),
}
