//! Regular expressions in requests.

use quipu_kafka::ErrorCode;
use regex_lite::{Regex, RegexBuilder};

use super::failure::Failure;

/// Size limit of a compiled expression. A match takes time in proportion to it.
const MAX_BYTES: usize = 64 << 10;

/// Compiles an expression that has to match a whole name; `None` if it is empty.
pub(super) fn compile(text: &str) -> Result<Option<Regex>, Failure> {
    let build = |text: &str| RegexBuilder::new(text).size_limit(MAX_BYTES).build();
    // Alone first: the parentheses would complete `a)(b`.
    let compiled = (!text.is_empty()).then(|| build(text).and_then(|_| build(&format!("^(?:{text})$"))));
    compiled.transpose().map_err(|error| {
        Failure::new(ErrorCode::INVALID_REGULAR_EXPRESSION, format!("invalid regular expression {text:.200}: {error}"))
    })
}
