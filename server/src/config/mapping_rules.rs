//! Rules that derive a user's name from the subject of a certificate, like Kafka's `ssl.principal.mapping.rules`.
//!
//! ```text
//!   RULE:^CN=(.*?),OU=Services.*$/$1/L, DEFAULT
//!        └─ pattern ────────────┘ │  └─ L or U changes the case
//!                                 └─ replacement
//! ```
//!
//! The first rule whose pattern matches the whole subject gives the name. `DEFAULT` gives the subject itself.

use std::str::FromStr;

use regex_lite::{Captures, Regex, RegexBuilder};

/// Size limit of a compiled pattern, in bytes. A match takes time in proportion to it.
const MAX_PATTERN_BYTES: usize = 64 << 10;
/// Length limit of a subject, in bytes. No rule applies to a longer one.
const MAX_SUBJECT_BYTES: usize = 2_048;

/// A list of rules. Two lists are equal if their texts are.
#[derive(Clone, Debug, derive_more::Display)]
#[display("{text}")]
pub struct MappingRules {
    text: String,
    rules: Vec<Rule>,
}

/// Reason why a text is no list of rules.
#[derive(Debug, thiserror::Error)]
pub enum RuleError {
    /// The text has no rule at this place.
    #[error("expected DEFAULT or RULE:pattern/replacement/, which L or U may follow, but found {0:?}")]
    Syntax(String),
    /// A pattern is no regular expression, or needs backtracking.
    #[error("invalid pattern {pattern:?}: {source}")]
    Pattern {
        /// The pattern.
        pattern: String,
        /// The defect.
        source: regex_lite::Error,
    },
    /// A replacement has a dollar sign that refers to no group of its pattern.
    #[error("invalid replacement {0:?}: expected the number of a group after $. Write \\$ for the sign itself")]
    Replacement(String),
}

#[derive(Clone, Debug)]
enum Rule {
    Default,
    Replace(Replace),
}

#[derive(Clone, Debug)]
struct Replace {
    pattern: Regex,
    /// The pattern, which has to match a whole subject here.
    anchored: Regex,
    replacement: Vec<Piece>,
    case: Case,
}

/// A part of a replacement.
#[derive(Clone, Copy, Debug)]
enum Piece {
    Literal(char),
    Group(usize),
}

#[derive(Clone, Copy, Debug)]
enum Case {
    Unchanged,
    Lower,
    Upper,
}

impl MappingRules {
    /// Returns the single rule `DEFAULT`.
    pub(super) fn whole_subject() -> Self {
        Self { text: "DEFAULT".to_owned(), rules: vec![Rule::Default] }
    }

    /// Returns the name for `subject`, which has the form of RFC 2253; `None` if no rule applies.
    pub fn name_of(&self, subject: &str) -> Option<String> {
        if subject.len() > MAX_SUBJECT_BYTES {
            return None;
        }
        self.rules.iter().find_map(|rule| match rule {
            Rule::Default => Some(subject.to_owned()),
            Rule::Replace(replace) => replace.apply(subject),
        })
    }
}

impl PartialEq for MappingRules {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for MappingRules {}

impl FromStr for MappingRules {
    type Err = RuleError;

    fn from_str(text: &str) -> Result<Self, RuleError> {
        let is_separator = |character: char| character == ',' || character.is_whitespace();
        let mut rules = Vec::new();
        let mut rest = text.trim_start_matches(is_separator);
        loop {
            let (rule, after) = first_rule(rest)?;
            let after = after.trim_start();
            if !after.is_empty() && !after.starts_with(',') {
                return Err(RuleError::Syntax(rest.to_owned()));
            }
            rules.push(rule);
            rest = after.trim_start_matches(is_separator);
            if rest.is_empty() {
                return Ok(Self { text: text.trim().to_owned(), rules });
            }
        }
    }
}

/// Parses the rule at the beginning of `text`. Returns it, and the text after it.
fn first_rule(text: &str) -> Result<(Rule, &str), RuleError> {
    if let Some(rest) = text.strip_prefix("DEFAULT") {
        return Ok((Rule::Default, rest));
    }
    let malformed = || RuleError::Syntax(text.to_owned());
    let rest = text.strip_prefix("RULE:").ok_or_else(malformed)?;
    let (pattern, rest) = split_at_slash(rest).ok_or_else(malformed)?;
    let (replacement, rest) = split_at_slash(rest).ok_or_else(malformed)?;
    let (case, rest) = match rest.split_at_checked(1) {
        Some(("L", rest)) => (Case::Lower, rest),
        Some(("U", rest)) => (Case::Upper, rest),
        _ => (Case::Unchanged, rest),
    };
    Ok((Rule::Replace(Replace::new(pattern, replacement, case)?), rest))
}

/// Splits `text` at its first slash that no backslash escapes.
fn split_at_slash(text: &str) -> Option<(&str, &str)> {
    let mut is_escaped = false;
    for (position, character) in text.char_indices() {
        if character == '/' && !is_escaped {
            return Some((&text[..position], &text[position + 1..]));
        }
        is_escaped = character == '\\' && !is_escaped;
    }
    None
}

impl Replace {
    fn new(pattern: &str, replacement: &str, case: Case) -> Result<Self, RuleError> {
        let compile = |expression: &str| {
            let compiled = RegexBuilder::new(expression).size_limit(MAX_PATTERN_BYTES).build();
            compiled.map_err(|source| RuleError::Pattern { pattern: pattern.to_owned(), source })
        };
        let compiled = compile(pattern)?;
        let anchored = compile(&format!("^(?:{pattern})$"))?;
        let groups = compiled.captures_len() - 1;
        let pieces = pieces(replacement, groups).ok_or_else(|| RuleError::Replacement(replacement.to_owned()))?;
        Ok(Self { pattern: compiled, anchored, replacement: pieces, case })
    }

    fn apply(&self, subject: &str) -> Option<String> {
        if !self.anchored.is_match(subject) {
            return None;
        }
        let name = self.replace_all(subject);
        Some(match self.case {
            Case::Unchanged => name,
            Case::Lower => name.to_lowercase(),
            Case::Upper => name.to_uppercase(),
        })
    }

    /// Replaces each match of the pattern without its anchors, as Kafka does. An empty match may directly follow
    /// another match, which is so in Java but not in the library's own `replace_all`.
    fn replace_all(&self, subject: &str) -> String {
        let mut name = String::new();
        let mut copied = 0;
        let mut search_from = 0;
        while let Some(captures) = self.pattern.captures_at(subject, search_from) {
            let found = captures.get(0).expect("group 0 is the whole match");
            name.push_str(&subject[copied..found.start()]);
            self.append_replacement(&captures, &mut name);
            copied = found.end();
            search_from = found.end();
            if found.is_empty() {
                let Some(next) = subject[copied..].chars().next() else { break };
                search_from += next.len_utf8();
            }
        }
        name + &subject[copied..]
    }

    fn append_replacement(&self, captures: &Captures<'_>, name: &mut String) {
        for piece in &self.replacement {
            match *piece {
                Piece::Literal(character) => name.push(character),
                Piece::Group(group) => name.push_str(captures.get(group).map_or("", |found| found.as_str())),
            }
        }
    }
}

/// Parses the replacement of a pattern with so many `groups`; `None` if it refers to a group that does not exist.
///
/// A number after `$` has as many digits as still name a group. With two groups, `$12` is the first group and a `2`.
fn pieces(replacement: &str, groups: usize) -> Option<Vec<Piece>> {
    let digit = |character: &char| character.to_digit(10).map(|digit| digit as usize);
    let mut pieces = Vec::new();
    let mut characters = replacement.chars().peekable();
    while let Some(character) = characters.next() {
        let piece = match character {
            '\\' => Piece::Literal(characters.next()?),
            '$' => {
                let mut group = digit(&characters.next()?).filter(|group| *group <= groups)?;
                while let Some(next) = characters.peek().and_then(digit)
                    && group * 10 + next <= groups
                {
                    group = group * 10 + next;
                    characters.next();
                }
                Piece::Group(group)
            }
            literal => Piece::Literal(literal),
        };
        pieces.push(piece);
    }
    Some(pieces)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(rules: &str, subject: &str) -> Option<String> {
        rules.parse::<MappingRules>().expect(rules).name_of(subject)
    }

    #[test]
    fn first_rule_that_matches_the_whole_subject_gives_the_name() {
        let rules = "RULE:^CN=(.*?),OU=Services.*$/$1/L, RULE:CN=([^,]*),O=([^,]*)/$1@$2/U ,,DEFAULT";
        assert_eq!(name(rules, "CN=Billing,OU=Services,O=Shop").as_deref(), Some("billing"));
        assert_eq!(name(rules, "CN=ann,O=Shop").as_deref(), Some("ANN@SHOP"));
        assert_eq!(name(rules, "CN=ann,O=Shop,C=DE").as_deref(), Some("CN=ann,O=Shop,C=DE"));
        assert_eq!(name("RULE:CN=(\\w+)/$1/", "CN=ann,O=Shop"), None);
        assert_eq!(name("DEFAULT", &"x".repeat(MAX_SUBJECT_BYTES + 1)), None);
    }

    #[test]
    fn replacements_follow_the_rules_of_java() {
        assert_eq!(name("RULE:CN=(.*)/$1_svc$12/", "CN=a").as_deref(), Some("a_svca2"));
        assert_eq!(name(r"RULE:CN=a\/(.*)/\$\/$1/", "CN=a/b").as_deref(), Some("$/b"));
        assert_eq!(name("RULE:(.*)/$1@x/", "CN=ä").as_deref(), Some("CN=ä@x@x"), "the end is a second match");
        assert_eq!(name("RULE:CN=(.*?)/<$1>/", "CN=a").as_deref(), Some("<>a"), "the shortest match is replaced");
    }

    #[test]
    fn malformed_rules_are_refused() {
        let texts = ["", "default", "DEFAULT/L", "RULE:a/b", "RULE:a/b/LU", "RULE:a/b/ DEFAULT", "RULE:a)(b/c/"];
        for text in texts.into_iter().chain(["RULE:(?=a)/b/", "RULE:(a)/$2/", "RULE:(a)/$/"]) {
            text.parse::<MappingRules>().expect_err(text);
        }
    }
}
