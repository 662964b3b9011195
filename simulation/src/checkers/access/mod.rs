//! Checks of access control: the answers to users against the changes of the rules, and the audit log.
//!
//! ```text
//!   revocation       ├── call ──┤◀── limit ──▶│
//!   a user's call  allowed │ allowed or denied │ denied
//! ```
//!
//! A call needs three facts: its user, its login and its permission. It may be allowed if each of them
//! may have held since `limit` before it. It may be denied if one of them may have been missing during
//! it. A change without an acknowledgement may take effect at any later time.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_protocol::access::{Action, Secret};
use serde::Deserialize;

use crate::violation::Violation;

/// A condition of access. It is missing until a change establishes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fact {
    /// The user with this number exists.
    User(u64),
    /// The secret or the certificate with this number is valid.
    Login(u64),
    /// The user with this number has the permission.
    Permission(u64, Action),
}

/// A change of a fact.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Change {
    /// The new value.
    pub(crate) holds: bool,
    /// Earliest time at which it takes effect.
    pub(crate) began: Duration,
    /// Latest such time; `None` if the outcome is unknown.
    pub(crate) done: Option<Duration>,
}

/// A user's call with a definite answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Use {
    /// Name of the call, for a person.
    pub(crate) call: &'static str,
    pub(crate) needs: [Fact; 3],
    /// Earliest time at which the request that got the answer was sent.
    pub(crate) began: Duration,
    pub(crate) ended: Duration,
    pub(crate) answer: Answer,
}

/// Answer to a user's call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Allowed,
    /// A reader received the record with this value.
    Delivered(u64),
    Denied,
}

/// An administrative call that was acknowledged.
#[derive(Clone, Debug)]
pub(crate) struct Administered {
    /// Its method in `quipu.v1.Access`.
    pub(crate) method: &'static str,
    /// Its user or key.
    pub(crate) subject: String,
    pub(crate) began: Duration,
}

/// Contents of the audit log.
#[derive(Clone, Debug, Default)]
pub(crate) struct AuditLog {
    pub(crate) records: Vec<String>,
    /// True if retention has removed records, as after a jump of a clock.
    pub(crate) is_trimmed: bool,
}

#[derive(Deserialize)]
struct AuditRecord {
    user: Option<String>,
    call: String,
    target: String,
    result: String,
}

/// Changes of the rules and calls of users, as they are recorded.
#[derive(Debug, Default)]
pub(crate) struct AccessHistory {
    /// Invariant: a change that is done took effect before all later ones of its fact.
    changes: BTreeMap<Fact, Vec<Change>>,
    uses: Vec<Use>,
    administered: Vec<Administered>,
}

impl AccessHistory {
    pub(crate) fn change(&mut self, fact: Fact, change: Change) {
        self.changes.entry(fact).or_default().push(change);
    }

    /// Records that the last change of `fact` takes effect no later than `done`.
    pub(crate) fn acknowledge(&mut self, fact: Fact, done: Duration) {
        let last = self.changes.get_mut(&fact).and_then(|changes| changes.last_mut());
        last.expect("a change is recorded before its call").done = Some(done);
    }

    pub(crate) fn used(&mut self, used: Use) {
        self.uses.push(used);
    }

    pub(crate) fn administered(&mut self, call: Administered) {
        self.administered.push(call);
    }

    /// Judges the users' calls. `appended` has the time at which the append of each value began.
    /// Without a `limit`, a fact that has held once may allow calls for ever.
    pub(crate) fn judge_uses(&self, limit: Option<Duration>, appended: &BTreeMap<u64, Duration>) -> Vec<Violation> {
        let judge = |used: &Use| {
            let Use { call, needs, mut began, ended, answer } = *used;
            if answer == Answer::Denied {
                let is_justified = needs.iter().any(|fact| self.may_be(*fact, false, began, ended));
                let details = || format!("{call} from {began:?} to {ended:?}: {}", self.describe(&needs));
                return (!is_justified).then(|| Violation::new("valid-calls-are-not-denied", details()));
            }
            if let Answer::Delivered(value) = answer {
                began = began.max(appended.get(&value).copied().unwrap_or_default());
            }
            let from = limit.map_or(Duration::ZERO, |limit| began.saturating_sub(limit));
            let missing = needs.into_iter().find(|fact| !self.may_be(*fact, true, from, ended))?;
            let changes = self.describe(&[missing]);
            let details =
                format!("{call} from {began:?} to {ended:?}, {answer:?}, with the limit {limit:?}: {changes}");
            Some(Violation::new("access-needs-a-permission", details))
        };
        self.uses.iter().filter_map(judge).collect()
    }

    /// Judges the audit log, once no record waits. A node that ends loses its waiting records, so that
    /// only calls after `last_stop` have to be there.
    pub(crate) fn judge_audit(&self, audit: &AuditLog, last_stop: Option<Duration>) -> Vec<Violation> {
        let mut violations = Vec::new();
        let mut recorded = BTreeMap::<(String, String), usize>::new();
        for text in &audit.records {
            if text.contains(Secret::PREFIX) {
                violations.push(Violation::new("audit-log-has-no-secret", text));
            }
            let Ok(AuditRecord { user, call, target, result }) = serde_json::from_str(text) else {
                violations.push(Violation::new("changes-are-audited", format!("a record is malformed: {text}")));
                continue;
            };
            let is_always_valid = user.is_some_and(|user| user == "admin" || user.starts_with("node/"));
            if is_always_valid && matches!(result.as_str(), "denied" | "login_failed") {
                violations.push(Violation::new("valid-calls-are-not-denied", text));
            }
            if result == "ok" {
                let subject = target.split([':', ',']).next().unwrap_or_default();
                *recorded.entry((call, subject.to_owned())).or_default() += 1;
            }
        }
        let owed = self.administered.iter().filter(|call| !audit.is_trimmed && Some(call.began) > last_stop);
        for Administered { method, subject, began } in owed {
            let left = recorded.entry((format!("quipu.v1.Access/{method}"), subject.clone())).or_default();
            if *left == 0 {
                let details = format!("{method} of {subject} at {began:?} has no record");
                violations.push(Violation::new("changes-are-audited", details));
            }
            *left = left.saturating_sub(1);
        }
        violations
    }

    /// Returns true unless it is certain that `fact` never had the value `holds` in `from..=to`.
    fn may_be(&self, fact: Fact, holds: bool, from: Duration, to: Duration) -> bool {
        let changes = self.changes_of(fact);
        let is_undone = |later: &[Change]| {
            later.iter().any(|change| change.holds != holds && change.done.is_some_and(|done| done < from))
        };
        let may_last = |(at, change): (usize, &Change)| {
            change.holds == holds && change.began <= to && (change.done.is_none() || !is_undone(&changes[at + 1..]))
        };
        (!holds && !is_undone(changes)) || changes.iter().enumerate().any(may_last)
    }

    fn changes_of(&self, fact: Fact) -> &[Change] {
        self.changes.get(&fact).map_or(&[], Vec::as_slice)
    }

    fn describe(&self, facts: &[Fact]) -> String {
        facts.iter().map(|fact| format!("{fact:?} has {:?}", self.changes_of(*fact))).collect::<Vec<_>>().join("; ")
    }
}
