//! Regular expressions in requests.

use quipu_kafka::ErrorCode;
use regex_lite::{Regex, RegexBuilder};

use super::failure::Failure;

/// Size limit of a compiled expression. A match takes time in proportion to it.
const MAX_BYTES: usize = 64 << 10;

/// Compiles an expression that has to match a whole name; `None` if it is empty.
pub(super) fn compile(text: &str) -> Result<Option<Regex>, Failure> {
    if text.is_empty() {
        return Ok(None);
    }
    let build = |expression: &str| {
        RegexBuilder::new(expression).size_limit(MAX_BYTES).build().map_err(|error| {
            Failure::new(
                ErrorCode::INVALID_REGULAR_EXPRESSION,
                format!("invalid regular expression {text:.200}: {error}"),
            )
        })
    };
    // The text is first checked alone, because the added parentheses would make `a)(b` valid.
    build(text)?;
    let anchored = build(&format!("^(?:{text})$"))?;
    Ok(Some(anchored))
}
