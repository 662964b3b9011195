//! Tracks which lines a log has stored, so that an error can name the line to continue from.

use quipu_admin::failure::Failure;
use quipu_output::counted;
use quipu_sdk::{AppendError, Denial, FailedAttempt, Offset};

/// Outcome of the records so far, in the order of the input.
///
/// Invariant: `appended <= answered`.
#[derive(Default)]
pub(super) struct Progress {
    /// Number of appended records. They are the first ones of the input.
    pub(super) appended: u64,
    /// Offset of the first appended record.
    pub(super) first: Option<Offset>,
    /// Offset after the last appended record.
    pub(super) end: Offset,
    /// Number of records whose outcome was reported, known or unknown.
    pub(super) answered: u64,
    /// Last line with an unknown outcome; 0 if there is none.
    pub(super) unknown_until: u64,
    /// Error of the first record after `appended`.
    pub(super) error: Option<AppendError>,
    /// True if the first request has failed because the log is unknown or denied. The name may then belong to a topic.
    pub(super) may_be_topic: bool,
}

impl Progress {
    /// Records the outcome of the next line. It must be called in the order of the input.
    pub(super) fn on_delivery(&mut self, delivered: Result<Offset, AppendError>) {
        self.answered += 1;
        match delivered {
            // A gapless producer appends in order: earlier records of unknown outcome are stored,
            // too.
            Ok(offset) => {
                self.appended = self.answered;
                self.first.get_or_insert(offset);
                self.end = offset.next();
                self.unknown_until = 0;
                // An earlier error stays, but its outcome is no longer unknown.
                if let Some(AppendError::OutcomeUnknown { waited, last, .. }) = self.error.take() {
                    self.error = Some(AppendError::Unavailable { waited, last });
                }
            }
            Err(error) => {
                self.may_be_topic |= self.answered == 1 && may_be_topic(&error);
                if !error.has_no_side_effects() {
                    self.unknown_until = self.answered;
                }
                // Later records failed because of this one.
                self.error.get_or_insert(error);
            }
        }
    }

    /// Removes and returns the error of the first record that was not appended.
    pub(super) fn failure(&mut self) -> Option<Failure> {
        let error = self.error.take()?;
        // If lines were appended, `explain` names the rejected line. Otherwise it has to be named here.
        let is_first_line =
            self.first.is_none() && matches!(error, AppendError::TooLarge { .. } | AppendError::NotAccepted { .. });
        let failure = Failure::from(error);
        Some(if is_first_line { failure.context("line 1") } else { failure })
    }

    /// Returns true if the name should be tried as a topic, now that the appends to a log have ended with `failure`.
    pub(super) fn suggests_topic(&self, failure: &Failure) -> bool {
        let is_refused_or_unknown = matches!(failure, Failure::Refused(_)) || self.unknown_until > 0;
        self.may_be_topic && self.first.is_none() && is_refused_or_unknown
    }

    /// Adds the appended lines and the line to continue from to `failure`.
    pub(super) fn explain(&self, failure: Failure) -> Failure {
        let next = self.appended + 1;
        let last = self.unknown_until;
        let lines = if last <= next { format!("line {next}") } else { format!("lines {next} to {last}") };
        let unknown = format!("the outcome of {lines} is unknown");
        let Some(first) = self.first else {
            return if self.unknown_until > 0 { failure.context(unknown) } else { failure };
        };
        let appended = counted(self.appended, "record was appended", "records were appended");
        let appended = format!("{appended} at {first}..{}", self.end);
        match self.unknown_until {
            0 => failure.context(format_args!("{appended}, and none from line {next} on")),
            _ => failure.context(format_args!("{appended}, and {unknown}")),
        }
    }
}

/// Returns true if a node has refused an append because the log is unknown or denied. That refusal also appears as an
/// unknown outcome, if an earlier attempt at another node got no response.
pub(super) const fn may_be_topic(error: &AppendError) -> bool {
    matches!(
        error,
        AppendError::UnknownLog { .. }
            | AppendError::Denied(Denial::PermissionDenied { .. })
            | AppendError::OutcomeUnknown { last: Some(FailedAttempt::Declined { .. }), .. }
    )
}
