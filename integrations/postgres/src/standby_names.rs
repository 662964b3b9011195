//! The setting `synchronous_standby_names`, and the role that it gives to one standby. Has no I/O.
//!
//! Its forms are `a, b`, `2 (a, b)`, `FIRST 2 (a, b)` and `ANY 2 (a, b)`. Names ignore case, even in quotes.

use crate::client::SlotName;

/// Returns an SQL expression: the number of other WAL senders that have the name of the receiver with `slot`.
/// PostgreSQL accepts the acknowledgement of any of them.
///
/// A second receiver that waits for the slot connects for a moment at each attempt, and must not count. It is
/// recognized by the state `startup`. Only privileged roles see that state, so for other roles a connection counts
/// unless it is known to be younger than 5 s.
pub fn namesakes_query(slot: &SlotName) -> String {
    format!(
        "(SELECT count(*) FROM pg_stat_replication WHERE lower(application_name) = '{slot}' \
         AND pid NOT IN (SELECT active_pid FROM pg_replication_slots WHERE slot_name = '{slot}' AND active) \
         AND coalesce(state <> 'startup', backend_start < now() - interval '5 s', true))"
    )
}

/// Role of a standby in the acknowledgement of commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Synchrony {
    /// Every synchronous commit waits for it.
    Required,
    /// Other standbys can acknowledge a commit in its place.
    Replaceable,
    /// No commit waits for it.
    Absent,
}

/// A value of `synchronous_standby_names`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StandbyNames {
    /// Number of standbys that a commit waits for.
    count: usize,
    names: Vec<String>,
}

impl StandbyNames {
    /// Parses a value that the server has accepted.
    pub fn parse(text: &str) -> Self {
        let mut count = 1;
        let mut names = Vec::<String>::new();
        let mut name = String::new();
        let mut is_quoted = false;
        let mut characters = text.chars().chain([' ']).peekable();
        while let Some(character) = characters.next() {
            if character == '"' && !(is_quoted && characters.next_if_eq(&'"').is_some()) {
                is_quoted = !is_quoted;
            } else if is_quoted || !(character.is_ascii_whitespace() || "(,)".contains(character)) {
                name.push(character);
            } else {
                if !name.is_empty() {
                    names.push(std::mem::take(&mut name));
                }
                if character == '(' {
                    // The words before the parenthesis are no names. The last of them is the count.
                    count = names.last().and_then(|count| count.parse().ok()).unwrap_or(1);
                    names.clear();
                }
            }
        }
        Self { count, names }
    }

    /// Returns the role of the standby with this `application_name`.
    pub fn synchrony(&self, standby: &str) -> Synchrony {
        let is_named = self.names.iter().any(|name| name.eq_ignore_ascii_case(standby));
        let has_wildcard = self.names.iter().any(|name| name == "*");
        if !is_named && !has_wildcard {
            Synchrony::Absent
        } else if !has_wildcard && self.count >= self.names.len() {
            Synchrony::Required
        } else {
            Synchrony::Replaceable
        }
    }

    /// Returns a value of the setting under which every commit waits for `standby`. It keeps the other standbys if all
    /// of them are required now. Otherwise it names only `standby`.
    pub fn requiring(&self, standby: &str) -> String {
        let quoted = |name: &str| format!("\"{}\"", name.replace('"', "\"\""));
        if self.names.is_empty() || self.names.iter().any(|name| self.synchrony(name) != Synchrony::Required) {
            return quoted(standby);
        }
        let others = self.names.iter().map(String::as_str).filter(|name| !name.eq_ignore_ascii_case(standby));
        let names: Vec<String> = [standby].into_iter().chain(others).map(quoted).collect();
        format!("FIRST {} ({})", names.len(), names.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn standby_is_required_only_if_no_other_can_replace_it() {
        let check = |expected, values: &[&str]| {
            for value in values {
                assert_eq!(StandbyNames::parse(value).synchrony("quipu"), expected, "{value}");
            }
        };
        check(
            Synchrony::Required,
            &["quipu", "\"Quipu\"", "ANY 1(quipu)", "first 2 (a, quipu)", "2 (\"a,(\"\"\",quipu)"],
        );
        check(Synchrony::Replaceable, &["*", "quipu, a", "FIRST 1 (quipu, a)", "ANY 2 (a, b, quipu)", "2 (quipu, *)"]);
        check(Synchrony::Absent, &["", "quipu2", "ANY 1 (a, b)", "\"a, quipu\""]);
    }

    #[test]
    fn proposed_value_keeps_required_standbys() {
        assert_eq!(StandbyNames::parse("a").requiring("quipu"), r#"FIRST 2 ("quipu", "a")"#);
        assert_eq!(StandbyNames::parse("ANY 1 (a, b)").requiring("quipu"), r#""quipu""#);
    }
}
