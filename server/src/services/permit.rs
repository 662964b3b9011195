//! The proof that a call has passed its checks, and the only source of a reference to a log.
//!
//! ```text
//!   permission ─▶ quota ─▶ audit record "begun" ─▶ permission again ─▶ Permit ─▶ charge, audit record
//! ```

use std::sync::Arc;

use quipu_node::{RaftNode, WakeLane};
use quipu_protocol::access::Action;
use quipu_protocol::trace::TraceContext;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::{LogId, LogName, v1};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::{SharedNode, log_id};
use crate::security::{AuditedCall, Caller, Need, Traffic, WithoutAudit};

/// The sender of a call, as its protocol knows it.
#[derive(Clone)]
pub struct Sender {
    pub(crate) caller: Caller,
    /// Queue for the wake-ups that its connection needs.
    pub(crate) lane: Option<WakeLane>,
    /// The client's tracing span. It becomes the parent of the spans of the client's appends.
    pub(crate) span: Option<TraceContext>,
}

/// The checks that one request has to pass, as its row in the [table](super::permissions) describes them.
#[derive(Default)]
pub(super) struct Rule {
    /// The permission that the caller needs; `None` if the call is open to anyone.
    need: Option<Need>,
    /// Target of the audit record, for an administrative call.
    audited: Option<(String, WithoutAudit)>,
    cost: Cost,
    waits: bool,
    changes: bool,
    is_in_lane: bool,
}

/// The quotas that may delay or refuse a call. Every answer is charged to the rate of reads.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Cost {
    /// No quota delays the call, because its answer is small and it stores nothing in a log.
    #[default]
    Small,
    /// The request is written to a log, so it is charged to the rate of appends.
    Request,
    /// Same as `Request`, but the call never waits: it ends work that would otherwise be done again.
    Completion,
    /// The request carries records or chunks. It is charged to the rate of appends and to the quota of stored bytes.
    Data,
    /// The answer may be large, so the call waits until the caller is within its rate of reads.
    Answer,
}

impl From<Need> for Rule {
    fn from(need: Need) -> Self {
        Self { need: Some(need), ..Self::default() }
    }
}

impl Rule {
    /// Marks a change that is executed only after the audit log has a record of it.
    pub(super) fn audited(self, target: String) -> Self {
        Self { audited: Some((target, WithoutAudit::Refused)), ..self }
    }

    /// Marks an audited change that an operator may need in an emergency. It is executed even if the audit log cannot
    /// record it.
    pub(super) fn urgent(self, target: String) -> Self {
        self.audited(target).urgent_if(true)
    }

    /// Makes an audited change [urgent](Self::urgent) if `is_urgent` is true.
    pub(super) fn urgent_if(mut self, is_urgent: bool) -> Self {
        if let Some((_, without)) = self.audited.as_mut().filter(|_| is_urgent) {
            *without = WithoutAudit::Allowed;
        }
        self
    }

    pub(super) fn costs(self, cost: Cost) -> Self {
        Self { cost, ..self }
    }

    /// Marks a call that changes nothing and may wait for long. The permission is checked again before the answer is
    /// sent, because it may have been revoked meanwhile.
    pub(super) fn waits(self) -> Self {
        Self { waits: true, ..self }
    }

    /// Marks a change that is neither audited nor charged. A shutdown waits for all changes.
    pub(super) fn changes(self) -> Self {
        Self { changes: true, ..self }
    }

    /// Marks a call that a client may send to thousands of logs at once. If those logs sleep, their wake-ups wait in
    /// the sender's own queue (its lane), so that they do not delay other clients.
    pub(super) fn in_lane(self) -> Self {
        Self { is_in_lane: true, ..self }
    }
}

/// A call that is allowed.
pub(super) struct Permit {
    shared: SharedNode,
    sender: Sender,
    need: Option<Need>,
    /// True if `need` is checked again before the answer is sent.
    waits: bool,
    audit: Option<AuditedCall>,
    _busy: Option<TaskTrackerToken>,
}

/// The log of a [`Permit`].
#[derive(Clone, Copy)]
pub(super) struct LogRef<'a> {
    pub(super) name: &'a LogName,
    /// The id that the log must have; `None` if any log with this name will do.
    pub(super) id: Option<LogId>,
    /// Queue in which the request waits if the log sleeps; `None` selects the queue that all other requests share.
    pub(super) lane: Option<&'a WakeLane>,
}

impl Permit {
    /// Checks a request against its `rule`: the permission, the quotas and the audit log. `bytes` is the encoded size
    /// of the request.
    pub(super) async fn obtain(
        shared: &SharedNode,
        sender: Sender,
        rule: Rule,
        bytes: usize,
    ) -> Result<Self, v1::Error> {
        let Rule { need, audited, cost, waits, changes, is_in_lane } = rule;
        let changes = changes || audited.is_some() || matches!(cost, Cost::Request | Cost::Completion | Cost::Data);
        let audit = if sender.caller.is_unchecked() {
            None
        } else {
            // The future is boxed, because it is large.
            Box::pin(check(&sender.caller, need.as_ref(), audited, cost, bytes as u64)).await?
        };
        let sender = Sender { lane: sender.lane.filter(|_| is_in_lane), ..sender };
        let busy = changes.then(|| shared.active_requests.token());
        Ok(Self { shared: Arc::clone(shared), sender, need, waits, audit, _busy: busy })
    }

    /// Obtains a further permit for the same sender, to do one of `actions` on `log`.
    pub(super) fn for_log(
        &self,
        actions: &'static [Action],
        log: LogName,
    ) -> impl Future<Output = Result<Self, v1::Error>> + Send + use<> {
        let permit = self.derive(Need::Log(actions, log.clone()));
        async move { permit.caller().authorize(&Need::Log(actions, log)).await.map(|()| permit) }
    }

    /// Obtains a permit to end the lease of `log`. That needs `append`, unless the caller is the user who holds the
    /// lease.
    pub(super) async fn for_lease(&self, log: LogName, id: u64) -> Result<Self, v1::Error> {
        let need = Need::Log(&[Action::Append], log.clone());
        if !self.caller().is_authorized(&need)
            && let Ok(replica) = self.shared.node.local_log(&log, log_id(id)).await
            && let Some(holder) = replica.view().local_writer().lease.and_then(|lease| lease.user)
            && self.caller().user() == Some(&holder)
        {
            return Ok(self.derive(need));
        }
        self.for_log(&[Action::Append], log).await
    }

    /// Obtains a further permit for the same sender, for the calls that need `need`.
    pub(super) async fn for_need(&self, need: Need) -> Result<Self, v1::Error> {
        if !self.caller().is_authorized(&need) {
            Box::pin(self.caller().authorize(&need)).await?;
        }
        Ok(self.derive(need))
    }

    /// Creates a permit for `need` without checking it. The caller has to do the check.
    fn derive(&self, need: Need) -> Self {
        let shared = Arc::clone(&self.shared);
        let sender = self.sender.clone();
        Self { shared, sender, need: Some(need), waits: false, audit: None, _busy: None }
    }

    pub(super) fn shared(&self) -> &SharedNode {
        &self.shared
    }

    pub(super) fn node(&self) -> &RaftNode {
        &self.shared.node
    }

    pub(super) fn caller(&self) -> &Caller {
        &self.sender.caller
    }

    /// The sender, for a further call on its behalf, which has its own checks.
    pub(super) fn sender(&self) -> Sender {
        self.sender.clone()
    }

    pub(super) fn span(&self) -> Option<TraceContext> {
        self.sender.span
    }

    /// Returns the name of the log that this permit is for. Panics like [`log`](Self::log).
    pub(super) fn log_name(&self) -> &LogName {
        let Some(Need::Log(_, name)) = &self.need else { panic!("the permit is for no log, but for {:?}", self.need) };
        name
    }

    /// The log that this permit is for. `id` is the request's field `log_id`.
    ///
    /// # Panics
    /// Panics if the permit was not obtained for a single log.
    pub(super) fn log(&self, id: u64) -> LogRef<'_> {
        LogRef { name: self.log_name(), id: log_id(id), lane: self.sender.lane.as_ref() }
    }

    /// Ends the call: charges the answer's size to the read quota, and completes the audit record. For a call that
    /// [waits](Rule::waits()), fails if the caller has lost the permission meanwhile.
    pub(super) async fn finish(self, answer: Result<usize, &v1::Error>) -> Result<(), v1::Error> {
        let caller = &self.sender.caller;
        caller.charge(Traffic::Read, answer.unwrap_or(0) as u64);
        match (self.audit, answer) {
            (Some(audit), _) => audit.finish(answer.err().cloned()),
            (None, Err(error @ v1::Error { kind: Some(Kind::QuotaExceeded(_)), .. })) => {
                caller.record_over_quota(error);
            }
            (None, _) => {}
        }
        match self.need.filter(|_| self.waits) {
            Some(need) => Box::pin(caller.authorize(&need)).await,
            None => Ok(()),
        }
    }
}

/// Checks the permission and the quotas of a caller with TLS. Begins the audit record.
async fn check(
    caller: &Caller,
    need: Option<&Need>,
    audited: Option<(String, WithoutAudit)>,
    cost: Cost,
    bytes: u64,
) -> Result<Option<AuditedCall>, v1::Error> {
    if let Some(need) = need {
        caller.authorize_for(need, audited.as_ref().map(|(target, _)| target.as_str())).await?;
    }
    match cost {
        Cost::Small => {}
        Cost::Request | Cost::Data => caller.pace(Traffic::Append, bytes).await?,
        Cost::Completion => caller.charge(Traffic::Append, bytes),
        Cost::Answer => caller.pace(Traffic::Read, 0).await?,
    }
    if let (Cost::Data, Some(Need::Log(_, log))) = (cost, need) {
        caller.store(log, bytes)?;
    }
    let audit = match audited {
        Some((target, without)) => caller.audit(target, without).await?,
        None => None,
    };
    // The permission may have ended during these waits.
    if let Some(need) = need
        && let Err(error) = caller.authorize(need).await
    {
        if let Some(audit) = audit {
            audit.finish(Some(error.clone()));
        }
        return Err(error);
    }
    Ok(audit)
}
