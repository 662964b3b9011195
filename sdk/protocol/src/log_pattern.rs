//! A pattern of log names: `*` stands for any characters, `?` for one.

use std::str::FromStr;

use crate::TopicName;
use crate::names::{check, is_log_character};
use crate::{LogName, NameError};

/// A valid pattern: the characters of a log's name, and `*` and `?`. A `*` stands for any number of
/// characters, also for none, and also for `/`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub struct LogPattern(String);

impl LogPattern {
    /// The pattern as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Prefix that all matching names have.
    pub fn prefix(&self) -> &str {
        let end = self.0.find(['*', '?']).unwrap_or(self.0.len());
        &self.0[..end]
    }

    /// The pattern `*`.
    pub fn all() -> Self {
        Self("*".to_owned())
    }

    /// The pattern `topic/*`, which matches all partitions.
    pub fn partitions_of(topic: &TopicName) -> Self {
        Self(format!("{topic}/*"))
    }

    /// Returns a pattern that matches at least the names that `text` would, if it could be one. Each byte that no log's
    /// name may contain becomes a `?`.
    pub(crate) fn around(text: &str) -> Self {
        let kept = |character: char| if character == '*' || is_log_character(character) { character } else { '?' };
        Self(text.bytes().map(char::from).map(kept).collect())
    }

    /// Returns true if the pattern consists of stars, and so matches every name but that of the audit log.
    pub fn is_all(&self) -> bool {
        self.0.bytes().all(|byte| byte == b'*')
    }

    /// Returns `T` if this is the pattern `T/*` of a topic's [partitions](Self::partitions_of).
    pub fn as_topic(&self) -> Option<&str> {
        self.0.strip_suffix("/*").filter(|topic| !topic.is_empty() && !topic.contains(['*', '?', '/']))
    }

    /// The only name that matches; `None` if the pattern contains `*` or `?`.
    pub fn as_name(&self) -> Option<LogName> {
        self.0.parse().ok()
    }

    /// Returns true if the whole `name` matches. The [audit log](LogName::audit) matches only its
    /// own name.
    pub fn matches(&self, name: &LogName) -> bool {
        if name.is_audit() { self.0 == name.as_str() } else { self.matches_text(name.as_str()) }
    }

    /// Returns true if the name of `topic` matches, or that of one of its `partitions`.
    pub fn selects_topic(&self, topic: &TopicName, partitions: u32) -> bool {
        self.matches(&topic.as_log()) || (0..partitions).any(|number| self.matches(&topic.partition(number)))
    }

    /// Returns true only if every name that matches `other` also matches this pattern. May return
    /// false for unusual pairs, such as `?*` and `*`.
    pub fn covers(&self, other: &Self) -> bool {
        other.as_name().map_or_else(|| self.matches_text(&other.0), |name| self.matches(&name))
    }

    /// Returns true if a name exists that matches both patterns.
    pub fn overlaps(&self, other: &Self) -> bool {
        have_common_name(self.0.as_bytes(), other.0.as_bytes(), |_| true)
    }

    /// Returns true if `topic` could have a partition that matches.
    pub(crate) fn matches_a_partition_of(&self, topic: &str) -> bool {
        have_common_name(self.0.as_bytes(), format!("{topic}/?*").as_bytes(), |byte| byte.is_ascii_digit())
    }

    /// Returns true if `other` may match a partition of a topic whose name matches this pattern.
    pub(crate) fn overlaps_by_topic(&self, other: &Self) -> bool {
        !self.0.contains('/') && Self(format!("{}/?*", self.0)).overlaps(other)
    }

    /// Matches `text`, which is a name or another pattern. A `*` in `text` is matched only by a `*` of this pattern,
    /// never by a `?`.
    pub(crate) fn matches_text(&self, text: &str) -> bool {
        let pattern = self.0.as_bytes();
        let name = text.as_bytes();
        let mut in_pattern = 0;
        let mut in_name = 0;
        // These are the positions after the last star, and after the text that it covers. If the rest does not match,
        // the star covers one character more.
        let mut last_star: Option<(usize, usize)> = None;
        while in_name < name.len() {
            match pattern.get(in_pattern) {
                Some(b'*') => {
                    in_pattern += 1;
                    last_star = Some((in_pattern, in_name));
                }
                Some(&wanted) if (wanted == b'?' && name[in_name] != b'*') || wanted == name[in_name] => {
                    in_pattern += 1;
                    in_name += 1;
                }
                _ => {
                    let Some((after_star, after_covered)) = last_star else { return false };
                    in_pattern = after_star;
                    in_name = after_covered + 1;
                    last_star = Some((in_pattern, in_name));
                }
            }
        }
        pattern[in_pattern..].iter().all(|rest| *rest == b'*')
    }
}

/// Returns true if a name matches two patterns. The wildcards of `other` stand only for bytes for which `fits` is true.
///
/// The search visits each pair of positions that some text can reach in both patterns. A star can be skipped, and a
/// byte that both patterns accept moves each of them on, unless it is at a star.
fn have_common_name(one: &[u8], other: &[u8], fits: fn(u8) -> bool) -> bool {
    let columns = other.len() + 1;
    let mut is_visited = vec![false; (one.len() + 1) * columns];
    let mut reached = vec![(0, 0)];
    while let Some((in_one, in_other)) = reached.pop() {
        if std::mem::replace(&mut is_visited[in_one * columns + in_other], true) {
            continue;
        }
        let ours = one.get(in_one).copied();
        let theirs = other.get(in_other).copied();
        if ours == Some(b'*') {
            reached.push((in_one + 1, in_other));
        }
        if theirs == Some(b'*') {
            reached.push((in_one, in_other + 1));
        }
        let accept_same_byte = match (ours, theirs) {
            (None, None) => return true,
            (None, _) | (_, None) => false,
            (Some(b'*' | b'?'), _) => true,
            (Some(byte), Some(b'*' | b'?')) => fits(byte),
            _ => ours == theirs,
        };
        if accept_same_byte {
            reached.push((in_one + usize::from(ours != Some(b'*')), in_other + usize::from(theirs != Some(b'*'))));
        }
    }
    false
}

/// Matches only the log of that name.
impl From<&LogName> for LogPattern {
    fn from(name: &LogName) -> Self {
        Self(name.as_str().to_owned())
    }
}

impl FromStr for LogPattern {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let is_allowed = |character| is_log_character(character) || matches!(character, '*' | '?');
        check(text, "a pattern", LogName::MAX_BYTES, "is made of A-Z a-z 0-9 . _ / - * ?", is_allowed)?;
        Ok(Self(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn matches(pattern: &str, name: &str) -> bool {
        pattern.parse::<LogPattern>().expect("a pattern").matches(&name.parse().expect("a name"))
    }

    #[test]
    fn star_matches_any_characters_and_question_mark_one() {
        for (pattern, name) in [
            ("orders", "orders"),
            ("*", "a/b/c"),
            ("orders/*", "orders/eu/1"),
            ("orders/*", "orders/"),
            ("*/eu-?", "orders/eu-1"),
            ("a*b*c", "a-b-b-c"),
            ("a**c", "ac"),
            ("*ab", "aab"),
        ] {
            assert!(matches(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in [
            ("orders", "orders/1"),
            ("orders/*", "orders"),
            ("?", "ab"),
            ("a?c", "ac"),
            ("a*b", "abc"),
            ("*b", "a"),
            ("Orders", "orders"),
        ] {
            assert!(!matches(pattern, name), "{pattern} {name}");
        }
    }

    #[test]
    fn pattern_with_characters_that_names_cannot_have_is_refused() {
        for text in ["", "a b", "[ab]", "é*", &"*".repeat(256)] {
            text.parse::<LogPattern>().expect_err(text);
        }
        assert_eq!("orders/*/x".parse::<LogPattern>().expect("a pattern").prefix(), "orders/");
    }

    /// Tries everything, on strings that are short enough for it.
    fn by_trying(pattern: &[u8], name: &[u8]) -> bool {
        match (pattern, name) {
            ([], name) => name.is_empty(),
            ([b'*', rest @ ..], name) => (0..=name.len()).any(|taken| by_trying(rest, &name[taken..])),
            ([b'?', rest @ ..], [_, name @ ..]) => by_trying(rest, name),
            ([one, rest @ ..], [other, name @ ..]) => one == other && by_trying(rest, name),
            (_, []) => false,
        }
    }

    #[test]
    fn audit_log_matches_only_its_own_name() {
        assert!(matches("_audit", "_audit"));
        assert!(!matches("*", "_audit") && !matches("_audi?", "_audit"));
        assert!(!LogPattern::all().covers(&LogPattern::from(&LogName::audit())));
    }

    #[test]
    fn pattern_covers_narrower_ones() {
        let covers = |wide: &str, narrow: &str| {
            wide.parse::<LogPattern>().expect("a pattern").covers(&narrow.parse().expect("a pattern"))
        };
        assert!(covers("*", "a/*") && covers("a/*", "a/*") && covers("a/*", "a/?/*") && covers("a?", "a?"));
        assert!(!covers("a/*", "*") && !covers("a?", "a*") && !covers("ab", "a?"));
    }

    proptest! {
        #[test]
        fn patterns_overlap_exactly_if_a_name_matches_both(one in "[ab*?]{1,4}", other in "[ab*?]{1,4}") {
            let name_of = |bits: u32| Vec::from_iter((0..bits.ilog2()).map(|bit| if bits >> bit & 1 == 0 { b'a' } else { b'b' }));
            let matches_both = |name: Vec<u8>| by_trying(one.as_bytes(), &name) && by_trying(other.as_bytes(), &name);
            let overlap = LogPattern(one.clone()).overlaps(&LogPattern(other.clone()));
            prop_assert_eq!(overlap, (2..512).map(name_of).any(matches_both));
        }

        #[test]
        fn covered_pattern_matches_no_other_names(wide in "[ab*?]{1,4}", narrow in "[ab*?]{1,4}", name in "[ab]{1,5}") {
            let covers = wide.parse::<LogPattern>().expect("a pattern").covers(&narrow.parse().expect("a pattern"));
            prop_assert!(!covers || !matches(&narrow, &name) || matches(&wide, &name));
        }

        #[test]
        fn matching_agrees_with_an_exhaustive_search(pattern in "[ab*?]{1,8}", name in "[ab]{1,8}") {
            let found = matches(&pattern, &name);
            prop_assert_eq!(found, by_trying(pattern.as_bytes(), name.as_bytes()), "{} {}", pattern, name);
            if found {
                prop_assert!(name.starts_with(pattern.parse::<LogPattern>().expect("a pattern").prefix()));
            }
        }
    }
}
