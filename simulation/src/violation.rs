//! A broken promise.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A broken promise, with its evidence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[display("{}: {}", self.promise, self.details)]
pub struct Violation {
    /// Short name of the promise, such as `no-lost-record`, which stays the same from run to run. A
    /// failure is recognised by it while it is shrunk.
    pub promise: String,
    /// Actual and expected result, for a person.
    pub details: String,
    /// Ids of the calls that show it.
    pub operations: Vec<u64>,
}

impl Violation {
    /// Creates a violation of `promise`, with `details` as evidence.
    pub fn new(promise: &str, details: impl fmt::Display) -> Self {
        Self { promise: promise.to_owned(), details: details.to_string(), operations: Vec::new() }
    }

    /// Adds the calls that show it.
    #[must_use]
    pub fn shown_by(self, operations: impl IntoIterator<Item = u64>) -> Self {
        Self { operations: operations.into_iter().collect(), ..self }
    }
}

/// Fails with `promise` unless it `holds`.
pub(crate) fn require(promise: &str, holds: bool, details: impl FnOnce() -> String) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation::new(promise, details())) }
}
