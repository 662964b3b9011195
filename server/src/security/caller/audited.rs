//! The audit records of a caller's administrative calls.

use std::sync::Arc;

use quipu_protocol::refusals::{Changed, Retry};
use quipu_protocol::{UserName, v1};

use super::charges::Charged;
use super::{Caller, CheckedCall};
use crate::security::audit::Outcome;
use crate::security::count;
use crate::security::quotas::{MAX_DELAY, Traffic};

/// Usual size of an audit record without its target, in bytes.
const RECORD_BYTES: u64 = 256;

/// A running administrative call. Its result is recorded when this value is dropped, so even a cancelled call gets a
/// record.
pub(crate) struct AuditedCall {
    call: Arc<CheckedCall>,
    target: String,
    /// `None` if nothing is to be recorded.
    result: Option<(Outcome, String)>,
    /// The user for whom room in the audit queue is reserved; `None` if nothing is reserved.
    share: Option<UserName>,
}

/// Decides if an administrative call may run while the audit log accepts no records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WithoutAudit {
    Refused,
    /// For calls that free space, end access or restore a majority. Their records follow later.
    Allowed,
}

impl Caller {
    /// Begins the audit record of an administrative call to `target`.
    ///
    /// 1. The call waits for its user's quota of audit records.
    /// 2. It reserves room in its user's share of the waiting records, unless that is an administrator.
    /// 3. If it may not run without a record, it waits until its record "begun" is in the audit log.
    ///
    /// Before the wait in step 3 and after it, `result` is set to the record to write if the call is cancelled at that
    /// point.
    ///
    /// # Errors
    /// If the call may not be executed, because it cannot be recorded now.
    pub(crate) async fn audit(&self, target: String, without: WithoutAudit) -> Result<Option<AuditedCall>, v1::Error> {
        let Some(call) = &self.0 else { return Ok(None) };
        let audit = &call.security.audit;
        // Only users wait for their record. A client without TLS, while those are still allowed, keeps working as it
        // did before the cluster was secured.
        let records_first = without == WithoutAudit::Refused && self.user().is_some();
        self.pace_audit(&target, without).await?;
        if records_first {
            audit.check_progress()?;
        }
        let share = self.user().filter(|user| !call.security.rules().is_administrator(user)).cloned();
        if let Some(user) = &share {
            audit.reserve(user)?;
        }
        let mut audited = AuditedCall { call: Arc::clone(call), target, result: None, share };
        if records_first {
            if !audited.record(Outcome::Begun, "") {
                return Err(audit.refusal());
            }
            audited.result = Some((Outcome::Failed, "its first record was not appended in time".to_owned()));
            audit.confirm().await?;
        }
        audited.result = Some((Outcome::Unknown, "the call was cancelled".to_owned()));
        Ok(Some(audited))
    }

    /// Waits for the user's quota of audit records. If that is used up, a call that is allowed without a record has a
    /// second, small quota.
    async fn pace_audit(&self, target: &str, without: WithoutAudit) -> Result<(), v1::Error> {
        // The quota is read only once for an urgent call. Between two readings, another call of the user could use it
        // up, and the urgent call would then be refused.
        let charged = self.charge_within(Traffic::Audit, 0, MAX_DELAY);
        let (WithoutAudit::Allowed, Some(Charged { security, wait, .. })) = (without, charged) else {
            return self.pace(Traffic::Audit, 0).await;
        };
        if wait > MAX_DELAY {
            return self.pace(Traffic::UrgentAudit, RECORD_BYTES + target.len() as u64).await;
        }
        if !wait.is_zero() {
            count(&security.counters.delayed);
            security.clock.sleep(wait).await;
        }
        Ok(())
    }
}

impl AuditedCall {
    /// Adds a record, and charges it to the user. Returns false if it was dropped.
    fn record(&self, outcome: Outcome, message: &str) -> bool {
        let bytes = self.call.record(&self.target, outcome, message);
        Caller(Some(Arc::clone(&self.call))).charge(Traffic::Audit, bytes);
        bytes > 0
    }

    /// Records the call with its error; `None` if it has succeeded.
    pub(crate) fn finish(mut self, error: Option<v1::Error>) {
        self.result = match error {
            None => Some((Outcome::Ok, String::new())),
            Some(error) => outcome_of(&error).map(|outcome| (outcome, error.message)),
        };
    }
}

/// Returns the outcome to record for a call that has ended with `error`; `None` if another node records the call.
fn outcome_of(error: &v1::Error) -> Option<Outcome> {
    let Some(kind) = &error.kind else { return Some(Outcome::Unknown) };
    let refusal = kind.refusal();
    if refusal.retry == Retry::Leader {
        return None;
    }
    if matches!(kind, v1::error::Kind::QuotaExceeded(_)) {
        return Some(Outcome::OverQuota);
    }
    // "unavailable" does not prove that nothing has changed: the catalog may still apply the change later.
    let has_no_effect = refusal.changed == Changed::Nothing && refusal.name != "unavailable";
    Some(if has_no_effect { Outcome::Failed } else { Outcome::Unknown })
}

impl Drop for AuditedCall {
    fn drop(&mut self) {
        if let Some((outcome, message)) = &self.result {
            self.record(*outcome, message);
        }
        if let Some(user) = &self.share {
            self.call.security.audit.release(user);
        }
    }
}
