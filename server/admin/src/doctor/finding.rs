//! The result of a check.

use serde::Serialize;

/// Urgency of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Something does not work now.
    Problem,
    /// Something is at risk.
    Warning,
}

/// Something that needs an operator.
#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    /// Urgency of the finding.
    pub severity: Severity,
    /// Name of the check.
    pub check: &'static str,
    /// Name of the affected node, log, group, user or setting. Empty if the finding concerns the whole cluster.
    pub subject: String,
    /// The cause, in a few words.
    pub title: String,
    /// The consequences, and the operator's options. It leads up to `command`.
    pub reason: String,
    /// The suggested shell command. Words in capitals are placeholders for the operator to fill in.
    pub command: String,
}

impl Severity {
    /// Returns the word with which the severity is printed.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Problem => "problem",
            Self::Warning => "warning",
        }
    }

    /// Returns a finding of this severity that still lacks its [advice](Finding::advice).
    pub(super) fn of(self, check: &'static str, subject: impl ToString, title: impl Into<String>) -> Finding {
        Finding {
            severity: self,
            check,
            subject: subject.to_string(),
            title: title.into(),
            reason: String::new(),
            command: String::new(),
        }
    }
}

impl Finding {
    /// Returns `check:subject`, or only `check` if there is no subject.
    pub fn name(&self) -> String {
        if self.subject.is_empty() { self.check.to_owned() } else { format!("{}:{}", self.check, self.subject) }
    }

    /// Completes the finding with its explanation and the suggested command.
    pub(super) fn advice(self, reason: impl Into<String>, command: impl Into<String>) -> Self {
        Self { reason: reason.into(), command: command.into(), ..self }
    }
}
