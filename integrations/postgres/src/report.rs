//! Errors as text for people.

use std::error::Error;

/// Returns the message of `error`, followed by those of its sources.
pub fn with_sources(error: &dyn Error) -> String {
    let chain = std::iter::successors(Some(error), |&error| error.source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
